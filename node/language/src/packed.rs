//! Matrices that stay in memory as they are in their file, with a few bits per value.
//!
//! Passes need 32-bit numbers. So the rows that a pass needs are widened just before. candle decodes the blocks of all
//! types of llama.cpp.

use std::borrow::Cow;

use candle_core::quantized::{GgmlDType, QuantizedType};
use candle_core::{CpuStorage, Device, Result as CandleResult, Tensor, bail};
use rayon::prelude::*;

/// Approximate number of values that one thread widens at a time. They fit into a core's cache.
const CHUNK: usize = 1 << 15;

/// The alignment of the numbers in a block, in bytes.
const ALIGNMENT: usize = 8;

/// A matrix whose values are packed in blocks.
pub(super) struct Packed {
    /// Number of rows, and of values per row.
    shape: (usize, usize),
    /// Number of rows in every chunk but the last.
    rows: usize,
    chunks: Vec<Box<dyn QuantizedType>>,
    /// Hash of the number type and of the bytes.
    pub(super) hash: [u8; 32],
}

impl Packed {
    /// Takes the bytes of a matrix. Rows must consist of whole blocks.
    ///
    /// # Errors
    /// If the number of bytes does not match the shape.
    pub(super) fn new(
        dtype: GgmlDType,
        shape: (usize, usize),
        bytes: &[u8],
    ) -> CandleResult<Packed> {
        let (rows, width) = shape;
        let row = width / dtype.block_size() * dtype.type_size();
        let is_whole = width.is_multiple_of(dtype.block_size()) && row > 0;
        if !is_whole || rows.checked_mul(row) != Some(bytes.len()) {
            bail!(
                "{} bytes are no matrix of {rows} rows with {width} {dtype:?} values",
                bytes.len()
            )
        }
        let rows = (CHUNK / width).max(1);
        // candle expects aligned blocks.
        let mut aligned = vec![0u8; rows * row + ALIGNMENT];
        let begin = aligned.as_ptr().align_offset(ALIGNMENT).min(ALIGNMENT);
        let chunks = bytes.chunks(rows * row).map(|bytes| {
            let room = &mut aligned[begin..begin + bytes.len()];
            room.copy_from_slice(bytes);
            dtype.from_data(Cow::Borrowed(room))
        });
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 packed matrix");
        hasher.update(format!("{dtype:?}").as_bytes()).update(bytes);
        Ok(Packed { shape, rows, chunks: chunks.collect(), hash: *hasher.finalize().as_bytes() })
    }

    /// Number of rows, and of values per row.
    pub(super) fn shape(&self) -> (usize, usize) {
        self.shape
    }

    /// Number of values.
    pub(super) fn len(&self) -> usize {
        self.shape.0 * self.shape.1
    }

    /// Writes all values to `out`, in the threads of the caller's pool.
    ///
    /// # Panics
    /// If `out` has another length.
    pub(super) fn widen(&self, out: &mut [f32]) {
        assert_eq!(out.len(), self.len(), "room for all values");
        let chunks = out.par_chunks_mut(self.rows * self.shape.1).zip(&self.chunks);
        chunks.for_each(|(out, chunk)| out.copy_from_slice(&wide(chunk.dequantize(out.len()))));
    }

    /// Passes the bytes of all values as 32-bit numbers to `take`, piece by piece.
    ///
    /// # Errors
    /// If `take` fails.
    pub(super) fn bytes<E>(&self, mut take: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.chunks.iter().enumerate().try_for_each(|(index, chunk)| {
            let values = wide(chunk.dequantize(self.rows_of(index) * self.shape.1));
            let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
            take(&bytes)
        })
    }

    /// Some rows, one below the other. Neighboring rows are widened together.
    ///
    /// # Errors
    /// If a row does not exist.
    pub(super) fn rows(&self, numbers: &[u32]) -> CandleResult<Tensor> {
        let (count, width) = self.shape;
        if let Some(number) = numbers.iter().find(|number| **number as usize >= count) {
            bail!("row {number} of {count}")
        }
        let mut out = vec![0.0; numbers.len() * width];
        let chunk_of = |number: u32| number as usize / self.rows;
        let (mut rest, mut parts) = (&mut out[..], Vec::new());
        for numbers in numbers.chunk_by(|a, b| chunk_of(*a) == chunk_of(*b)) {
            let (own, after) = rest.split_at_mut(numbers.len() * width);
            parts.push((chunk_of(numbers[0]), numbers, own));
            rest = after;
        }
        parts.into_par_iter().for_each(|(chunk, numbers, out)| {
            let first = (chunk * self.rows) as u32;
            let numbers: Vec<u32> = numbers.iter().map(|number| number - first).collect();
            let rows = self.chunks[chunk].embedding(&numbers, self.rows_of(chunk), width);
            out.copy_from_slice(&wide(rows));
        });
        Tensor::from_vec(out, (numbers.len(), width), &Device::Cpu)
    }

    /// Number of rows in a chunk.
    fn rows_of(&self, chunk: usize) -> usize {
        self.rows.min(self.shape.0 - chunk * self.rows)
    }
}

/// The values of widened blocks.
fn wide(values: CandleResult<CpuStorage>) -> Vec<f32> {
    match values {
        Ok(CpuStorage::F32(values)) => values,
        _ => unreachable!("whole blocks in host memory become 32-bit numbers"),
    }
}
