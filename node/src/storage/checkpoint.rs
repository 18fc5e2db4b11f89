//! Checkpoints: the model after a certified height, in a safetensors file.
//!
//! A checkpoint holds the exact integer state (`I32`, in units of each tensor's LSB). Its metadata contain the run, the
//! height, the digest chain up to it, the LSBs and the state's hash.
//!
//! A node accepts a checkpoint only if its chain is the one that the node has derived from the certified history. So a
//! checkpoint saves the replay of the model, but never a check.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rumormill::base::id::RunId;
use rumormill::consensus::block::ChainDigest;
use rumormill::model::params::{Layout, State, Tensor};
use rumormill::model::safetensors::{
    Announced, Dtype, PIECE_LEN, TensorsError, TensorsFile, header,
};
use rumormill::run::manifest::Manifest;

use crate::storage::file::write_atomically_with;

/// Name of a node's own checkpoint in its data directory.
pub const CHECKPOINT_NAME: &str = "checkpoint.safetensors";

/// The format's name in the metadata. The number is its version.
const FORMAT: &str = "rumormill checkpoint 1";

/// The run, the height and the history that a checkpoint belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointId {
    /// The run.
    pub run: RunId,
    /// Heights certified.
    pub height: u64,
    /// The first round that is not part of it.
    pub round: u64,
    /// The digest chain after these heights.
    pub chain: ChainDigest,
}

/// A model after a certified height.
#[derive(Clone, Debug, PartialEq)]
pub struct Checkpoint {
    /// Its run, height and history.
    pub id: CheckpointId,
    /// The model.
    pub state: State,
}

impl Checkpoint {
    /// The difference between this model and its base model.
    pub fn beyond(self, base: &State) -> CheckpointDelta {
        let Checkpoint { id, state: mut beyond } = self;
        beyond.subtract(base);
        CheckpointDelta { id, beyond }
    }
}

/// A checkpoint as a difference that is added to the model. Other changes may be applied before and after it.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckpointDelta {
    /// Its run, height and history.
    pub id: CheckpointId,
    /// The model minus the base model.
    pub beyond: State,
}

/// The units of a layout's tensors, in its order.
fn units(layout: &Layout) -> String {
    let of_all = layout.tensors().iter().map(|tensor| tensor.lsb_log2.to_string());
    of_all.collect::<Vec<_>>().join(" ")
}

/// Writes a checkpoint, whole or not at all.
///
/// # Errors
/// The system refused.
pub fn write(path: &Path, id: &CheckpointId, state: &State) -> Result<()> {
    let entries = [
        ("format", FORMAT.to_owned()),
        ("run", id.run.to_string()),
        ("height", id.height.to_string()),
        ("round", id.round.to_string()),
        ("chain", id.chain.to_string()),
        ("lsb_log2", units(state.layout())),
        ("state_hash", hex::encode(state.hash())),
    ];
    let metadata = entries.map(|(key, value)| (key.to_owned(), value)).into_iter().collect();
    write_atomically_with(path, |file| {
        file.write_all(&header(&announced(state.layout(), Dtype::I32), &metadata))?;
        // The tensors' values follow each other in the state as in the file.
        for values in state.values().chunks(PIECE_LEN / 4) {
            let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
            file.write_all(&bytes)?;
        }
        Ok(())
    })
}

pub(super) fn announced(layout: &Layout, dtype: Dtype) -> Vec<Announced> {
    let announced = |tensor: &Tensor| Announced {
        name: tensor.name.clone(),
        dtype,
        shape: tensor.shape.clone(),
    };
    layout.tensors().iter().map(announced).collect()
}

/// Reads a checkpoint of a run whose base model is `base`.
///
/// # Errors
/// The file cannot be read, is no checkpoint, is of another run or model, or is damaged: the message
/// names the file and both values.
pub fn read(path: &Path, run: RunId, base: &State) -> Result<Checkpoint> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    decode(file, run, base.layout()).with_context(|| path.display().to_string())
}

/// Reads a checkpoint from an open file or from bytes.
///
/// # Errors
/// As [`read`], without the file's name.
pub fn decode(file: impl Read + Seek, run: RunId, layout: &Layout) -> Result<Checkpoint> {
    let mut file = TensorsFile::open(file).map_err(|error| match error {
        TensorsError::Read(error) => anyhow::Error::new(error),
        damaged => anyhow::Error::new(damaged).context("the checkpoint is damaged"),
    })?;
    let entry = |key: &str| {
        let value = file.about(key).map(str::to_owned);
        value.with_context(|| format!("not a checkpoint: its metadata have no {key}"))
    };
    let format = entry("format")?;
    ensure!(
        format == FORMAT,
        "its format is {format:?}, this program reads {FORMAT:?}; `rumormill checkpoint` writes one"
    );
    let found = entry("run")?;
    ensure!(found == run.to_string(), "it is of run {found}, not of {run}");
    let number = |key: &str| -> Result<u64> {
        entry(key)?.parse().with_context(|| format!("its {key} is no number"))
    };
    let (height, round) = (number("height")?, number("round")?);
    let chain = entry("chain")?.parse().map_err(anyhow::Error::msg).context("its chain")?;
    let (found, ours) = (entry("lsb_log2")?, units(layout));
    ensure!(
        found == ours,
        "the units of its tensors are {found}, but those of the base model are {ours}"
    );
    let said = entry("state_hash")?;
    let mut values = Vec::with_capacity(layout.dim());
    for Tensor { name, shape, .. } in layout.tensors() {
        let stored = file.tensor(name).with_context(|| format!("it has no tensor {name}"))?;
        if stored.dtype != Dtype::I32 || stored.shape != *shape {
            let (dtype, found) = (stored.dtype, stored.shape);
            bail!(
                "tensor {name} is {dtype:?} of shape {found:?}, the run's is I32 of shape {shape:?}"
            );
        }
        file.read(stored.range, |bytes| {
            let words = bytes.as_chunks::<4>().0;
            values.extend(words.iter().map(|&bytes| i32::from_le_bytes(bytes)));
            std::io::Result::Ok(())
        })?;
    }
    let state = State::from_values(layout.clone(), values)?;
    let found = hex::encode(state.hash());
    ensure!(
        said == found,
        "it says that its state has hash {said}, but it has {found}: the file is damaged"
    );
    Ok(Checkpoint { id: CheckpointId { run, height, round, chain }, state })
}

/// Path of the model with which a log begins, after the history before `height` was dropped.
pub fn base_path(directory: &Path, height: u64) -> PathBuf {
    directory.join(format!("base-{height}.safetensors"))
}

/// Writes the base model of a run that begins with an earlier model. Returns a path that is right in any folder.
pub(crate) fn write_base(path: &Path, run: &Manifest, base: &State) -> Result<PathBuf> {
    let run = run.run_id();
    write(path, &CheckpointId { run, height: 0, round: 0, chain: ChainDigest::start(&run) }, base)?;
    dunce::canonicalize(path).with_context(|| path.display().to_string())
}

/// Reads such a base model. It has the tensors of `layout`, with LSBs of its own. A file with the run's `base_hash` may name another
/// run, because editing `run.toml` before the start changes the run's identity.
pub(crate) fn read_base(path: &Path, run: &Manifest, layout: &Layout) -> Result<State> {
    let open = || File::open(path).with_context(|| format!("cannot read {}", path.display()));
    let file = TensorsFile::open(open()?).ok();
    let about = |key: &str| file.as_ref()?.about(key);
    let own_layout = about("lsb_log2").and_then(|lsbs| {
        let lsbs: Result<Vec<i32>, _> = lsbs.split(' ').map(str::parse).collect();
        layout.with_lsbs(&lsbs.ok()?)
    });
    let named = about("run").filter(|_| about("state_hash") == Some(&run.base_hash));
    let named = named.and_then(|id| hex::FromHex::from_hex(id).ok()).map_or(run.run_id(), RunId);
    let read = decode(open()?, named, own_layout.as_ref().unwrap_or(layout));
    Ok(read.with_context(|| path.display().to_string())?.state)
}

/// Path of the checkpoint in a data directory.
pub fn path_in(directory: &Path) -> PathBuf {
    directory.join(CHECKPOINT_NAME)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill::model::params::TensorSpec;
    use std::io::Cursor;

    fn base() -> State {
        let specs = vec![TensorSpec::new("weight", &[2, 3]), TensorSpec::new("bias", &[2])];
        State::from_base(specs, vec![0.5, -1.0, 0.25, 0.0, 2.0, 1.0, 0.0, 0.0]).unwrap()
    }

    fn id() -> CheckpointId {
        CheckpointId { run: RunId([7; 32]), height: 3, round: 24, chain: ChainDigest([0xab; 32]) }
    }

    fn written() -> tempfile::TempPath {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        write(&path, &id(), &base()).unwrap();
        path
    }

    #[test]
    fn a_checkpoint_reads_back_bit_for_bit() {
        let path = written();
        let back = read(&path, RunId([7; 32]), &base()).unwrap();
        assert_eq!(back, Checkpoint { id: id(), state: base() });
    }

    #[test]
    fn every_flipped_byte_and_every_cut_is_noticed() {
        let path = written();
        let bytes = std::fs::read(&path).unwrap();
        let decode = |bytes: &[u8]| decode(Cursor::new(bytes), id().run, base().layout());
        let whole = decode(&bytes).unwrap();
        for index in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[index] ^= 0x10;
            // What does not matter (the order of keys, padding) may change; the model may not.
            if let Ok(read) = decode(&flipped) {
                assert_eq!(read.state, whole.state, "byte {index}");
            }
            assert!(decode(&bytes[..index]).is_err(), "cut at {index}");
        }
    }

    #[test]
    fn another_run_or_model_is_refused_with_both_values() {
        let path = written();
        let error = |run, base: &State| format!("{:#}", read(&path, run, base).unwrap_err());
        let other = error(RunId([8; 32]), &base());
        assert!(other.contains("0707") && other.contains("0808"), "{other}");
        let wide = State::from_base(vec![TensorSpec::new("weight", &[3])], vec![1.0; 3]).unwrap();
        assert!(error(RunId([7; 32]), &wide).contains("units"));
        // A model for PyTorch.
        let about = [("format".to_owned(), "pt".to_owned())].into();
        let mut exported = header(&announced(base().layout(), Dtype::F32), &about);
        exported.extend(vec![0; 4 * base().layout().dim()]);
        std::fs::write(&path, exported).unwrap();
        assert!(error(RunId([7; 32]), &base()).contains("format"));
    }
}
