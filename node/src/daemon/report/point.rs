//! One measurement of the model while it trains.

use serde::{Deserialize, Serialize};

use crate::daemon::report::sample::Sample;

/// A measurement of the model. The names are those that tools for curves expect. If a run learns from rewards, the accuracy
/// is the mean reward, and the losses are its negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// Rounds closed.
    pub step: u64,
    /// Seconds since the node was started.
    pub seconds: f64,
    /// Mean loss over some training rows.
    #[serde(rename = "train/loss")]
    pub train_loss: f64,
    /// Mean loss over the held-out rows.
    #[serde(rename = "eval/loss")]
    pub loss: f64,
    /// Share of the held-out rows that are classified correctly. A black box and a small sample have NaN, which files leave out.
    #[serde(rename = "eval/accuracy", default = "no_accuracy", skip_serializing_if = "is_nan")]
    pub accuracy: f64,
    /// The held-out rows that were evaluated, unless these are all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample: Option<Sample>,
    /// The calls of a black box by all members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<u64>,
    /// Its pairs of calls that were dropped on this machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_pairs: Option<u64>,
    /// Bytes of frames sent.
    pub bytes_sent: u64,
    /// Bytes of frames received.
    pub bytes_received: u64,
    /// Exchanges begun.
    #[serde(default)]
    pub exchanges: u64,
    /// Whether the run was finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub finished: bool,
}

/// The file of a data directory that has a [`Point`] on each line.
pub(crate) const METRICS_FILE: &str = "metrics.jsonl";

/// The points in a data directory. A killed node may have left an incomplete line.
#[cfg(feature = "cli")]
pub(crate) fn kept(directory: &std::path::Path) -> Vec<Point> {
    let text = std::fs::read_to_string(directory.join(METRICS_FILE)).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn no_accuracy() -> f64 {
    f64::NAN
}

fn is_nan(value: &f64) -> bool {
    value.is_nan()
}
