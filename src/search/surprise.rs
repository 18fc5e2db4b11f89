//! The byte of a call. It has the *surprise*: how far the value is from what all nodes expect there.
//!
//! Bit 7 is the sign. The others are a logarithm with four codes per octave, from 2⁻¹² to 2¹⁸·⁷⁵ times
//! the plan's scale. So a byte loses nothing that the model knows already.

use crate::base::float::pow2_f64;

const CODES_PER_OCTAVE: f64 = 4.0;

/// The code of a surprise as large as the scale, and the highest one.
const UNIT: f64 = 49.0;
const CODE_MAX: u8 = 124;

const SIGN: u8 = 0x80;

/// The function has returned infinity.
pub(super) const INFINITE: u8 = 125;

/// It has returned no number.
pub(super) const FAILED: u8 = 126;

/// The exact value travels beside the byte.
pub(super) const EXACT: u8 = 127;

/// The byte of a surprise in units of the scale. `None` if it is too large.
pub(super) fn encode(surprise: f64) -> Option<u8> {
    let code = (CODES_PER_OCTAVE * libm::log2(surprise.abs()) + UNIT).round();
    let sign = if surprise < 0.0 { SIGN } else { 0 };
    (code <= CODE_MAX.into()).then_some(sign | code as u8)
}

/// The surprise in a byte. `None` if the byte has another meaning, or none.
pub(super) fn decode(byte: u8) -> Option<f64> {
    let size = match byte & !SIGN {
        0 => 0.0,
        code @ 1..=CODE_MAX => libm::exp2((f64::from(code) - UNIT) / CODES_PER_OCTAVE),
        _ => return None,
    };
    Some(if byte & SIGN == 0 { size } else { -size })
}

/// The most by which a decoded surprise differs from the true one.
pub(super) fn error_max(surprise: f64) -> f64 {
    (0.1 * surprise.abs()).max(pow2_f64(-12))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_keeps_each_surprise_within_its_error_and_refuses_huge_ones() {
        for step in -3000..1870 {
            let size = libm::exp2(f64::from(step) / 100.0);
            for surprise in [size, -size, 0.0] {
                let decoded = decode(encode(surprise).unwrap()).unwrap();
                assert!((decoded - surprise).abs() <= error_max(decoded), "{surprise}");
            }
        }
        assert_eq!([1e6, f64::INFINITY, f64::NAN].map(encode), [None; 3]);
        assert_eq!([INFINITE, FAILED, EXACT, 255].map(decode), [None; 4]);
    }
}
