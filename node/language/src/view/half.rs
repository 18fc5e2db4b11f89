//! The weights of half a layer, at both ends of a probe.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use candle_core::{CpuStorage, DType, Device, InplaceOp1, Layout, Result, Tensor};
#[cfg(feature = "cuda")]
use candle_core::{CudaStorage, bail};
use rayon::prelude::*;

#[cfg(feature = "cuda")]
use crate::cuda::state::StateCopy;
use crate::load::Core;
use crate::model::{self, Half, Model, Table, TableRows, Weights};
use crate::op::slice_mut;
use rumormill_model::direction::PAGE_SLOTS;
use rumormill_model::params::{End, State, TensorSpec};

use super::frozen::Frozen;
use super::places::{ALIGNMENT, places_in_view};

/// The source from which weights are written.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) state: &'a State,
    /// One or two ends. `None` is the state itself; the others are ends of probes around it.
    pub(crate) ends: &'a [Option<End<'a>>],
}

impl<'a> Source<'a> {
    /// The state itself.
    pub(crate) fn new(state: &'a State) -> Source<'a> {
        Source { state, ends: &[None] }
    }

    /// Writes parameters of a tensor for one end, from index `first` on.
    fn write(&self, end: usize, tensor: usize, first: usize, out: &mut [f32]) {
        self.state.write_part(tensor, first, self.ends[end], out);
    }
}

/// The weights of one end.
pub(crate) struct Weighted {
    pub(crate) model: Model,
    /// Weight matrix and bias of the head.
    pub(crate) classifier: Option<(Tensor, Tensor)>,
}

/// Memory for the trained weights, and the transformer that uses them.
pub(crate) struct WeightView {
    pub(crate) core: Arc<Core>,
    rooms: Rooms,
    frozen: Frozen,
    /// The weights of each end.
    pub(crate) ends: Vec<Weighted>,
    /// The copy of the state, if the weights are on a device.
    #[cfg(feature = "cuda")]
    pub(crate) copy: Option<StateCopy>,
}

/// The memory into which trained weights are written.
enum Rooms {
    /// Memory for half a layer at a time, at both ends.
    Halves {
        /// Room for the longest half of a layer. The first dimension is the ends.
        room: Tensor,
        /// The places of each half's tensors in this room.
        places: BTreeMap<Half, Vec<Place>>,
        /// Room for the tensors before and after the layers.
        around: Tensor,
        /// The places of these tensors.
        around_places: Vec<Place>,
    },
    /// One tensor with all weights of one end, and the start and length of each trained tensor in it.
    All(Tensor, Vec<(usize, usize)>),
}

/// The place of a trained tensor in a room.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    /// Index among the trained tensors.
    pub(crate) tensor: usize,
    /// Its start.
    pub(crate) start: usize,
    /// Its length.
    pub(crate) len: usize,
}

/// Number of parameters that one thread writes at a time: some periods of signs.
const WRITE_CHUNK: usize = 4 * PAGE_SLOTS;

/// Writes tensors of a source into a room in host memory. The room's first dimension is the ends.
pub(crate) struct Write<'a> {
    pub(crate) source: &'a Source<'a>,
    /// The place of each tensor, in the order of the room.
    pub(crate) places: &'a [Place],
}

impl Write<'_> {
    /// Splits the places of one end's room into chunks: the tensor, the index of the chunk's first parameter in it, and
    /// the memory.
    fn chunks<'o>(&self, mut room: &'o mut [f32]) -> Vec<(usize, usize, &'o mut [f32])> {
        let (mut chunks, mut begun) = (Vec::new(), 0);
        for &Place { tensor, start, len } in self.places {
            let (own, rest) = room.split_at_mut(start + len - begun);
            let own = own[start - begun..].chunks_mut(WRITE_CHUNK).enumerate();
            chunks.extend(own.map(|(chunk, out)| (tensor, chunk * WRITE_CHUNK, out)));
            (room, begun) = (rest, start + len);
        }
        chunks
    }
}

impl InplaceOp1 for Write<'_> {
    fn name(&self) -> &'static str {
        "write-weights"
    }
    fn cpu_fwd(&self, storage: &mut CpuStorage, layout: &Layout) -> Result<()> {
        let out = slice_mut(storage, layout)?;
        let (plus, minus) = out.split_at_mut(out.len() / layout.dims()[0]);
        let plus = self.chunks(plus).into_par_iter();
        if self.source.ends.len() == 1 {
            plus.for_each(|(tensor, first, out)| self.source.write(0, tensor, first, out));
        } else {
            plus.zip(self.chunks(minus)).for_each(|((tensor, first, plus), (.., minus))| {
                self.source.write(0, tensor, first, plus);
                self.source.write(1, tensor, first, minus);
            });
        }
        Ok(())
    }
}

/// Writes all tensors of a source with one end, one after the other.
pub(crate) struct WriteAll<'a> {
    pub(crate) source: &'a Source<'a>,
    /// Start and length of each tensor.
    pub(crate) places: &'a [(usize, usize)],
    /// The copy of the source's state on the device.
    #[cfg(feature = "cuda")]
    pub(crate) copy: Option<&'a StateCopy>,
}

impl InplaceOp1 for WriteAll<'_> {
    fn name(&self) -> &'static str {
        "write-all-weights"
    }
    fn cpu_fwd(&self, storage: &mut CpuStorage, layout: &Layout) -> Result<()> {
        let out = slice_mut(storage, layout)?;
        for (tensor, &(index, len)) in self.places.iter().enumerate() {
            self.source.write(0, tensor, 0, &mut out[index..index + len]);
        }
        Ok(())
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(&self, storage: &mut CudaStorage, layout: &Layout) -> Result<()> {
        match (self.source.ends, self.copy) {
            (&[end], Some(copy)) => copy.write(self.source.state, end, storage, layout),
            _ => bail!("a device has the weights of one end, and a copy of their state"),
        }
    }
}

/// Number of rows of a table that one thread writes at a time.
const ROWS_CHUNK: usize = 16;

#[cfg(test)]
thread_local! {
    /// Makes host memory hold all weights of one end, as a device does.
    pub(crate) static WHOLE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Whether weights are written for half a layer at a time and for both ends at once, with the texts distributed over
/// threads. A device has enough threads of its own, so it holds all weights of one end.
pub(crate) fn by_half(device: &Device) -> bool {
    #[cfg(test)]
    if WHOLE.get() {
        return false;
    }
    device.is_cpu()
}

impl WeightView {
    pub(crate) fn new(core: Arc<Core>) -> Result<WeightView> {
        let by_half = by_half(&core.device);
        let causal = core.spec.task.predicts();
        let (rooms, tensors) = match by_half {
            true => WeightView::rooms_of_halves(&core)?,
            false => WeightView::rooms_of_all(&core)?,
        };
        let (frozen, widened) = Frozen::new(&core)?;
        let weighted = |room_of: &dyn Fn(&Tensor) -> Result<Tensor>| -> Result<Weighted> {
            let mut weights = core.fixed.clone();
            weights.extend(widened.clone());
            let mut tables = BTreeMap::new();
            for (index, (name, room)) in core.trained.iter().zip(&tensors).enumerate() {
                if let Some(room) = room {
                    let shape = &core.tensors[index].shape[..];
                    weights.insert(name.clone(), room_of(room)?.reshape(shape)?);
                }
                if by_half && !model::is_read_whole(&core.config, name, causal) {
                    tables.insert(name.clone(), (index, core.tensors[index].shape[1]));
                }
            }
            let part = |part: &str| weights.get(&format!("classifier.{part}")).cloned();
            let classifier = part("weight").zip(part("bias"));
            let positions = core.tokens;
            let weights = Weights {
                tensors: &weights,
                trained: &core.trained,
                tables: &tables,
                packed: &core.packed,
            };
            let matrix = |name: &str| weights.matrix(name);
            let model = Model::new(&core.config, &weights, matrix, positions, &core.device)?;
            Ok(Weighted { model, classifier })
        };
        let ends = match by_half {
            true => vec![weighted(&|room| room.get(0))?, weighted(&|room| room.get(1))?],
            false => vec![weighted(&|room| Ok(room.clone()))?],
        };
        Ok(WeightView {
            ends,
            rooms,
            frozen,
            core: Arc::clone(&core),
            #[cfg(feature = "cuda")]
            copy: None,
        })
    }

    /// Rooms for half a layer and for the tensors before and after the layers, at both ends. Also returns the part of a
    /// room that each trained tensor has. It is `None` for a table of which only rows are read.
    fn rooms_of_halves(core: &Core) -> Result<(Rooms, Vec<Option<Tensor>>)> {
        let causal = core.spec.task.predicts();
        let mut parts: BTreeMap<Option<Half>, Vec<usize>> = BTreeMap::new();
        for (tensor, name) in core.trained.iter().enumerate() {
            if model::is_read_whole(&core.config, name, causal) {
                parts.entry(model::half_of(&core.config, name)).or_default().push(tensor);
            }
        }
        let placed = |tensors: Vec<usize>| {
            let (places, len) =
                places_in_view(tensors.iter().map(|&index| core.tensors[index].len()));
            let place = |(tensor, (start, len))| Place { tensor, start, len };
            (tensors.into_iter().zip(places).map(place).collect::<Vec<Place>>(), len)
        };
        let new_room = |len: usize| {
            let len = len.next_multiple_of(ALIGNMENT).max(ALIGNMENT);
            Tensor::zeros((2, len), DType::F32, &core.device)
        };
        let (around_places, len) = placed(parts.remove(&None).unwrap_or_default());
        let around = new_room(len)?;
        let (mut places, mut longest) = (BTreeMap::new(), 0);
        for (half, tensors) in parts {
            let (own, len) = placed(tensors);
            longest = longest.max(len);
            places.extend(half.map(|half| (half, own)));
        }
        let room = new_room(longest)?;
        let mut tensors = vec![None; core.trained.len()];
        let of_halves = places.values().map(|places| (&room, places));
        for (room, places) in of_halves.chain([(&around, &around_places)]) {
            for &Place { tensor, start, len } in places {
                tensors[tensor] = Some(room.narrow(1, start, len)?);
            }
        }
        Ok((Rooms::Halves { room, places, around, around_places }, tensors))
    }

    /// A room for all weights of one end, and the part of it that each trained tensor has.
    fn rooms_of_all(core: &Core) -> Result<(Rooms, Vec<Option<Tensor>>)> {
        let (places, len) = places_in_view(core.tensors.iter().map(TensorSpec::len));
        let all = Tensor::zeros(len, DType::F32, &core.device)?;
        let part = |&(start, len): &(usize, usize)| Ok(Some(all.narrow(0, start, len)?));
        let tensors = places.iter().map(part).collect::<Result<_>>()?;
        Ok((Rooms::All(all, places), tensors))
    }

    /// Writes the source's tensors outside the layers, and on a device all tensors. From now on, all passes must use
    /// this source.
    pub(crate) fn begin(&mut self, source: &Source<'_>) -> Result<()> {
        let (room, places) = match &self.rooms {
            Rooms::All(room, places) => (room, places),
            Rooms::Halves { around, around_places: places, .. } => {
                return around.inplace_op1(&Write { source, places });
            }
        };
        #[cfg(feature = "cuda")]
        if let (Device::Cuda(device), state) = (&self.core.device, source.state) {
            match &mut self.copy {
                Some(copy) if copy.is_of(&state.mark()) => (),
                Some(copy) if copy.fits(state) => copy.renew(state)?,
                _ => self.copy = Some(StateCopy::new(device, state, places)?),
            }
        }
        room.inplace_op1(&WriteAll {
            source,
            places,
            #[cfg(feature = "cuda")]
            copy: self.copy.as_ref(),
        })
    }

    /// Writes the weights of half a layer over those of the previous half. Does nothing if all weights are already
    /// written.
    pub(crate) fn write_half(&self, source: &Source<'_>, half: Half) -> Result<()> {
        self.frozen.write(half)?;
        let Rooms::Halves { room, places, .. } = &self.rooms else { return Ok(()) };
        match places.get(&half) {
            Some(places) => room.inplace_op1(&Write { source, places }),
            None => Ok(()),
        }
    }

    /// Rows of one of the model's tables, by end. If the whole table is not in memory, the rows are written. The
    /// numbers must be in ascending order.
    pub(crate) fn rows(
        &self,
        source: &Source<'_>,
        table: impl for<'m> Fn(&'m Model) -> &'m Table,
        numbers: Vec<u32>,
    ) -> Result<Vec<TableRows>> {
        let ends = source.ends.len();
        let (tensor, width) = match table(&self.ends[0].model) {
            Table::Whole(_) => {
                let whole = |end: &Weighted| table(&end.model).whole().cloned();
                let ends = self.ends[..ends].iter().filter_map(whole);
                return Ok(ends.map(|matrix| TableRows { numbers: None, matrix }).collect());
            }
            Table::Packed(matrix) => {
                let (matrix, numbers) = (matrix.rows(&numbers)?, Arc::<[u32]>::from(numbers));
                let rows =
                    || TableRows { numbers: Some(Arc::clone(&numbers)), matrix: matrix.clone() };
                return Ok((0..ends).map(|_| rows()).collect());
            }
            &Table::Rows { tensor, width } => (tensor, width),
        };
        let mut values = vec![vec![0.0; numbers.len() * width]; ends];
        let some = numbers.par_chunks(ROWS_CHUNK);
        match &mut values[..] {
            [plus, minus] => {
                let plus = plus.par_chunks_mut(ROWS_CHUNK * width);
                let minus = minus.par_chunks_mut(ROWS_CHUNK * width);
                some.zip(plus).zip(minus).for_each(|((numbers, plus), minus)| {
                    for (first, range) in runs(numbers, width) {
                        source.write(0, tensor, first, &mut plus[range.clone()]);
                        source.write(1, tensor, first, &mut minus[range]);
                    }
                });
            }
            ends => ends.iter_mut().enumerate().for_each(|(end, out)| {
                let out = out.par_chunks_mut(ROWS_CHUNK * width);
                some.clone().zip(out).for_each(|(numbers, out)| {
                    for (first, range) in runs(numbers, width) {
                        source.write(end, tensor, first, &mut out[range]);
                    }
                });
            }),
        }
        let shape = (numbers.len(), width);
        let numbers: Arc<[u32]> = numbers.into();
        let rows = values.into_iter().map(|values| {
            let matrix = Tensor::from_vec(values, shape, &self.core.device)?;
            Ok(TableRows { numbers: Some(Arc::clone(&numbers)), matrix })
        });
        rows.collect()
    }
}

/// Splits the rows into runs of neighboring rows. Returns each run's first parameter in the table, and its place in the
/// output.
fn runs(numbers: &[u32], width: usize) -> impl Iterator<Item = (usize, Range<usize>)> {
    let mut end = 0;
    numbers.chunk_by(|a, b| a + 1 == *b).map(move |run| {
        let begin = end;
        end += run.len() * width;
        (run[0] as usize * width, begin..end)
    })
}
