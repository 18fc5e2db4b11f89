//! What a node can do by itself with a run of an earlier release.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::base::keys::Keys;
use rumormill::run::manifest::Founders;
use rumormill::run::upgrade::Agreement;

use super::door::Door;
use super::old_run::{LogEnd, OldRun, old_voters};
use super::successor::Successor;
use super::voting::Voting;
use super::waiting::Waiting;
use crate::member::builder::{identity_as, repair_log};
use crate::member::directory::check_run_file;
use crate::member::plan::Launch;
use crate::member::settings::Settings;
use crate::storage::identity::{FILE_NAME, Identity};
use crate::storage::log::LOG_NAME;
use crate::storage::restored;
use crate::storage::{run_key, upgrade};

/// What a node is told that has no part in an old run.
pub(crate) const NO_HISTORY: &str = "this run is of an earlier release, and this node has no history as its member; \
    when the members have updated and started their nodes, ask the run's creator for a ticket, and join with a new --data-dir";

/// How far a node has come by itself.
pub(crate) enum Begun {
    /// It can start: in the successor, or in the old run if that is finished.
    Ready(Box<Launch>),
    /// It needs other members.
    Waiting(Box<Waiting>),
}

/// Reads the old run of `plan`, and goes on in its successor if that needs no other node. Call it
/// inside a runtime, and hold the lock of the data directory until the upgrade has ended.
pub(crate) fn begin(plan: Launch, settings: &Settings) -> Result<Begun> {
    let directory = plan.directory.clone();
    check_run_file(&directory, &plan.file)?;
    let has_log = directory.join(LOG_NAME).exists();
    let creator = creator_before_start(&plan)?;
    let names_founders = matches!(plan.file.run.founders, Founders::Members(_));
    ensure!(has_log || creator.is_some() || names_founders, NO_HISTORY);
    if has_log && settings.recovery.repair {
        repair_log(&directory, plan.file.run.run_id())?;
    }
    let old = OldRun::load(plan)?;
    let log = old.log()?;
    let replayed = old.replay(&log, u64::MAX)?;
    let protocol = &replayed.protocol;
    if protocol.is_finished() {
        return Ok(Begun::Ready(Box::new(old.plan)));
    }
    if !protocol.is_started() {
        let run_key = creator.context(NO_HISTORY)?;
        identity_as(&old.plan, settings.graph_name.as_deref())?;
        let mut next = Successor::of(replayed)?;
        next.manifest = next.manifest.signed_by(&run_key);
        return Ok(Begun::Ready(Box::new(old.enter(&next, &[])?)));
    }
    ensure!(protocol.state().roster().origin(&protocol.id()).is_some(), NO_HISTORY);
    let identity = Identity::load(&directory.join(FILE_NAME))?;
    let voters = old_voters(protocol, &log, log_end(&directory, settings));
    let door = Door::of(protocol);
    let own = Successor::of(replayed)?;
    let path = directory.join(upgrade::STATEMENTS);
    let saved = upgrade::read(&path)?;
    let keys = Keys::from_seed(identity.seed());
    let agreement = Agreement::new(voters, keys, own.choice(), &saved);
    let voting = Voting::new(agreement, path, saved)?;
    if voting.agreement().decision() == Some(own.choice()) {
        return Ok(Begun::Ready(Box::new(old.enter(&own, &voting.agreement().certificate())?)));
    }
    Ok(Begun::Waiting(Box::new(Waiting::open(old, own, voting, door, &identity, settings)?)))
}

fn log_end(directory: &Path, settings: &Settings) -> LogEnd {
    if settings.recovery.alone {
        LogEnd::Newest
    } else if restored::note(directory).is_some_and(|note| note.is_copy) {
        LogEnd::Copied
    } else {
        LogEnd::Unknown
    }
}

/// The run's key, if this node has it and has not signed a list of founders with it.
fn creator_before_start(plan: &Launch) -> Result<Option<Keys>> {
    let Some(run_path) = &plan.run_path else { return Ok(None) };
    if run_key::start_of(&plan.founded_at(run_path)).exists() {
        return Ok(None);
    }
    run_key::find(run_path, &plan.file.run)
}
