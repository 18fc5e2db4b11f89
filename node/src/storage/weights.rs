//! The model of a program as a safetensors file, with the program's own names and shapes.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::model::params::{State, TensorSpec};
use rumormill::model::safetensors::{Dtype, TensorsFile, header};

use crate::storage::checkpoint::announced;
use crate::storage::export::Provenance;
use crate::storage::file::write_atomically_with;
use crate::storage::models::MODEL;

/// Writes the trained tensors.
///
/// # Errors
/// The system refused.
pub fn write(path: &Path, origin: &Provenance, state: &State) -> Result<()> {
    let mut metadata = origin.metadata(state);
    metadata.insert("format".into(), "pt".into());
    write_atomically_with(path, |file| {
        file.write_all(&header(&announced(state.layout(), Dtype::F32), &metadata))?;
        let mut tensors = 0..state.layout().tensors().len();
        Ok(tensors
            .try_for_each(|tensor| state.weight_bytes(tensor, |bytes| file.write_all(bytes)))?)
    })
}

/// The tensors of such a file or of a checkpoint, in the order of their numbers.
///
/// # Errors
/// It cannot be read, or a tensor is empty.
pub fn tensors(path: &Path) -> Result<Vec<TensorSpec>> {
    let file = open(path)?;
    let tensor = |name: String| {
        let stored = file.tensor(&name).filter(|stored| !stored.range.is_empty());
        Ok(TensorSpec {
            shape: stored.with_context(|| format!("{}: {name:?} is empty", path.display()))?.shape,
            name,
        })
    };
    file.names().into_iter().map(tensor).collect()
}

/// Reads the tensors and their values from such a file, or from its folder.
///
/// # Errors
/// It cannot be read, or has other numbers than `F32`.
pub fn read(path: &Path) -> Result<(Vec<TensorSpec>, Vec<f32>)> {
    let path = &if path.is_dir() { path.join(MODEL) } else { path.to_owned() };
    let (mut file, tensors, mut values) = (open(path)?, tensors(path)?, Vec::new());
    for TensorSpec { name, .. } in &tensors {
        let stored = file.tensor(name).context("the file has changed")?;
        ensure!(
            stored.dtype == Dtype::F32,
            "{}: {name:?} is not F32; name an export",
            path.display()
        );
        file.read(stored.range, |bytes| {
            values.extend(bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)));
            std::io::Result::Ok(())
        })?;
    }
    Ok((tensors, values))
}

fn open(path: &Path) -> Result<TensorsFile<File>> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    TensorsFile::open(file).with_context(|| path.display().to_string())
}
