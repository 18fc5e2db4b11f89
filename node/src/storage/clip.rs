//! Clipped features as a layer with rectifiers, so that an export needs no other operation:
//!
//! ```text
//! clip(x) = max(0, x + c) − max(0, x − c) − c
//! ```

use anyhow::Result;
use ndarray::{Array1, Array2, Axis, Ix2, concatenate};
use rumormill::model::objective::CLIP;

use super::exported::Layer;

/// Two layers that do what this first layer does with clipped features.
pub(super) fn unfolded((weight, bias): Layer) -> Result<[Layer; 2]> {
    let weight = weight.into_dimensionality::<Ix2>()?;
    let features = weight.ncols();
    let twice = Array2::from_shape_fn((2 * features, features), |(unit, feature)| {
        f32::from(unit % features == feature)
    });
    let bounds =
        Array1::from_shape_fn(2 * features, |unit| if unit < features { CLIP } else { -CLIP });
    let difference = concatenate(Axis(1), &[weight.view(), (-&weight).view()])?;
    let difference = difference.as_standard_layout().into_owned();
    Ok([
        (twice.into_dyn(), bounds),
        (difference.into_dyn(), bias - CLIP * weight.sum_axis(Axis(1))),
    ])
}

/// The first layer again, from the second one of [`unfolded`].
pub(super) fn folded((weight, bias): &Layer) -> Result<Layer> {
    let both = weight.view().into_dimensionality::<Ix2>()?;
    let (weight, _) = both.split_at(Axis(1), both.ncols() / 2);
    Ok((weight.to_owned().into_dyn(), bias + CLIP * weight.sum_axis(Axis(1))))
}
