//! The node of `node`, `share` and `join`. It has a run for each training of its script, such as each fold of a cross-validation.
//!
//! The creator's node makes the next run from its script's weights, with the same key. So the same tickets count. A manifest says which
//! training it is for, and a script takes part in no other: the model of another fold would know its validation rows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rumormill::base::id::Height;
use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::protocol::message::{Part, Request, Response};
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{Founders, Manifest, early_s};
use rumormill_supervisor::{Aftermath, DEADLINES, Found, duration};
use tokio::runtime::Runtime;

use super::command_line::is_in_background;
use super::node::{self, OnStarted};
use super::options::Options;
use super::save::has_ended;
use super::upgrade::upgrade;
use crate::config::run_file::RunFile;
use crate::daemon::report::api::Handle;
use crate::daemon::report::members;
use crate::daemon::runtime;
use crate::daemon::sync::download::path_of;
use crate::driver::{Preparation, Remote, ScriptCommand};
use crate::member::destination::Destination;
use crate::member::directory::saved_ticket;
use crate::member::next_run::follow;
use crate::member::plan::Launch;
use crate::member::visit::Visit;
use crate::net::{IdleNetwork, peer_of};
use crate::prepare::script::{check_sizes, next_manifest, own_base};
use crate::script::process::PARENT;
use crate::script::{Session, run_is_ahead};
use crate::storage::checkpoint::write_base;
use crate::storage::file::{NEXT, command_for, oldest, write_atomically};
use crate::storage::run_key;

/// Time between two questions to a node.
const PAUSE: Duration = Duration::from_millis(250);

/// This machine's member of a run.
pub(crate) struct Member {
    pub(crate) plan: Launch,
    options: Options,
    /// What the command does when the node first runs.
    pub(crate) on_started: Option<OnStarted>,
    /// The number of members in each of the last two runs. One that has missed a single run is awaited again.
    members: [usize; 2],
    /// The members of the last run whom the next one admits by their keys, once a run has ended here.
    invited_members: Option<Vec<NodeId>>,
    was_creator_away: bool,
    /// The visit to the creator while its script is awaited, and the number of the training that it is about.
    visit: Option<(u32, Visit)>,
    /// The network, while no node runs. It lasts through all trainings.
    network: Option<IdleNetwork>,
    /// The runtime of that network, and of all nodes and visits.
    runtime: Arc<Runtime>,
}

/// What follows for a member whose run has ended. `None` if its script is to be started.
///
/// A member without friends can simply train on, and a script that has started this program runs already.
pub(crate) fn after_end(plan: &Launch, words: &[String], stays: bool) -> Option<Preparation> {
    let directory = &plan.directory;
    if !plan.file.run.has_scripts() || !has_ended(directory) || words == [PARENT] {
        return None;
    }
    if stays {
        say!("the run has ended, so its script is not started again");
        return Some(Preparation::Node);
    }
    let has_friends = members::kept(directory).is_some_and(|members| members.len() > 1);
    if !has_friends && !is_in_background() {
        return None;
    }
    say!(
        "the run has ended, so its script is not started again. `{}` writes the model, and `{}` serves it to members that lack \
         it. The run's creator can go on from it with --train-on",
        command_for("export", directory),
        command_for("node --stay", directory)
    );
    Some(Preparation::Done(0))
}

/// Lets the script of these words join the run of `plan`. Without words, the node runs by itself.
pub(crate) fn with_script(plan: &Launch, script: ScriptCommand) -> Preparation {
    if script.words.is_empty() {
        return Preparation::Node;
    }
    let run = Some(plan.file.run.clone());
    Preparation::Scripts(Box::new(ScriptCommand {
        run,
        directory: Some(plan.directory.clone()),
        ..script
    }))
}

impl Member {
    pub(crate) fn new(plan: Launch, options: Options) -> Result<Member> {
        Ok(Member {
            plan,
            options,
            on_started: None,
            invited_members: None,
            members: [0; 2],
            was_creator_away: false,
            visit: None,
            network: None,
            runtime: Arc::new(runtime()?),
        })
    }

    /// Goes on in the successor, if the run is an unfinished one of an earlier release.
    pub(crate) fn upgrade(&mut self, remote: &Remote) -> Result<()> {
        upgrade(&mut self.plan, &self.options, remote)
    }

    /// Makes the plan that of the session's training. If there is no run for it, the script trains alone.
    pub(crate) fn find_run(&mut self, session: &Session, founders_wait: Time) -> Result<Found> {
        let found = self.try_to_find_run(session, founders_wait);
        if !matches!(found, Ok(Found::NotYet)) {
            self.visit = None;
        }
        found.or_else(|reason| session.leave_alone(&reason).map(|()| Found::Alone))
    }

    /// Runs the node to its end, and returns the exit code.
    pub(crate) fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        let mut plan = self.plan.clone();
        self.plan.base = None;
        plan.file.node.inputs.session = sessions.first().cloned();
        let first = self.on_started.take();
        let awaited = plan.awaited;
        let on_started: OnStarted = Box::new(move |handle: Handle| {
            if let Some((members, _)) = awaited {
                tokio::spawn(tell_of_missing(handle.clone(), members));
            }
            if let Some(first) = first {
                first(handle);
            }
        });
        let end =
            node::run(plan, &self.options, on_started, &self.runtime, &mut self.network, remote)?;
        self.members = [self.members[1], end.members];
        self.invited_members = Some(end.invited_members);
        Ok(end.code)
    }

    /// No training follows, so the network ends here.
    pub(crate) fn aftermath(&mut self) -> Aftermath {
        self.network = None;
        Aftermath { has_run_ended: has_ended(&self.plan.directory), awaits_change: false }
    }

    /// The error says why there is no run.
    fn try_to_find_run(&mut self, session: &Session, founders_wait: Time) -> Result<Found> {
        let run = &self.plan.file.run;
        if session.training == run.earlier_trainings {
            if session.training > 0 {
                check_sizes(run, &session.description)?;
            }
            return Ok(Found::Run);
        }
        ensure!(session.training > run.earlier_trainings, run_is_ahead(run.earlier_trainings));
        let keys = self.plan.run_path.as_ref().map(|path| run_key::find(path, run)).transpose()?;
        match keys.flatten() {
            Some(keys) => self.make_run(session, &keys, founders_wait).map(|()| Found::Run),
            None => self.ask_creator(session),
        }
    }

    fn make_run(&mut self, session: &Session, keys: &Keys, founders_wait: Time) -> Result<()> {
        let run = &self.plan.file.run;
        let (next, base) = next_manifest(run, session)?;
        let continues = Continuation::new(run.run_id(), 0);
        let earlier_members =
            self.invited_members.take().unwrap_or_else(|| run.earlier_members.clone());
        let next = Manifest {
            continues: Some(continues),
            earlier_members,
            tickets_of: Some(run.ticket_id().to_string()),
            founders: Founders::Minimum(1),
            graph: None,
            early_s: early_s(1),
            faulty: None,
            ..next
        };
        let next = next.signed_by(keys);
        next.check()?;
        enter(&mut self.plan, &next, |path| write_base(path, &next, &base).map(drop))?;
        self.plan.awaited = Some((self.members[0].max(self.members[1]), founders_wait));
        say!("training {} of your script gets a new run, from its weights", session.training + 1);
        Ok(())
    }

    /// Follows the creator, if its script has begun the same training.
    fn ask_creator(&mut self, session: &Session) -> Result<Found> {
        if session.has_last_model() {
            // The script has ended meanwhile.
            return Ok(Found::Alone);
        }
        let runtime = Arc::clone(&self.runtime);
        let mut visit = match self.visit.take() {
            Some((training, visit)) if training == session.training => visit,
            _ => self.visit_creator()?,
        };
        let answer = runtime.block_on(visit.ask(&Request::Manifest));
        self.was_creator_away = answer.is_err();
        let next = match answer.context("the run's creator does not answer")? {
            Response::Manifest(theirs)
                if theirs.check().is_ok()
                    && theirs.is_next_of(&self.plan.file.run)
                    && theirs.earlier_trainings >= session.training =>
            {
                theirs
            }
            _ => {
                runtime.block_on(visit.rest(PAUSE));
                self.visit = Some((session.training, visit));
                return Ok(Found::NotYet);
            }
        };
        ensure!(next.earlier_trainings == session.training, run_is_ahead(next.earlier_trainings));
        check_sizes(&next, &session.description)?;
        enter(&mut self.plan, &next, |path| match own_base(session, &next) {
            Some(base) => write_base(path, &next, &base).map(drop),
            None => write_atomically(path, runtime.block_on(visit.download_base())?),
        })?;
        runtime.block_on(visit.leave());
        self.plan.is_guest = true;
        say!("training {} of your script joins the creator's next run", session.training + 1);
        Ok(Found::Run)
    }

    fn visit_creator(&self) -> Result<Visit> {
        let mut creator = creator(&self.plan, &self.options)
            .context("this node has no ticket with which to ask for its run")?;
        if let Some((network, peer)) =
            self.network.as_ref().zip(creator.addresses.iter().find_map(peer_of))
        {
            creator.addresses.splice(..0, network.ways_to(peer));
        }
        let mut visit = self.runtime.block_on(async { creator.visit() })?;
        if self.was_creator_away {
            visit.patience = duration(DEADLINES.absent_creator);
        }
        visit.is_quiet = true;
        Ok(visit)
    }
}

/// The node that has invited this one.
fn creator(plan: &Launch, options: &Options) -> Option<Destination> {
    let ticket = plan.ticket.clone().or_else(|| saved_ticket(&plan.directory).ok()?);
    let addresses = ticket.as_ref().map_or(&options.peer, |own| &own.addresses).clone();
    let directory = Some(plan.directory.clone());
    (!addresses.is_empty()).then_some(Destination { ticket, addresses, directory })
}

/// Tells the creator if its next run begins without some members.
async fn tell_of_missing(handle: Handle, awaited: usize) {
    while let Some(report) = handle.status_report().await {
        match report.status.members {
            0 => tokio::time::sleep(PAUSE).await,
            members if members < awaited => {
                return say!(
                    "warning: this run begins with {members} of the {awaited} members. The other scripts are late, have ended, or \
                     have another model; late ones can still join"
                );
            }
            _ => return,
        }
    }
}

/// Saves the next run in the data directory. It replaces that of an earlier training, so a search of many leaves only two.
fn enter(
    plan: &mut Launch,
    next: &Manifest,
    write_base: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let (old, settings) = (plan.directory.clone(), plan.file.node.clone());
    if !old.join("run.toml").exists() {
        // No node has started there yet.
        crate::system::create_private_folder(&old).with_context(|| old.display().to_string())?;
        write_base(&path_of(&old, Height(0), Part::Model))?;
        (plan.file.run, plan.base, plan.is_new) = (next.clone(), None, true);
        return Ok(());
    }
    follow(&old, RunFile::new(next.clone(), settings.clone()), write_base)?;
    let mut directory = old.join(NEXT);
    if plan.file.run.earlier_trainings > 0 && oldest(&old) != old {
        let spare = old.with_extension("next");
        let _ = std::fs::remove_dir_all(&spare);
        std::fs::rename(&directory, &spare)
            .and_then(|()| std::fs::remove_dir_all(&old))
            .and_then(|()| std::fs::rename(&spare, &old))
            .with_context(|| format!("cannot replace {}", old.display()))?;
        directory = old;
    }
    (plan.file.run, plan.file.node) =
        (next.clone(), settings.with_base(&directory.join("base.safetensors")));
    write_atomically(&directory.join("run.toml"), plan.file.render()?)?;
    (plan.directory, plan.base, plan.is_new) = (directory, None, true);
    Ok(())
}
