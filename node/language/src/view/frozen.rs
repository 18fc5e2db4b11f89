//! Packed weights that are not trained. Those of half a layer are widened just before it runs, over those of the
//! previous half. Both ends of a probe use the same ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use candle_core::{DType, Device, Result, Tensor};

use super::places::{ALIGNMENT, places_in_view};
use crate::load::Core;
use crate::model::{self, Half};
use crate::op::backward::change;
use crate::packed::Packed;

/// Memory for the widened weights of half a layer.
pub(super) struct Frozen {
    room: Tensor,
    /// The matrices of each half, with their places in the room.
    halves: BTreeMap<Half, Vec<(Arc<Packed>, usize)>>,
}

impl Frozen {
    /// Also returns the part of the room that each matrix has.
    pub(super) fn new(core: &Core) -> Result<(Frozen, BTreeMap<String, Tensor>)> {
        let mut names: BTreeMap<Half, Vec<(&String, &Arc<Packed>)>> = BTreeMap::new();
        for (name, matrix) in &core.packed {
            // The other matrices are tables, of which only rows are read.
            if let Some(half) = model::half_of(&core.config, name) {
                names.entry(half).or_default().push((name, matrix));
            }
        }
        let room = Tensor::zeros(values_of_half(core).max(1), DType::F32, &Device::Cpu)?;
        let (mut halves, mut tensors) = (BTreeMap::new(), BTreeMap::new());
        for (half, matrices) in names {
            let (places, _) = places_in_view(matrices.iter().map(|(_, matrix)| matrix.len()));
            let mut own = Vec::new();
            for ((name, matrix), (start, len)) in matrices.into_iter().zip(places) {
                tensors.insert(name.clone(), room.narrow(0, start, len)?.reshape(matrix.shape())?);
                own.push((Arc::clone(matrix), start));
            }
            halves.insert(half, own);
        }
        Ok((Frozen { room, halves }, tensors))
    }

    /// Widens the matrices of half a layer.
    pub(super) fn write(&self, half: Half) -> Result<()> {
        let Some(matrices) = self.halves.get(&half) else { return Ok(()) };
        change(&self.room, [], |room, []| {
            for (matrix, start) in matrices {
                matrix.widen(&mut room[*start..start + matrix.len()]);
            }
        })
    }
}

/// Number of values in the room for the packed weights of half a layer.
pub(crate) fn values_of_half(core: &Core) -> usize {
    let mut halves: BTreeMap<Half, usize> = BTreeMap::new();
    for (name, matrix) in &core.packed {
        if let Some(half) = model::half_of(&core.config, name) {
            *halves.entry(half).or_default() += matrix.len().next_multiple_of(ALIGNMENT);
        }
    }
    halves.into_values().max().unwrap_or(0)
}
