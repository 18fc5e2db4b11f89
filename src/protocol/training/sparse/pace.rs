//! This node's times, and how many steps it takes in a round.
//!
//! A machine that is slower than the plan takes fewer steps. So does a node whose record has missed a round, perhaps on a slow
//! line. Both are then done when the others are.

use super::timing::Exchange;
use crate::base::time::Time;
use crate::sparse::job::Trained;
use crate::sparse::plan::Plan;

/// A machine whose steps take up to this many times as long as planned still takes all of them.
const SLOW: f64 = 1.2;

/// A round of a member's own loop counts as at most this many times as slow as the last ones. It may have paused for an evaluation.
const PAUSE_GROWTH_MAX: f64 = 1.5;

/// After a missed round, a node takes this part of its steps. Each round in time gives it back a part of the whole.
const AFTER_MISS: f64 = 0.75;
const REGAINED: f64 = 0.0625;

/// The run's time advances by at most this multiple of a round's steps and transfers, and some seconds. The rest was an outage.
const ROUND_GROWTH_MAX: f64 = 4.0;
const ROUND_SLACK_S: f64 = 5.0;

#[derive(Default)]
pub(super) struct Pace {
    /// Mean time of a step, in seconds.
    pub(super) step_s: Option<f64>,
    /// The times of the last exchange that this node has waited for.
    pub(super) exchange: Option<Exchange>,
    /// How long this node has encoded and added records in the last round of a member's own loop, in seconds.
    pub(super) overhead_s: f64,
    /// The part of its steps that this node leaves out, so that its record is on time.
    spared: f64,
    /// When it last reported the run's time.
    reported_at: Option<Time>,
}

impl Pace {
    /// Notes that the steps of a round took this time.
    pub(super) fn time_steps(&mut self, trained: &Trained, seconds: f64) {
        if trained.steps == 0 {
            return;
        }
        let step_s = seconds.max(0.0) / f64::from(trained.steps);
        let growth_max = if trained.own_loop.is_some() { PAUSE_GROWTH_MAX } else { f64::INFINITY };
        let follow = |mean: f64| mean + (step_s.min(growth_max * mean.max(1e-6)) - mean) / 3.0;
        self.step_s = Some(self.step_s.map_or(step_s, follow));
    }

    /// Notes whether this node's record was on time.
    pub(super) fn note_round(&mut self, is_on_time: bool) {
        self.spared = match is_on_time {
            true => (self.spared - REGAINED).max(0.0),
            false => 1.0 - AFTER_MISS * (1.0 - self.spared),
        };
    }

    /// Whether all steps of a plan take this node less than this number of seconds, and its records were on time.
    pub(super) fn fits(&self, plan: &Plan, seconds: f64) -> bool {
        self.step_s.unwrap_or(0.0) * f64::from(plan.steps) < seconds && self.spared == 0.0
    }

    /// The steps with which this node is on time.
    pub(super) fn steps(&self, plan: &Plan) -> u16 {
        let speed = self.step_s.map(|own_s| f64::from(plan.timing.step_s) / own_s);
        let speed = speed.filter(|speed| *speed > 0.0 && SLOW * speed < 1.0).unwrap_or(1.0);
        ((f64::from(plan.steps) * speed * (1.0 - self.spared)).round() as u16).max(1)
    }

    /// Starts the clock of [`Pace::passed_s`], unless it runs.
    pub(super) fn start(&mut self, now: Time) {
        self.reported_at.get_or_insert(now);
    }

    /// The seconds since the last call, without outages. The steps of a round take `round_s`.
    pub(super) fn passed_s(&mut self, round_s: f64, now: Time) -> f64 {
        let passed_s = now.since(self.reported_at.replace(now).unwrap_or(now)).as_secs_f64();
        let transfer_s = self.exchange.map_or(0.0, |last| last.transfer_s);
        passed_s.min(ROUND_GROWTH_MAX * (round_s + self.overhead_s + transfer_s) + ROUND_SLACK_S)
    }
}
