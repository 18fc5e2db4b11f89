//! `rumormill continue`: a new run from the model of one that cannot go on.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rumormill::run::continuation::Continuation;
use rumormill::run::failure::Baseline;
use rumormill::run::manifest::{Admission, Founders, Manifest};
use rumormill::sparse::settings::Sparse;

use crate::cli::model::replay::Replayed;
use crate::config::node_settings::NodeSettings;
use crate::config::run_file::RunFile;
use crate::daemon::sync::Next;
use crate::storage::file::{NEXT, write_atomically};
use crate::storage::identity::{FILE_NAME, Identity};
use crate::storage::{checkpoint, run_key};

/// Begin a new run from the last model of an old one: if too many voters are gone for good, or for more rounds
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ContinueArgs {
    /// Data directory of a node of the old run
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: PathBuf,
    /// File of the old run. If the old run's key is next to it, members of the old run follow automatically
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// File to write for the new run. Its key and its base model are written next to it
    #[arg(long, default_value = "continued.toml", value_name = "FILE")]
    pub out: PathBuf,
    /// Number of nodes that found the new run and vote in it; others need a ticket for a vote
    #[arg(long, default_value_t = 1)]
    pub members: u16,
    /// Gradients per node in the new run (default: those that the old run had left)
    #[arg(long)]
    pub rounds: Option<u64>,
}

/// Runs the command.
pub(crate) fn run(args: &ContinueArgs) -> Result<u8> {
    if args.out.exists() {
        bail!("{} exists; --out names another one", args.out.display());
    }
    let Replayed { file, prepared, id, state, protocol, .. } =
        Replayed::read(&args.data_dir, false)?;
    let steps = u64::from(file.run.local_steps());
    let left = match protocol.state().last_plan() {
        Some(plan) if !protocol.is_finished() => {
            plan.decay.end.saturating_sub(plan.first_step + u64::from(plan.steps)).div_ceil(steps)
        }
        _ => protocol.state().rounds(&file.run) - id.round,
    };
    let asked = args.rounds.map(|gradients| gradients.div_ceil(steps));
    let Some(rounds) = asked.or((left > 0).then_some(left)) else {
        bail!(
            "the old run has no rounds left; set the number of rounds of the new one with --rounds"
        );
    };
    let key = Identity::generate();
    let old_key = run_key::find(&args.run, &file.run)?;
    let base_hash = prepared.task.hash_of(&state);
    let (old, height) = (file.run.run_id(), protocol.certified());
    let continues = Continuation::new(old, height, &key.node_id(), &base_hash, old_key.as_ref());
    let step = (protocol.learning_rate() * f64::from(1 << 24)).round().max(1.0);
    let manifest = Manifest {
        rounds,
        sparse: file
            .run
            .sparse
            .clone()
            .map(|sparse| Sparse { steps: rounds.saturating_mul(steps), ..sparse }),
        validation_rows: if asked.is_some() { 0 } else { file.run.validation_rows },
        time_limit_ms: 0,
        // The new run may be too short for the trials' score.
        baseline: file.run.baseline.map(|baseline| Baseline { trial_score: None, ..baseline }),
        base_hash,
        data_hash: crate::config::program::continued_data_hash(&file.run)?,
        continues: Some(continues),
        founders: Founders::Minimum(args.members),
        key: Some(key.node_id()),
        // The members that the manifest names may be the ones that are gone.
        admission: match file.run.admission {
            Admission::Closed => Admission::Invited,
            admission => admission,
        },
        step_24: step.min(u32::MAX.into()) as u32,
        ..file.run.clone()
    };
    manifest.check()?;
    let base = args.out.with_extension("base.safetensors");
    let run = manifest.run_id();
    let place = checkpoint::write_base(&base, &manifest, &state)?;
    let node = file.node.with_base(&place);
    let new = RunFile { run: manifest, node, faults: None };
    write_atomically(&args.out, &new.render()?)?;
    crate::storage::run_key::write(&args.out, &key)?;
    eprintln!(
        "wrote {} (run {}): it goes on from the model after {} heights ({} rounds) of run {}",
        args.out.display(),
        run.short(),
        id.height,
        id.round,
        id.run.short()
    );
    eprintln!("start it with `rumormill node --run {}`", args.out.display());
    if new.run.is_private() {
        eprintln!(
            "other members need a ticket of the new run: `rumormill invite --run {}` prints one",
            args.out.display()
        );
    } else if old_key.is_some() {
        eprintln!(
            "members of the old run follow automatically when they meet a node of the new one"
        );
    } else {
        eprintln!(
            "{} is missing, so no node follows automatically; other nodes join with `rumormill \
             join ADDRESS`",
            run_key::path_of(&args.run).display()
        );
    }
    Ok(0)
}

/// Saves the run that a node follows, with its base model. The node keeps its identity.
pub(crate) fn follow(directory: &Path, settings: NodeSettings, next: &Next) -> Result<()> {
    let folder = directory.join(NEXT);
    crate::storage::file::create_private_folder(&folder)
        .with_context(|| folder.display().to_string())?;
    Identity::load(&directory.join(FILE_NAME))?.save(&folder)?;
    // With these, the members find each other in the new run.
    for name in ["port", "peers"] {
        if directory.join(name).exists() {
            std::fs::copy(directory.join(name), folder.join(name))
                .with_context(|| folder.join(name).display().to_string())?;
        }
    }
    let base = folder.join("base.safetensors");
    write_atomically(&base, &next.base)?;
    let node = settings.with_base(&base);
    let file = RunFile { run: next.manifest.clone(), node, faults: None };
    // This file comes last: with it the folder counts as a run.
    write_atomically(&folder.join("run.toml"), &file.render()?)
}
