//! `rumormill continue`: a new run from the model of one that cannot go on.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use rumormill::sparse::settings::ENDLESS_STEPS;

use crate::config::run_file::RunFile;
use crate::member::next_run::{Sequel, tell_changes};
use crate::member::replay::Replayed;
use crate::output::{RunFiles, files_of_node, originals_of_node};
use crate::storage::file::newest;
use crate::storage::identity::Identity;
use crate::storage::{revoked, run_key};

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
    /// Gradients per node in the new run (default: those that the old run had left, with its validation rows and its time limit)
    #[arg(long, visible_alias = "max-steps")]
    pub rounds: Option<u64>,
    /// Replace existing files, except for those of the old run
    #[arg(long)]
    pub force: bool,
}

/// Runs the command.
pub(crate) fn run(args: &ContinueArgs) -> Result<u8> {
    let mut inputs = files_of_node(&args.data_dir);
    inputs.extend([args.run.clone(), run_key::path_of(&args.run)]);
    let files = RunFiles::new(&args.out, &inputs, originals_of_node(&args.data_dir), args.force);
    files.check()?;
    let old = Replayed::read(&args.data_dir, false)?;
    let (run, protocol) = (&old.file.run, &old.protocol);
    let left = match protocol.state().last_plan() {
        _ if run.has_scripts()
            && run.sparse.as_ref().is_some_and(|own| own.steps == ENDLESS_STEPS) =>
        {
            ENDLESS_STEPS
        }
        Some(plan) if !protocol.is_finished() => {
            plan.decay.end.saturating_sub(plan.first_step + u64::from(plan.steps))
        }
        _ => (protocol.state().rounds(run) - old.id.round).saturating_mul(run.local_steps().into()),
    };
    ensure!(
        left > 0 || args.rounds.is_some(),
        "the old run has no rounds left; set the number of rounds of the new one with --rounds"
    );
    let (key, old_key) = (Identity::generate(), run_key::find(&args.run, run)?);
    let revoked = revoked::read(&newest(&args.data_dir))?;
    let sequel = Sequel {
        revoked: &revoked,
        key: key.node_id(),
        members: args.members,
        asked_steps: args.rounds,
    };
    let mut manifest = sequel.of(&old, left)?;
    if let Some(old_key) = &old_key {
        manifest = manifest.signed_by(old_key);
    }
    manifest.check()?;
    tell_changes(run, &manifest);
    let Replayed { file, id, state, .. } = old;
    let run = manifest.run_id();
    let place = files.write_base(&manifest, &state)?;
    let node = file.node.with_base(&place);
    let new = RunFile::new(manifest, node);
    files.write(&new, &key)?;
    say!(
        "wrote {} (run {}): it goes on from the model after {} heights ({} rounds) of run {}",
        args.out.display(),
        run.short(),
        id.height,
        id.round,
        id.run.short()
    );
    match new.run.has_scripts() {
        true => {
            say!("start it with `rumormill share --run {} -- python train.py`", args.out.display())
        }
        false => say!("start it with `rumormill node --run {}`", args.out.display()),
    }
    let invite = format!("`rumormill invite --run {}` prints one", args.out.display());
    if old_key.is_some() {
        say!(
            "members of the old run follow automatically when they meet a node of the new one; others need a ticket: {invite}"
        );
    } else {
        say!(
            "{} is missing, so no node follows automatically; other members need a ticket: {invite}",
            run_key::path_of(&args.run).display()
        );
    }
    Ok(0)
}
