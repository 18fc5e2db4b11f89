//! Weights of a script that have steps which the run lacks.
//!
//! The script writes them as safetensors files, because only it has its newest weights. A file
//! `RUN-step-N.safetensors` has weights that continue this run up to step N. At a restart, the node
//! goes on from the newest such file if the run is not that far.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rumormill::base::id::RunId;
use rumormill::learner::script::Backup;
use rumormill::model::params::Layout;
use safetensors::{Dtype, SafeTensors};

use super::file::oldest;

/// The longest header that a safetensors file may have, in bytes.
const HEADER_LEN_MAX: u64 = 100_000_000;

/// The folder of the backups. All runs of a data directory share it, so that it outlasts them.
pub(crate) fn folder(directory: &Path) -> PathBuf {
    oldest(directory).join("unsent")
}

/// The whole path with which the files of a run begin.
pub(crate) fn prefix(directory: &Path, run: RunId) -> Result<PathBuf> {
    let path = folder(directory).join(run.short());
    std::path::absolute(&path).with_context(|| path.display().to_string())
}

/// The newest backup of a run that is beyond the run's `step`. The user is told of those that are older, or cannot be read.
pub(crate) fn newest(prefix: &Path, step: u64, layout: &Layout) -> Option<Backup> {
    let (folder, run) = prefix.parent().zip(prefix.file_name())?;
    let files = numbered(folder, &format!("{}-step-", run.display()));
    if let Some((saved, path)) = numbered(folder, &format!("{}-ahead-", run.display())).pop_last() {
        say!(
            "note: {} has your script's weights of step {saved}, from before the run took many of its steps at once; delete it if you do not need it",
            path.display()
        );
    }
    if let Some((saved, path)) = files.last_key_value().filter(|(saved, _)| **saved <= step) {
        say!(
            "note: the run is at step {step}, so your script does not go on from {}, which has its weights of step {saved}",
            path.display()
        );
    }
    files.range(step + 1..).rev().find_map(|(step, path)| match read(path, layout) {
        Ok(values) => Some(Backup { step: *step, values }),
        Err(error) => {
            tracing::warn!("your script cannot go on from {}: {error:#}", path.display());
            None
        }
    })
}

/// The files of a folder whose names have a step after this `start`, by that step.
fn numbered(folder: &Path, start: &str) -> BTreeMap<u64, PathBuf> {
    let with_step = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let step = name.strip_circumfix(start, ".safetensors")?.parse().ok()?;
        Some((step, entry.path()))
    };
    folder.read_dir().into_iter().flatten().flatten().filter_map(with_step).collect()
}

fn read(path: &Path, layout: &Layout) -> Result<Vec<f32>> {
    let len_max = 4 * layout.dim() as u64 + HEADER_LEN_MAX;
    ensure!(path.metadata()?.len() <= len_max, "it is too large for this run's model");
    let bytes = std::fs::read(path)?;
    let file = SafeTensors::deserialize(&bytes)?;
    let mut values = Vec::with_capacity(layout.dim());
    for tensor in layout.tensors() {
        let view = file.tensor(&tensor.name)?;
        let fits = view.dtype() == Dtype::F32 && view.data().len() == 4 * tensor.len;
        ensure!(fits, "{:?} has another type or size than in the run", tensor.name);
        values.extend(view.data().as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)));
    }
    ensure!(values.iter().all(|value| value.is_finite()), "not all its numbers are finite");
    Ok(values)
}

#[cfg(test)]
mod tests {
    use rumormill::model::params::{State, TensorSpec};
    use safetensors::tensor::TensorView;

    use super::*;

    #[test]
    fn the_newest_file_of_the_run_is_read_if_it_is_ahead_and_whole() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, values: &[f32]| {
            let view =
                TensorView::new(Dtype::F32, vec![values.len()], bytemuck::cast_slice(values));
            let bytes = safetensors::serialize([("w", view.unwrap())], None).unwrap();
            std::fs::write(folder.path().join(format!("{name}.safetensors")), bytes).unwrap();
        };
        let model = State::from_base(vec![TensorSpec::new("w", &[2])], vec![0.0; 2]).unwrap();
        let newest = |step| newest(&folder.path().join("run"), step, model.layout());
        write("run-step-90", &[1.0, 1.0]);
        write("run-step-500", &[2.0, 3.0]);
        write("run-replaced-900", &[4.0, 4.0]);
        write("other-step-900", &[5.0, 5.0]);
        assert_eq!(newest(46), Some(Backup { step: 500, values: vec![2.0, 3.0] }));
        assert_eq!(newest(500), None);
        for wrong in [&[1.0][..], &[1.0, f32::NAN]] {
            write("run-step-600", wrong);
            assert_eq!(newest(46).map(|backup| backup.step), Some(500));
        }
    }
}
