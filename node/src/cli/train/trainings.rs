//! Makes a run of each training of a member's script, such as each fold of a cross-validation.
//!
//! The creator's node makes the next run from its script's weights, with the same key. So the same tickets count. A manifest says which
//! training it is for, and a script takes part in no other: the model of another fold would know its validation rows.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill::base::id::Height;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::protocol::message::{Part, Request, Response};
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{Founders, Manifest};

use super::r#continue::follow;
use super::init::early_s;
use super::join::{Destination, fetch};
use super::launch::{self, Launch, OnStarted};
use super::options::Options;
use super::scripts::{Scripts, TRAINING};
use crate::cli::common::directory::saved_ticket;
use crate::cli::runtime;
use crate::config::script::{check_sizes, next_manifest, own_base};
use crate::console::span;
use crate::daemon::report::api::Handle;
use crate::daemon::sync::download::path_of;
use crate::script::Session;
use crate::storage::checkpoint::write_base;
use crate::storage::file::{NEXT, oldest, write_atomically};
use crate::storage::run_key;

/// The creator waits this long for the others, or this part of the last training's time. Later ones join while the run goes on.
const FOUNDING_WAIT: Duration = Duration::from_secs(15);
const FOUNDING_SHARE: f64 = 0.05;

/// A member waits this long for the creator's script, or as long as its own last training took.
const CREATOR_WAIT: Duration = Duration::from_secs(30);

/// How long the creator's node may be away, and how long if it was away before.
const ABSENCE: Duration = Duration::from_secs(20);
const FURTHER_ABSENCE: Duration = Duration::from_secs(2);

/// Time between two questions to a node.
const PAUSE: Duration = Duration::from_millis(250);

/// A member that waits for its first run asks at this interval whether the creator has gone on.
const LONG_PAUSE: Duration = Duration::from_secs(5);

/// No later training undoes this exit code. A trial of a search may well diverge.
const TWO_HISTORIES: u8 = 3;

/// What a member knows of its script's last training.
#[derive(Default)]
struct Last {
    took: Duration,
    /// The number of members in each of the last two runs. One that has missed a single run is awaited again.
    members: [usize; 2],
    was_creator_away: bool,
    /// Whether it has followed the creator into the run of a later training. The creator does not
    /// wait long there, whereas a command's first run waits for its founders.
    has_followed: bool,
}

/// Runs a node for each training of its script, or once if it has none. Returns the last exit code.
pub(super) fn run(
    mut plan: Launch,
    options: &Options,
    mut on_started: Option<OnStarted>,
    scripts: &mut Scripts<'_>,
) -> Result<u8> {
    let (mut last, mut code) = (Last::default(), 0);
    loop {
        let Some(session) = scripts.sessions.first().cloned() else {
            return launch::run(plan, options, on_started).map(|end| end.code);
        };
        plan.file.node.inputs.session = Some(Arc::clone(&session));
        let found = last.find_run(&mut plan, options, &session);
        let began = Instant::now();
        match found {
            Ok(()) => {
                let (first, watch) = (on_started.take(), last.watch(&plan, options, &session));
                let started: OnStarted = Box::new(|handle: Handle| {
                    first.into_iter().chain(watch).for_each(|own| own(handle.clone()));
                });
                let end = launch::run(plan.clone(), options, Some(started))?;
                code = if code == TWO_HISTORIES { code } else { end.code };
                (last.members, plan.base) = ([last.members[1], end.members], None);
            }
            Err(reason) => session.leave_alone(&reason)?,
        }
        plan.file.node.inputs.session = None;
        drop(session);
        if !scripts.go_on()? {
            return Ok(code);
        }
        last.took = began.elapsed();
    }
}

impl Last {
    /// Makes `plan` that of the session's training. The error says why there is no run for it.
    fn find_run(&mut self, plan: &mut Launch, options: &Options, session: &Session) -> Result<()> {
        let run = &plan.file.run;
        if session.training == run.earlier_trainings {
            let is_first = session.training == 0;
            return if is_first { Ok(()) } else { check_sizes(run, &session.description) };
        }
        ensure!(session.training > run.earlier_trainings, ahead(run));
        ensure!(
            run.ruleset().runs_per_training,
            "this run is of rumormill 0.4 or older, and has only one; a new run shares all"
        );
        let keys = plan.run_path.as_ref().map(|path| run_key::find(path, run)).transpose()?;
        match keys.flatten() {
            Some(keys) => self.make_run(plan, session, &keys),
            None => self.await_run(plan, options, session),
        }
    }

    fn make_run(&self, plan: &mut Launch, session: &Session, keys: &Keys) -> Result<()> {
        let run = &plan.file.run;
        let (next, base) = next_manifest(run, session)?;
        let continues = Continuation::new(run.run_id(), 0, &keys.id(), &next.base_hash, Some(keys));
        let next = Manifest {
            continues: Some(continues),
            tickets_of: Some(run.ticket_id().to_string()),
            founders: Founders::Minimum(1),
            early_s: early_s(1),
            faulty: None,
            ..next
        };
        next.check()?;
        enter(plan, &next, |path| write_base(path, &next, &base).map(drop))?;
        plan.awaited = Some((
            self.members[0].max(self.members[1]),
            Time::from_secs_f64(self.founding_wait().as_secs_f64()),
        ));
        say!("training {} of your script gets a new run, from its weights", session.training + 1);
        Ok(())
    }

    /// Follows the creator, as soon as its script has begun the same training.
    fn await_run(&mut self, plan: &mut Launch, options: &Options, session: &Session) -> Result<()> {
        let creator = creator(plan, options)
            .context("this node has no ticket with which to ask for its run")?;
        let runtime = runtime()?;
        let _within = runtime.enter();
        let mut visit = creator.visit()?;
        visit.patience = if self.was_creator_away { FURTHER_ABSENCE } else { ABSENCE };
        visit.is_quiet = true;
        let (began, wait, mut has_told) = (Instant::now(), CREATOR_WAIT.max(self.took), false);
        let next = loop {
            let answer = runtime.block_on(visit.ask(&Request::Manifest));
            self.was_creator_away = answer.is_err();
            if let Response::Manifest(theirs) =
                answer.context("the run's creator does not answer")?
                && theirs.check().is_ok()
                && theirs.is_next_of(&plan.file.run)
                && theirs.earlier_trainings >= session.training
            {
                break theirs;
            }
            if began.elapsed() > wait || crate::cli::common::signal::was_signalled() {
                bail!("the creator's script has not begun it within {}", span(wait.as_secs_f64()));
            }
            if began.elapsed() > FURTHER_ABSENCE && !std::mem::replace(&mut has_told, true) {
                say!(
                    "your script begins training {}, and waits up to {} for the creator's",
                    session.training + 1,
                    span(wait.as_secs_f64())
                );
            }
            runtime.block_on(tokio::time::sleep(PAUSE));
        };
        ensure!(next.earlier_trainings == session.training, ahead(&next));
        check_sizes(&next, &session.description)?;
        enter(plan, &next, |path| match own_base(session, &next) {
            Some(base) => write_base(path, &next, &base).map(drop),
            None => {
                write_atomically(path, runtime.block_on(fetch::download_base(&mut visit, &next))?)
            }
        })?;
        runtime.block_on(visit.leave());
        self.has_followed = true;
        say!("training {} of your script joins the creator's next run", session.training + 1);
        Ok(())
    }

    fn founding_wait(&self) -> Duration {
        FOUNDING_WAIT.max(self.took.mul_f64(FOUNDING_SHARE))
    }

    /// Watches how a run begins.
    fn watch(&self, plan: &Launch, options: &Options, session: &Arc<Session>) -> Option<OnStarted> {
        let (session, wait, run) =
            (Arc::clone(session), 2 * self.founding_wait(), plan.file.run.clone());
        Some(match plan.awaited {
            Some((members, _)) => {
                Box::new(move |own| drop(tokio::spawn(tell_of_missing(own, members))))
            }
            None if self.has_followed => {
                Box::new(move |own| drop(tokio::spawn(give_up_if_stuck(own, session, wait))))
            }
            None => {
                let creator = creator(plan, options).filter(|_| run.ruleset().runs_per_training)?;
                Box::new(|own| drop(tokio::spawn(give_up_if_passed(own, session, creator, run))))
            }
        })
    }
}

/// The node that has invited this one.
fn creator(plan: &Launch, options: &Options) -> Option<Destination> {
    let ticket = plan.ticket.clone().or_else(|| saved_ticket(&plan.directory).ok()?);
    let addresses = ticket.as_ref().map_or(&options.peer, |own| &own.addresses).clone();
    (!addresses.is_empty()).then_some(Destination { ticket, addresses })
}

/// Lets a script train alone if the creator has gone on to a later training while this one waits for its first round.
async fn give_up_if_passed(
    handle: Handle,
    session: Arc<Session>,
    creator: Destination,
    run: Manifest,
) {
    tokio::time::sleep(LONG_PAUSE).await;
    let Some(Ok(mut visit)) = session.is_member().is_none().then(|| creator.visit()) else {
        return;
    };
    visit.is_quiet = true;
    while session.is_member().is_none() {
        if let Ok(Response::Manifest(theirs)) = visit.ask(&Request::Manifest).await
            && theirs.is_next_of(&run)
            && theirs.earlier_trainings > session.training
            && session.leave_alone(&ahead(&theirs)).is_ok()
            && session.is_member() == Some(false)
        {
            return handle.stop();
        }
        tokio::time::sleep(LONG_PAUSE).await;
    }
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

/// Lets a script train alone if its run stands still for this time before its first round. The creator may have gone on.
async fn give_up_if_stuck(handle: Handle, session: Arc<Session>, wait: Duration) {
    let (mut certified, mut since) = (0, Instant::now());
    while let Some(report) = handle.status_report().await.filter(|_| session.is_member().is_none())
    {
        if std::mem::replace(&mut certified, report.status.certified) != certified {
            since = Instant::now();
        }
        if since.elapsed() > wait {
            let reason = anyhow!("its run stands still, or the creator's script has ended it");
            let _ = session.leave_alone(&reason);
        }
        if session.is_member() == Some(false) {
            return handle.stop();
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn ahead(run: &Manifest) -> anyhow::Error {
    let number = u64::from(run.earlier_trainings) + 1;
    anyhow!(
        "the run is at training {number} already; if your script skips the earlier ones, start it with {TRAINING}={number}"
    )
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
    follow(&old, settings.clone(), next, write_base)?;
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
