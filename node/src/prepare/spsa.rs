//! A new run of SPSA: the size of its first rounds, the width of its probes, and what the user is told of them.

use anyhow::{Result, ensure};
use rumormill::base::id::RunId;
use rumormill::data::balance::{Balance, are_even, class_counts, have_large_tail};
use rumormill::data::shard::Shards;
use rumormill::model::direction::Basis;
use rumormill::model::objective::{Goals, ModelSpec};
use rumormill::run::manifest::{Manifest, SEATS, Spsa, Width};
use rumormill::spsa::costly::{Budget, CallCost, Chosen};
use rumormill::spsa::row_parts;
use rumormill::spsa::size::{self, RoundPlan};
use rumormill::spsa::width::Trials;

use crate::config::busy::busy;
use crate::console::refuse_if;
use crate::description::{RunDescription, Timing};
use crate::prepare::defaults::{ENDLESS, LANGUAGE_S};
use crate::prepare::prepared::Prepared;

/// The first learning rate of a linear probe. Its features are standardized, so it needs no trials.
/// In a simulation on the hidden states of SST-2 and TREC, rates from 0.1 to 0.4 ended alike.
pub(super) const LINEAR_PROBE_STEP: f64 = 0.15;

/// The audits per 1000 records of a run whose founders deal the rows. Each passes another member's rows through the model.
const PARTS_AUDITS: u16 = 20;

impl RunDescription {
    /// Gives a new run the settings of SPSA.
    ///
    /// # Errors
    /// A round has fewer directions than `--probes` asks for.
    pub(super) fn plan_spsa(&self, run: &mut Prepared, nodes: usize) -> Result<()> {
        let slots = run.manifest.subspace.slots_per_round;
        let probes = self.probes.map_or(0, u32::from);
        refuse_if(
            probes > slots,
            format!(
                "--probes is {probes}, but a round has only {slots} directions (--slots-per-round); use at most that many"
            ),
        )?;
        let row_s = match self.timing {
            Timing::Simulated(_) => None,
            Timing::Measured | Timing::Untimed => size::modelled_row_s(&**run.task.objective()?),
        };
        // A linear probe's time goes into the hidden states of new rows. Fewer probes would only waste these.
        let all = run.spec.is_linear_probe().then(|| u16::try_from(slots).unwrap_or(u16::MAX));
        let mut settings = size::settings(&run.manifest, row_s, self.probes.or(all));
        if self.loss.is_some() {
            // `Loss` promises this number of rows per call.
            settings.rows = run.manifest.batch / 4;
        }
        run.manifest.spsa = Some(settings);
        match self.timing {
            Timing::Measured if run.spec.is_users() || probes_whole_model(run) => {
                let cost = run.call_cost()?;
                self.plan_for_cost(run, cost, nodes);
            }
            Timing::Simulated(cost) => self.plan_for_cost(run, cost, 1),
            Timing::Measured | Timing::Untimed => {}
        }
        let settings = run.manifest.spsa.expect("it was set just now");
        let width = match run.spec.is_users() {
            true => program_width(run, settings.rows, self.probe_width)?,
            // The node's own models compute with 32 bits.
            false => self.probe_width.unwrap_or_default(),
        };
        let has_parts = row_parts::parts(usize::MAX, run.task.population) > 1;
        let row_parts = has_parts && run.spec.is_linear_probe() && self.shards == Shards::Public;
        run.manifest.spsa = Some(Spsa { width, row_parts, ..settings });
        if run.row_parts() > 1 && self.audits.is_none() {
            let audits = &mut run.manifest.subspace.audit_permille;
            *audits = PARTS_AUDITS.min(*audits);
        }
        Ok(())
    }

    /// Gives a run the plan for a loss of this `cost`, if that is costly. This number of `nodes` take
    /// turns on one machine.
    fn plan_for_cost(&self, run: &mut Prepared, cost: CallCost, nodes: usize) {
        let (is_language, predicts) = match &run.spec {
            ModelSpec::Language(language) => (true, language.task.predicts()),
            _ => (false, false),
        };
        let budget = match (self.seconds, self.rounds) {
            (Some(seconds), _) => Budget::Seconds(seconds / nodes as f64),
            (None, Some(_)) => Budget::Rounds,
            (None, None) if is_language => Budget::AtLeastSeconds(LANGUAGE_S / nodes as f64),
            (None, None) => Budget::Work,
        };
        let chosen = Chosen {
            // A row of generated text has many predictions.
            rows: self.batch.is_some() || predicts,
            validation: self.validation_rows.is_some(),
        };
        run.plan_for_cost(cost, budget, chosen);
        if run.manifest.costly().is_some() && budget.is_time() {
            run.manifest.rounds = ENDLESS;
        }
        if let Some(rounds) = self.rounds_per_height {
            run.manifest.rounds_per_height = rounds;
        }
    }
}

/// How the members of a new run balance their draws. With own rows, that follows from the `founders`'.
/// `None` if all members have about the same rows of each class, or if the model has no such draws.
pub(super) fn balance(run: &Prepared, founders: Option<Balance>) -> Result<Option<Balance>> {
    let members = if run.shards.are_dealt() { run.manifest.founders.count() } else { 1 };
    let labels = match run.task.objective()?.goals() {
        None => return Ok(None),
        Some(_) if founders.is_some() => return Ok(founders),
        Some(Goals::Targets(targets)) => {
            let is_needed = have_large_tail(targets.iter().copied());
            let rows = vec![targets.len() as u64];
            return Ok(is_needed.then(|| Balance::new(&vec![rows; members])));
        }
        Some(Goals::Classes(labels)) => labels,
    };
    let classes = run.dataset.class_names.len();
    let of_rows =
        |rows: &Vec<u32>| class_counts(rows.iter().map(|row| labels[*row as usize]), classes);
    let shards = run.shards.split(labels, members, run.manifest.seed)?;
    let is_needed = matches!(run.shards, Shards::Dirichlet(_))
        || !are_even(&class_counts(labels.iter().copied(), classes));
    Ok(is_needed.then(|| Balance::new(&Vec::from_iter(shards.iter().map(of_rows)))))
}

/// Whether each probe of a run is a pass through layers of a language model.
pub(super) fn probes_whole_model(run: &Prepared) -> bool {
    let is_language = matches!(run.spec, ModelSpec::Language(_));
    run.manifest.spsa.is_some() && is_language && !run.spec.is_linear_probe()
}

/// The width that suits a program's loss on this number of `rows`, unless one is `given`.
fn program_width(run: &Prepared, rows: u32, given: Option<Width>) -> Result<Width> {
    let width = run.tried_width(rows, given)?;
    if width.is_none() && given.is_none() {
        let trials = run.trials(rows)?;
        let is_flat = busy("trying probe widths", || trials.is_flat());
        run.works()?;
        ensure!(
            !is_flat,
            "no probe up to a width of 1 changes your loss, so the run would learn nothing; compute the loss from the model's \
             present weights. If it moves only in larger steps, use rumormill.minimize or --minimize"
        );
    }
    if width.is_none() {
        say!(
            "warning: the probes find no slope in your loss, so the run will learn little or nothing; \
             for a loss that moves in steps or is noisy, use rumormill.minimize or --minimize, or give a larger --probe-width"
        );
    }
    Ok(width.or(given).unwrap_or_default())
}

impl Prepared {
    /// The number of parts into which the founders deal the training rows.
    pub(crate) fn row_parts(&self) -> usize {
        match self.manifest.spsa.is_some_and(|spsa| spsa.row_parts) {
            true => row_parts::parts(self.manifest.founders.count(), self.task.population),
            false => 1,
        }
    }

    /// Probes of the base model on this number of `rows`.
    pub(super) fn trials(&self, rows: u32) -> Result<Trials<'_>> {
        Ok(Trials {
            objective: &**self.task.objective()?,
            state: &self.task.base,
            basis: Basis { draws: RunId([0; 32]), ..self.manifest.basis() },
            slots: self.manifest.subspace.slots_per_round,
            population: self.task.population,
            rows,
            minibatches: if self.manifest.costly().is_some() { 2 } else { 4 },
        })
    }

    /// The width at which probes on this number of `rows` find a slope. Only a `given` one is tried.
    pub(crate) fn tried_width(&self, rows: u32, given: Option<Width>) -> Result<Option<Width>> {
        let trials = self.trials(rows)?;
        let width = busy("trying probe widths", || match given {
            Some(width) => trials.changes_loss(width).then_some(width),
            None => trials.width(),
        });
        self.works()?;
        Ok(width)
    }
}

/// Says what the members of a run do, if it has the settings of SPSA.
pub(super) fn statement(manifest: &Manifest) -> Option<String> {
    let plan = RoundPlan::new(manifest, manifest.founders.count(), None)?;
    let mut text = format!(
        "method spsa: each member makes {} probes of {} rows per round, and sends one byte for each",
        plan.table.probes(),
        plan.rows
    );
    if !manifest.spsa?.fixed {
        text += "; later rounds follow the members' speed and links";
    }
    if manifest.draws_senders() && manifest.founders.count() > SEATS {
        text += &format!("; {SEATS} members send at a time, and all take turns");
    }
    if manifest.spsa?.row_parts {
        text += "; members deal the rows, so that each passes only its part through the model";
    }
    if manifest.balance.as_ref().is_some_and(|balance| balance.mixture.len() > 1) {
        text += "; members draw their classes equally often, and adjust the logits for that";
    }
    if manifest.probe_width() != Width::USUAL {
        text += &format!("; probes are {} wide (--probe-width)", manifest.probe_width().epsilon());
    }
    if manifest.subspace.audit_permille > 0 {
        text +=
            "; four or more members also audit each other, unless the run is made with --audits 0";
    }
    Some(text)
}
