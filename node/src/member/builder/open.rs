//! The second half of a node's start: it opens its log, its keys and its sockets.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::consensus::genesis::Founding;
use rumormill::data::listed;
use rumormill::protocol::Config;
use rumormill::run::manifest::Rates;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_topology::rate::RateScheme;

use super::folder::{OpenLog, keep_files, open_log};
use crate::config::gradient::GradientChoice;
use crate::config::ingredients::ingredients;
use crate::config::run_file::RunFile;
use crate::console::inline;
use crate::console::refuse_if;
use crate::cost::limits::{self, Limits};
use crate::cost::worth::{self, Links};
use crate::daemon::Daemon;
use crate::daemon::report::api::Handle;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::setup::{Connections, Lifetime, NetworkSource, Reporting, Setup, Storage};
use crate::daemon::sync::Checkpoints;
use crate::member::directory::{check_admission, checkpoints_of, guest};
use crate::member::plan::Launch;
use crate::member::project;
use crate::member::settings::{Faulty, Settings};
use crate::net::Network;
use crate::prepare::lab::Lab;
use crate::prepare::prepared::Prepared;
use crate::storage::identity::{DirectoryLock, Identity, node_of};
use crate::storage::run_key::RunKey;
use crate::storage::{checkpoint, revoked, run_key};

/// A node that holds its data directory, and has loaded its model and its data.
pub(crate) struct LoadedNode {
    pub(crate) plan: Launch,
    pub(crate) prepared: Prepared,
    pub(crate) settings: Settings,
    pub(crate) identity: Identity,
    /// Whether the key is older than the log. Then it may have signed more than the log says.
    pub(super) distrust_log: bool,
    pub(super) lock: DirectoryLock,
}

/// A node that listens. It trains as soon as its daemon runs.
pub(crate) struct OpenNode {
    pub(crate) daemon: Daemon,
    pub(crate) handle: Handle,
    /// The run's key, if this node has it. It stays locked until it is dropped.
    pub(crate) run_key: Option<RunKey>,
    pub(crate) lock: DirectoryLock,
}

impl LoadedNode {
    /// Opens the node's log and keys, says what it will do, and restores it. It opens a network,
    /// unless it gets one that was `kept`. Call it inside a runtime.
    pub(crate) fn open(self, kept: Option<Network>, reporting: Reporting) -> Result<OpenNode> {
        let LoadedNode { plan, mut prepared, settings, identity, distrust_log, lock } = self;
        let Launch { file, directory, run_path, ticket, .. } = &plan;
        let part = &settings.part;
        let run = file.run.run_id();
        let gradient = gradient(&prepared, part.gradient)?;
        let lab = lab(file, &prepared, &settings, &identity)?;
        let OpenLog { store, entries, source, instance } =
            open_log(directory, file, &identity, part.sync, settings.recovery)?;
        // A directory with a run file must have its ticket, also after a kill.
        let (guest, inviter) = guest(ticket.as_ref(), directory, file)?;
        keep_files(&plan, &prepared)?;
        let founded_at = run_path.as_ref().map(|path| plan.founded_at(path));
        let founded_at = founded_at.as_ref();
        let (run_key, founding) = match run_path.as_ref().zip(founded_at) {
            None => (None, None),
            Some((path, at)) => (run_key::take(path, &file.run)?, run_key::read_start(at)?),
        };
        if settings.recovery.rejoin && run_key.is_none() {
            // Without a history, this node knows the members only by their tickets, which may be
            // withdrawn by now. The history and the neighbors bring the revocations back.
            revoked::forget(directory)?;
        }
        if entries.is_empty() {
            // If the manifest names no founders, the node with the run's key starts the run.
            check_admission(&file.run, &identity, guest.is_some() || run_key.is_some())?;
        }
        let is_first_start = entries.is_empty();
        let is_new = |founding: &Founding| !founding.founders.contains(&identity.node_id());
        if let Some(path) = founded_at
            && is_first_start
            && run_key.is_some()
            && founding.as_ref().is_some_and(is_new)
        {
            tracing::warn!(
                "the run of {} has started before with other nodes, which {} names, so this node \
                 waits for them. To train anew, stop all nodes, make a new run with `rumormill init \
                 --force`, give its file to all members, and start them with empty data directories",
                path.display(),
                run_key::start_of(path).display()
            );
        }
        let storage = Storage {
            directory: Some(directory.clone()),
            going_on_from: checkpoints_of(directory, &entries, run, &prepared.task.base),
            checkpoints: Some(Checkpoints {
                path: checkpoint::path_in(directory),
                every: match part.checkpoint_s {
                    0.0 => None,
                    seconds => {
                        Some(Duration::try_from_secs_f64(seconds).context("node.checkpoint_s")?)
                    }
                },
                directory: directory.clone(),
            }),
            store,
            entries,
            retain_heights: part.retain_heights,
            distrust_log,
            instance,
            start_file: run_key.as_ref().and(founded_at).map(|path| run_key::start_of(path)),
            project: project::held(&file.run, directory).map(Arc::new),
        };

        introduce(&plan, &identity, gradient);
        let has_parent = settings.local.has_parent;
        let limits = if has_parent { Limits::default() } else { Limits::new(part, &file.run) };
        if !(has_parent || file.run.has_scripts() || file.run.is_black_box())
            && (is_first_start || limits.written_per_day.or(limits.sent_per_month).is_some())
        {
            prepared.time_gradient(gradient)?;
            tracing::info!("{}", limits::statement(&prepared, limits));
            let links = Links { sent_per_s: limits.sent_per_s, round_trip_s: 0.0 };
            // The run's creator was told the worth of machines without such a limit.
            if links.sent_per_s.is_some()
                && let Some(worth) = worth::statement(&prepared, links)
            {
                tracing::info!("{worth}");
            }
        }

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
            measures_whole_records: lab.as_ref().is_some_and(|lab| lab.own_attack.is_some()),
            ..settings.protocol_config(&identity, &file.run)?
        };
        let setup = Setup {
            config,
            connections: connections(&plan, &settings, kept, inviter.and_then(node_of))?,
            storage,
            lifetime: Lifetime {
                timeout: None,
                stay: settings.stay,
                leaves_with_script: !plan.only_serves(settings.stay),
                is_guest: plan.is_guest,
            },
            reporting: Reporting {
                history: Some(history_files(&plan, &settings, &identity)),
                ..reporting
            },
            limits,
            lab,
            emulation: settings.local.emulation,
            training: prepared.into(),
            identity,
        };
        let (daemon, handle) = Daemon::new(setup)?;
        Ok(OpenNode { daemon, handle, run_key, lock })
    }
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

/// Tells the user which run this is, and what it is made of.
fn introduce(Launch { file, directory, .. }: &Launch, identity: &Identity, gradient: Gradient) {
    let run = &file.run;
    let what = crate::console::subject(&run.model, &run.data);
    tracing::info!("run {} ({what}), data directory {}", run.run_id().short(), directory.display());
    tracing::debug!("peer id {}", identity.peer_id());
    tracing::info!("{}", crate::prepare::method::statement(run));
    let rates = match run.graph.as_ref().map(|graph| graph.rates) {
        None | Some(Rates::Uniform) => RateScheme::Uniform,
        Some(Rates::File) => RateScheme::File,
        Some(Rates::Optimal) => RateScheme::Optimal,
    };
    let members = run.graph.as_ref().map(|graph| graph.names.len());
    tracing::info!("{}", ingredients(run, &[gradient], rates, members));
    if let Some(graph) = &run.graph {
        let own = graph.place_of(&identity.node_id());
        let neighbors = listed(graph.neighbors(own).map(|(place, _)| inline(&graph.names[place])));
        tracing::info!(
            "this node is {}, and exchanges with {neighbors}",
            inline(&graph.names[own])
        );
    }
}

fn connections(
    plan: &Launch,
    settings: &Settings,
    kept: Option<Network>,
    inviter: Option<NodeId>,
) -> Result<Connections> {
    let peers = [&settings.discovery.peers[..], &settings.part.peers].concat();
    let network = match kept {
        Some(network) => NetworkSource::Kept(Box::new(network)),
        None => {
            let config = settings.network_config(Some(&plan.file.run), &peers, &plan.directory)?;
            NetworkSource::New(Box::new(config))
        }
    };
    Ok(Connections {
        network,
        neighbors: settings.neighbors(peers)?,
        inviter,
        name: settings.name.clone(),
    })
}

fn history_files(plan: &Launch, settings: &Settings, identity: &Identity) -> HistoryFiles {
    // A restart goes on with the same curves.
    let peer = identity.peer_id().to_string();
    let curves =
        format!("{}-{}", plan.file.run.run_id().short(), &peer[peer.len().saturating_sub(6)..]);
    HistoryFiles {
        metrics: Some(plan.directory.join(crate::daemon::report::point::METRICS_FILE)),
        tensorboard: settings.tensorboard.as_ref().map(|folder| folder.join(curves)),
    }
}

/// What the node needs to misbehave, if its run allows that.
fn lab(
    file: &RunFile,
    prepared: &Prepared,
    settings: &Settings,
    identity: &Identity,
) -> Result<Option<Lab>> {
    if !file.run.lab {
        return refuse_if(
            settings.faulty.is_some(),
            "--faulty: this run allows no injected faults; make one with `rumormill init --lab` or `rumormill share --lab`",
        )
        .map(|()| None);
    }
    let mut colluders = settings.local.colluders.clone();
    colluders.push(identity.node_id());
    colluders.sort_unstable();
    colluders.dedup();
    let lab = Lab { fault: file.faults, ..Lab::new(prepared, colluders) };
    match &settings.faulty {
        Some(Faulty { attack, python }) => lab.with_attack(attack, python, &file.run).map(Some),
        None => Ok(Some(lab)),
    }
}
