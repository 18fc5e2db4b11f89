//! The copy of a state on a device, and the weights that are made from it there.
//!
//! The state in host memory is the valid one. A device has a [`StateCopy`] of it, which knows the mark of its state. If
//! the state has another mark, the copy is made again. Otherwise the copy follows the state's updates with the same
//! additions. So during a run, only keys and tables of 4,096 changes go to the device.

use std::sync::{LazyLock, OnceLock};

use candle_core::cuda_backend::WrapErr;
use candle_core::cuda_backend::cudarc::driver::{
    CudaSlice, DeviceRepr, LaunchConfig, PushKernelArg,
};
use candle_core::{CudaDevice, CudaStorage, Layout, Result, bail};
use rumormill_base::float::pow2_f64;
use rumormill_model::direction::{BLOCK_PARAMETERS, Page};
use rumormill_model::params::{End, Layout as Tensors, Mark, State, Update, UpdateTable, units_of};

use super::unit::{Unit, blocks, launch};

/// `THREADS` in the kernels.
const THREADS: u32 = 256;

/// Number of threads that share a ChaCha block.
const BLOCK_THREADS: usize = 16;

/// The kernels of directions. They must round exactly as the CPU does. Every rounding is explicit in their code.
/// As a second safeguard, the compiler may not join products and sums.
pub(super) static UNIT: LazyLock<Unit> = LazyLock::new(|| Unit {
    name: "rumormill-direction".into(),
    source: include_str!("direction.cu"),
    constants: Vec::new(),
    fused: false,
    compiled: OnceLock::new(),
});

/// `Part` in the kernels.
#[repr(C)]
#[derive(Clone, Copy)]
struct Part {
    begin: u64,
    end: u64,
    out: u64,
    unit: u32,
    lsb: f32,
    scale: f32,
    unused: u32,
}

// SAFETY: the struct holds only numbers, in the order and with the sizes of the kernels' `Part`, without gaps.
unsafe impl DeviceRepr for Part {}

/// A page in the form that the kernels need. The numbers have the layout of their `Key`.
fn words_of(page: &Page) -> [u32; 10] {
    let words = page.key().as_chunks::<4>().0.iter().map(|word| u32::from_le_bytes(*word));
    let mut words = words.chain(page.share());
    std::array::from_fn(|_| words.next().expect("a key and two numbers"))
}

/// The values of a state on a device, in the order of its layout.
pub(crate) struct StateCopy {
    mark: Mark,
    tensors: Tensors,
    device: CudaDevice,
    values: CudaSlice<i32>,
    parts: CudaSlice<Part>,
    /// All units of the tensors, as [`UpdateTable`] needs them.
    units: Vec<i32>,
    /// End of the last tensor in a view.
    view_len: usize,
}

impl StateCopy {
    /// A copy of a state. `places` holds the start and length of each tensor in a view.
    pub(crate) fn new(
        device: &CudaDevice,
        state: &State,
        places: &[(usize, usize)],
    ) -> Result<StateCopy> {
        let tensors = state.layout().tensors();
        assert!(
            tensors.iter().map(|tensor| tensor.len).eq(places.iter().map(|place| place.1)),
            "a place for every tensor"
        );
        let units = units_of(state.layout());
        let unit_of = |unit| units.binary_search(&unit).expect("units of the tensors");
        let parts = tensors.iter().zip(places).map(|(tensor, &(out, _))| Part {
            begin: tensor.offset as u64,
            end: (tensor.offset + tensor.len) as u64,
            out: out as u64,
            unit: unit_of(tensor.unit_log2()) as u32,
            lsb: pow2_f64(tensor.lsb_log2) as f32,
            scale: pow2_f64(tensor.scale_log2) as f32,
            unused: 0,
        });
        let parts: Vec<Part> = parts.collect();
        Ok(StateCopy {
            mark: state.mark(),
            tensors: state.layout().clone(),
            device: device.clone(),
            values: device.clone_htod(state.values())?,
            parts: device.clone_htod(&parts)?,
            units,
            view_len: places.iter().map(|(out, len)| out + len).max().unwrap_or(0),
        })
    }

    /// Whether this is a copy of the state with this mark.
    pub(crate) fn is_of(&self, mark: &Mark) -> bool {
        self.mark.is(mark)
    }

    /// Whether this copy can take the values of the state. The tensors must have the same lengths and units.
    pub(crate) fn fits(&self, state: &State) -> bool {
        self.tensors == *state.layout()
    }

    /// Takes the values of a state. The state must fit.
    pub(crate) fn renew(&mut self, state: &State) -> Result<()> {
        assert!(self.fits(state), "a copy of other tensors is made anew");
        // If the transfer fails halfway, the copy belongs to no state.
        self.mark = Mark::default();
        self.device.memcpy_htod(state.values(), &mut self.values)?;
        self.mark = state.mark();
        Ok(())
    }

    /// Repeats what [`State::apply`] did to the state of this copy.
    ///
    /// Each update needs a launch and a pass over the parameters. This is acceptable, because a round has few updates
    /// and writes weights far more often.
    pub(crate) fn apply(&mut self, updates: &[Update], state: &State) -> Result<()> {
        assert!(self.fits(state), "a state keeps its tensors");
        self.mark = Mark::default();
        if self.tensors.dim() > 0 {
            for update in updates {
                self.add(&UpdateTable::new(update, state.layout(), &self.units))?;
            }
        }
        self.mark = state.mark();
        Ok(())
    }

    fn add(&mut self, table: &UpdateTable) -> Result<()> {
        let changes = table.changes.iter().flat_map(|changes| changes.iter().copied());
        let changes = self.device.clone_htod(&changes.collect::<Vec<i32>>())?;
        let (grid, count, key) = (self.grid()?, self.parts.len() as u32, words_of(&table.page));
        // The kernel reads one period of changes for each unit. The table holds exactly this.
        launch!(
            &self.device,
            &*UNIT,
            "add_changes",
            grid,
            &mut self.values,
            &self.parts,
            &count,
            &key,
            &changes,
        );
        Ok(())
    }

    /// Writes the weights of all tensors into a view: those of the state, or those of one end of a probe.
    pub(crate) fn write(
        &self,
        state: &State,
        end: Option<End<'_>>,
        out: &mut CudaStorage,
        layout: &Layout,
    ) -> Result<()> {
        // The launches rely on this.
        assert!(self.is_of(&state.mark()), "a copy is renewed before it is used");
        match layout.contiguous_offsets() {
            Some((0, to)) if to >= self.view_len => (),
            _ => bail!("a view has room for all tensors"),
        }
        if self.tensors.dim() == 0 {
            return Ok(());
        }
        let out = out.as_cuda_slice_mut::<f32>()?;
        let (grid, count) = (self.grid()?, self.parts.len() as u32);
        match end {
            None => launch!(
                &self.device,
                &*UNIT,
                "write_view",
                grid,
                out,
                &self.values,
                &self.parts,
                &count
            ),
            Some(end) => {
                let (key, step) = (words_of(end.direction.page()), end.step(0));
                let row = end.direction.row();
                launch!(
                    &self.device,
                    &*UNIT,
                    "write_end",
                    grid,
                    out,
                    &self.values,
                    &self.parts,
                    &count,
                    &key,
                    &row,
                    &step,
                );
            }
        }
        Ok(())
    }

    /// One thread for every word of every ChaCha block.
    fn grid(&self) -> Result<LaunchConfig> {
        let chacha_blocks = self.tensors.dim().div_ceil(BLOCK_PARAMETERS);
        blocks((chacha_blocks * BLOCK_THREADS).div_ceil(THREADS as usize), THREADS)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use candle_core::{DType, Device, Tensor};

    use super::super::tests::gpu;
    use super::*;
    use crate::view::places::places_in_view;
    use crate::view::{Source, WriteAll};
    use rumormill_base::id::{Round, RunId, Slot};
    use rumormill_base::sample::KeyedRng;
    use rumormill_model::direction::{Direction, PAGE_SLOTS};
    use rumormill_model::params::{TensorSpec, coefficient};

    const RUN: RunId = RunId([7; 32]);

    /// Tensors with different units and with values in the whole range. Some tensors begin or end within a ChaCha
    /// block.
    fn some_state() -> State {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 9, 0);
        let sizes = [1, 511, 512, 513, 7, 0, 20, 8192, 8197, 100_003];
        let scales = [1e-3, 0.1, 100.0, 1.0, 10.0, 1.0, 1e-2, 1e6, 1e-2, 0.5];
        let specs = sizes
            .iter()
            .enumerate()
            .map(|(index, &len)| TensorSpec::new(index.to_string(), &[len]));
        let all = sizes.iter().zip(scales);
        let base: Vec<f32> = all.flat_map(|(&len, scale)| vec![scale; len]).collect();
        let state = State::from_base(specs.collect(), base).unwrap();
        let values = (0..state.layout().dim()).map(|_| rng.next_u32() as i32).collect();
        State::from_values(state.layout().clone(), values).unwrap()
    }

    /// The weights that a copy's kernels write for all tensors.
    fn written(copy: &StateCopy, state: &State, end: Option<End<'_>>) -> Vec<f32> {
        let device = Device::Cuda(copy.device.clone());
        let view = Tensor::zeros(copy.view_len, DType::F32, &device).unwrap();
        let ends = [end];
        let source = Source { state, ends: &ends };
        let places = places_of(state);
        let write = WriteAll { source: &source, places: &places, copy: Some(copy) };
        view.inplace_op1(&write).unwrap();
        view.to_vec1().unwrap()
    }

    fn places_of(state: &State) -> Vec<(usize, usize)> {
        places_in_view(state.layout().tensors().iter().map(|tensor| tensor.len)).0
    }

    fn assert_equal(copy: &StateCopy, state: &State, what: &str) {
        let values = copy.device.clone_dtoh(&copy.values).unwrap();
        assert!(values == state.values(), "{what}: the copy's values");
        // Row 0 of a page, another row of the same page, and a row of the next page.
        let directions = [0, 2741, 4173].map(|slot| Direction::new(&RUN, Round(3), Slot(slot)));
        let end = |slot: usize, epsilon_log2, plus| {
            Some(End { direction: &directions[slot], epsilon_log2, plus })
        };
        let ends = [end(0, -8, true), end(1, -8, false), end(1, -30, true), end(2, 3, false), None];
        for end in ends {
            let found = written(copy, state, end);
            for (index, (offset, len)) in places_of(state).into_iter().enumerate() {
                let mut expected = vec![0.0; len];
                state.write_part(index, 0, end, &mut expected);
                let found = &found[offset..offset + len];
                let equal = expected.iter().zip(found).all(|(a, b)| a.to_bits() == b.to_bits());
                assert!(equal, "{what}: tensor {index}, {end:?}");
            }
        }
    }

    #[test]
    #[ignore = "gpu: needs a GPU"]
    fn a_device_has_the_weights_and_follows_the_updates_bit_for_bit() {
        let device = gpu();
        let mut state = some_state();
        let mut copy =
            StateCopy::new(device.as_cuda_device().unwrap(), &state, &places_of(&state)).unwrap();
        assert_equal(&copy, &state, "as sent");
        let coefficients = |count: usize, scale: f64| -> Arc<[i64]> {
            (0..count).map(|slot| coefficient(scale * (slot as f64 - 99.5))).collect()
        };
        for counts in [&[1][..], &[300, 4096], &[0, 17, 2]] {
            let update = |(page, &count): (u32, &usize)| Update {
                page: Page::new(&RUN, Round(3), page),
                from: coefficients(count / 2, -0.37),
                to: coefficients(count, 0.011),
            };
            let updates: Vec<Update> = (0..).zip(counts).map(update).collect();
            let before = state.mark();
            state.apply(&updates);
            assert!(copy.is_of(&before) && !copy.is_of(&state.mark()));
            copy.apply(&updates, &state).unwrap();
            assert_equal(&copy, &state, &format!("{counts:?} coefficients"));
        }
        let other = some_state();
        assert!(!copy.is_of(&other.mark()) && copy.fits(&other));
        copy.renew(&other).unwrap();
        assert_equal(&copy, &other, "renewed");
        let specs = other.layout().tensors().iter();
        let specs = specs.map(|tensor| TensorSpec::new(tensor.name.clone(), &[tensor.len]));
        let finer = vec![1e-4; other.layout().dim()];
        assert!(!copy.fits(&State::from_base(specs.collect(), finer).unwrap()));
    }

    #[test]
    fn threads_and_periods_are_those_of_the_kernels() {
        assert!(UNIT.source.contains(&format!("#define THREADS {THREADS}\n")));
        assert!(UNIT.source.contains(&format!("#define PERIOD {PAGE_SLOTS}\n")));
        assert_eq!(size_of::<Part>(), 40);
    }
}
