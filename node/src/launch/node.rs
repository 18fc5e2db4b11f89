//! Starts a node and runs it to its end, for `node`, `join` and `share`.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::run::manifest::Admission;

use super::last_lines::finish;
use crate::config::run_file::RunFile;
use crate::console::usage;
use crate::daemon::report::api::Handle;
use crate::daemon::setup::{Ending, Reporting};
use crate::driver::{Remote, Superseded};
use crate::launch::command_line;
use crate::launch::gain;
use crate::launch::options::Options;
use crate::launch::progress::watch;
use crate::launch::running::{AbortOnDrop, run_nodes};
use crate::launch::save::{Keeper, NodeFolder};
use crate::member::builder::{NodeBuilder, OpenNode, keep_fixed};
use crate::member::directory::{ENDED_FILE, home};
use crate::member::next_run::follow;
use crate::member::plan::Launch;
use crate::net::IdleNetwork;
use crate::storage::backups;
use crate::storage::file::{command_for, write_atomically};
use crate::storage::running::Registration;
use tokio::runtime::Runtime;

/// What a command does as soon as the node is running.
pub(crate) type OnStarted = Box<dyn FnOnce(Handle) + Send>;

/// How a node has ended.
pub(crate) struct End {
    /// The exit code.
    pub(crate) code: u8,
    /// The number of members that its run has had.
    pub(crate) members: usize,
    /// The members that the next run admits by their keys.
    pub(crate) invited_members: Vec<NodeId>,
}

/// Runs a node to its end, and then in the runs that it follows. It takes the `network` of the last training, and leaves its own there.
pub(crate) fn run(
    mut plan: Launch,
    options: &Options,
    on_started: OnStarted,
    runtime: &Runtime,
    network: &mut Option<IdleNetwork>,
    remote: &Remote,
) -> Result<End> {
    let mut on_started = Some(on_started);
    if !(options.exchanges_per_round > 0.0 && options.exchanges_per_round.is_finite()) {
        return Err(usage("--exchanges-per-round must be a positive number"));
    }
    let mut has_exported = false;
    loop {
        let has_scripts = plan.file.run.has_scripts();
        let (directory, inputs) = (plan.directory.clone(), plan.file.node.inputs.clone());
        let node = start(plan, options, has_exported, on_started.take(), network, remote);
        if let Some(end) = runtime.block_on(node)? {
            return Ok(end);
        }
        anyhow::ensure!(!has_scripts, Superseded);
        // The node continues in the new run. A later start of the same command does so, too.
        plan = Launch::followed(&directory)?
            .context("the run that this node follows was not saved")?;
        plan.file.node.inputs.take_commands(&inputs);
        has_exported = options.export.as_deref().is_some_and(Path::exists);
    }
}

/// Runs a node to its end. Returns `None` if it continues in another run. One that
/// `has_exported` the model of the run before replaces it.
async fn start(
    plan: Launch,
    args: &Options,
    has_exported: bool,
    on_started: Option<OnStarted>,
    network: &mut Option<IdleNetwork>,
    remote: &Remote,
) -> Result<Option<End>> {
    // The directory stays locked until all else is dropped.
    let _lock;
    let settings = args.settings(plan.file.node.part.clone());
    let node = NodeBuilder::new(plan, settings).load(None)?;
    let plan = node.plan.clone();
    let prepared = &node.prepared;
    let directory = plan.directory.clone();
    let session = plan.file.node.inputs.session.clone();
    let only_serves = plan.only_serves(args.stay);
    if let Some(session) = session.as_ref().filter(|_| !crate::script::is_trial()) {
        session.keep_backups(backups::prefix(&directory, plan.file.run.run_id())?);
    }
    let keeper = Keeper {
        file: plan.file.clone(),
        dataset: Arc::clone(&prepared.dataset),
        export: args.export.clone(),
        replaces_export: has_exported || plan.file.run.earlier_trainings > 0,
        is_local: args.with_parent,
    };
    let (folder, learner) = (NodeFolder::default(), prepared.task.learner.clone());
    let (on_model, was_written) = keeper.clone().for_node(Arc::clone(&folder), &directory);
    let (on_model, alone) = gain::after(on_model, prepared, !args.with_parent);
    let page = args.show.listen().await?;
    let kept = match network.take() {
        Some(idle) => Some(idle.wake(node.settings.kad_name(&plan.file.run)).await),
        None => None,
    };
    let reporting = Reporting {
        on_model: Some(on_model),
        on_backup: None,
        wait: Some(remote.wait.clone()),
        ..Reporting::default()
    };
    let OpenNode { daemon, handle, run_key, lock } = node.open(kept, reporting)?;
    _lock = lock;
    if let Some(page) = &page {
        tracing::info!("watch it at http://{}/", page.local_addr()?);
    }
    // Of the processes of a local run, the first one names the model. A trial of `doctor` keeps none.
    let is_named = args.index == 0 && !crate::script::is_trial();
    let named = if is_named { keeper.folder_of_node(&directory)? } else { None };
    folder.get_or_init(|| named);
    remote.note_directory(&directory);
    let ended_file = directory.join(ENDED_FILE);
    let _controls = open_controls(&directory, args, &handle);
    if !only_serves {
        let _ = std::fs::remove_file(&ended_file);
        note_command(&directory, args);
    }
    let is_open = plan.file.run.admission == Admission::Open;
    let _watcher = AbortOnDrop::spawn(watch(handle.clone(), run_key.is_some(), is_open, args.stay));
    if let Some(on_started) = on_started {
        on_started(handle.clone());
    }
    let outcomes = run_nodes(vec![daemon], vec![handle], &args.show, page, remote).await?;
    let mut outcome = outcomes.into_iter().next().context("one node has one outcome")?;
    let is_passing = session
        .as_ref()
        .is_some_and(|session| session.has_next() || session.is_member() == Some(false));
    if let Some(session) = &session {
        keep_fixed(session, &directory)?;
    }
    // Otherwise the user may start another node here at once, which needs the port.
    if is_passing || (outcome.ending == Ending::Certified && outcome.lacking.is_empty()) {
        *network = outcome.network.take();
    }
    drop(outcome.network.take());
    if let Some(next) = &outcome.next {
        let file = RunFile::new(next.manifest.clone(), plan.file.node);
        follow(&directory, file, |path| write_atomically(path, &next.base))?;
        tracing::info!("this node goes on in run {}", next.manifest.run_id().short());
        return Ok(None);
    }
    anyhow::ensure!(outcome.ending != Ending::Followed, Superseded);
    was_written.try_iter().collect::<Result<()>>()?;
    if let Some(failure) = learner.failure() {
        anyhow::bail!("{failure}; the same command goes on from where it has stopped");
    }
    if let Some(refusal) = outcome.refusal {
        anyhow::bail!(
            "{refusal}; to take part, ask the run's creator for a new ticket, and join with a new --data-dir"
        );
    }
    let members = outcome.status_report.status.members;
    let invited_members = std::mem::take(&mut outcome.invited_members);
    if is_passing && outcome.status_report.status.differing.is_empty() {
        return Ok(Some(End { code: 0, members, invited_members }));
    }
    outcome.status_report.line.accuracy_alone = alone.try_recv().ok();
    let code = finish(args, &plan.file.run, &directory, &outcome)?;
    // A script that has crashed after a loop may have another one.
    if outcome.have_scripts_ended && !session.is_some_and(|session| session.has_crashed()) {
        write_atomically(&ended_file, [])?;
    }
    let has_ended = outcome.ending == Ending::Certified || outcome.have_scripts_ended;
    if code == 0 && has_ended && !args.with_parent {
        if !outcome.lacking.is_empty() && !only_serves {
            say!(
                "{} may lack the final model; `{}` serves it{}",
                rumormill::data::listed(outcome.lacking.into_iter()),
                command_for("node --stay", &directory),
                if plan.file.run.has_scripts() { ", without your script" } else { "" }
            );
        }
        command_line::how_to_train_on(run_key.is_some()).iter().for_each(|line| say!("{line}"));
    }
    Ok(Some(End { code, members, invited_members }))
}

/// Lets other commands find and control the node, until the result is dropped. The node of a local run stops with its parent.
fn open_controls(directory: &Path, args: &Options, handle: &Handle) -> impl Sized + use<> {
    let socket = crate::daemon::report::control::Socket::open(directory, handle.clone())
        .inspect_err(|error| {
            tracing::warn!(%error, "cannot open the local interface, so `rumormill status` does \
                                    not work")
        })
        .ok();
    // Without a place for this, only `rumormill list` misses the node.
    let listed = home().ok().and_then(|home| Registration::new(&home, directory).ok());
    if args.with_parent {
        let handle = handle.clone();
        std::thread::spawn(move || {
            // Nothing is written to it. So this waits until the parent process has ended, however it ended.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            handle.stop();
        });
    }
    (socket, listed)
}

/// Lets `rumormill resume` repeat this command.
fn note_command(directory: &Path, args: &Options) {
    if !args.with_parent
        && !crate::script::is_trial()
        && let Err(error) = command_line::note(directory, &args.secret_ticket)
    {
        tracing::warn!("`rumormill resume` will not know this command: {error:#}");
    }
}
