//! The data directory of an old run: what its log says, and the successor's folder in it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::base::id::{NodeId, Origin};
use rumormill::consensus::block::voters_digest;
use rumormill::consensus::voters::EARLY_VOTERS;
use rumormill::protocol::{Entry, Protocol};
use rumormill::run::manifest::Manifest;
use rumormill::run::upgrade::{OldVoters, Statement, Witnesses};

use super::successor::Successor;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::member::directory::{ENDED_FILE, checkpoints_of, keep_base};
use crate::member::next_run::follow;
use crate::member::plan::Launch;
use crate::member::replay::Replayed;
use crate::member::rows;
use crate::prepare::prepared::Prepared;
use crate::prepare::successor::tell_changes;
use crate::storage::checkpoint::write_base;
use crate::storage::file::{NEXT, folder_of, write_atomically};
use crate::storage::identity::{FILE_NAME, Identity};
use crate::storage::log::{self, LOG_NAME, Logged};
use crate::storage::upgrade;

/// A run of an earlier release, with its data loaded.
pub(super) struct OldRun {
    /// The node that the user has asked for.
    pub(super) plan: Launch,
    /// Its file without the user's commands, so that reading starts no program.
    file: RunFile,
    prepared: Prepared,
}

impl OldRun {
    /// Loads the data and the base model.
    pub(super) fn load(plan: Launch) -> Result<OldRun> {
        let mut file = plan.file.clone();
        file.node.inputs.take_commands(&Inputs::default());
        keep_base(&mut file, &plan.directory, None)?;
        let prepared = rows::prepare(&mut file, &plan.directory)?;
        file.node.inputs = file.node.inputs.with_whole_paths();
        Ok(OldRun { plan, file, prepared })
    }

    /// The entries of its log, if it has one.
    pub(super) fn log(&self) -> Result<Vec<Logged>> {
        let directory = &self.plan.directory;
        if !directory.join(LOG_NAME).exists() {
            return Ok(Vec::new());
        }
        Ok(log::read(directory, self.file.run.run_id())?.0)
    }

    /// Replays these entries of its log, from a checkpoint of at most `height_max` heights.
    pub(super) fn replay(&self, log: &[Logged], height_max: u64) -> Result<Replayed> {
        let directory = &self.plan.directory;
        let base = &self.prepared.task.base;
        let mut checkpoints = checkpoints_of(directory, log, self.file.run.run_id(), base);
        checkpoints.retain(|checkpoint| checkpoint.id.height <= height_max);
        let prepared = self.prepared.clone();
        Replayed::of_log(self.file.clone(), prepared, directory, log, checkpoints, false)
    }

    /// The successor of the height before the `last` one. `None` if that height has other voters,
    /// or if the log does not reach back to it.
    pub(super) fn successor_before(&self, last: u64, voters: &[NodeId]) -> Option<Successor> {
        let log = self.log().ok()?;
        let end = log.iter().rposition(|logged| logged.entry.block().is_some())?;
        let before = self.replay(&log[..end], last.checked_sub(1)?).ok()?;
        let has_same_voters = voting(&before.protocol).iter().map(|(_, id)| id).eq(voters);
        if before.id.height + 1 != last || !has_same_voters {
            return None;
        }
        Successor::of(before).ok()
    }

    /// Fails if this node has no part in the `next` run.
    pub(super) fn check_member_of(&self, next: &Manifest) -> Result<()> {
        let me = Identity::load(&self.plan.directory.join(FILE_NAME))?.node_id();
        ensure!(
            !next.is_upgrade() || next.earlier_members.contains(&me),
            "this node has left its run of an earlier release, or was excluded from it, so it has no part in the successor; \
             ask the run's creator for a ticket, and join with a new --data-dir"
        );
        Ok(())
    }

    /// Saves a successor that this node has derived, and returns the node in it.
    pub(super) fn enter(&self, next: &Successor, certificate: &[Statement]) -> Result<Launch> {
        let Successor { manifest, base } = next;
        self.save(manifest, certificate, |path| write_base(path, manifest, base).map(drop))
    }

    /// Saves a successor whose `base` model another node has sent, if that model is the run's.
    pub(super) fn enter_fetched(
        &self,
        next: &Manifest,
        certificate: &[Statement],
        base: &[u8],
    ) -> Result<Launch> {
        self.save(next, certificate, |path| {
            write_atomically(path, base)?;
            RunFile::new(next.clone(), self.file.node.clone().with_base(path)).prepare().map(drop)
        })
    }

    fn save(
        &self,
        next: &Manifest,
        certificate: &[Statement],
        write_base: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<Launch> {
        let directory = &self.plan.directory;
        self.check_member_of(next)?;
        if !directory.join("run.toml").exists() {
            // No node has started here, and a successor's folder needs its predecessor's file.
            write_atomically(&directory.join("run.toml"), self.file.render()?)?;
        }
        let file = RunFile { run: next.clone(), ..self.file.clone() };
        let mut file = follow(directory, file, |base| {
            let folder = folder_of(base);
            if next.is_upgrade() {
                upgrade::write(&folder.join(upgrade::CERTIFICATE), certificate)?;
                // Scripts that have ended must not start again.
                if directory.join(ENDED_FILE).exists() {
                    write_atomically(&folder.join(ENDED_FILE), [])?;
                }
            }
            write_base(base)
        })?;
        let from = next.continues.context("the successor names no predecessor")?;
        say!(
            "this run is of an earlier release, so it goes on as run {}, from the model after {} heights",
            next.run_id().short(),
            from.height
        );
        tell_changes(&self.file.run, next);
        file.node.inputs.take_commands(&self.plan.file.node.inputs);
        let mut plan =
            Launch { file, directory: directory.join(NEXT), base: None, ..self.plan.clone() };
        if next.key != self.file.run.key {
            plan.run_path = None;
            plan.ticket = None;
        }
        Ok(plan)
    }
}

/// What is known about the end of a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogEnd {
    /// The user says that no member has later heights.
    Newest,
    /// The data directory is a copy, as from a backup.
    Copied,
    Unknown,
}

/// The voters after the last height of a replayed `log`.
pub(super) fn old_voters(protocol: &Protocol, log: &[Logged], end: LogEnd) -> OldVoters {
    let voting = voting(protocol);
    let backs_a_change = log.iter().any(|logged| match &logged.entry {
        Entry::Backed { height, proposal, .. } => {
            *height == protocol.certified() && proposal.voters != voters_digest(&voting)
        }
        _ => false,
    });
    let keys: Vec<NodeId> = voting.into_iter().map(|(_, id)| id).collect();
    let witnesses = if end == LogEnd::Newest {
        Witnesses::default()
    } else if keys == [protocol.id()] {
        let others = working_others(protocol);
        // The first member that answers may be as far behind as this log.
        let needs_all = backs_a_change || end == LogEnd::Copied;
        let needed = if needs_all { others.len() } else { others.len().min(1) };
        Witnesses { keys: others, needed }
    } else if backs_a_change && keys.len() == EARLY_VOTERS {
        Witnesses { keys: keys.clone(), needed: EARLY_VOTERS }
    } else {
        // With more voters, the quorums before and after a change overlap.
        Witnesses::default()
    };
    let faulty = protocol.manifest().faulty_of(keys.len());
    OldVoters { run: protocol.rules().id, keys, faulty, witnesses }
}

/// The other members that have worked lately, or have a claim to a vote and do not rest.
fn working_others(protocol: &Protocol) -> Vec<NodeId> {
    let state = protocol.state();
    let voters = state.voters();
    let active = state.active(protocol.manifest());
    let works = |origin: Origin| {
        active.contains(&origin) || (voters.is_candidate(origin) && !voters.is_resting(origin))
    };
    let members = state.roster().ids().filter(|(origin, _)| works(*origin));
    members.map(|(_, id)| *id).filter(|id| *id != protocol.id() && !voters.is_revoked(id)).collect()
}

/// The places and the keys of the voters, by seniority.
fn voting(protocol: &Protocol) -> Vec<(u16, NodeId)> {
    let state = protocol.state();
    let voting = state.voters().voting().iter();
    voting.filter_map(|origin| Some((origin.0, *state.roster().id(*origin)?))).collect()
}
