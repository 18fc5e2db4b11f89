//! What `local` says about a run before it starts.

use rumormill::aggregation::Rule;
use rumormill::run::manifest::MethodKind;
use rumormill_topology::Topology;
use rumormill_topology::rate::RateScheme;

use crate::config::prepared::Prepared;
use crate::console::{model_name, span};
use crate::jobs::local::args::LocalArgs;

/// Prints the size of the run, its method, and what it will cost.
pub(super) fn announce(
    args: &LocalArgs,
    topology: &Topology,
    prepared: &Prepared,
    only_probes: bool,
) {
    let manifest = &prepared.manifest;
    if manifest.is_black_box() {
        let (nodes, parameters) = (topology.node_count(), prepared.task.base.layout().dim());
        let workers = args.run.inputs.workers(nodes);
        say!("{parameters} parameters; nodes: {nodes}, each with {workers} calls at a time");
        say!("{}", crate::config::method::statement(manifest));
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
            (None, 1) => format!("rounds of {slots} slots"),
            (None, steps) => format!("rounds of {steps} steps and {slots} slots"),
        },
    );
    let notes = prepared.notes();
    notes.iter().for_each(|note| say!("{note}"));
    let nodes = topology.node_count();
    if manifest.method == MethodKind::Spsa {
        say!(
            "SPSA: forward passes only, one byte each; Poisson clocks for gradients and edges, with {}; aggregation by {}",
            match args.rates {
                RateScheme::File => "the file's rates for the edges",
                RateScheme::Uniform | RateScheme::Optimal => "DADAO's rates",
            },
            if manifest.subspace.selection == Rule::Nna {
                "MoNNA".into()
            } else {
                manifest.subspace.selection.to_string()
            }
        );
    } else {
        say!("{}", crate::config::method::statement(manifest));
    }
    manifest.cannot_compare(nodes).iter().for_each(|problem| say!("warning: {problem}"));
    if manifest.validation_rows > 0 {
        say!(
            "{} of the training rows are for validation: the run ends when their loss no longer falls",
            manifest.validation_rows
        );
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
        Some(limit_s) => format!("takes at most {} and ", span(limit_s)),
        // Exchanges take most of a shorter run, and their time is not known yet.
        None if seconds < 30.0 => String::new(),
        None => format!("takes about {} and ", span(seconds)),
    };
    let (sent, per_hour) = match seconds > 3600.0 {
        true => (sent * 3600.0 / seconds, " per hour"),
        false => (sent, ""),
    };
    say!(
        "this {time}needs about {} MB of memory; each node sends {} {:.1} MB{per_hour}",
        prepared.memory(nodes) / 1_000_000,
        if manifest.sparse.is_some() { "at most about" } else { "about" },
        sent / 1e6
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
