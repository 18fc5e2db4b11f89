//! Starts a node and runs it to its end, for `node`, `join` and `share`.

mod folder;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::model::objective::Split;
use rumormill::protocol::Config;
use rumormill::subspace::projected_gradient::Gradient;

use crate::cli::admin::resume;
use crate::cli::common::directory::{
    check_admission, checkpoints_of, directory_or_default, guest, home, keep_base,
};
use crate::cli::common::{project, rows};
use crate::cli::runtime;
use crate::cli::train::r#continue::follow;
use crate::cli::train::init::with_whole_paths;
use crate::cli::train::options::{Options, neighbors, network_config, protocol_config};
use crate::cli::train::progress::watch;
use crate::cli::train::running::{AbortOnDrop, run_nodes};
use crate::cli::train::save::{Keeper, NodeFolder, report_failure};
use crate::cli::train::{gain, train_on};
use crate::config::cost::{self, Limits};
use crate::config::fault::Lab;
use crate::config::gradient::GradientChoice;
use crate::config::prepared::{Prepared, cores};
use crate::config::run_file::RunFile;
use crate::config::task::LearnerKind;
use crate::config::ticket::TicketLine;
use crate::console::{Unreachable, usage};
use crate::daemon::Daemon;
use crate::daemon::error::TWO_HISTORIES;
use crate::daemon::report::api::Handle;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::members;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::report::view::Measure;
use crate::daemon::setup::{Ending, NodeEnd, Setup};
use crate::daemon::sync::Checkpoints;
use crate::driver::{Remote, Superseded};
use crate::script::Session;
use crate::storage::file::{command_for, make_private, newest, remove_parts, write_atomically};
use crate::storage::identity::{DirectoryLock, Identity, node_of};
use crate::storage::run_key::RunKey;
use crate::storage::running::Registration;
use crate::storage::{backups, checkpoint, run_key};
use folder::{OpenLog, keep_files, open_log};

/// A node that is to be started.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    /// The run, and the node's settings.
    pub file: RunFile,
    /// Where the run file is, if the run's key may be next to it.
    pub run_path: Option<PathBuf>,
    /// The data directory.
    pub directory: PathBuf,
    /// The file of the base model, if it was fetched.
    pub base: Option<Vec<u8>>,
    /// The ticket with which the node joins.
    pub ticket: Option<TicketLine>,
    /// Whether other nodes may fetch the data files.
    pub shares_data: bool,
    /// Whether this process has just made the data directory, so that the node cannot have signed anything in the run.
    pub is_new: bool,
    /// Whether the node has come to a creator that was there. Then it does not wait for founders while that is away.
    pub is_guest: bool,
    /// See [`Config::awaited`].
    pub awaited: Option<(usize, Time)>,
}

impl Launch {
    /// A node of this run. If the node has followed another run, it continues there.
    pub(crate) fn new(
        file: RunFile,
        run_path: Option<PathBuf>,
        options: &Options,
    ) -> Result<Launch> {
        let run = file.run.ticket_id().short();
        let directory = directory_or_default(options.data_dir.as_deref(), &run)?;
        match Launch::followed(&directory)? {
            // After `--train-on`, the run has the same key.
            Some(followed) => Ok(Launch {
                run_path: run_path.filter(|_| followed.file.run.key == file.run.key),
                ..followed
            }),
            None => Ok(Launch { run_path, ..Launch::in_directory(file, directory) }),
        }
    }

    /// The run that the node of a data directory has followed, if there is one.
    pub(crate) fn followed(directory: &Path) -> Result<Option<Launch>> {
        let newest = newest(directory);
        if newest == *directory {
            return Ok(None);
        }
        let file = RunFile::read(&newest.join("run.toml"))?;
        Ok(Some(Launch::in_directory(file, newest)))
    }

    /// A node of this run with this data directory.
    pub(crate) fn in_directory(file: RunFile, directory: PathBuf) -> Launch {
        Launch {
            file,
            run_path: None,
            directory,
            base: None,
            ticket: None,
            shares_data: false,
            is_new: false,
            is_guest: false,
            awaited: None,
        }
    }
}

/// What a command does as soon as the node is running.
pub(crate) type OnStarted = Box<dyn FnOnce(Handle) + Send>;

/// How a node has ended.
pub(crate) struct End {
    /// The exit code.
    pub(crate) code: u8,
    /// The number of members that its run has had.
    pub(crate) members: usize,
}

/// Runs a node to its end, and then in the runs that it follows.
pub(crate) fn run(
    mut plan: Launch,
    options: &Options,
    on_started: OnStarted,
    remote: &Remote,
) -> Result<End> {
    let mut on_started = Some(on_started);
    if !(options.exchanges_per_round > 0.0 && options.exchanges_per_round.is_finite()) {
        return Err(usage("--exchanges-per-round must be a positive number"));
    }
    let runtime = runtime()?;
    loop {
        let has_scripts = plan.file.run.has_scripts();
        let (directory, inputs) = (plan.directory.clone(), plan.file.node.inputs.clone());
        if let Some(end) = runtime.block_on(start(plan, options, on_started.take(), remote))? {
            return Ok(end);
        }
        anyhow::ensure!(!has_scripts, Superseded);
        // The node continues in the new run. A later start of the same command does so, too.
        plan = Launch::followed(&directory)?
            .context("the run that this node follows was not saved")?;
        plan.file.node.inputs.take_commands(&inputs);
    }
}

/// Runs a node to its end. Returns `None` if it continues in another run.
async fn start(
    mut plan: Launch,
    args: &Options,
    on_started: Option<OnStarted>,
    remote: &Remote,
) -> Result<Option<End>> {
    let directory = plan.directory.clone();
    let _lock = DirectoryLock::acquire(&directory)?;
    make_private(&directory);
    keep_base(&mut plan.file, &directory, plan.base.take())?;
    remove_parts(&directory);
    // A key that is older than its log may have signed more than the log says.
    // The key of a local run's process is as new as its log.
    let distrust_log = Identity::exists(&directory) && !args.with_parent && !plan.is_new;
    let identity = Identity::load_or_create(&directory)?;
    let session = plan.file.node.inputs.session.clone();
    let only_serves = args.stay && plan.file.run.has_scripts() && session.is_none();
    let prepared = prepare(&mut plan, only_serves)?;
    if let Some(session) = session.as_ref().filter(|_| !crate::script::is_trial()) {
        session.keep_backups(backups::prefix(&directory, plan.file.run.run_id())?);
    }
    let keeper = Keeper {
        file: plan.file.clone(),
        dataset: Arc::clone(&prepared.dataset),
        export: args.export.clone(),
        is_local: args.with_parent,
    };
    let (folder, learner) = (NodeFolder::default(), prepared.task.learner.clone());
    let (on_model, was_written) = keeper.clone().for_node(Arc::clone(&folder), &directory);
    let (on_model, alone) = gain::after(on_model, &prepared, !args.with_parent);
    // The run's key stays locked while the node runs.
    let (setup, run_key) = set_up(&plan, args, identity, prepared)?;
    let page = args.show.listen().await?;
    if let Some(page) = &page {
        tracing::info!("watch it at http://{}/", page.local_addr()?);
    }
    let (daemon, handle) = Daemon::new(Setup {
        on_model: Some(on_model),
        distrust_log,
        leaves_with_script: !only_serves,
        is_guest: plan.is_guest,
        wait: Some(remote.wait.clone()),
        ..setup
    })?;
    // Of the processes of a local run, the first one names the model. A trial of `doctor` keeps none.
    let is_named = args.index == 0 && !crate::script::is_trial();
    folder.get_or_init(|| is_named.then(|| keeper.folder_of_node(&directory)).flatten());
    remote.note_directory(&directory);
    let ended_file = directory.join(super::save::ENDED_FILE);
    let _controls = open_controls(&directory, args, &handle);
    if !only_serves {
        let _ = std::fs::remove_file(&ended_file);
        note_command(&directory, args);
    }
    let _watcher = AbortOnDrop::spawn(watch(handle.clone(), run_key.is_some(), args.stay));
    if let Some(on_started) = on_started {
        on_started(handle.clone());
    }
    let outcomes = run_nodes(vec![daemon], vec![handle], &args.show, page, remote).await?;
    let mut outcome = outcomes.into_iter().next().context("one node has one outcome")?;
    if let Some(next) = &outcome.next {
        follow(&directory, plan.file.node, &next.manifest, |path| {
            write_atomically(path, &next.base)
        })?;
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
    let is_passing = |own: &Arc<Session>| own.has_next() || own.is_member() == Some(false);
    if session.as_ref().is_some_and(is_passing) && outcome.status_report.status.differing.is_empty()
    {
        return Ok(Some(End { code: 0, members }));
    }
    outcome.status_report.line.accuracy_alone = alone.try_recv().ok();
    let code = finish(args, &plan.file.run.model, &directory, &outcome)?;
    // A script that has crashed after a loop may have another one.
    if outcome.have_scripts_ended && !session.is_some_and(|session| session.has_crashed()) {
        write_atomically(&ended_file, [])?;
    }
    let has_ended = outcome.ending == Ending::Certified || outcome.have_scripts_ended;
    if code == 0 && has_ended && !args.with_parent {
        if !outcome.lacking.is_empty() && !only_serves {
            say!(
                "{} may lack the final model; `{}` serves it, without your script",
                rumormill::data::listed(outcome.lacking.into_iter()),
                command_for("node --stay", &directory)
            );
        }
        train_on::advice(&plan.file.run, run_key.is_some()).iter().for_each(|line| say!("{line}"));
    }
    Ok(Some(End { code, members }))
}

/// Loads the data and the model, and tells the user what was found in them.
fn prepare(Launch { file, directory, .. }: &mut Launch, only_serves: bool) -> Result<Prepared> {
    #[cfg(feature = "language")]
    crate::config::scorer::check(
        &file.run,
        file.node.inputs.reward.as_deref().unwrap_or_default(),
    )?;
    let has_own_rows = file.run.has_own_rows();
    let mut prepared =
        rows::prepare(file, directory).map_err(|error| rows::unfit(error, has_own_rows))?;
    if only_serves {
        prepared.task.learner = LearnerKind::Script(Some(Arc::new(Session::absent()?)));
    }
    prepared.works()?;
    file.node.inputs = with_whole_paths(&file.node.inputs);
    prepared.task.threads = cores();
    for note in prepared.notes() {
        match note.strip_prefix("warning: ") {
            Some(warning) => tracing::warn!("{warning}"),
            None => tracing::info!("{note}"),
        }
    }
    if has_own_rows {
        prepared.set_baseline(&prepared.evaluate_base(Split::Sample)?);
    }
    Ok(prepared)
}

/// How this node computes gradients. A script makes backward passes of its own.
fn gradient(prepared: &Prepared, choice: GradientChoice) -> Result<Gradient> {
    let (run, choice) = (&prepared.manifest, choice.within(prepared.manifest.method)?);
    if run.is_black_box() {
        return Ok(Gradient::Probe);
    }
    let Ok(objective) = prepared.task.objective() else { return Ok(Gradient::Backprop) };
    if run.sparse.is_some() {
        prepared.check_sparse(1)?;
    }
    let (gradient, why) = choice.decide(&**objective, run.batch as usize, 1)?;
    why.iter().for_each(|why| tracing::info!("{why}"));
    Ok(gradient)
}

/// Opens the node's log and keys, and says what it will do. Also returns the run's key, if this node has it.
fn set_up(
    plan: &Launch,
    args: &Options,
    identity: Identity,
    mut prepared: Prepared,
) -> Result<(Setup, Option<RunKey>)> {
    let Launch { file, directory, run_path, ticket, .. } = plan;
    let (run, mut part) = (file.run.run_id(), file.node.part.clone());
    args.part.put_into(&mut part);
    let gradient = gradient(&prepared, part.gradient)?;
    let OpenLog { store, entries, source, instance } =
        open_log(directory, file, &identity, part.sync, args)?;
    keep_files(plan, &prepared)?;
    // The founders beside the key are those of the first run that had it.
    let kept = directory.join("run.toml");
    let founded_at =
        run_path.as_ref().map(|path| if file.run.tickets_of.is_some() { &kept } else { path });
    let (run_key, founding) = match run_path.as_ref().zip(founded_at) {
        None => (None, None),
        Some((path, at)) => (run_key::take(path, &file.run)?, run_key::read_start(at)?),
    };
    let (guest, inviter) = guest(ticket.as_ref(), directory, &file.run)?.unzip();
    if entries.is_empty() {
        // If the manifest names no founders, the node with the run's key starts the run.
        check_admission(&file.run, &identity, guest.is_some() || run_key.is_some())?;
    }
    let checkpoints = checkpoints_of(directory, &entries, run, &prepared.task.base);
    let every = match part.checkpoint_s {
        0.0 => None,
        seconds => Some(Duration::try_from_secs_f64(seconds).context("node.checkpoint_s")?),
    };
    let what = crate::console::subject(&file.run.model, &file.run.data);
    tracing::info!("run {} ({what}), data directory {}", run.short(), directory.display());
    tracing::debug!("peer id {}", identity.peer_id());
    tracing::info!("{}", crate::config::method::statement(&file.run));
    let limits = if args.with_parent { Limits::default() } else { Limits::new(&part, &file.run) };
    if !(args.with_parent || file.run.has_scripts() || file.run.is_black_box())
        && (entries.is_empty() || limits.written_per_day.or(limits.sent_per_month).is_some())
    {
        prepared.time_gradient(gradient)?;
        tracing::info!("{}", cost::statement(&prepared, limits));
    }
    let mut peers = args.peer.clone();
    peers.extend(part.peers.iter().cloned());
    let lab = file
        .run
        .lab
        .then(|| Lab { fault: file.faults, ..Lab::new(&prepared, colluders(args, &identity)) });
    let config = Config {
        gradient,
        workers: file.node.inputs.workers(1),
        run_key: run_key.as_ref().map(|key| key.keys.clone()),
        founding,
        awaited: plan.awaited,
        guest,
        log: source,
        catch_up: part.catch_up,
        model_wait: Time::from_millis(1_000),
        ..protocol_config(args, &part, &identity, file.run.method)?
    };
    let network = network_config(args, Some(&file.run), &part, &peers, directory)?;
    let neighbors = neighbors(args, &part, peers)?;
    let peer = identity.peer_id().to_string();
    let curves = format!("{}-{}", run.short(), &peer[peer.len().saturating_sub(6)..]);
    let setup = Setup {
        follows_history: true,
        history_files: HistoryFiles {
            metrics: Some(directory.join("metrics.jsonl")),
            // A restart goes on with the same curves.
            tensorboard: args.show.curves(&curves),
        },
        directory: Some(directory.clone()),
        start_file: founded_at.filter(|_| run_key.is_some()).map(|path| run_key::start_of(path)),
        name: args.member_name.clone(),
        project: project::held(&file.run, directory).map(Arc::new),
        store,
        instance,
        inviter: inviter.and_then(node_of),
        entries,
        going_on_from: checkpoints,
        checkpoints: Some(Checkpoints {
            path: checkpoint::path_in(directory),
            every,
            directory: directory.clone(),
        }),
        retain_heights: part.retain_heights,
        stay: args.stay,
        limits,
        lab,
        ..Setup::new(prepared, identity, config, network, neighbors)
    };
    Ok((setup, run_key))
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
        && let Err(error) = resume::note(directory)
    {
        tracing::warn!("`rumormill resume` will not know this command: {error:#}");
    }
}

/// The nodes that are known to misbehave, including this one.
fn colluders(args: &Options, identity: &Identity) -> Vec<NodeId> {
    let own = std::iter::once(identity.node_id());
    let mut all: Vec<NodeId> = own.chain(args.colluder.iter().copied()).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Prints the last lines.
fn finish(args: &Options, model: &str, directory: &Path, outcome: &NodeEnd) -> Result<u8> {
    let status = &outcome.status_report.status;
    let (all, is_told) = (&outcome.status_report.members, !args.with_parent);
    let members = all.iter().filter(|_| is_told).map(|line| line.own.clone()).collect();
    let line = NodeSummary { index: args.index, members, ..outcome.status_report.line.clone() };
    if is_told && all.len() > 1 && all[0].own.steps.is_some() {
        crate::console::write_stderr(&members::table(all));
    }
    let measure = Measure::new(model);
    line.findings.iter().for_each(|finding| say!("warning: {}", finding.text));
    if args.json {
        crate::console::print(&(serde_json::to_string(&line)? + "\n"))?;
    } else if let Some(steps) = status.steps {
        // Stdout is the script's.
        say!(
            "the run is at {steps}; `{}` writes its model, {:.16}",
            command_for("export", directory),
            line.state_hash.as_deref().unwrap_or_default()
        );
    } else if outcome.ending == Ending::Certified {
        crate::console::print(&format!(
            "finished: {} rounds, {} member{}, model {}\n{}{}, \
             {} {} here\n",
            status.round,
            status.members,
            if status.members == 1 { "" } else { "s" },
            line.state_hash.as_deref().unwrap_or_default(),
            measure.rows(),
            measure.quality(line.accuracy, line.loss),
            line.probes,
            if line.length.is_some_and(|length| length.pace.is_some()) {
                "bytes of records made"
            } else {
                "projected gradients measured"
            }
        ))?;
        if measure != Measure::Value {
            say!(
                "`{}` writes the model for PyTorch, and `{}` measures it",
                command_for("export", directory),
                command_for("eval", directory)
            );
        }
    }
    if !status.differing.is_empty() {
        say!(
            "error: {} of this run had another history than this node: {}. {TWO_HISTORIES}",
            if status.differing.len() == 1 { "a member" } else { "members" },
            status.differing.join(", ")
        );
        return Ok(3);
    }
    match outcome.ending {
        Ending::Certified => Ok(line.failure.map_or(0, |failure| report_failure(failure, measure))),
        Ending::Stopped => {
            if !outcome.have_scripts_ended {
                tracing::info!(
                    "stopped in round {}; the same command goes on from there",
                    status.round
                );
            }
            Ok(line.failure.map_or(0, |failure| report_failure(failure, measure)))
        }
        Ending::Followed => Ok(0),
        Ending::TimedOut if !outcome.has_met_peers && status.members != 1 => Err(Unreachable(
            "no peer was reached in time; check that other nodes run with the same run.toml on \
                 the same network, name one with --peer ADDRESS, or use `rumormill join`"
                .into(),
        )
        .into()),
        Ending::TimedOut => {
            say!("error: time is up; still missing: {}", line.missing);
            Ok(3)
        }
    }
}
