//! A run of the rumormill algorithm: the daemon's own protocol values on the simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use anyhow::Result;
use rumormill::aggregation::Rule;
use rumormill::base::id::{Height, Round};
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::data::shard::Shards;
use rumormill::model::direction::usual_slots;
use rumormill::model::objective::{Scratch, Split};
use rumormill::model::params::State;
use rumormill::protocol::{Config, EdgeRate, Event, GradientClock, Protocol};
use rumormill::run::manifest::{DataMode, Manifest, MethodKind, Subspace};
use rumormill::sparse::adamw::usual_rate;
use rumormill::sparse::settings::Sparse;
use rumormill::spsa::size;
use rumormill::subspace::calibrate::{RangeTest, scales};
use rumormill::subspace::learning_rate::StepChoice;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_node::study::simulated::{Blueprint, Course, Member, Network, id, observe};
use rumormill_node::verdict::outcome::{End, Outcome};
use rumormill_simulator::network::founders;
use rumormill_simulator::trainer::LearningTask;
use rumormill_topology::Topology;
use rumormill_topology::rate::exchanges_per_gradient;

use super::plan::{Plan, clock_seed, neighbor_parts};
use super::trace::{Sample, Sampler};
use super::{SeedRun, Usage, Verdict};

/// Model seconds after which a run that does not end by itself has failed: one day.
const TIME_LIMIT_S: f64 = 86_400.0;

/// Seconds that a finished node waits for others. It is long, because partitions may be long.
const LINGER_S: f64 = 3_600.0;

/// The manifest and the base model of a seed.
fn prepare(plan: &Plan, seed: u64) -> Result<(Manifest, State), Usage> {
    let wrong = |problem| plan.usage(problem);
    let (run, task) = (&plan.scenario.run, &plan.scenario.task);
    let mut base = plan.base(seed).map_err(wrong)?;
    if run.method == MethodKind::Sparse {
        base = base.widened();
    }
    let public = task.shards == Shards::Public;
    let mut manifest = Manifest {
        name: "simulation".into(),
        seed,
        model: task.model.to_string(),
        data: plan.dataset.name.clone(),
        data_hash: hex::encode(plan.dataset.hash()),
        base_hash: hex::encode(base.hash()),
        data_mode: if public { DataMode::Public } else { DataMode::Private },
        shards: task.shards.to_string(),
        rounds: run.rounds,
        rounds_per_height: plan.rounds_per_height(),
        faulty: run.tolerate,
        founders: founders(plan.founders.iter().copied()),
        method: run.method,
        guard: run.guard,
        batch: task.batch,
        subspace: Subspace {
            slots_per_round: run.slots_per_round.unwrap_or(usual_slots(base.layout().dim())),
            redundancy: run.redundancy.unwrap_or(run.selection().usual_redundancy()),
            staleness: run.staleness.unwrap_or(2),
            step_auto: run.step == StepChoice::Auto,
            selection: run.selection(),
            audit_permille: run.audit_permille,
            window: run.window,
            parameters: base.layout().dim() as u64,
            ..Subspace::default()
        },
        ..Manifest::template()
    };
    if run.method == MethodKind::Sparse {
        let sparse =
            Sparse::new(base.layout().sizes(), run.rounds, false).fixed(run.local_steps, run.group);
        let rate = run.step.size().unwrap_or_else(|| usual_rate(base.layout()));
        manifest = manifest.with_sparse(Sparse {
            monna: run.selection() != Rule::Mean,
            overlap: true,
            ..sparse
        });
        manifest.step_24 = (rate * f64::from(1 << 24)).round() as u32;
        manifest.time_limit_ms = run.seconds.map_or(0, |seconds| (1000.0 * seconds) as u64);
        manifest.check().map_err(|error| wrong(error.to_string()))?;
        return Ok((manifest, base));
    }
    manifest = run.paced(manifest, &task.model, base.layout().dim());
    if run.method == MethodKind::Spsa {
        let row_s = plan.scenario.compute.pass_ms / 1000.0 / f64::from(task.batch.div_ceil(4));
        manifest.spsa = Some(size::settings(&manifest, Some(row_s), None));
    }
    manifest.check().map_err(|error| wrong(error.to_string()))?;
    let gradient = run.gradient().for_node(0);
    // Uneven projected gradients are divided by their sizes along a path of local steps.
    let is_sized = manifest.has_local_steps() && plan.objective.needs_preconditioner();
    if gradient == Gradient::Backprop && !is_sized {
        manifest.subspace.scales =
            scales(&*plan.objective, &base, manifest.batch, plan.dataset.train.rows());
        base.set_scales(&manifest.subspace.scales).map_err(wrong)?;
    }
    let mut range_test =
        RangeTest::new(&manifest, &*plan.objective, &base, gradient, plan.dataset.train.rows());
    manifest.subspace.scale_exponent = range_test.scale_exponent(Round(0));
    let step = run.step.size().unwrap_or_else(|| range_test.step());
    manifest.step_24 = ((step * f64::from(1 << 24)).round() as u32).max(1);
    Ok((manifest, base))
}

/// The local settings of every node.
fn configs(plan: &Plan, seed: u64, topology: &Topology) -> Result<Vec<Config>, String> {
    let run = &plan.scenario.run;
    let parts = plan.probabilities(topology)?;
    let edges = topology.edge_count() as f64;
    let least =
        if run.method == MethodKind::Spsa { exchanges_per_gradient(topology, &parts) } else { 0.0 };
    let config = |node: usize| {
        let shares = neighbor_parts(node, topology, &parts).into_iter();
        Config {
            clock_seed: clock_seed(seed, node),
            edge_rate: EdgeRate::PerRound(run.exchanges_per_round.max(least)),
            edge_shares: shares.map(|(other, part)| (id(other), part * edges)).collect(),
            gradient: run.gradient().for_node(node),
            clock: GradientClock::of(run.method),
            patience: Time::from_secs_f64(run.patience_s),
            linger: Time::from_secs_f64(LINGER_S),
            ..Config::default()
        }
    };
    Ok((0..plan.nodes).map(config).collect())
}

/// The network of a seed, with all planned actions.
pub(super) fn network(plan: &Plan, seed: u64) -> Result<Network, Usage> {
    let (manifest, base) = prepare(plan, seed)?;
    network_of(plan, seed, manifest, base)
}

/// The network of a seed, for a run that is made already.
pub(crate) fn network_of(
    plan: &Plan,
    seed: u64,
    manifest: Manifest,
    base: State,
) -> Result<Network, Usage> {
    let wrong = |problem| plan.usage(problem);
    let scenario = &plan.scenario;
    let topology = plan.topology(seed).map_err(wrong)?;
    let (objective, flipped) = (plan.objective.clone(), plan.flipped.clone());
    let task = LearningTask { objective, flipped, population: plan.dataset.train.rows(), base };
    let configs = configs(plan, seed, &topology).map_err(wrong)?;
    let members = configs.into_iter().zip(plan.rows(seed)).zip(&plan.lies);
    let members = members.map(|((config, rows), &lie)| Member { config, rows, lie }).collect();
    let gradients = manifest.rounds_total() * u64::from(manifest.local_steps());
    let link = scenario.link.model();
    let auditors = scenario.run.auditors;
    let mut network = Blueprint { manifest, task, topology, link, members, auditors }.network();
    for (node, pass_time) in network.nodes.iter_mut().zip(plan.pass_times(seed)) {
        node.pass_time = pass_time;
    }
    plan.actions().into_iter().for_each(|(time, action)| network.plan(time, action));
    if let Some(presence) = scenario.compute.presence {
        let span_s = gradients as f64 * 12.0 * scenario.compute.pass_ms / 1000.0;
        let rng = &mut KeyedRng::from_seed("rumormill v21 presence", seed, 0);
        presence.plan(&mut network, &Vec::from_iter(plan.honest()), span_s, rng);
    }
    Ok(network)
}

/// Runs a seed as `rumormill study` does: without a trace, and with the treatment of each node.
pub(crate) fn outcome(plan: &Plan, seed: u64) -> Result<Outcome, Usage> {
    let honest: Vec<usize> = plan.honest().collect();
    Ok(observe(&mut network(plan, seed)?, &honest, Course::new(&honest).standstill))
}

/// Runs a seed. `watch` gets every sample.
///
/// # Errors
/// If the seed's network cannot run.
pub fn run(plan: &Plan, seed: u64, watch: &mut dyn FnMut(&Sample)) -> Result<SeedRun> {
    let mut network = network(plan, seed)?;
    if let Some(problem) = network.manifest.cannot_compare(plan.nodes) {
        eprintln!("warning: {problem}");
    }
    let mut trainer = Trainer::default();
    let honest: Vec<usize> = plan.honest().collect();
    let course = Course {
        slice_s: plan.scenario.sample_s.unwrap_or(1.0),
        until_s: plan.scenario.time_s.unwrap_or(TIME_LIMIT_S),
        ..Course::new(&honest)
    };
    network.run(Time::ZERO);
    let mut samples = vec![sample(plan, &network, 0.0, &mut trainer)];
    let mut has_diverged = false;
    let end = course.follow(&mut network, |network, look| {
        // The last sample of a finished run is taken at its last event.
        let time_s = if look.is_over { network.now.as_secs_f64() } else { look.seconds };
        let sample = sample(plan, network, time_s, &mut trainer);
        watch(&sample);
        samples.push(sample);
        has_diverged = look.up.iter().any(|&node| network.trainer.is_out_of_range(node))
            || (sample.up > 0 && !sample.is_finite());
        if has_diverged { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let is_up = up(plan, &network).next().is_some();
    let verdict = match end {
        _ if has_diverged => Verdict::Diverged,
        End::Diverged => Verdict::Diverged,
        End::Finished => Verdict::Agreed,
        End::Split => Verdict::Differ(end.to_string()),
        End::Stopped if plan.scenario.time_s.is_some() && is_up => verdict_so_far(plan, &network),
        End::Stopped | End::Stalled => Verdict::Unfinished(course.missing(&network)),
    };
    report_news(plan, &network, seed);
    report_pace(plan, &network, seed);
    Ok(SeedRun { seed, verdict, samples, models: Some(models(plan, &network)) })
}

/// Prints the exclusions and replaced heights that the first honest node saw, on stderr.
fn report_news(plan: &Plan, network: &Network, seed: u64) {
    let Some(witness) = up(plan, network).next() else { return };
    let name = |id| (0..plan.nodes).find(|&node| network.trainer.id(node) == id);
    for (time, event) in &network.nodes[witness].events {
        let seconds = time.as_secs_f64();
        match event {
            Event::Convicted { origin, from, score } => eprintln!(
                "seed {seed}: {seconds:.2} s: node {:?} excluded from height {} on: audits fit by {:.2} \
                 ({} repetitions by {} auditors)",
                name(*origin),
                from.0,
                score.correlation,
                score.samples,
                score.auditors
            ),
            Event::RolledBack(rollback) => eprintln!(
                "seed {seed}: {seconds:.2} s: the loss rose to {:.4}; back to the model after {} heights",
                rollback.loss, rollback.to.heights
            ),
            Event::TooSlow(_) => {
                eprintln!("seed {seed}: {seconds:.2} s: the links are too slow for joining to pay")
            }
            Event::Differs { height, .. } => {
                eprintln!("seed {seed}: {seconds:.2} s: another history after height {}", height.0);
            }
            _ => {}
        }
    }
}

/// Prints what the rounds of the sparse method were like, on stderr.
fn report_pace(plan: &Plan, network: &Network, seed: u64) {
    let Some((witness, last)) =
        protocols(plan, network).find_map(|node| Some((node, node.state().last_plan()?)))
    else {
        return;
    };
    let stats = witness.stats();
    eprintln!(
        "seed {seed}: {} steps in {} rounds, at last {} parameters per byte; records of {:.2} MB per member; waited {:.0} % of {:.1} s",
        last.first_step + u64::from(last.steps),
        witness.certified(),
        1_u32 << last.group_log2,
        stats.slots as f64 / 1e6,
        100.0 * stats.idle.as_secs_f64() / stats.running.as_secs_f64().max(1e-9),
        stats.running.as_secs_f64()
    );
}

/// Honest nodes that are up.
fn up(plan: &Plan, network: &Network) -> impl Iterator<Item = usize> {
    plan.honest().filter(|&node| network.nodes[node].protocol.is_some())
}

/// The protocol values of honest nodes that are up.
fn protocols<'a>(plan: &Plan, network: &'a Network) -> impl Iterator<Item = &'a Protocol> {
    up(plan, network).map(|node| network.protocol(node))
}

/// Number of different models among the honest nodes that are up.
fn models(plan: &Plan, network: &Network) -> usize {
    BTreeSet::from_iter(up(plan, network).map(|node| network.trainer.state(node).hash())).len()
}

/// Loss and accuracy of known models. Nodes that wait keep the same model for a long time.
#[derive(Default)]
struct Trainer {
    scratch: Scratch,
    known: BTreeMap<[u8; 32], (f64, f64)>,
}

impl Trainer {
    fn quality(&mut self, plan: &Plan, state: &State) -> (f64, f64) {
        let hash = state.hash();
        if let Some(quality) = self.known.get(&hash) {
            return *quality;
        }
        // Models that the nodes still hold are soon in the map again.
        if self.known.len() >= 4 * plan.nodes {
            self.known.clear();
        }
        let evaluation = plan.objective.quality(state, Split::Test, &mut self.scratch);
        *self.known.entry(hash).or_insert((evaluation.loss, evaluation.accuracy))
    }
}

fn sample(plan: &Plan, network: &Network, time_s: f64, trainer: &mut Trainer) -> Sample {
    let mut gathering = Sampler::default();
    for node in up(plan, network) {
        let state = network.trainer.state(node);
        let mut params = vec![0.0; state.layout().dim()];
        state.write(None, &mut params);
        let params = params.into_iter().map(f64::from).collect();
        gathering.add(params, |_| trainer.quality(plan, state));
    }
    let per_height = u64::from(network.manifest.rounds_per_height);
    let certified = protocols(plan, network).map(Protocol::certified).min();
    let stats = protocols(plan, network).map(Protocol::stats);
    let (sent, accepted) = stats.fold((0, 0), |(sent, accepted), stats| {
        (sent + stats.agreement_bytes, accepted + stats.accepted)
    });
    Sample {
        time_s,
        work: network.trainer.gradients,
        bytes: network.links.bytes,
        rounds: Some(certified.unwrap_or(0) * per_height),
        agreement: (accepted > 0).then(|| sent as f64 / accepted as f64),
        ..gathering.finish()
    }
}

/// Whether the honest nodes agree up to the last height that all have certified.
fn verdict_so_far(plan: &Plan, network: &Network) -> Verdict {
    let certified = protocols(plan, network).map(Protocol::certified).min();
    let digest = |node: usize| {
        network.nodes[node].events.iter().rev().find_map(|(_, event)| match event {
            Event::Certified { height: Height(height), digest, .. }
                if Some(height + 1) == certified =>
            {
                Some(digest.0)
            }
            _ => None,
        })
    };
    if up(plan, network).filter_map(digest).collect::<BTreeSet<_>>().len() > 1 {
        Verdict::Differ("honest nodes differ in their certified chains".into())
    } else {
        Verdict::Agreed
    }
}
