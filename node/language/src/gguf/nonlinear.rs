//! IQ4_NL: four bits per value, which choose among 16 unevenly spaced levels.
//!
//! Files named Q2_K or Q3_K hold this type where a row is no multiple of 256 values. candle does not have it. Its levels are
//! bytes, and its blocks have one scale for 32 values. So Q8_0 holds exactly the same numbers, in twice the memory.

/// The type's code in a file.
pub(super) const CODE: u32 = 20;

/// Bytes of a block: a 16-bit scale, and 32 values.
pub(super) const BLOCK_LEN: usize = 18;

const LEVELS: [i8; 16] = [-127, -104, -83, -65, -49, -35, -22, -10, 1, 13, 25, 38, 53, 69, 89, 113];

/// The same values as blocks of Q8_0.
pub(crate) fn to_q8_0(bytes: &[u8]) -> Vec<u8> {
    let level = |code: u8| LEVELS[usize::from(code)].cast_unsigned();
    let mut wide = Vec::with_capacity(2 * bytes.len());
    for block in bytes.as_chunks::<BLOCK_LEN>().0 {
        let (scale, codes) = block.split_at(2);
        wide.extend(scale);
        wide.extend(codes.iter().map(|pair| level(pair & 15)));
        wide.extend(codes.iter().map(|pair| level(pair >> 4)));
    }
    wide
}
