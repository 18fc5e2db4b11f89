//! How often an edge exchanges.

use super::state::Neighbors;
use super::tempo::Tempo;
use crate::base::id::NodeId;
use crate::base::statistics::upper_median;
use crate::protocol::config::{EDGE_RATE_MAX, EDGE_RATE_MIN, EdgeRate};
use crate::protocol::run::Run;
use crate::spsa::size::LinkTimes;

/// Exchanges per second while a run gathers founders or ends. Then latency matters more than bytes.
const EDGE_RATE_WAITING: f64 = 20.0;

/// Number of frames sent without news after which the rate of an edge is halved.
const QUIET: u32 = 64;

impl Neighbors {
    /// Exchanges per second on the edge to a neighbor, both ends together.
    pub(super) fn edge_rate(&self, run: &Run, peer: NodeId, tempo: Tempo) -> f64 {
        let share = match &run.rules.manifest.graph {
            Some(graph) => graph.share(&run.me, &peer),
            None => run.config.edge_shares.get(&peer).copied(),
        };
        let share = share.unwrap_or(1.0);
        let (round_trip_s, quiet) = self.all.get(&peer).map_or((0.0, 0), |link| {
            (link.exchanges.round_trip_s.unwrap_or(0.0), link.exchanges.quiet)
        });
        let rate = match run.config.edge_rate {
            EdgeRate::PerSecond(rate) => return rate * share,
            EdgeRate::PerRound(exchanges) => {
                2.0 * exchanges / (tempo.round_s * self.all.len().max(1) as f64)
            }
        };
        // The edge cannot complete more than one exchange at a time from each end.
        let possible = EDGE_RATE_MAX.min(1.0 / round_trip_s.max(1e-6));
        let rate = (rate * share).clamp(EDGE_RATE_MIN, possible.max(EDGE_RATE_MIN));
        let rate = if tempo.is_waiting { rate.max(EDGE_RATE_WAITING) } else { rate };
        // If neither side has had news for a while, no node waits for this edge.
        (rate / f64::from(1_u32 << (quiet / QUIET).min(7))).max(EDGE_RATE_MIN)
    }

    /// The median over all links of the usual time from opening an exchange to its answer, in seconds.
    pub(in crate::protocol) fn round_trip_s(&self) -> f64 {
        self.round_trip_without(None)
    }

    /// The median round trip time of all links but one, in seconds.
    pub(super) fn round_trip_without(&self, left_out: Option<&NodeId>) -> f64 {
        let others = self.all.iter().filter(|(peer, _)| Some(*peer) != left_out);
        upper_median(others.filter_map(|(_, link)| link.exchanges.round_trip_s)).unwrap_or(0.0)
    }

    /// The medians over all links of their shortest and their usual round trips.
    pub(in crate::protocol) fn link_times(&self) -> LinkTimes {
        let shortest_s =
            upper_median(self.all.values().filter_map(|link| link.exchanges.shortest_s))
                .unwrap_or(0.0);
        LinkTimes { shortest_s, mean_s: self.round_trip_s(), farthest_s: 0.0 }
    }

    /// The shortest round trip to each neighbor that has greeted, in seconds. `None` until it has answered.
    pub(in crate::protocol) fn distances_s(&self) -> impl Iterator<Item = (&NodeId, Option<f64>)> {
        let greeted = self.all.iter().filter(|(_, link)| link.is_greeted());
        greeted.map(|(peer, link)| (peer, link.exchanges.shortest_s))
    }
}
