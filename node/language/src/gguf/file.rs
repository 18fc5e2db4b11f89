//! The header and the tensors of a GGUF file.

use super::nonlinear;
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;

use candle_core::quantized::GgmlDType;
use thiserror::Error;

/// The first bytes of every GGUF file.
pub(crate) const MAGIC: [u8; 4] = *b"GGUF";

/// The longest list of values that is read: more than any published vocabulary or list of merges has.
const VALUES_MAX: u64 = 1 << 23;

/// Maximum number of keys, and of tensors. Published models have at most a few thousand.
const ENTRIES_MAX: u64 = 1 << 17;

/// Why the header of a GGUF file cannot be read.
#[derive(Debug, Error)]
pub(crate) enum GgufError {
    /// The system could not read the file.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The content of the file is invalid. The text says what helps.
    #[error("{0}")]
    Damaged(String),
}

/// The header of a GGUF file.
#[derive(Clone, Debug)]
pub(crate) struct Gguf {
    /// The values by their keys.
    pub(crate) values: BTreeMap<String, Value>,
    /// The tensors by their names.
    pub(crate) tensors: BTreeMap<String, Stored>,
}

/// A value of the header.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    /// A number of any type. Integers are exact up to 2⁵³.
    Number(f64),
    Bool(bool),
    Text(String),
    /// A list of numbers. Truth values are 0 and 1.
    Numbers(Vec<f64>),
    Texts(Vec<String>),
}

/// The place of a tensor's numbers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Stored {
    /// How the numbers are packed.
    pub(crate) dtype: GgmlDType,
    /// Whether the file has IQ4_NL instead. [`nonlinear::to_q8_0`] gives the bytes of `dtype` then.
    pub(crate) is_nonlinear: bool,
    /// The extents, outermost first. A row consists of whole blocks.
    pub(crate) shape: Vec<usize>,
    /// The range of its bytes, which lies in the file.
    pub(crate) range: Range<u64>,
}

impl Gguf {
    /// Reads the header.
    ///
    /// # Errors
    /// See [`GgufError`]. The numbers of all tensors must lie in the file.
    pub(crate) fn read(file: &mut (impl Read + Seek)) -> Result<Gguf, GgufError> {
        let len = file.seek(SeekFrom::End(0))?;
        file.seek(SeekFrom::Start(0))?;
        let mut header = HeaderReader { file: BufReader::new(file), offset: 0, len };
        if header.bytes()? != MAGIC {
            return damaged("is no GGUF file: it does not begin with GGUF".into());
        }
        let version = header.u32()?;
        if ![2, 3].contains(&version) {
            return damaged(format!(
                "has version {version} of GGUF, but versions 2 and 3 are read; convert the model again"
            ));
        }
        let (tensor_count, value_count) = (header.u64()?, header.u64()?);
        if tensor_count.max(value_count) > ENTRIES_MAX {
            return damaged(format!(
                "has {tensor_count} tensors and {value_count} values, more than {ENTRIES_MAX} are not read; \
                 fetch it again"
            ));
        }
        let mut values = BTreeMap::new();
        for _ in 0..value_count {
            let key = header.text()?;
            let value = header.value(&key)?;
            values.insert(key, value);
        }
        let mut announced = Vec::new();
        for _ in 0..tensor_count {
            announced.push(header.tensor()?);
        }
        let alignment = match values.get("general.alignment") {
            None => 32,
            Some(Value::Number(alignment)) if (1.0..=65_536.0).contains(alignment) => {
                *alignment as u64
            }
            Some(value) => {
                return damaged(format!("general.alignment is {value:?}, must be 1 to 65536"));
            }
        };
        let begin = header.offset.next_multiple_of(alignment);
        let mut tensors = BTreeMap::new();
        for (name, stored, offset) in announced {
            let (from, bytes) = (begin.checked_add(offset), stored.range.end);
            let range = from.and_then(|from| Some(from..from.checked_add(bytes)?));
            let Some(range) = range.filter(|range| range.end <= len) else {
                return damaged(format!(
                    "is cut off: {name} has {bytes} bytes from byte {offset} of the numbers on, the file has {len}; \
                     fetch it again"
                ));
            };
            tensors.insert(name, Stored { range, ..stored });
        }
        Ok(Gguf { values, tensors })
    }

    /// The text under a key.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        match self.values.get(key) {
            Some(Value::Text(text)) => Some(text),
            _ => None,
        }
    }

    /// The number under a key.
    pub(crate) fn number(&self, key: &str) -> Option<f64> {
        match self.values.get(key) {
            Some(Value::Number(number)) => Some(*number),
            _ => None,
        }
    }

    /// The truth value under a key.
    pub(crate) fn flag(&self, key: &str) -> Option<bool> {
        match self.values.get(key) {
            Some(Value::Bool(flag)) => Some(*flag),
            _ => None,
        }
    }

    /// The numbers under a key.
    pub(crate) fn numbers(&self, key: &str) -> Option<&[f64]> {
        match self.values.get(key) {
            Some(Value::Numbers(numbers)) => Some(numbers),
            _ => None,
        }
    }

    /// The texts under a key.
    pub(crate) fn texts(&self, key: &str) -> Option<&[String]> {
        match self.values.get(key) {
            Some(Value::Texts(texts)) => Some(texts),
            _ => None,
        }
    }
}

fn damaged<T>(problem: String) -> Result<T, GgufError> {
    Err(GgufError::Damaged(problem))
}

/// A header that is being read.
struct HeaderReader<R> {
    file: BufReader<R>,
    /// Number of bytes read.
    offset: u64,
    /// Length of the file.
    len: u64,
}

impl<R: Read> HeaderReader<R> {
    /// Refuses a length that goes beyond the end of the file.
    fn need(&self, bytes: u64) -> Result<(), GgufError> {
        match bytes <= self.len - self.offset {
            true => Ok(()),
            false => damaged(format!(
                "is cut off or damaged at byte {} of its header; fetch it again",
                self.offset
            )),
        }
    }

    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], GgufError> {
        self.need(N as u64)?;
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes)?;
        self.offset += N as u64;
        Ok(bytes)
    }

    fn u32(&mut self) -> Result<u32, GgufError> {
        Ok(u32::from_le_bytes(self.bytes()?))
    }

    fn u64(&mut self) -> Result<u64, GgufError> {
        Ok(u64::from_le_bytes(self.bytes()?))
    }

    /// A text. Bytes that are no UTF-8 are replaced, because some files have such tokens.
    fn text(&mut self) -> Result<String, GgufError> {
        let len = self.u64()?;
        self.need(len)?;
        let mut bytes = vec![0; len as usize];
        self.file.read_exact(&mut bytes)?;
        self.offset += len;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// A number of the type with this code. `None` if the type is no number.
    fn number(&mut self, code: u32) -> Result<Option<f64>, GgufError> {
        Ok(Some(match code {
            0 => u8::from_le_bytes(self.bytes()?).into(),
            1 => i8::from_le_bytes(self.bytes()?).into(),
            2 => u16::from_le_bytes(self.bytes()?).into(),
            3 => i16::from_le_bytes(self.bytes()?).into(),
            4 => self.u32()?.into(),
            5 => i32::from_le_bytes(self.bytes()?).into(),
            6 => f32::from_le_bytes(self.bytes()?).into(),
            BOOL => u8::from(self.bytes::<1>()? != [0]).into(),
            10 => self.u64()? as f64,
            11 => i64::from_le_bytes(self.bytes()?) as f64,
            12 => f64::from_le_bytes(self.bytes()?),
            _ => return Ok(None),
        }))
    }

    fn value(&mut self, key: &str) -> Result<Value, GgufError> {
        let code = self.u32()?;
        match code {
            TEXT => return self.text().map(Value::Text),
            LIST => (),
            _ => {
                return match self.number(code)? {
                    Some(number) if code == BOOL => Ok(Value::Bool(number != 0.0)),
                    Some(number) => Ok(Value::Number(number)),
                    None => damaged(format!("{key:?} has the unknown type {code}; fetch it again")),
                };
            }
        }
        let (code, len) = (self.u32()?, self.u64()?);
        // Every value has at least one byte.
        self.need(len)?;
        if len > VALUES_MAX {
            return damaged(format!("{key:?} has {len} values, at most {VALUES_MAX} are read"));
        }
        if code == TEXT {
            return (0..len).map(|_| self.text()).collect::<Result<_, _>>().map(Value::Texts);
        }
        if code == LIST {
            (0..len).try_for_each(|_| self.skip_list(key, 1))?;
            return Ok(Value::Numbers(Vec::new()));
        }
        let mut numbers = Vec::new();
        for _ in 0..len {
            match self.number(code)? {
                Some(number) => numbers.push(number),
                None => return damaged(format!("{key:?} is a list of the unknown type {code}")),
            }
        }
        Ok(Value::Numbers(numbers))
    }

    /// Skips a list within another one. No model needs them.
    fn skip_list(&mut self, key: &str, depth: usize) -> Result<(), GgufError> {
        /// Maximum number of lists within each other.
        const DEPTH_MAX: usize = 8;
        let (code, len) = (self.u32()?, self.u64()?);
        self.need(len)?;
        for _ in 0..len {
            match code {
                TEXT => self.text().map(|_| ())?,
                LIST if depth < DEPTH_MAX => self.skip_list(key, depth + 1)?,
                _ if self.number(code)?.is_some() => {}
                _ => return damaged(format!("{key:?} is a list of the unknown type {code}")),
            }
        }
        Ok(())
    }

    /// A tensor's name, its place as if it began at byte 0, and its first byte among those of all numbers.
    fn tensor(&mut self) -> Result<(String, Stored, u64), GgufError> {
        let name = self.text()?;
        let extents = self.u32()?;
        if !(1..=4).contains(&extents) {
            return damaged(format!("{name} has {extents} dimensions, must have 1 to 4"));
        }
        let mut shape = Vec::new();
        for _ in 0..extents {
            shape.push(self.u64()?);
        }
        let code = self.u32()?;
        let Some(dtype) = dtype(code) else {
            return damaged(format!(
                "{name} has number type {code}, which is not read; take the model in one of the types {TYPES}"
            ));
        };
        let is_nonlinear = code == nonlinear::CODE;
        let size = if is_nonlinear { nonlinear::BLOCK_LEN } else { dtype.type_size() };
        let (block, size) = (dtype.block_size() as u64, size as u64);
        let count = shape.iter().try_fold(1u64, |all, extent| all.checked_mul(*extent));
        let bytes = count.and_then(|count| (count / block).checked_mul(size));
        let is_whole = count != Some(0) && shape[0].is_multiple_of(block);
        let Some(bytes) = bytes.filter(|_| is_whole) else {
            return damaged(format!("{name} has the impossible shape {shape:?}; fetch it again"));
        };
        let shape = shape.into_iter().rev().map(|extent| extent as usize).collect();
        Ok((name, Stored { dtype, is_nonlinear, shape, range: 0..bytes }, self.u64()?))
    }
}

/// The type code of truth values.
const BOOL: u32 = 7;

/// The type code of texts.
const TEXT: u32 = 8;

/// The type code of lists.
const LIST: u32 = 9;

/// The number types that are read.
const TYPES: &str =
    "F32, F16, BF16, Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q2_K, Q3_K, Q4_K, Q5_K, Q6_K, IQ4_NL";

/// The number type with this code.
fn dtype(code: u32) -> Option<GgmlDType> {
    Some(match code {
        0 => GgmlDType::F32,
        1 => GgmlDType::F16,
        2 => GgmlDType::Q4_0,
        3 => GgmlDType::Q4_1,
        6 => GgmlDType::Q5_0,
        7 => GgmlDType::Q5_1,
        8 | nonlinear::CODE => GgmlDType::Q8_0,
        10 => GgmlDType::Q2K,
        11 => GgmlDType::Q3K,
        12 => GgmlDType::Q4K,
        13 => GgmlDType::Q5K,
        14 => GgmlDType::Q6K,
        30 => GgmlDType::BF16,
        _ => return None,
    })
}
