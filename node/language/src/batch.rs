//! Sequences of tokens that a pass reads together.

#[cfg(feature = "cuda")]
use candle_core::Tensor;
use candle_core::{Device, Result};

/// Sequences that are packed one after the other.
pub(super) struct Batch {
    /// The tokens.
    pub(super) ids: Vec<u32>,
    /// The position of each token in its sequence.
    pub(super) positions: Vec<u32>,
    /// The start of each sequence, and the end of the last one.
    pub(super) offsets: Vec<usize>,
    /// How much the loss of each token counts. Empty if all tokens count equally.
    pub(super) weights: Vec<f32>,
    /// The data that kernels on a device need.
    #[cfg(feature = "cuda")]
    pub(super) on_device: Option<OnDevice>,
}

/// A batch on a device.
#[cfg(feature = "cuda")]
pub(super) struct OnDevice {
    /// The position of each token in its sequence.
    pub(super) positions: Tensor,
    /// The tiles on which the blocks of the attention kernel work.
    pub(super) tiles: Tensor,
}

impl Batch {
    /// Packs the sequences. `head` is the number of values per head.
    #[cfg_attr(not(feature = "cuda"), expect(unused_variables))]
    pub(super) fn new(head: usize, sequences: &[&[u32]], device: &Device) -> Result<Batch> {
        let mut offsets = vec![0];
        let (mut ids, mut positions) = (Vec::new(), Vec::new());
        for sequence in sequences {
            ids.extend_from_slice(sequence);
            positions.extend(0..sequence.len() as u32);
            offsets.push(ids.len());
        }
        #[cfg(feature = "cuda")]
        let on_device = match device.is_cpu() {
            true => None,
            false => {
                let tiles = super::cuda::pass::tiles(&offsets, head);
                let count = tiles.len();
                Some(OnDevice {
                    positions: Tensor::from_slice(&positions, positions.len(), device)?,
                    tiles: Tensor::from_vec(tiles, count, device)?,
                })
            }
        };
        Ok(Batch {
            ids,
            positions,
            offsets,
            weights: Vec::new(),
            #[cfg(feature = "cuda")]
            on_device,
        })
    }
}
