//! The outcome of a simulated run: its curve, what it has spent, and how its members were treated.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use rumormill::base::time::Time;
use rumormill::model::objective::{Scratch, Split};

use super::blueprint::Network;
use super::course::Course;
use crate::daemon::report::treatment::Observer;
use crate::study::outage::Schedule;
use crate::verdict::outcome::{End, Outcome, worst};
use crate::verdict::spent::Spent;

/// The simulated seconds between two looks at the nodes: usually, and with the short rounds of SPSA.
const SLICE_S: f64 = 0.1;
const SPSA_SLICE_S: f64 = 0.01;

/// A curve has about this number of points.
const CURVE_POINTS: u64 = 25;

/// Runs a network until each `honest` node has finished, or has made no progress for the `limit`.
pub fn observe(network: &mut Network, honest: &[usize], limit: Duration) -> Outcome {
    record(network, honest, Schedule::new(&[]), limit, &|| false)
}

pub(super) fn record(
    network: &mut Network,
    honest: &[usize],
    mut outages: Schedule<'_>,
    standstill: Duration,
    is_stopped: &dyn Fn() -> bool,
) -> Outcome {
    let mut scratch = Scratch::default();
    let mut score = |network: &Network, node: usize| {
        let objective = &network.trainer.subject().objective;
        worst([objective.quality(network.trainer.state(node), Split::Test, &mut scratch).accuracy])
    };
    let mut observer = Observer::default();
    let mut meter = Meter::default();
    let mut outcome = Outcome::default();
    let mut curve = vec![(0_u64, score(network, honest[0]))];
    let mut spent = vec![Spent::default()];
    let usual_s = if network.manifest.spsa.is_some() { SPSA_SLICE_S } else { SLICE_S };
    let slice_s = usual_s.max(network.nodes[0].row_time.map_or(0.0, Time::as_secs_f64));
    let course = Course { slice_s, standstill, ..Course::new(honest) };
    let end = course.follow(network, |network, look| {
        if let Some(&first) = look.up.first() {
            let witness = network.protocol(first);
            observer.observe(witness);
            let rounds = witness.training().round().0;
            let mut all = witness.state().rounds(&network.manifest);
            if network.manifest.costly().is_some() {
                all = all.min(network.manifest.planned_rounds());
            }
            let stride = all.div_ceil(CURVE_POINTS).max(1);
            if look.is_over || rounds >= (curve[curve.len() - 1].0 + 1).next_multiple_of(stride) {
                curve.pop_if(|(last, _)| *last == rounds);
                spent.truncate(curve.len());
                curve.push((rounds, score(network, first)));
                spent.push(meter.read(network, look.seconds));
            }
            if look.is_over {
                outcome.rounds = rounds;
                outcome.score = worst(look.up.iter().map(|&node| score(network, node)));
                outcome.members = observer.treatments(witness);
            } else {
                outages.advance(network, rounds, all);
            }
        }
        if is_stopped() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    Outcome { end: if is_stopped() { End::Stopped } else { end }, curve, spent, ..outcome }
}

/// Adds up what the nodes have spent. A node that returns from a crash counts from zero.
#[derive(Default)]
struct Meter {
    /// What each node has counted at the last reading.
    counted: BTreeMap<usize, u64>,
    exchanges: u64,
}

impl Meter {
    fn read(&mut self, network: &Network, seconds: f64) -> Spent {
        for (index, node) in network.nodes.iter().enumerate() {
            let counted = node.protocol.as_ref().map_or(0, |protocol| protocol.stats().exchanges);
            let before = self.counted.insert(index, counted).unwrap_or(0);
            self.exchanges += counted.checked_sub(before).unwrap_or(counted);
        }
        let nodes = network.nodes.len() as f64;
        Spent {
            seconds,
            bytes: network.links.bytes as f64 / nodes,
            exchanges: self.exchanges as f64 / nodes,
        }
    }
}
