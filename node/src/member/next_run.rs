//! A run that goes on from another one: its manifest, and its folder in a member's data directory.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::consensus::ticket::Revocation;
use rumormill::model::objective::ModelSpec;
use rumormill::run::continuation::Continuation;
use rumormill::run::failure::Baseline;
use rumormill::run::manifest::{Admission, Founders, MOMENTA_VERSION, Manifest, early_s};
use rumormill::sparse::settings::{ENDLESS_STEPS, Sparse};

use crate::config::node_settings::NodeSettings;
use crate::config::run_file::RunFile;
use crate::console::span;
use crate::daemon::peers::names;
use crate::daemon::peers::private_runs::invited_members;
use crate::member::invitation;
use crate::member::replay::Replayed;
use crate::storage::checkpoint::write_base;
use crate::storage::file::{NEXT, write_atomically};
use crate::storage::identity::{FILE_NAME, Identity};

/// Who makes a run that goes on from another one.
pub(crate) struct Sequel<'a> {
    /// The new run's key.
    pub(crate) key: NodeId,
    /// What the old run's creator has revoked. A stuck run has not decided that.
    pub(crate) revoked: &'a [Revocation],
    /// The number of founders.
    pub(crate) members: u16,
    /// The steps per member that the user has asked for. The run takes all of them, so it has no validation rows and no time limit.
    pub(crate) asked_steps: Option<u64>,
}

impl Sequel<'_> {
    /// The manifest of a run that goes on from the model of `old`, with the newest rules. The user is told what else differs.
    /// It has `usual_steps` per member, unless others were asked for. The caller signs it.
    pub(crate) fn of(&self, old: &Replayed, usual_steps: u64) -> Result<Manifest> {
        let (steps, keeps_end) =
            (self.asked_steps.unwrap_or(usual_steps), self.asked_steps.is_none());
        let Replayed { file: RunFile { run, .. }, prepared, state, protocol, .. } = old;
        let (base_hash, per_round) = (prepared.task.hash_of(state), u64::from(run.local_steps()));
        let continues = Continuation::new(run.run_id(), protocol.certified());
        let (step, rounds) = (
            (protocol.learning_rate() * f64::from(1 << 24)).round().max(1.0),
            steps.div_ceil(per_round),
        );
        let steps = if run.has_scripts() {
            steps
        } else {
            rounds.saturating_mul(per_round).min(ENDLESS_STEPS)
        };
        let mut next = Manifest {
            rounds,
            sparse: run.sparse.clone().map(|sparse| Sparse { steps, ..sparse }),
            validation_rows: if keeps_end { run.validation_rows } else { 0 },
            time_limit_ms: if keeps_end { run.time_limit_ms } else { 0 },
            // The new run may be too short for the trials' score.
            baseline: run.baseline.map(|baseline| Baseline { trial_score: None, ..baseline }),
            base_hash,
            data_hash: crate::prepare::program::continued_data_hash(run)?,
            continues: Some(continues),
            founders: Founders::Minimum(self.members),
            early_s: early_s(self.members),
            key: Some(self.key),
            tickets_of: None,
            // Hosts of the graph may be the ones that are gone.
            graph: None,
            earlier_trainings: 0,
            earlier_members: invited_members(protocol, |id| {
                self.revoked.iter().any(|revocation| revocation.key == *id)
            }),
            // The members that a closed run names may be the ones that are gone. Up to 0.8.0, a run
            // was open without anybody having chosen that.
            admission: match run.admission {
                Admission::Open if run.version > MOMENTA_VERSION => Admission::Open,
                _ => Admission::Invited,
            },
            black_box: run.black_box.clone().map(|settings| settings.continued_from(state)),
            step_24: step.min(u32::MAX.into()) as u32,
            ..run.clone()
        };
        if run.sparse.is_none() && !run.is_black_box() {
            // Runs of earlier releases lack this number.
            next.subspace.parameters = state.layout().dim() as u64;
        }
        let has_rewards =
            matches!(&prepared.spec, ModelSpec::Language(spec) if spec.reward.is_some());
        Ok(next.with_newest_rules(!has_rewards))
    }
}

/// Says in which rules and limits a run differs from the `old` one that it continues.
pub(crate) fn tell_changes(old: &Manifest, new: &Manifest) {
    if old.graph.is_some() {
        say!(
            "the new run has no graph, so its nodes connect to any that they find; `init --from MODEL --topology FILE` makes one with a graph"
        );
    }
    if old.admission == Admission::Open && new.admission != Admission::Open {
        say!("the new run is by invitation: members that joined without a ticket need one now");
    }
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
    let of_the_key = ["ticket", invitation::FILE_NAME, "tickets", "revoked"]
        .into_iter()
        .filter(|_| next.tickets_of.is_some());
    for name in ["port", "peers", "relays", names::FILE_NAME].into_iter().chain(of_the_key) {
        if directory.join(name).exists() {
            std::fs::copy(directory.join(name), folder.join(name))
                .with_context(|| folder.join(name).display().to_string())?;
        }
    }
    let base = folder.join("base.safetensors");
    write_base(&base)?;
    let node = settings.with_base(&base);
    let file = RunFile::new(next.clone(), node);
    // This file comes last: with it the folder counts as a run.
    write_atomically(&folder.join("run.toml"), &file.render()?)
}

/// Writes the base model of the next run, if it is the last model of this data directory. Then it need not be fetched.
pub(crate) fn write_own_base(directory: &Path, next: &Manifest, path: &Path) -> bool {
    let own = Replayed::read(directory, false)
        .ok()
        .filter(|own| own.prepared.task.hash_of(&own.state) == next.base_hash);
    own.is_some_and(|own| write_base(path, next, &own.state).is_ok())
}
