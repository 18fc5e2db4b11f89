//! What a run has spent by each point of its curve: time, bytes and exchanges.

use serde::{Deserialize, Serialize};

use crate::daemon::report::chart::value_at;
use crate::daemon::report::point::Point;

/// What a run has spent so far. Bytes and exchanges are those of an average node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Spent {
    /// The seconds since its start, which are simulated in a simulated run.
    pub seconds: f64,
    /// The bytes of the frames that were sent.
    pub bytes: f64,
    /// The exchanges that were begun.
    pub exchanges: f64,
}

impl Spent {
    /// The mean of some runs.
    pub(crate) fn mean(all: &[Spent]) -> Spent {
        let mean = |part: fn(&Spent) -> f64| all.iter().map(part).sum::<f64>() / all.len() as f64;
        Spent {
            seconds: mean(|spent| spent.seconds),
            bytes: mean(|spent| spent.bytes),
            exchanges: mean(|spent| spent.exchanges),
        }
    }

    /// These numbers with the digits that a table needs.
    pub(crate) fn rounded(self) -> Spent {
        Spent {
            seconds: (self.seconds * 1e3).round() / 1e3,
            bytes: self.bytes.round(),
            exchanges: (self.exchanges * 10.0).round() / 10.0,
        }
    }
}

/// What a node's `counter` has added since its first point, by round. It begins anew when the node
/// is restarted, and a restarted node may repeat rounds.
fn added(points: &[Point], counter: fn(&Point) -> f64) -> Vec<(f64, f64)> {
    let mut curve = Vec::new();
    let mut sum = 0.0;
    let mut round = 0;
    let mut last = points.first();
    for point in points {
        if let Some(last) = last.replace(point) {
            let is_restarted = point.seconds < last.seconds || point.bytes_sent < last.bytes_sent;
            sum += counter(point) - if is_restarted { 0.0 } else { counter(last) };
        }
        round = round.max(point.step);
        curve.push((round as f64, sum));
    }
    curve
}

/// What real nodes have spent by each point of the `first` one. `all` has the points of each node.
pub(crate) fn of_nodes(first: &[Point], all: &[&[Point]]) -> Vec<Spent> {
    let of_each = |counter| -> Vec<_> { all.iter().map(|points| added(points, counter)).collect() };
    let bytes = of_each(|point| point.bytes_sent as f64);
    let exchanges = of_each(|point| point.exchanges as f64);
    let mean = |curves: &[Vec<(f64, f64)>], round: f64| {
        let values: Vec<f64> = curves.iter().filter_map(|curve| value_at(curve, round)).collect();
        values.iter().sum::<f64>() / values.len().max(1) as f64
    };
    let spent = |(round, seconds)| Spent {
        seconds,
        bytes: if round > 0.0 { mean(&bytes, round) } else { 0.0 },
        exchanges: if round > 0.0 { mean(&exchanges, round) } else { 0.0 },
    };
    added(first, |point| point.seconds).into_iter().map(spent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_merged_by_rounds_and_a_restart_loses_nothing() {
        let point =
            |(step, seconds, bytes_sent)| Point { step, seconds, bytes_sent, ..Point::default() };
        let first = [(0, 30.0, 50), (10, 31.0, 150), (20, 2.0, 100)].map(point);
        let second = [(0, 1.0, 0), (20, 4.0, 600)].map(point);
        let spent = of_nodes(&first, &[&first, &second, &[]]);
        let found: Vec<_> = spent.iter().map(|spent| (spent.seconds, spent.bytes)).collect();
        assert_eq!(found, [(0.0, 0.0), (1.0, 200.0), (3.0, 400.0)]);
    }
}
