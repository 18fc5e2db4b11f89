//! What the attributes of a graph's edges mean for a run on this machine.

use std::time::Duration;

use rumormill_topology::Topology;
use rumormill_topology::rate::RateScheme;

use super::args::LocalArgs;
use crate::config::emulation::{Impairment, LATENCY_MS_MAX};

/// A run has stalled if nothing moves in the time of this number of rounds and exchanges.
const IDLE_ROUNDS: f64 = 20.0;

/// Loss prolongs that time by at most this factor.
const ATTEMPTS_MAX: f64 = 10.0;

/// No limit is longer than a day.
const LIMIT_S_MAX: f64 = 86_400.0;

/// Names the attributes in a graph's file that this run does not apply.
pub(crate) fn warn_of_unused(args: &LocalArgs, topology: &Topology) {
    let Some(path) = args.topology.as_ref().map(|path| path.display()) else { return };
    let edges = topology.edges();
    if args.rates != RateScheme::File && edges.iter().any(|edge| edge.rate.is_some()) {
        say!("warning: {path}: the attribute rate has no effect without --rates file");
    }
    if !args.algorithm.is_record_set() && is_impaired(topology) {
        say!(
            "warning: {path}: the attributes latency_ms and loss have no effect with --algorithm {}",
            args.algorithm
        );
    } else if edges.iter().any(|edge| edge.latency_ms > Some(LATENCY_MS_MAX)) {
        say!("warning: {path}: a latency_ms above {LATENCY_MS_MAX} is taken as {LATENCY_MS_MAX}");
    }
}

/// Whether an edge has delay or loss.
pub(crate) fn is_impaired(topology: &Topology) -> bool {
    topology.edges().iter().any(|edge| Impairment::of(edge).is_some())
}

/// The seconds of a round trip on the median edge.
pub(super) fn round_trip_s(topology: &Topology) -> f64 {
    let latency = |edge| Impairment::of(edge).unwrap_or_default().latency;
    let mut latencies = Vec::from_iter(topology.edges().iter().map(latency));
    latencies.sort_unstable();
    latencies.get(latencies.len() / 2).map_or(0.0, |latency| 2.0 * latency.as_secs_f64())
}

/// A line about the edges with delay or loss, if there are any.
pub(crate) fn statement(topology: &Topology) -> Option<String> {
    let links = Vec::from_iter(topology.edges().iter().filter_map(Impairment::of));
    let latency = links.iter().map(|link| link.latency).max()?;
    let loss = links.iter().map(|link| link.loss).fold(0.0, f64::max);
    Some(format!(
        "{} of {} edges delay messages by up to {} ms, and lose up to {:.1} % of them",
        links.len(),
        topology.edge_count(),
        latency.as_micros() as f64 / 1000.0,
        100.0 * loss
    ))
}

/// The time without progress after which a run has stalled: `least_s` seconds, and more if its
/// rounds or its links are slow.
pub(crate) fn standstill_limit(
    args: &LocalArgs,
    topology: &Topology,
    round_s: f64,
    least_s: f64,
) -> Duration {
    let mut exchange_s = 0.0_f64;
    for edge in topology.edges() {
        let link = Impairment::of(edge).unwrap_or_default();
        let file_rate = if args.rates == RateScheme::File { edge.rate } else { None };
        let pause_s = args.edge_rate.or(file_rate).map_or(0.0, f64::recip);
        if link.loss < 1.0 {
            let attempts = (1.0 - link.loss).powi(-2).min(ATTEMPTS_MAX);
            exchange_s = exchange_s.max(attempts * (pause_s + 2.0 * link.latency.as_secs_f64()));
        }
    }
    let round_s = round_s + args.gradient_rate.map_or(0.0, f64::recip);
    Duration::from_secs_f64((least_s + IDLE_ROUNDS * (round_s + exchange_s)).min(LIMIT_S_MAX))
}
