//! The model of a program, a script or a black box as a safetensors file, with its own names and shapes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::model::params::{State, TensorSpec};
use rumormill::model::safetensors::{Announced, Dtype, Stored, TensorsFile, header};
use rumormill::subspace::black_box::Domain;

use crate::storage::checkpoint::announced;
use crate::storage::export::Provenance;
use crate::storage::file::write_atomically_with;
use crate::storage::models::MODEL;

/// Where the numbers of an exported tensor are.
enum Source {
    /// In this tensor of the state.
    State(usize),
    /// In this range of the file of fixed tensors.
    Fixed(Range<u64>),
}

/// Writes the agreed tensors. With the fixed ones of a script, and the other names of tied ones, they are its whole `state_dict`.
///
/// # Errors
/// The system refused, or the file of fixed tensors is damaged.
pub fn write(path: &Path, origin: &Provenance, state: &State) -> Result<()> {
    let mut metadata = origin.metadata(state);
    metadata.insert("format".into(), "pt".into());
    let mut agreed = announced(state.layout(), Dtype::F32);
    agreed.truncate(state.layout().named_tensors().len());
    let mut tensors: BTreeMap<String, (Announced, Source)> = BTreeMap::new();
    let mut fixed = origin.fixed.as_deref().map(open).transpose()?;
    if let Some(fixed) = &fixed {
        for name in fixed.names() {
            let Stored { dtype, shape, range } = fixed.tensor(&name).context("it has this name")?;
            tensors.insert(name.clone(), (Announced { name, dtype, shape }, Source::Fixed(range)));
        }
        let tied: BTreeMap<String, String> =
            serde_json::from_str(fixed.about("tied").unwrap_or("{}"))
                .context("the tied tensors of your script")?;
        for (name, first) in tied {
            let index = agreed.iter().position(|tensor| tensor.name == first);
            let index = index.with_context(|| {
                format!("{name:?} is tied to {first:?}, which the run does not have")
            })?;
            tensors.insert(
                name.clone(),
                (Announced { name, ..agreed[index].clone() }, Source::State(index)),
            );
        }
    }
    tensors.retain(|name, _| agreed.iter().all(|tensor| tensor.name != *name));
    let agreed =
        agreed.into_iter().enumerate().map(|(index, tensor)| (tensor, Source::State(index)));
    let mut tensors = Vec::from_iter(agreed.chain(tensors.into_values()));
    // Readers expect aligned numbers.
    tensors.sort_by_key(|(tensor, _)| Reverse(tensor.dtype.bitsize()));
    let (tensors, sources): (Vec<Announced>, Vec<Source>) = tensors.into_iter().unzip();
    let point = origin.black_box.as_ref().map(|settings| Domain::new(settings).point(state));
    write_atomically_with(path, |file| {
        file.write_all(&header(&tensors, &metadata))?;
        if let Some(point) = &point {
            return Ok(point
                .iter()
                .try_for_each(|x| file.write_all(&(*x as f32).to_le_bytes()))?);
        }
        Ok(sources.into_iter().try_for_each(|source| match (source, &mut fixed) {
            (Source::State(tensor), _) => state.weight_bytes(tensor, |bytes| file.write_all(bytes)),
            (Source::Fixed(range), Some(fixed)) => fixed.read(range, |bytes| file.write_all(bytes)),
            (Source::Fixed(_), None) => unreachable!("the range is from that file"),
        })?)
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

/// Reads the trained tensors and their values from such a file, or from its folder.
///
/// # Errors
/// It cannot be read, or has other numbers than `F32`.
pub fn read(path: &Path) -> Result<(Vec<TensorSpec>, Vec<f32>)> {
    let path = &if path.is_dir() { path.join(MODEL) } else { path.to_owned() };
    let (mut file, mut tensors, mut values) = (open(path)?, tensors(path)?, Vec::new());
    // The Python package adds the module's other tensors.
    let trained = file.about("rumormill_trained").and_then(|count| count.parse().ok());
    tensors.truncate(trained.unwrap_or(usize::MAX));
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

pub(super) fn open(path: &Path) -> Result<TensorsFile<File>> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    TensorsFile::open(file).with_context(|| path.display().to_string())
}
