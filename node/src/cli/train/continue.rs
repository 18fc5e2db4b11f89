//! `rumormill continue`: a new run from the model of one that cannot go on.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::model::objective::ModelSpec;
use rumormill::run::continuation::Continuation;
use rumormill::run::failure::Baseline;
use rumormill::run::manifest::{Admission, Founders, Manifest};
use rumormill::sparse::settings::{ENDLESS_STEPS, Sparse};

use crate::cli::model::replay::Replayed;
use crate::cli::train::init::early_s;
use crate::config::node_settings::NodeSettings;
use crate::config::run_file::RunFile;
use crate::console::span;
use crate::daemon::peers::names;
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
    /// Gradients per node in the new run (default: those that the old run had left, with its validation rows and its time limit)
    #[arg(long, visible_alias = "max-steps")]
    pub rounds: Option<u64>,
}

/// Who makes a run that goes on from another one.
pub(super) struct Sequel<'a> {
    /// The new run's key.
    pub(super) key: NodeId,
    /// The old run's key, if it is here.
    pub(super) signer: Option<&'a Keys>,
    /// The number of founders.
    pub(super) members: u16,
    /// The steps per member that the user has asked for. The run takes all of them, so it has no validation rows and no time limit.
    pub(super) asked_steps: Option<u64>,
}

impl Sequel<'_> {
    /// The manifest of a run that goes on from the model of `old`, with the newest rules. The user is told what else differs.
    /// It has `usual_steps` per member, unless others were asked for.
    pub(super) fn of(&self, old: &Replayed, usual_steps: u64) -> Result<Manifest> {
        let (steps, keeps_end) =
            (self.asked_steps.unwrap_or(usual_steps), self.asked_steps.is_none());
        let Replayed { file: RunFile { run, .. }, prepared, state, protocol, .. } = old;
        let (base_hash, per_round) = (prepared.task.hash_of(state), u64::from(run.local_steps()));
        let continues = Continuation::new(
            run.run_id(),
            protocol.certified(),
            &self.key,
            &base_hash,
            self.signer,
        );
        let (step, rounds) = (
            (protocol.learning_rate() * f64::from(1 << 24)).round().max(1.0),
            steps.div_ceil(per_round),
        );
        let steps = if run.has_scripts() {
            steps
        } else {
            rounds.saturating_mul(per_round).min(ENDLESS_STEPS)
        };
        let next = Manifest {
            rounds,
            sparse: run.sparse.clone().map(|sparse| Sparse { steps, ..sparse }),
            validation_rows: if keeps_end { run.validation_rows } else { 0 },
            time_limit_ms: if keeps_end { run.time_limit_ms } else { 0 },
            // The new run may be too short for the trials' score.
            baseline: run.baseline.map(|baseline| Baseline { trial_score: None, ..baseline }),
            base_hash,
            data_hash: crate::config::program::continued_data_hash(run)?,
            continues: Some(continues),
            founders: Founders::Minimum(self.members),
            early_s: early_s(self.members),
            key: Some(self.key),
            tickets_of: None,
            earlier_trainings: 0,
            // The members that the manifest names may be the ones that are gone.
            admission: match run.admission {
                Admission::Closed => Admission::Invited,
                admission => admission,
            },
            step_24: step.min(u32::MAX.into()) as u32,
            ..run.clone()
        };
        let has_rewards =
            matches!(&prepared.spec, ModelSpec::Language(spec) if spec.reward.is_some());
        Ok(next.with_newest_rules(!has_rewards))
    }
}

/// Says in which rules and limits a run differs from the `old` one that it continues.
pub(super) fn tell_changes(old: &Manifest, new: &Manifest) {
    if old.version < new.version {
        say!(
            "the new run has the rules of protocol {}, not those of {}: all its members need rumormill {} or newer",
            new.version,
            old.version,
            env!("CARGO_PKG_VERSION")
        );
    }
    if old.validation_rows > new.validation_rows {
        say!(
            "with --rounds, the new run does not stop early, and also trains on the old run's {} validation rows",
            old.validation_rows
        );
    }
    match (old.time_limit_s(), new.time_limit_s()) {
        (_, Some(limit_s)) => say!("the new run ends after {} at the latest", span(limit_s)),
        (Some(limit_s), None) => {
            say!(
                "with --rounds, the new run does not have the old run's limit of {}",
                span(limit_s)
            );
        }
        (None, None) => {}
    }
}

/// Runs the command.
pub(crate) fn run(args: &ContinueArgs) -> Result<u8> {
    if args.out.exists() {
        bail!("{} exists; --out names another one", args.out.display());
    }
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
    let sequel = Sequel {
        key: key.node_id(),
        signer: old_key.as_ref(),
        members: args.members,
        asked_steps: args.rounds,
    };
    let manifest = sequel.of(&old, left)?;
    manifest.check()?;
    tell_changes(run, &manifest);
    let Replayed { file, id, state, .. } = old;
    let base = args.out.with_extension("base.safetensors");
    let run = manifest.run_id();
    let place = checkpoint::write_base(&base, &manifest, &state)?;
    let node = file.node.with_base(&place);
    let new = RunFile { run: manifest, node, faults: None };
    write_atomically(&args.out, &new.render()?)?;
    crate::storage::run_key::write(&args.out, &key)?;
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
    if new.run.is_private() {
        say!(
            "other members need a ticket of the new run: `rumormill invite --run {}` prints one",
            args.out.display()
        );
    } else if old_key.is_some() {
        say!("members of the old run follow automatically when they meet a node of the new one");
    } else {
        say!(
            "{} is missing, so no node follows automatically; other nodes join with `rumormill \
             join ADDRESS`",
            run_key::path_of(&args.run).display()
        );
    }
    Ok(0)
}

/// Saves the run that a node follows. `write_base` writes its base model to a path. The node keeps its identity.
pub(crate) fn follow(
    directory: &Path,
    settings: NodeSettings,
    next: &Manifest,
    write_base: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let folder = directory.join(NEXT);
    crate::system::create_private_folder(&folder).with_context(|| folder.display().to_string())?;
    Identity::load(&directory.join(FILE_NAME))?.save(&folder)?;
    // With these, the members find each other in the new run.
    let of_the_key =
        ["ticket", "tickets", "revoked"].into_iter().filter(|_| next.tickets_of.is_some());
    for name in ["port", "peers", "relays", names::FILE_NAME].into_iter().chain(of_the_key) {
        if directory.join(name).exists() {
            std::fs::copy(directory.join(name), folder.join(name))
                .with_context(|| folder.join(name).display().to_string())?;
        }
    }
    let base = folder.join("base.safetensors");
    write_base(&base)?;
    let node = settings.with_base(&base);
    let file = RunFile { run: next.clone(), node, faults: None };
    // This file comes last: with it the folder counts as a run.
    write_atomically(&folder.join("run.toml"), &file.render()?)
}
