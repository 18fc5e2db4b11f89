//! A new run of SPSA whose loss is costly: what its calls take, and [the plan](rumormill::spsa::costly) for that.

use std::time::Instant;

use anyhow::{Result, ensure};
use rumormill::model::objective::Scratch;
use rumormill::run::manifest::Spsa;
use rumormill::spsa::costly::{self, Budget, CallCost, Chosen, ROWS_MIN};
use rumormill::spsa::size::{self, RoundPlan};
use rumormill::spsa::width::Trials;
use rumormill::subspace::learning_rate::StepChoice;

use crate::config::busy::busy;
use crate::prepare::defaults::ENDLESS;
use crate::prepare::prepared::{Prepared, cores};

/// Each size is timed this often, and the shortest time counts. The first call may also prepare the model.
const TIMINGS: usize = 3;

impl Prepared {
    /// Gives the run the plan for a loss of this `cost`, if that is costly.
    pub(super) fn plan_for_cost(&mut self, cost: CallCost, budget: Budget, chosen: Chosen) {
        if costly::plan(&mut self.manifest, cost, budget, chosen) {
            self.note_cost(cost);
        } else if let Some(settings) = self.manifest.spsa.filter(|spsa| !spsa.fixed) {
            let committee = size::is_cheap(&self.manifest, cost.record_s(0, settings.rows));
            self.manifest.spsa = Some(Spsa { committee, ..settings });
        }
    }

    /// Measures how long this machine needs for a record of a costly loss.
    pub(super) fn time_costly_record(&mut self) -> Result<()> {
        self.note_cost(self.call_cost()?);
        Ok(())
    }

    fn note_cost(&mut self, cost: CallCost) {
        let plan = RoundPlan::new(&self.manifest, self.manifest.founders.count(), None);
        let record_s = plan.map_or(0.0, |plan| cost.record_s(plan.table.probes(), plan.rows));
        self.measuring_s = record_s * cores() as f64;
    }

    /// Makes this run of a Rust loss one that lasts these `seconds`, as if the loss had this `cost`. It is for simulations.
    ///
    /// # Errors
    /// Such a loss is not costly, or it shows no curvature.
    pub fn pretend_cost(&mut self, cost: CallCost, seconds: f64) -> Result<()> {
        self.manifest.spsa = Some(size::settings(&self.manifest, None, None));
        let is_costly =
            costly::plan(&mut self.manifest, cost, Budget::Seconds(seconds), Chosen::default());
        ensure!(is_costly && self.calibrate_costly(StepChoice::Auto)?, "the loss is cheap or flat");
        self.manifest.rounds = ENDLESS;
        self.manifest.time_limit_ms = (1000.0 * seconds) as u64;
        Ok(())
    }

    /// Measures what a call of the loss takes on this machine.
    ///
    /// # Errors
    /// The loss fails.
    pub(super) fn call_cost(&self) -> Result<CallCost> {
        let cost = busy("timing the loss", || self.time_calls())?;
        self.works()?;
        Ok(cost)
    }

    /// Times calls with few rows and with a quarter of a minibatch.
    fn time_calls(&self) -> Result<CallCost> {
        let objective = self.task.objective()?;
        let population = self.task.population;
        let mut scratch = Scratch::default();
        let mut time_s = |count: u32| {
            let rows = (0..count as usize).map(|row| (row * population / count as usize) as u32);
            let rows = Vec::from_iter(rows);
            let mut shortest_s = f64::INFINITY;
            for _ in 0..TIMINGS {
                let began = Instant::now();
                objective.losses(&self.task.base, &[None], &rows, &mut scratch);
                shortest_s = shortest_s.min(began.elapsed().as_secs_f64());
            }
            shortest_s
        };
        let few = ROWS_MIN.min(self.manifest.batch);
        let many = self.manifest.batch.div_ceil(4).max(4 * few).min(self.manifest.batch);
        let few_s = time_s(few).max(f64::MIN_POSITIVE);
        let added_s = if many > few { (time_s(many) - few_s) / f64::from(many - few) } else { 0.0 };
        let mean_s = few_s / f64::from(few);
        let row_s = added_s.clamp(mean_s / 1000.0, mean_s);
        Ok(CallCost { call_s: (few_s - f64::from(few) * row_s).max(0.0), row_s })
    }

    /// Finds the scale of the bytes and the first learning rate of a costly loss, unless that `step` is given.
    /// Returns `false` for another loss, and for one that shows no curvature.
    ///
    /// # Errors
    /// The loss fails.
    pub(super) fn calibrate_costly(&mut self, step: StepChoice) -> Result<bool> {
        let Some(settings) = self.manifest.spsa.filter(|spsa| spsa.costly.is_some()) else {
            return Ok(false);
        };
        let trials = self.trials(ROWS_MIN.min(self.manifest.batch))?;
        let rate = step.size().or_else(|| {
            let radius = busy("measuring the curvature of the loss", || trials.radius())?;
            costly::first_learning_rate(&self.manifest, radius)
        });
        let Some(rate) = rate else { return self.works().map(|()| false) };
        let exponent = Trials { rows: settings.rows, ..trials }.scale_exponent(settings.width);
        self.works()?;
        self.manifest.subspace.scale_exponent = exponent;
        self.manifest.set_first_learning_rate(rate);
        Ok(true)
    }
}
