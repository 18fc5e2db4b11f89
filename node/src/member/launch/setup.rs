//! Gathers what a node starts with: its data, its log, its keys and its network.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::model::objective::Split;
use rumormill::protocol::Config;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_topology::rate::RateScheme;

use super::folder::{OpenLog, keep_files, open_log};
use super::plan::Launch;
use crate::config::cost::{self, Limits};
use crate::config::fault::Lab;
use crate::config::gradient::GradientChoice;
use crate::config::ingredients::ingredients;
use crate::config::prepared::{Prepared, cores};
use crate::config::task::LearnerKind;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::setup::NetworkSource;
use crate::daemon::setup::Setup;
use crate::daemon::sync::Checkpoints;
use crate::member::directory::{check_admission, checkpoints_of, guest};
use crate::member::options::kad_name;
use crate::member::options::{Options, neighbors, network_config, protocol_config};
use crate::member::{project, rows};
use crate::net::IdleNetwork;
use crate::script::Session;
use crate::storage::identity::{Identity, node_of};
use crate::storage::run_key::RunKey;
use crate::storage::{checkpoint, run_key};

/// Loads the data and the model, and tells the user what was found in them.
pub(super) fn prepare(
    Launch { file, directory, .. }: &mut Launch,
    only_serves: bool,
) -> Result<Prepared> {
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
    file.node.inputs = file.node.inputs.with_whole_paths();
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
pub(super) async fn set_up(
    plan: &Launch,
    args: &Options,
    identity: Identity,
    mut prepared: Prepared,
    idle: Option<IdleNetwork>,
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
    tracing::info!("{}", ingredients(&file.run, &[gradient], RateScheme::Uniform, None));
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
        up_limit_bytes_per_s: limits.sent_per_s,
        repeat_pause_min: Time::from_millis(1_000),
        model_wait: Time::from_millis(1_000),
        ..protocol_config(args, &part, &identity, file.run.method)?
    };
    let network = match idle {
        Some(idle) => {
            NetworkSource::Kept(Box::new(idle.wake(kad_name(args, &file.run, &part)).await))
        }
        None => {
            let config = network_config(args, Some(&file.run), &part, &peers, directory)?;
            NetworkSource::New(Box::new(config))
        }
    };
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
        emulation: args.emulation.clone().unwrap_or_default(),
        ..Setup::new(prepared, identity, config, network, neighbors)
    };
    Ok((setup, run_key))
}

/// The nodes that are known to misbehave, including this one.
fn colluders(args: &Options, identity: &Identity) -> Vec<NodeId> {
    let own = std::iter::once(identity.node_id());
    let mut all: Vec<NodeId> = own.chain(args.colluder.iter().copied()).collect();
    all.sort_unstable();
    all.dedup();
    all
}
