//! The trace of a run: samples at regular times, as CSV.

use std::fmt::Write as _;

use rumormill::baselines::model::narrow;

use crate::support::statistics::mean;
use crate::theory::attack;

/// The state of the network at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Model seconds.
    pub time_s: f64,
    /// Probes or gradients of all nodes so far.
    pub work: u64,
    /// Bytes sent so far by all nodes.
    pub bytes: u64,
    /// Mean test accuracy. This and the fields below count only honest nodes that are up.
    pub accuracy: f64,
    /// The lowest accuracy.
    pub accuracy_min: f64,
    /// Mean test loss.
    pub loss: f64,
    /// The highest loss.
    pub loss_max: f64,
    /// The largest distance of a node's parameters from their mean.
    pub consensus: f64,
    /// Certified (for `monna`: finished) rounds at the slowest node; `None` for algorithms without rounds.
    pub rounds: Option<u64>,
    /// Bytes sent to agree on records, per accepted projected gradient; `None` for algorithms that do not agree.
    pub agreement: Option<f64>,
    /// Number of honest nodes that are up.
    pub up: usize,
}

/// The columns after `seed`.
pub const COLUMNS: [&str; 10] = [
    "time_s",
    "gradients",
    "bytes",
    "accuracy",
    "accuracy_min",
    "loss",
    "loss_max",
    "consensus",
    "rounds",
    "up",
];

impl Sample {
    /// Whether everything measured is finite.
    pub fn is_finite(&self) -> bool {
        [self.accuracy, self.loss, self.loss_max, self.consensus].iter().all(|v| v.is_finite())
    }
}

/// The samples of every seed as CSV. Cells of values that are not finite are empty.
pub fn csv(traces: &[(u64, Vec<Sample>)]) -> String {
    let mut text = format!("seed,{}\n", COLUMNS.join(","));
    for (seed, samples) in traces {
        for sample in samples {
            let _ = write!(text, "{seed},{},{},{}", sample.time_s, sample.work, sample.bytes);
            let numbers = [
                sample.accuracy,
                sample.accuracy_min,
                sample.loss,
                sample.loss_max,
                sample.consensus,
            ];
            for number in numbers {
                let _ = match number.is_finite() {
                    true => write!(text, ",{number}"),
                    false => write!(text, ","),
                };
            }
            let rounds = sample.rounds.map_or(String::new(), |rounds| rounds.to_string());
            let _ = writeln!(text, ",{rounds},{}", sample.up);
        }
    }
    text
}

/// Results of the honest nodes that are up, gathered one by one.
#[derive(Clone, Debug, Default)]
pub struct Sampler {
    /// Parameters of each.
    params: Vec<Vec<f64>>,
    /// Loss and accuracy of each.
    quality: Vec<(f64, f64)>,
}

impl Sampler {
    /// Adds a node. `evaluate` computes loss and accuracy; it is skipped if an earlier node had exactly the same
    /// parameters.
    pub fn add(&mut self, params: Vec<f64>, evaluate: impl FnOnce(&[f32]) -> (f64, f64)) {
        let same = self.params.iter().position(|other| *other == params);
        let quality = same.map_or_else(|| evaluate(&narrow(&params)), |index| self.quality[index]);
        self.params.push(params);
        self.quality.push(quality);
    }

    /// A sample that has the gathered results only. Without any node there are no numbers.
    pub fn finish(&self) -> Sample {
        let losses = self.quality.iter().map(|quality| quality.0);
        let accuracies = self.quality.iter().map(|quality| quality.1);
        Sample {
            up: self.quality.len(),
            loss: mean(losses.clone()),
            accuracy: mean(accuracies.clone()),
            loss_max: losses.fold(f64::NEG_INFINITY, max_or_nan),
            accuracy_min: accuracies.fold(f64::INFINITY, f64::min),
            consensus: self.consensus(),
            ..Sample::default()
        }
    }

    fn consensus(&self) -> f64 {
        let Some(first) = self.params.first() else { return f64::NAN };
        if self.params.iter().all(|params| params == first) {
            return 0.0;
        }
        let mean = attack::mean(&self.params.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let distance = |params: &Vec<f64>| {
            let squares = params.iter().zip(&mean).map(|(p, m)| (p - m).powi(2));
            squares.sum::<f64>().sqrt()
        };
        self.params.iter().map(distance).fold(0.0, max_or_nan)
    }
}

/// The larger number, or NaN if one of both is NaN. `f64::max` would drop NaN.
fn max_or_nan(most: f64, value: f64) -> f64 {
    if value > most || value.is_nan() { value } else { most }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_nodes_are_evaluated_once_and_distances_are_from_the_mean() {
        let mut gathering = Sampler::default();
        let mut evaluated = 0;
        for params in [vec![0.0, 0.0], vec![0.0, 0.0], vec![3.0, 0.0]] {
            gathering.add(params, |params| {
                evaluated += 1;
                (f64::from(params[0]), 0.5)
            });
        }
        let sample = gathering.finish();
        assert_eq!(evaluated, 2);
        assert_eq!((sample.loss, sample.loss_max, sample.consensus), (1.0, 3.0, 2.0));
    }

    #[test]
    fn what_is_not_finite_is_an_empty_cell() {
        let sample =
            Sample { time_s: 1.5, loss: f64::NAN, loss_max: f64::INFINITY, ..Default::default() };
        let text = csv(&[(7, vec![sample])]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].starts_with("seed,time_s,gradients,bytes,"), "{}", lines[0]);
        assert_eq!(lines[1], "7,1.5,0,0,0,0,,,0,,0");
    }
}
