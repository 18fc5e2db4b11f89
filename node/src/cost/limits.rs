//! What a run may cost a node, and what it will cost.

use rumormill::consensus::block::MODEL_EVERY;
use rumormill::run::manifest::{Founders, Manifest, MethodKind};

use crate::config::amount::Bytes;
use crate::config::node_settings::Participation;
use crate::console::span;
use crate::cost::head::HeadCost;
use crate::prepare::prepared::{Prepared, cores, round_s};

/// Seconds of a day.
pub const DAY_S: f64 = 86_400.0;
const MONTH_S: f64 = 30.0 * DAY_S;

/// A run with so many gradients per member is meant to have no end, unless it has a shorter time limit than this.
const ENDLESS_GRADIENTS: u64 = 10_000_000;
const ENDLESS_S: f64 = 7.0 * DAY_S;

/// A node's limits, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// What it may send per second.
    pub sent_per_s: Option<f64>,
    /// What it may send per month.
    pub sent_per_month: Option<f64>,
    /// What it may write per day.
    pub written_per_day: Option<f64>,
}

impl Limits {
    /// The limits of a node in a run.
    pub fn new(part: &Participation, run: &Manifest) -> Limits {
        let is_endless = !run.has_scripts()
            && run.rounds.min(run.expected_rounds()).saturating_mul(run.local_steps().into())
                >= ENDLESS_GRADIENTS
            && run.time_limit_s().is_none_or(|limit_s| limit_s >= ENDLESS_S);
        let finite = |limit: f64| limit.is_finite().then_some(limit);
        Limits {
            sent_per_s: part.up_limit.and_then(|rate| finite(rate.0)),
            sent_per_month: part.traffic_per_month.and_then(|size| finite(size.0)),
            written_per_day: part
                .writes_per_day
                .map_or(is_endless.then_some(1e9), |size| finite(size.0)),
        }
    }
}

/// Bytes of votes, lists and encryption that a node sends per round, and the pages that its confirmed writes take per height.
/// Measured with four nodes.
const SENT_BESIDES: f64 = 2_000.0;
const WRITTEN_BESIDES: f64 = 50_000.0;

/// Says what a month of a run costs this machine, or the whole run if it is shorter.
pub fn statement(run: &Prepared, limits: Limits) -> String {
    let manifest = &run.manifest;
    let members = match &manifest.founders {
        Founders::Members(members) => members.len(),
        Founders::Minimum(minimum) => usize::from(*minimum).max(2),
    };
    let (records, steps) = (
        run.sent_per_round(members, manifest.method == MethodKind::Spsa),
        f64::from(manifest.local_steps()),
    );
    let model = 4.0 * run.task.base.layout().dim() as f64 / MODEL_EVERY as f64;
    // Small records are written when they are voted for, when they are certified, and into snapshots. Large ones are written once.
    let copies =
        if manifest.sparse.is_some() { members as f64 / (members.max(2) - 1) as f64 } else { 4.0 };
    let written =
        copies * records + (model + WRITTEN_BESIDES) / f64::from(manifest.rounds_per_height);
    let sent = records + SENT_BESIDES;
    let head = HeadCost::new(run, manifest.founders.count(), run.row_parts());
    let work_s = match (&head, run.spsa_cost(members)) {
        (Some(head), _) => head.round_s,
        (None, Some(cost)) if run.spec.is_built_in() => cost.work_s,
        _ => steps * round_s(&run.spec, run.measuring_s, 1),
    };
    let rested_s = limits.written_per_day.map_or(0.0, |limit| written / limit * DAY_S);
    let pace_s = work_s.max(rested_s).max(limits.sent_per_s.map_or(0.0, |limit| sent / limit));
    let rows_s = head.as_ref().map_or(0.0, |head| head.rows_s);
    let for_rounds_s = manifest.time_limit_s().map_or(f64::INFINITY, |limit_s| limit_s - rows_s);
    // Even a run that ends before all its rows have passed the model makes a height.
    let height_s = f64::from(manifest.rounds_per_height) * pace_s;
    let whole_s = (manifest.expected_rounds() as f64 * pace_s).min(for_rounds_s.max(height_s));
    let rounds = whole_s.min(MONTH_S) / pace_s;
    let cpu_s = match &head {
        Some(head) => {
            head.cpu_s(rounds).min(cores() as f64 * manifest.time_limit_s().unwrap_or(MONTH_S))
        }
        None => rounds * work_s.max(steps * run.measuring_s),
    };
    let mut text = format!(
        "{} costs this machine roughly {} of traffic in each direction, {} of writes to its disk, and {} of CPU time",
        if whole_s < MONTH_S { "this whole run" } else { "a month of this run" },
        Bytes(rounds * sent),
        Bytes(rounds * written),
        span(cpu_s.ceil()),
    );
    if let Some(limit) = limits.written_per_day.filter(|_| rested_s > work_s) {
        text += &format!(
            "; the node rests {:.0} % of the time to write at most {} per day (--writes-per-day)",
            (100.0 * (1.0 - work_s / rested_s)).floor(),
            Bytes(limit)
        );
    }
    if let Some(limit) = limits.sent_per_month.filter(|limit| *limit < rounds * sent) {
        text += &format!("; --traffic-per-month lasts for {}", span(limit / sent * pace_s));
    }
    text
}
