//! The angles of rotary positions.

use candle_core::{Device, Result};

use super::config::Stretch;
use super::op::Angles;

/// The angles of the first positions, for heads of `head` values. `theta` is their base.
pub(super) fn angles(
    theta: f64,
    stretch: &Stretch,
    head: usize,
    positions: usize,
    device: &Device,
) -> Result<Angles> {
    // The angle between neighboring positions, in radians, for each pair of a head's values.
    let frequency = |pair: usize| stretch.frequency(theta.powf(-2.0 * pair as f64 / head as f64));
    let frequencies: Vec<f64> = (0..head / 2).map(frequency).collect();
    let row = |position: usize| frequencies.iter().map(move |angle| position as f64 * angle);
    let table = |f: fn(f64) -> f64| (0..positions).flat_map(row).map(move |angle| f(angle) as f32);
    Angles::new([table(f64::cos).collect(), table(f64::sin).collect()], head / 2, device)
}
