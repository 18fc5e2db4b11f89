//! GGUF files as model folders. The tensors get their names in transformers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use candle_core::quantized::GgmlDType;

use super::files::{
    Blocks, Folder, FolderError, TensorPlace, WeightFile, ends_in, halves_of_heads, hash,
};
use crate::config::Config;
use crate::gguf::config::{config_json, name_in_transformers, turns_neighbors};
use crate::gguf::tokenizer::{tokenizer_config_json, tokenizer_json};
use crate::gguf::{Gguf, GgufError, nonlinear};
use crate::packed::Packed;
use crate::tokenizer::Tokenizer;
use rumormill_data::file::OpenFile;
use rumormill_model::safetensors::{Dtype, Stored};

/// The tensor with one factor per frequency of the rotary angles.
const FACTORS: &str = "rope_freqs.weight";

/// Reads the header of a GGUF file. The numbers are read when they are needed.
pub(super) fn open(path: &Path, mut file: Box<dyn OpenFile>) -> Result<Folder, FolderError> {
    let fail = |problem: String| FolderError::File { path: path.into(), problem };
    let gguf = Gguf::read(&mut file).map_err(|error| match error {
        GgufError::Read(source) => FolderError::Read { path: path.into(), source },
        GgufError::Damaged(problem) => fail(problem),
    })?;
    let weights = WeightFile { path: path.into(), file: RefCell::new(file) };
    let place = |stored: &crate::gguf::Stored, paired| TensorPlace {
        file: 0,
        stored: Stored {
            dtype: Dtype::F32,
            shape: stored.shape.clone(),
            range: stored.range.clone(),
        },
        blocks: Some(Blocks { dtype: stored.dtype, is_nonlinear: stored.is_nonlinear, paired }),
    };
    let mut factors = None;
    if let Some(stored) = gguf.tensors.get(FACTORS) {
        let matrix = weights.matrix(&place(stored, None))?;
        let mut values = vec![0.0; matrix.len()];
        matrix.widen(&mut values);
        factors = Some(values);
    }
    let config_text = config_json(&gguf, factors.as_deref()).map_err(fail)?;
    let config = Config::parse(config_text.as_bytes()).map_err(fail)?;
    let has_pairs = gguf.text("general.architecture").is_some_and(turns_neighbors);
    let mut tensors = BTreeMap::new();
    for (name, stored) in &gguf.tensors {
        let Some(known) = name_in_transformers(name) else { continue };
        let is_turned = has_pairs && (known.contains(".q_proj.") || known.contains(".k_proj."));
        tensors.insert(known, place(stored, is_turned.then_some(config.head)));
    }
    let tokenizer_text = tokenizer_json(&gguf).map_err(fail)?;
    let tokenizer = Tokenizer::from_json(tokenizer_text.as_bytes(), config.vocabulary)
        .map_err(|problem| fail(format!("its tokenizer: {problem}")))?;
    let tokenizer_config = tokenizer_config_json(&gguf);
    Ok(Folder {
        path: path.into(),
        hash: hash(config_text.as_bytes(), tokenizer_text.as_bytes()),
        config,
        tokenizer,
        prefix: "model.".into(),
        labels: None,
        ends: ends_in(config_text.as_bytes()).unwrap_or_default(),
        template_files: [(path.join("tokenizer_config.json"), tokenizer_config.clone().into())]
            .into(),
        texts: vec![
            ("config.json", config_text),
            ("tokenizer.json", tokenizer_text),
            ("tokenizer_config.json", tokenizer_config),
        ],
        files: vec![weights],
        tensors,
    })
}

impl Folder {
    /// A matrix as it is in its file, if the file packs its values into fewer than 32 bits. The shape must have been
    /// checked.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(crate) fn packed(&self, name: &str) -> Result<Option<Packed>, FolderError> {
        let is_packed = |place: &&TensorPlace| {
            let is_matrix = place.stored.shape.len() == 2;
            is_matrix && place.blocks.is_some_and(|blocks| blocks.dtype != GgmlDType::F32)
        };
        let place = self.tensors.get(name).filter(is_packed);
        place.map(|place| self.files[place.file].matrix(place)).transpose()
    }
}

impl WeightFile {
    /// The values of a tensor in a GGUF file, with its rows in the order of transformers.
    pub(super) fn matrix(&self, place: &TensorPlace) -> Result<Packed, FolderError> {
        let fail = |problem: String| FolderError::File { path: self.path.clone(), problem };
        let Some(Blocks { dtype, is_nonlinear, paired }) = place.blocks else {
            return Err(fail("holds no packed tensors".into()));
        };
        let Stored { shape, range, .. } = &place.stored;
        let mut bytes = Vec::new();
        {
            let mut file = self.file.borrow_mut();
            let len = range.end - range.start;
            let read = file.seek(SeekFrom::Start(range.start));
            let read = read.and_then(|_| {
                bytes.reserve_exact(len as usize);
                (&mut *file).take(len).read_to_end(&mut bytes)
            });
            read.map_err(|source| FolderError::Read { path: self.path.clone(), source })?;
        }
        if is_nonlinear {
            bytes = nonlinear::to_q8_0(&bytes);
        }
        let (&width, outer) = shape.split_last().expect("a tensor has a dimension");
        let shape = match paired {
            // A bias has one value per row.
            Some(_) if outer.is_empty() => (width, 1),
            _ => (outer.iter().product(), width),
        };
        if let Some(head) = paired {
            halves_of_heads(&mut bytes, bytes_of_row(dtype, shape.1), head);
        }
        Packed::new(dtype, shape, &bytes).map_err(|error| fail(error.to_string()))
    }
}

fn bytes_of_row(dtype: GgmlDType, width: usize) -> usize {
    width / dtype.block_size() * dtype.type_size()
}
