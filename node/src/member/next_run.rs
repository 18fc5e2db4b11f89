//! A run that goes on from another one: what it takes from a member's data directory, and its
//! folder there.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::protocol::message::{Request, Response};
use rumormill::run::manifest::{Founders, Manifest};

use crate::config::run_file::RunFile;
use crate::console::refuse_if;
use crate::daemon::peers::names;
use crate::daemon::peers::private_runs::invited_members;
use crate::daemon::runtime;
use crate::description::Predecessor;
use crate::member::destination::{Destination, TELLING_WAIT};
use crate::member::plan::Launch;
use crate::member::replay::Replayed;
use crate::member::{invitation, rows};
use crate::storage::checkpoint::write_base;
use crate::storage::file::{NEXT, newest, write_atomically};
use crate::storage::identity::{DirectoryLock, FILE_NAME, Identity};
use crate::storage::revoked;

impl Replayed {
    /// The run of this data `directory` as the predecessor of one with this key and length.
    /// Members that were removed are left out.
    pub(crate) fn into_predecessor(
        self,
        directory: &Path,
        next_key: NodeId,
        next_steps: u64,
    ) -> Result<Predecessor> {
        let Replayed { file, protocol, .. } = &self;
        // A stuck run has not decided what its creator has revoked.
        let revoked = revoked::read(&newest(directory))?;
        let is_removed = |id: &NodeId| {
            protocol.state().voters().is_revoked(id)
                || revoked.iter().any(|revocation| revocation.key == *id)
        };
        let mut members = invited_members(protocol, is_removed);
        let mut left_out = BTreeSet::new();
        if let Some(graph) = &file.run.graph {
            if protocol.is_started() {
                members = protocol.state().roster().ids().map(|(_, id)| *id).collect();
            } else if !members.contains(&protocol.id()) {
                members.push(protocol.id());
            }
            for removed in members.extract_if(.., |id| is_removed(id)) {
                left_out.insert(graph.place_of(&removed));
            }
        }
        Ok(Predecessor { members, left_out, ..self.without_members(Some(next_key), next_steps) })
    }

    /// This run as the predecessor of one with this key and length, before its members are chosen.
    pub(crate) fn without_members(self, next_key: Option<NodeId>, next_steps: u64) -> Predecessor {
        let Replayed { file, prepared, state, protocol, .. } = self;
        Predecessor {
            file,
            objective: prepared.task.objective().ok().cloned(),
            dataset: prepared.dataset,
            shards: prepared.shards,
            model: state,
            height: protocol.certified(),
            past: protocol.past(),
            members: Vec::new(),
            left_out: BTreeSet::new(),
            next_key,
            next_steps,
        }
    }
}

/// The founders of a successor: the hosts that are left of its graph, or else the number that the
/// user has `asked` for. `None` if there is neither.
pub(crate) fn founders(predecessor: &Predecessor, asked: Option<u16>) -> Result<Option<Founders>> {
    let hosts = predecessor.hosts();
    if let (Some(hosts), Some(asked)) = (hosts, asked) {
        refuse_if(
            hosts > 1 && asked != hosts,
            format!(
                "--members is {asked}, but the new run's members are the {hosts} hosts of its graph; \
                 leave --members out. `rumormill continue --without NAME` leaves a host out"
            ),
        )?;
    }
    Ok(asked.or(hosts).map(Founders::Minimum))
}

/// Asks the node at `destination` whether the run's creator trains on. Returns this node in the
/// next run if it does, and otherwise the same `plan`.
pub(crate) fn follow_if_trained_on(plan: Launch, destination: &Destination) -> Result<Launch> {
    let Launch { file: RunFile { run, node, .. }, directory, .. } = &plan;
    let runtime = runtime()?;
    let _within = runtime.enter();
    let mut visit = destination.visit()?;
    let patience = std::mem::replace(&mut visit.patience, TELLING_WAIT);
    let next = match runtime.block_on(visit.ask(&Request::Manifest)) {
        Ok(Response::Manifest(next)) if next.check().is_ok() && next.is_next_of(run) => next,
        _ => return Ok(plan),
    };
    say!("the run's creator trains the model further, and this node follows");
    let _lock = DirectoryLock::acquire(directory)?;
    visit.patience = patience;
    follow(directory, RunFile::new((*next).clone(), node.clone()), |path| {
        if write_own_base(directory, &next, path) {
            return Ok(());
        }
        write_atomically(path, runtime.block_on(visit.download_base())?)
    })?;
    Launch::followed(directory)?.context("the run that this node follows was not saved")
}

/// Saves the `next` run that a node follows, and returns its file. `write_base` writes its base
/// model to a path. The node keeps its identity.
pub(crate) fn follow(
    directory: &Path,
    mut next: RunFile,
    write_base: impl FnOnce(&Path) -> Result<()>,
) -> Result<RunFile> {
    let folder = directory.join(NEXT);
    crate::system::create_private_folder(&folder).with_context(|| folder.display().to_string())?;
    Identity::load(&directory.join(FILE_NAME))?.save(&folder)?;
    // With these, the members find each other in the new run.
    let mut kept = vec!["port", "peers", "relays", names::FILE_NAME, rows::OWN_NOTE];
    if next.run.tickets_of.is_some() {
        kept.extend(["ticket", invitation::FILE_NAME, "tickets", "revoked"]);
    }
    for name in kept {
        if directory.join(name).exists() {
            std::fs::copy(directory.join(name), folder.join(name))
                .with_context(|| folder.join(name).display().to_string())?;
        }
    }
    let base = folder.join("base.safetensors");
    write_base(&base)?;
    next.node = next.node.with_base(&base);
    // This file comes last: with it the folder counts as a run.
    write_atomically(&folder.join("run.toml"), &next.render()?)?;
    Ok(next)
}

/// Writes the base model of the next run, if it is the last model of this data directory. Then it need not be fetched.
fn write_own_base(directory: &Path, next: &Manifest, path: &Path) -> bool {
    let own = Replayed::read(directory, false)
        .ok()
        .filter(|own| own.prepared.task.hash_of(&own.state) == next.base_hash);
    own.is_some_and(|own| write_base(path, next, &own.state).is_ok())
}
