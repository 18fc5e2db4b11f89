//! Floating-point helpers whose results are the same on every CPU.

/// `2^exponent`, exactly.
///
/// # Panics
/// If the result is not a normal `f64`, that is outside `-1022..=1023`.
pub const fn pow2_f64(exponent: i32) -> f64 {
    assert!(exponent >= -1022 && exponent <= 1023, "2^exponent is a normal f64");
    f64::from_bits(((exponent + 1023) as u64) << 52)
}
