//! A folder of weights: its files, and the places of its tensors.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use candle_core::quantized::GgmlDType;
use serde_json::Value;
use thiserror::Error;

use crate::config::{Config, Kind, Stretch};
use crate::tokenizer::Tokenizer;
use rumormill_data::file::{Found, Look, OpenFile, lfs_pointer, read_all};
use rumormill_model::safetensors::{Dtype, Stored, TensorsError, TensorsFile, read_range};

/// Why a folder cannot be read as a model.
#[derive(Debug, Error)]
pub enum FolderError {
    /// The system could not read a file.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A required file is missing.
    #[error("{} has no {file}; {remedy}", folder.display())]
    Missing {
        /// The folder.
        folder: PathBuf,
        /// The file.
        file: String,
        /// What the user can do.
        remedy: &'static str,
    },
    /// The content of a file is invalid.
    #[error("{}: {problem}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The place in the file and the problem.
        problem: String,
    },
    /// The architecture needs a tensor that no file contains.
    #[error("{}: no tensor {tensor:?}, which a {model_type} model of this configuration needs", folder.display())]
    Tensor {
        /// The folder.
        folder: PathBuf,
        /// The tensor.
        tensor: String,
        /// The architecture.
        model_type: String,
    },
    /// The shape of a tensor differs from that in the configuration.
    #[error("{}: tensor {tensor:?} has shape {found:?}, config.json makes it {expected:?}", folder.display())]
    Shape {
        /// The folder.
        folder: PathBuf,
        /// The tensor.
        tensor: String,
        /// The shape in the file.
        found: Vec<usize>,
        /// The shape by the configuration.
        expected: Vec<usize>,
    },
    /// The number type of a tensor is not supported.
    #[error("{}: tensor {tensor:?} holds {dtype}; f32, f16, bf16 and f64 are read", folder.display())]
    Numbers {
        /// The folder.
        folder: PathBuf,
        /// The tensor.
        tensor: String,
        /// The number type.
        dtype: String,
    },
}

/// The content of a model folder.
pub struct Folder {
    /// The folder's path.
    pub path: PathBuf,
    /// The configuration.
    pub config: Config,
    /// Turns texts into tokens.
    pub tokenizer: Tokenizer,
    /// Hash of the files of configuration and tokenizer.
    pub hash: [u8; 32],
    /// The prefix of the tensors' names.
    pub prefix: String,
    /// The labels of the folder's classifier, if rumormill wrote it. Classifiers of other programs compute differently.
    pub labels: Option<Vec<String>>,
    /// The tokens that end a text.
    pub ends: Vec<u32>,
    /// For a GGUF file, the texts of the files that a Hugging Face folder of the same model has beside the weights, with
    /// their names.
    pub texts: Vec<(&'static str, String)>,
    pub(super) files: Vec<WeightFile>,
    pub(super) tensors: BTreeMap<String, TensorPlace>,
    /// The files of the chat template, by their paths.
    pub(super) template_files: BTreeMap<PathBuf, Vec<u8>>,
}

/// A file of weights.
pub(super) struct WeightFile {
    pub(super) path: PathBuf,
    /// Reading moves the position in the file. No borrow lasts longer than a call.
    pub(super) file: RefCell<Box<dyn OpenFile>>,
}

/// The place of a tensor's numbers.
pub(super) struct TensorPlace {
    pub(super) file: usize,
    /// The type is that of the numbers that are read. A GGUF file may store them in fewer bits.
    pub(super) stored: Stored,
    /// How a GGUF file stores them.
    pub(super) blocks: Option<Blocks>,
}

/// How a GGUF file stores a tensor.
#[derive(Clone, Copy)]
pub(super) struct Blocks {
    pub(super) dtype: GgmlDType,
    pub(super) is_nonlinear: bool,
    /// The number of rows of a head, if pairs of rows that are half a head apart stand next to each other.
    pub(super) paired: Option<usize>,
}

/// The text in a weights file under which an export lists the labels of its classifier.
pub(crate) const LABELS: &str = "rumormill_labels";

const HOLDS: &str = "a model folder holds config.json, model.safetensors (or its shards with \
                     model.safetensors.index.json) and tokenizer.json";

/// Prefixes of published checkpoints.
const PREFIXES: [&str; 8] = [
    "",
    "bert.",
    "roberta.",
    "distilbert.",
    "model.",
    "0.auto_model.",
    "model.decoder.",
    "decoder.",
];

impl Folder {
    /// Looks at a file of the chat template, which was read with the folder.
    ///
    /// # Errors
    /// If the folder does not have the file.
    pub fn look(&self, path: &Path) -> io::Result<Found> {
        let bytes = self.template_files.get(path).cloned();
        bytes.map(Found::bytes).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Whether the model is a GGUF file.
    pub fn is_gguf(&self) -> bool {
        !self.texts.is_empty()
    }

    /// The names of all tensors.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.tensors.keys().map(String::as_str)
    }

    /// The names and shapes of all tensors.
    pub fn shapes(&self) -> impl Iterator<Item = (&str, &[usize])> {
        self.tensors().map(|(name, _, shape)| (name, shape))
    }

    /// The name that a tensor has in the files. `name` is its name in the architecture.
    pub fn stored_name(&self, name: &str) -> Option<String> {
        let plain = format!("{}{name}", self.prefix);
        // Early checkpoints use other names for the parts of a normalization.
        let old = plain.replace("LayerNorm.weight", "LayerNorm.gamma");
        let old = old.replace("LayerNorm.bias", "LayerNorm.beta");
        [plain, name.to_owned(), old].into_iter().find(|name| self.tensors.contains_key(name))
    }

    fn place(&self, stored: &str) -> Result<&TensorPlace, FolderError> {
        self.tensors.get(stored).ok_or_else(|| no_tensor(&self.path, &self.config, stored))
    }

    /// The function that reads a tensor's numbers.
    ///
    /// # Errors
    /// If the tensor is missing or has another shape or an unsupported number type.
    fn reader_of(&self, stored: &str, shape: &[usize]) -> Result<Reader, FolderError> {
        let Stored { dtype, shape: found, .. } = &self.place(stored)?.stored;
        let (folder, tensor) = (self.path.clone(), stored.to_owned());
        if found != shape {
            let (found, expected) = (found.clone(), shape.to_vec());
            return Err(FolderError::Shape { folder, tensor, found, expected });
        }
        let unread = || FolderError::Numbers { folder, tensor, dtype: format!("{dtype:?}") };
        reader(*dtype).ok_or_else(unread)
    }

    /// Checks that a tensor can be read. This is done before memory is allocated for sizes from the configuration.
    ///
    /// # Errors
    /// If the tensor is missing or has another shape or an unsupported number type.
    pub(crate) fn check(&self, stored: &str, shape: &[usize]) -> Result<(), FolderError> {
        self.reader_of(stored, shape).map(|_| ())
    }

    /// Appends a tensor's values. Checks its shape first.
    ///
    /// # Errors
    /// If the tensor is missing, has another shape or an unsupported number type, or cannot be read.
    pub fn values(
        &self,
        stored: &str,
        shape: &[usize],
        out: &mut Vec<f32>,
    ) -> Result<(), FolderError> {
        let read = self.reader_of(stored, shape)?;
        self.bytes_of(stored, |bytes| {
            read(bytes, out);
            Ok(())
        })
    }

    /// Names, number types and shapes of all tensors.
    pub(crate) fn tensors(&self) -> impl Iterator<Item = (&str, Dtype, &[usize])> {
        self.tensors
            .iter()
            .map(|(name, TensorPlace { stored, .. })| (&**name, stored.dtype, &*stored.shape))
    }

    /// Passes a tensor's bytes to `take`, piece by piece. Numbers of a GGUF file are widened to 32 bits.
    ///
    /// # Errors
    /// If the tensor is missing or cannot be read, or if `take` fails.
    pub(crate) fn bytes_of<E: From<FolderError>>(
        &self,
        name: &str,
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        /// The source of an error: reading the file, or `take`.
        enum Failure<E> {
            Read(io::Error),
            Take(E),
        }
        impl<E> From<io::Error> for Failure<E> {
            fn from(error: io::Error) -> Failure<E> {
                Failure::Read(error)
            }
        }
        let place = self.place(name)?;
        let weights = &self.files[place.file];
        if place.blocks.is_some() {
            return weights.matrix(place)?.bytes(take);
        }
        let (WeightFile { path, file }, stored) = (weights, &place.stored);
        let taken = read_range(&mut *file.borrow_mut(), stored.range.clone(), |bytes| {
            take(bytes).map_err(Failure::Take)
        });
        taken.map_err(|failure| match failure {
            Failure::Read(source) => FolderError::Read { path: path.clone(), source }.into(),
            Failure::Take(error) => error,
        })
    }
}

/// Decodes some bytes and appends the numbers.
pub(crate) type Reader = fn(&[u8], &mut Vec<f32>);

/// The function that reads numbers of a type; `None` if the type is not supported.
pub(crate) fn reader(dtype: Dtype) -> Option<Reader> {
    match dtype {
        Dtype::F32 => Some(|bytes, out| {
            out.extend(bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)));
        }),
        Dtype::F64 => Some(|bytes, out| {
            out.extend(bytes.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes) as f32));
        }),
        Dtype::BF16 => Some(|bytes, out| {
            let widen =
                |bytes: &[u8; 2]| f32::from_bits(u32::from(u16::from_le_bytes(*bytes)) << 16);
            out.extend(bytes.as_chunks().0.iter().map(widen));
        }),
        Dtype::F16 => Some(|bytes, out| {
            out.extend(bytes.as_chunks().0.iter().map(|bytes| half(u16::from_le_bytes(*bytes))));
        }),
        _ => None,
    }
}

/// A 16-bit floating-point number, converted exactly.
fn half(bits: u16) -> f32 {
    let (exponent, fraction) = (bits >> 10 & 31, f32::from(bits & 1023));
    let magnitude = match exponent {
        0 => fraction * 2f32.powi(-24),
        31 if fraction == 0.0 => f32::INFINITY,
        31 => f32::NAN,
        _ => (fraction + 1024.0) * 2f32.powi(i32::from(exponent) - 25),
    };
    if bits >> 15 == 1 { -magnitude } else { magnitude }
}

/// Opens a file of the folder; `None` if the file does not exist.
fn open(path: &Path, look: Look<'_>) -> Result<Option<Box<dyn OpenFile>>, FolderError> {
    match look(path) {
        Ok(Found::File(file)) => Ok(Some(file)),
        Ok(Found::Folder(_)) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FolderError::Read { path: path.into(), source }),
    }
}

/// The bytes of a file of the folder; `None` if the file does not exist.
pub(crate) fn file(path: &Path, look: Look<'_>) -> Result<Option<Vec<u8>>, FolderError> {
    let bytes = open(path, look)?.map(read_all).transpose();
    bytes.map_err(|source| FolderError::Read { path: path.into(), source })
}

fn absent(folder: &Path, name: &str, remedy: &'static str) -> FolderError {
    FolderError::Missing { folder: folder.into(), file: name.into(), remedy }
}

fn no_tensor(folder: &Path, config: &Config, tensor: &str) -> FolderError {
    let model_type = config.model_type.clone();
    FolderError::Tensor { folder: folder.into(), tensor: tensor.into(), model_type }
}

/// The bytes of a file that the folder must have.
pub(crate) fn required(
    folder: &Path,
    name: &str,
    remedy: &'static str,
    look: Look<'_>,
) -> Result<Vec<u8>, FolderError> {
    file(&folder.join(name), look)?.ok_or_else(|| absent(folder, name, remedy))
}

pub(super) fn safetensors(path: &Path, look: Look<'_>) -> Result<Folder, FolderError> {
    let config_bytes = required(path, "config.json", HOLDS, look)?;
    let fail = |file: &str, problem: String| FolderError::File { path: path.join(file), problem };
    let config = Config::parse(&config_bytes).map_err(|problem| fail("config.json", problem))?;
    let whole = "model.safetensors";
    let mut files = Vec::new();
    let mut tensors = BTreeMap::new();
    let mut labels = None;
    let mut add = |name: &str, mut file: Box<dyn OpenFile>| {
        let path = path.join(name);
        let mut begin = [0; 64];
        let pointer = file.read_exact(&mut begin).ok().and_then(|()| lfs_pointer(&begin));
        if let Some(problem) = pointer {
            return Err(fail(name, problem.into()));
        }
        file.rewind().map_err(|source| FolderError::Read { path: path.clone(), source })?;
        let weights = TensorsFile::open(file).map_err(|error| match error {
            TensorsError::Read(source) => FolderError::Read { path: path.clone(), source },
            damaged => fail(name, format!("{damaged}; fetch it again")),
        })?;
        if let Some(text) = weights.about(LABELS) {
            labels = serde_json::from_str(text).ok();
        }
        for tensor in weights.names() {
            if let Some(stored) = weights.tensor(&tensor) {
                tensors.insert(tensor, TensorPlace { file: files.len(), stored, blocks: None });
            }
        }
        let file = RefCell::new(weights.into_inner());
        files.push(WeightFile { path, file });
        Ok(())
    };
    match open(&path.join(whole), look)? {
        Some(file) => add(whole, file)?,
        None => {
            let index_name = "model.safetensors.index.json";
            let Some(index) = file(&path.join(index_name), look)? else {
                let remedy = match file(&path.join("pytorch_model.bin"), look)? {
                    Some(_) => "save the model with safe_serialization=True; pickles are not read",
                    None => HOLDS,
                };
                return Err(absent(path, whole, remedy));
            };
            let index: Value = serde_json::from_slice(&index)
                .map_err(|error| fail(index_name, error.to_string()))?;
            let map = index.get("weight_map").and_then(Value::as_object);
            let map = map.ok_or_else(|| fail(index_name, "has no weight_map".into()))?;
            let mut names: Vec<&str> = map.values().filter_map(Value::as_str).collect();
            names.sort_unstable();
            names.dedup();
            for name in names {
                if name.contains(['/', '\\']) {
                    return Err(fail(index_name, format!("{name:?} is not in the folder")));
                }
                let remedy = "its index names this shard; fetch it again";
                let shard = open(&path.join(name), look)?;
                add(name, shard.ok_or_else(|| absent(path, name, remedy))?)?;
            }
        }
    }
    let first = match config.kind {
        Kind::Encoder { .. } => "embeddings.word_embeddings.weight",
        Kind::ModernBert { .. } => "embeddings.tok_embeddings.weight",
        Kind::Decoder { .. } | Kind::Opt { .. } => "embed_tokens.weight",
    };
    let prefix = PREFIXES.iter().find(|prefix| tensors.contains_key(&format!("{prefix}{first}")));
    let prefix = prefix.ok_or_else(|| no_tensor(path, &config, first))?;
    let tokenizer_bytes = required(path, "tokenizer.json", HOLDS, look)?;
    let tokenizer = Tokenizer::from_json(&tokenizer_bytes, config.vocabulary)
        .map_err(|problem| fail("tokenizer.json", problem))?;
    Ok(Folder {
        path: path.into(),
        template_files: template_files(path, look)?,
        hash: hash(&config_bytes, &tokenizer_bytes),
        config,
        tokenizer,
        prefix: (*prefix).into(),
        labels,
        ends: ends(path, &config_bytes, look)?,
        texts: Vec::new(),
        files,
        tensors,
    })
}

/// The files of a folder that say how the model reads conversations.
fn template_files(path: &Path, look: Look<'_>) -> Result<BTreeMap<PathBuf, Vec<u8>>, FolderError> {
    let names = [
        "chat_template.jinja",
        crate::TOOL_TEMPLATE_FILE,
        "tokenizer_config.json",
        "special_tokens_map.json",
    ];
    let mut files = BTreeMap::new();
    for path in names.map(|name| path.join(name)) {
        if let Some(bytes) = file(&path, look)? {
            files.insert(path, bytes);
        }
    }
    Ok(files)
}

/// The tokens that end a text: those of `generation_config.json`, or else of `config.json`.
fn ends(path: &Path, config: &[u8], look: Look<'_>) -> Result<Vec<u32>, FolderError> {
    let generation = file(&path.join("generation_config.json"), look)?;
    Ok(generation.as_deref().and_then(ends_in).or_else(|| ends_in(config)).unwrap_or_default())
}

/// The tokens that end a text, as one of these files names them.
pub(super) fn ends_in(config: &[u8]) -> Option<Vec<u32>> {
    let json: Value = serde_json::from_slice(config).ok()?;
    let id = |value: &Value| value.as_u64().and_then(|id| u32::try_from(id).ok());
    match json.get("eos_token_id")? {
        Value::Array(ids) => Some(ids.iter().filter_map(id).collect()),
        one => id(one).map(|id| vec![id]),
    }
}

pub(super) fn hash(config: &[u8], tokenizer: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 model folder");
    hasher.update(&(config.len() as u64).to_le_bytes()).update(config).update(tokenizer);
    *hasher.finalize().as_bytes()
}

/// Length of llama2.c's header in bytes: seven numbers.
const HEADER: usize = 28;

pub(super) fn llama2c(
    path: &Path,
    mut bytes: Vec<u8>,
    look: Look<'_>,
) -> Result<Folder, FolderError> {
    let fail = |problem: String| FolderError::File { path: path.into(), problem };
    let Some(&header) = bytes.first_chunk::<HEADER>() else {
        return Err(fail(
            "is no llama2.c model: shorter than its header; name a model folder".into(),
        ));
    };
    let number = |index: usize| i64::from(i32::from_le_bytes(header.as_chunks().0[index]));
    let [dim, hidden, layers, heads, key_heads, vocabulary, positions] =
        std::array::from_fn(number);
    let plausible = |value: i64| (1..1 << 20).contains(&value);
    let sizes = [dim, hidden, layers, heads, key_heads, vocabulary.abs(), positions];
    if !sizes.into_iter().all(plausible) || dim % heads != 0 || heads % key_heads != 0 {
        return Err(fail("is no llama2.c model: its header has impossible sizes".into()));
    }
    let [dim, inner, layers, heads, key_heads, rows, positions] = sizes.map(|size| size as usize);
    let head = dim / heads;
    let config = Config {
        model_type: "llama".into(),
        vocabulary: rows,
        hidden: dim,
        inner,
        layers,
        heads,
        key_heads,
        head,
        epsilon: 1e-5,
        positions,
        kind: Kind::Decoder {
            theta: 10_000.0,
            stretch: Stretch::None,
            tied: vocabulary > 0,
            bias: false,
            norms: false,
            window: None,
        },
    };
    let config = config.checked().map_err(fail)?;
    // Every array holds all layers, one after the other.
    let keys = key_heads * head;
    let arrays: [(&str, Vec<usize>); 9] = [
        ("input_layernorm", vec![dim]),
        ("self_attn.q_proj", vec![dim, dim]),
        ("self_attn.k_proj", vec![keys, dim]),
        ("self_attn.v_proj", vec![keys, dim]),
        ("self_attn.o_proj", vec![dim, dim]),
        ("post_attention_layernorm", vec![dim]),
        ("mlp.gate_proj", vec![inner, dim]),
        ("mlp.down_proj", vec![dim, inner]),
        ("mlp.up_proj", vec![inner, dim]),
    ];
    let mut tensors = BTreeMap::new();
    let mut offset = HEADER;
    let mut take = |name: String, shape: &[usize], turned: bool| -> Result<(), FolderError> {
        let end = offset + 4 * shape.iter().product::<usize>();
        let Some(values) = bytes.get_mut(offset..end) else {
            return Err(fail(format!("is cut off in {name}, at byte {}", bytes.len())));
        };
        if turned {
            halves_of_heads(values, 4 * shape[1], head);
        }
        let range = offset as u64..end as u64;
        let stored = Stored { dtype: Dtype::F32, shape: shape.to_vec(), range };
        tensors.insert(name, TensorPlace { file: 0, stored, blocks: None });
        offset = end;
        Ok(())
    };
    take("model.embed_tokens.weight".into(), &[rows, dim], false)?;
    for (part, shape) in &arrays {
        let turned = ["self_attn.q_proj", "self_attn.k_proj"].contains(part);
        for layer in 0..layers {
            take(format!("model.layers.{layer}.{part}.weight"), shape, turned)?;
        }
    }
    take("model.norm.weight".into(), &[dim], false)?;
    if vocabulary < 0 {
        // Two tables of angles come next. They are skipped because they follow from the sizes.
        take("rotary tables".into(), &[2, positions, head / 2], false)?;
        take("lm_head.weight".into(), &[rows, dim], false)?;
    }
    tensors.remove("rotary tables");
    let folder = path.parent().unwrap_or(Path::new("."));
    let mut tokenizer_bytes = None;
    for name in ["tokenizer.bin".into(), format!("tok{rows}.bin")] {
        tokenizer_bytes = tokenizer_bytes.or(file(&folder.join(name), look)?);
    }
    let tokenizer_bytes = tokenizer_bytes.ok_or_else(|| {
        let name = format!("tokenizer.bin or tok{rows}.bin");
        absent(folder, &name, "put the tokenizer of llama2.c beside its model")
    })?;
    let tokenizer = Tokenizer::from_scored(&tokenizer_bytes, rows)
        .map_err(|problem| FolderError::File { path: folder.join("tokenizer.bin"), problem })?;
    let file: RefCell<Box<dyn OpenFile>> = RefCell::new(Box::new(io::Cursor::new(bytes)));
    Ok(Folder {
        path: path.into(),
        template_files: BTreeMap::new(),
        hash: hash(&header, &tokenizer_bytes),
        config,
        tokenizer,
        prefix: "model.".into(),
        labels: None,
        // llama2.c ends a text where another one would begin.
        ends: vec![1, 2],
        texts: Vec::new(),
        files: vec![WeightFile { path: path.into(), file }],
        tensors,
    })
}

/// Reorders rows of queries or keys as in Llama's published checkpoints. llama2.c and llama.cpp rotate pairs of
/// neighboring values. The checkpoints rotate pairs that are half a head apart. `row` is the number of bytes of a row.
pub(super) fn halves_of_heads(values: &mut [u8], row: usize, head: usize) {
    for head in values.chunks_exact_mut(row * head) {
        let neighbors = head.to_vec();
        let halves = (0..2).flat_map(|parity| neighbors.chunks_exact(row).skip(parity).step_by(2));
        head.chunks_exact_mut(row).zip(halves).for_each(|(to, from)| to.copy_from_slice(from));
    }
}
