//! What `local` says about a run before it starts.

use anyhow::Result;
use rumormill::model::objective::ModelSpec;
use rumormill::run::manifest::DataMode;
use rumormill::subspace::projected_gradient::Gradient;

use super::links;
use super::plan::LocalPlan;
use crate::console::{model_name, refuse_if, span};
use crate::cost::head::HeadCost;
use crate::cost::worth::{self, Links};

/// Warns of faults that cut the graph or exceed the defense, and names the limit of a standstill.
///
/// # Errors
/// More nodes break the protocol than consensus tolerates on any graph.
pub(super) fn check_faults(plan: &LocalPlan) -> Result<()> {
    if !plan.liars.is_empty() {
        let tolerance = plan.tolerance();
        let breaking = tolerance.breaking;
        refuse_if(
            breaking > tolerance.by_consensus && !tolerance.is_cut(),
            format!(
                "--faulty: {breaking} of {} nodes break the protocol, but consensus tolerates {} (R ≥ 3f + 1); \
                 use at least {} nodes, or `rumormill study` to see what follows",
                tolerance.nodes,
                tolerance.by_consensus,
                3 * breaking + 1
            ),
        )?;
        tolerance.warn();
    }
    if plan.can_stall()
        && let Some(limit) = plan.standstill()
    {
        say!(
            "this run can stall, so a node gives up after {} without progress",
            span(limit.as_secs_f64())
        );
    }
    Ok(())
}

/// Prints the run's gradients, rates and defense, and what its links do.
pub(super) fn announce_ingredients(plan: &LocalPlan) {
    say!("{}", plan.ingredients());
    if let Some(links) = links::statement(&plan.topology) {
        say!("{links}");
    }
}

/// Prints the size of the run, its method, and what it will cost.
pub(super) fn announce(plan: &LocalPlan) {
    let LocalPlan { args, topology, prepared, gradients, .. } = plan;
    let only_probes = gradients.iter().all(|gradient| *gradient == Gradient::Probe);
    let manifest = &prepared.manifest;
    if manifest.is_black_box() {
        let (nodes, parameters) = (topology.node_count(), prepared.task.base.layout().named_len());
        let workers = args.run.inputs.workers(nodes);
        say!("{parameters} parameters; nodes: {nodes}, each with {workers} calls at a time");
        say!("{}", crate::prepare::method::statement(manifest));
        announce_ingredients(plan);
        return manifest
            .cannot_compare(nodes)
            .iter()
            .for_each(|problem| say!("warning: {problem}"));
    }
    let length = manifest.sparse.as_ref().map_or(manifest.rounds_total(), |sparse| sparse.steps);
    let slots = manifest.subspace.slots_per_round;
    say!(
        "{} nodes, {} edges; {} on {} ({} parameters, {} rows to train on, {} held out, {} shards); \
         {}{}",
        topology.node_count(),
        topology.edge_count(),
        model_name(&manifest.model),
        prepared.dataset.name,
        prepared.task.base.layout().dim(),
        prepared.task.population,
        prepared.dataset.test.rows(),
        args.run.shards,
        match (manifest.time_limit_ms, manifest.validation_rows) {
            (0, 0) => format!("{length} "),
            (0, _) => format!("up to {length} "),
            _ => String::new(),
        },
        match (&manifest.sparse, manifest.subspace.local_steps) {
            (Some(_), _) => format!("steps of {} rows", manifest.batch),
            // The line about the method has the probes of a round.
            _ if manifest.spsa.is_some() && manifest.time_limit_ms > 0 =>
                "as many rounds as the time allows".into(),
            _ if manifest.spsa.is_some() => "rounds".into(),
            (None, 1) => format!("rounds of {slots} slots"),
            (None, steps) => format!("rounds of {steps} steps and {slots} slots"),
        },
    );
    let notes = prepared.notes();
    notes.iter().for_each(|note| say!("{note}"));
    let nodes = topology.node_count();
    say!("{}", crate::prepare::method::statement(manifest));
    announce_ingredients(plan);
    manifest.cannot_compare(nodes).iter().for_each(|problem| say!("warning: {problem}"));
    if manifest.validation_rows > 0 {
        say!(
            "{} of the training rows are for validation: the run ends when their loss no longer falls",
            manifest.validation_rows
        );
    }
    let known = Links { sent_per_s: None, round_trip_s: links::round_trip_s(topology) };
    if let Some(worth) = worth::statement(prepared, known) {
        say!("{worth}");
    }
    let all_s = prepared.seconds(nodes);
    let seconds = prepared.expected_s(nodes);
    // In a dense graph, a projected gradient reaches a node from up to three neighbors.
    let copies = match manifest.sparse {
        Some(_) => 1.0,
        None => (topology.edge_count() as f64 / nodes as f64).clamp(1.0, 3.0),
    };
    let per_round = copies * prepared.sent_per_round(nodes, only_probes);
    let sent = per_round * manifest.rounds_total() as f64 * seconds / all_s;
    let time = match manifest.time_limit_s() {
        Some(limit_s) => format!("takes at most {} and ", span(limit_s + prepared.beyond_limit_s)),
        // Exchanges take most of a shorter run, and their time is not known yet.
        None if seconds < 30.0 || links::is_impaired(topology) => String::new(),
        None => format!("takes about {} and ", span(seconds)),
    };
    let time = head_time(plan).unwrap_or(time);
    // The rounds of a frozen model become quick once its hidden states are cached, so their number is not known yet.
    let has_open_rounds =
        manifest.spsa.is_some() && matches!(prepared.spec, ModelSpec::Language(_));
    let sent = if has_open_rounds {
        format!("{:.1} kB per round", per_round / 1e3)
    } else if seconds > 3600.0 {
        format!("{:.1} MB per hour", sent * 3600.0 / seconds / 1e6)
    } else {
        format!("{:.1} MB", sent / 1e6)
    };
    say!(
        "this {time}needs about {} MB of memory; each node sends {} {sent}",
        prepared.memory(nodes, only_probes) / 1_000_000,
        if manifest.sparse.is_some() { "at most about" } else { "about" },
    );
    let timeout_s = args.timeout_s(seconds);
    if seconds > timeout_s {
        say!(
            "warning: --timeout ends it after {}; take fewer --rounds, or --seconds {:.0}",
            span(timeout_s),
            0.8 * timeout_s
        );
    }
}

/// How long the run of a linear head takes, as the first part of a sentence. `None` for other runs, and if a time
/// limit ends it before its rows have passed through the model.
fn head_time(LocalPlan { args, topology, prepared, .. }: &LocalPlan) -> Option<String> {
    let nodes = topology.node_count();
    let manifest = &prepared.manifest;
    let mut cost = HeadCost::new(prepared, nodes, 1)?;
    if args.processes && manifest.data_mode == DataMode::Public {
        // Each process keeps its own hidden states.
        cost.rows_s *= nodes as f64 / prepared.row_parts() as f64;
    }
    let limit_s = manifest.time_limit_s().map_or(f64::INFINITY, |it| it + prepared.beyond_limit_s);
    if manifest.validation_rows == 0 {
        let seconds = cost.seconds(manifest.rounds, nodes);
        return (seconds < limit_s).then(|| format!("takes about {} and ", span(seconds.ceil())));
    }
    let rows = span(cost.rows_s.ceil());
    (cost.rows_s < limit_s && limit_s.is_finite()).then(|| {
        format!(
            "takes about {rows} for the rows' forward passes, at most {} in all, and ",
            span(limit_s)
        )
    })
}
