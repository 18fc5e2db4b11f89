//! Makes a new run from its description: loads data and model, writes the manifest, and measures what it lacks.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use rumormill::aggregation::Rule;
use rumormill::base::id::{NodeId, Round};
use rumormill::base::progress;
use rumormill::data::schema::Schema;
use rumormill::data::shard::Shards;
use rumormill::model::direction::{PAGE_SLOTS, different_slots, usual_slots};
use rumormill::model::objective::{ModelSpec, Objective, Split};
use rumormill::model::params::State;
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{
    Admission, DataMode, Founders, LocalSteps, Manifest, MethodKind, SLOTS_MAX, Subspace, early_s,
    usual_rounds_per_height,
};
use rumormill::sparse::judge::COMPARED_MIN;
use rumormill::spsa::size;
use rumormill::subspace::calibrate::{RangeTest, TRIALS, scales};
use rumormill::subspace::learning_rate::{LocalStepsChoice, StepChoice};
use rumormill::subspace::projected_gradient::Gradient;

use crate::config::busy::busy;
use crate::config::gradient::GradientChoice;
use crate::config::look::look;
use crate::console::{refuse_if, usage};
use crate::description::{Faults, RunDescription, Timing};
use crate::loss::{Loss, LossObjective};
use crate::prepare::defaults::{self, Length};
use crate::prepare::lab::fits;
use crate::prepare::prepared::{EVALUATION_SHARE, Loaded, Prepared, cores, model, round_s};
use crate::prepare::task::TrainingTask;
use crate::prepare::{language, loss, method, program, spsa};
use crate::storage::exported::Exported;
use crate::storage::warm;

/// The part of a time limit that the search for a learning rate may take.
const SEARCH_SHARE: f64 = 0.15;

/// Time for starting the nodes, their last decision, and writing the model. Measured with eight nodes on two busy cores.
const START_AND_END_S: f64 = 0.3;

/// The work that is under way when the time is up takes as long as this number of gradients. Measured with `cnn` and MiniLM.
const LAST_GRADIENTS: f64 = 4.0;

/// A single timing that is shorter than this, in seconds, is too noisy for an announcement.
const RETIMED_S: f64 = 0.1;

/// The longest time limit. It is over thirty years.
const SECONDS_MAX: f64 = 1e9;

/// The probes that are timed, if each is a pass through a language model.
const TIMED_PROBES: usize = 8;

impl RunDescription {
    /// Makes a run for separate hosts. The node with the secret of `key` starts it, when this number of `members` is there.
    ///
    /// # Errors
    /// As [`RunDescription::prepare`].
    pub fn prepare_for_hosts(&self, members: u16, key: NodeId) -> Result<Prepared> {
        let mut run = self.prepare(Founders::Minimum(members), 1, 1, GradientChoice::Auto)?;
        if run.manifest.guard && !run.manifest.has_scripts() {
            run.set_baseline(&run.evaluate_base(Split::Sample)?);
        }
        run.manifest.key = Some(key);
        run.manifest.early_s = early_s(members);
        run.manifest.admission = self.admission.unwrap_or(Admission::Invited);
        run.manifest.graph = self.graph.as_ref().map(|graph| graph.for_hosts(self.is_spsa()));
        run.manifest.check()?;
        Ok(run)
    }

    /// Makes a run for these founders. `nodes` of its nodes share this machine, and measure by `choice`. Of them, `processes`
    /// have a process of their own. These load data and model again, which a time limit must include.
    ///
    /// # Errors
    /// A setting is invalid, the data cannot be read, or the nodes cannot measure by `choice` ([`GradientChoice::decide`]).
    pub fn prepare(
        &self,
        founders: Founders,
        nodes: usize,
        processes: usize,
        choice: GradientChoice,
    ) -> Result<Prepared> {
        self.check_ranges()?;
        if let Some(predecessor) = &self.predecessor {
            return self.prepare_successor(predecessor, founders);
        }
        let roles = self.faults.roles();
        let has_liars = roles.iter().any(|role| role.attack.fault().kind.is_value());
        let mut run = match &self.inputs.session {
            Some(session) => self.prepare_script(founders, session)?,
            None => {
                let is_defended =
                    self.is_defended || (has_liars && founders.count() >= 4 && !self.is_spsa());
                let asked = RunDescription { is_defended, ..self.clone() };
                match self.inputs.table() {
                    Some(_) => asked.prepare_black_box(founders, nodes)?,
                    None => asked.prepare_model(founders, nodes, processes, choice)?,
                }
            }
        };
        for role in roles {
            fits(role.attack.fault(), &run.manifest).map_err(usage)?;
        }
        run.manifest.lab = !matches!(self.faults, Faults::Forbidden);
        Ok(run)
    }

    fn check_ranges(&self) -> Result<()> {
        let is_break =
            |letter: char| letter.is_control() || ['\u{2028}', '\u{2029}'].contains(&letter);
        refuse_if(
            self.name.contains(is_break),
            "--name must be one line, without control characters",
        )?;
        if self.seconds.is_some_and(|seconds| !(seconds > 0.0 && seconds.is_finite())) {
            bail!("--seconds must be positive");
        }
        if self.seconds.is_some_and(|seconds| seconds > SECONDS_MAX) {
            bail!("--seconds must be at most {SECONDS_MAX}");
        }
        if let Some(size) = self.step.size().filter(|size| *size >= 256.0) {
            bail!("--step is {size}, must be below 256");
        }
        for (flag, is_zero) in
            [("--rounds", self.rounds == Some(0)), ("--batch", self.batch == Some(0))]
        {
            ensure!(!is_zero, "{flag} is 0, must be at least 1");
        }
        refuse_if(
            self.language.stages.is_some() && !self.is_spsa(),
            "--stages says what SPSA trains; add --method spsa, or leave it out",
        )
    }

    /// Makes a run whose nodes compute the model themselves, or ask a program for its losses.
    fn prepare_model(
        &self,
        founders: Founders,
        nodes: usize,
        processes: usize,
        choice: GradientChoice,
    ) -> Result<Prepared> {
        let began = Instant::now();
        let method = self.named_method(choice)?;
        let choice = choice.within(method.unwrap_or_default())?;
        let settled = self.settled()?;
        let founders_balance = settled.as_ref().map(|settled| settled.balance.clone());
        let has_other_classes = settled.as_ref().is_some_and(|settled| settled.has_other_classes);
        let mut schema = settled.map(|settled| settled.schema);
        let is_for_sites = self.is_for_sites(method, schema.as_ref())?;
        if let Some(schema) = schema.as_mut().filter(|_| is_for_sites) {
            schema.smoothing = schema.smoothing.max(method::SITES_SMOOTHING);
        }
        let mut audits = self.audits;
        let (mut loaded, trial_score) = match (&self.loss, program::session(&self.inputs)?) {
            (Some(objective), _) => (loss::load_new(objective, self.shards)?, None),
            (None, Some(session)) => {
                let (loaded, answers) = program::load_new(self, &session, choice)?;
                if !answers.repeats && self.audit_permille() > 0 {
                    say!(
                        "your program's answers differ for the same rows and seed, so this run has no audits. \
                         To get them, draw all random numbers from the node's seed"
                    );
                    audits = Some(0);
                }
                (loaded, None)
            }
            (None, None) => self.load_files(schema.as_ref(), choice)?,
        };
        let loading_s = began.elapsed().as_secs_f64();
        let method = method.unwrap_or_else(|| method::usual(&loaded, schema.is_some()));
        if has_other_classes && founders.count() >= COMPARED_MIN {
            ensure!(
                method == MethodKind::Sparse,
                "some members have other classes than most, and this method's defense would take them for liars. Use \
                 --method sparse, which can tell them apart, or add --selection mean if all members trust each other"
            );
            say!(
                "some members have other classes than most, and look like liars. So the defense leaves a member out only \
                 after the common model has become clearly worse on the rows of several"
            );
        }
        let base_halvings = defaults::base_halvings(self, &loaded, method, choice);
        loaded.task.base.shrink_first(base_halvings);
        if method == MethodKind::Sparse {
            loaded.task.base = loaded.task.base.widened();
        }
        let rows = schema.as_ref().map_or(loaded.task.population, |schema| schema.rows as usize);
        let members = founders.count();
        let length = Length::new(self, &loaded, rows, is_for_sites, choice, members);
        if self.language.tokens.is_none() && choice == GradientChoice::Auto {
            language::check_fitted_tokens(
                &loaded.spec,
                &**loaded.task.objective()?,
                length.batch,
                nodes,
            )?;
        }
        let manifest = Manifest {
            schema,
            base_halvings,
            ..RunDescription { audits, ..self.clone() }.manifest(
                method,
                founders,
                &loaded,
                &length,
                has_other_classes,
            )?
        };
        // A run that its user has cut short need not reach the trials. Nor need probes, which learn less than their backward passes.
        let uncut = RunDescription { rounds: None, seconds: None, ..self.clone() };
        let usual = Length::new(&uncut, &loaded, rows, is_for_sites, choice, members);
        let is_short = self.seconds.is_some() || length.gradients < usual.gradients;
        let trial_score = trial_score.filter(|_| !is_short && choice != GradientChoice::Probe);
        let mut run = Prepared { trial_score, ..Prepared::new(manifest, loaded, self.shards) };
        if method == MethodKind::Sparse {
            run.manifest =
                self.with_sparse(run.manifest, &run.spec, &run.task, &run.dataset.train.features)?;
            if is_for_sites {
                method::for_sites(&mut run.manifest);
            }
            if has_other_classes {
                method::for_other_classes(&mut run.manifest);
            }
            run.manifest.check()?;
            run.check_sparse(nodes)?;
            run.time_gradient(Gradient::Backprop)?;
        } else {
            if method == MethodKind::Spsa {
                self.plan_spsa(&mut run, nodes)?;
                run.manifest.balance = spsa::balance(&run, founders_balance)?;
            }
            if !run.calibrate_costly(self.step)? {
                self.calibrate(&mut run, &length, nodes, choice)?;
                if run.manifest.spsa.is_some() && run.measuring_s < RETIMED_S {
                    run.time_gradient(Gradient::Probe)?;
                }
            }
        }
        let gradient_s = round_s(&run.spec, run.measuring_s, nodes);
        if let (Timing::Simulated(_), Some(limit_s)) = (self.timing, self.seconds) {
            // Preparations take no simulated time.
            run.limit_time(limit_s, 0.0, 0.0);
        } else if let Some(limit_s) = defaults::time_limit_s(self, &run, gradient_s) {
            let all_s = *run.evaluation_s.insert(run.time_evaluation()?);
            let turns = processes.div_ceil(cores()) as f64;
            let again_s = turns * (loading_s + 2.0 * round_s(&run.spec, run.measuring_s, 1));
            let end_s = START_AND_END_S + LAST_GRADIENTS * gradient_s;
            let done_s = began.elapsed().as_secs_f64();
            let left_s = (limit_s - done_s - again_s - end_s).max(0.0);
            let most_s = left_s * EVALUATION_SHARE / (1.0 + EVALUATION_SHARE);
            run.limit_time(limit_s, done_s, again_s + end_s + most_s.min(all_s * turns.max(1.0)));
        }
        run.manifest = self.after_earlier_model(run.manifest)?;
        run.works()?;
        run.manifest.check()?;
        Ok(run)
    }

    /// Measures the settings of the subspace method: scales, local steps and the learning rate.
    fn calibrate(
        &self,
        run: &mut Prepared,
        length: &Length,
        nodes: usize,
        choice: GradientChoice,
    ) -> Result<()> {
        let Prepared { manifest, task, .. } = &*run;
        // A run in which no node takes steps needs none.
        let paced = self
            .local_steps(task.base.layout().dim(), length)
            .filter(|_| choice != GradientChoice::Probe);
        manifest.clone().with_local_steps(&paced.unwrap_or(SINGLE)).check()?;
        // This refuses what does not fit before anything is measured.
        choice.decide(&**task.objective()?, manifest.batch as usize, nodes)?;
        // Probes need shorter steps, so the trials of their runs use probes, too.
        let trials = if choice == GradientChoice::Probe { choice } else { GradientChoice::Auto };
        let (gradient, _) = trials.decide(&**task.objective()?, manifest.batch as usize, 1)?;
        busy("measuring how fast this machine is", || self.measure(run, gradient))?;
        let gradient_s = round_s(&run.spec, run.measuring_s, nodes);
        let limit_s = defaults::time_limit_s(self, run, gradient_s);
        if let Some(paced) = paced.filter(|_| gradient == Gradient::Backprop) {
            let fitting = limit_s.map_or(u64::MAX, |limit_s| (limit_s / gradient_s) as u64);
            take_local_steps(run, &paced, fitting)?;
        }
        let search_s = limit_s.map_or(f64::INFINITY, |limit_s| SEARCH_SHARE * limit_s);
        let choice = match self.step {
            StepChoice::Auto if run.spec.is_linear_probe() => {
                StepChoice::Size(spsa::LINEAR_PROBE_STEP)
            }
            given => given,
        };
        let mut range_test = range_test(run, gradient)?;
        // A trial has a forward pass more than a step.
        let trial_s = 1.4 * round_s(&run.spec, run.measuring_s, 1)
            / range_test.trials_per_gradient(&run.manifest);
        // Trials on a network with random weights are mostly noise: they gave a ResNet a tenth of a good learning rate.
        let is_noisy = self.inputs.program.is_some() && run.manifest.has_local_steps();
        let searches = !is_noisy && TRIALS as f64 * trial_s < search_s;
        if !searches {
            range_test = range_test.with_rows(run.manifest.batch);
        }
        let started = Instant::now();
        let (exponent, step) = busy("searching a learning rate", || {
            let exponent =
                run.manifest.has_local_steps().then(|| range_test.scale_exponent(Round(0)));
            let step = match choice {
                StepChoice::Size(size) => size,
                StepChoice::Auto if searches || self.inputs.reward.is_some() => range_test
                    .step_with(|trial| {
                        progress::report("the trials", trial as usize - 1, TRIALS as usize);
                        started.elapsed().as_secs_f64() < 2.0 * search_s
                    }),
                StepChoice::Auto => range_test.usual_step(),
            };
            (exponent, step)
        });
        run.manifest.subspace.scale_exponent =
            exponent.unwrap_or(run.manifest.subspace.scale_exponent);
        // The guard does not go below the first learning rate, and the noise of such long steps would drown a smaller first layer.
        // The many probes of SPSA have less noise.
        let halvings = if self.step == StepChoice::Auto && !self.is_spsa() {
            run.manifest.base_halvings
        } else {
            0
        };
        run.manifest.set_first_learning_rate(step / f64::from(1 << halvings));
        Ok(())
    }

    /// The model that the flags name, and the earlier one with which the run begins.
    pub(super) fn named_spec(&self) -> Result<(ModelSpec, Option<Exported>)> {
        let named = self.spec()?;
        let earlier = self.from.as_deref().map(Exported::read).transpose().context("--from")?;
        if let Some(earlier) = earlier.as_ref().filter(|earlier| !earlier.classes.is_empty()) {
            anyhow::ensure!(
                !matches!(named, ModelSpec::Regression { .. }),
                "--from: {} is a classifier, so it cannot begin a regression; leave --from out",
                earlier.model
            );
        }
        match (&self.model, earlier) {
            (None, Some(earlier)) => Ok((earlier.model.parse()?, Some(earlier))),
            (_, earlier) => Ok((named, earlier)),
        }
    }

    /// Loads the data, and builds the base model. Also returns the score that a trial of the model has reached.
    fn load_files(
        &self,
        schema: Option<&Schema>,
        choice: GradientChoice,
    ) -> Result<(Loaded, Option<f64>)> {
        let (named, earlier) = self.named_spec()?;
        let source = self.inputs.source(&named);
        let load =
            || schema.map_or_else(|| source.load(&look), |schema| source.load_own(schema, &look));
        let dataset = Arc::new(busy("reading the data", load)?);
        defaults::question_classes(self, &dataset)?;
        if let Some(weights) = &self.inputs.weights {
            // The size of the weights decides on adapters. A failed download must not count as small weights.
            crate::config::hub::located(weights.as_ref())?;
        }
        let (mut spec, trial_score) =
            busy("choosing a model", || defaults::model(self, named, &dataset, schema, choice));
        language::fit_tokens(&mut spec, &self.inputs, &dataset)?;
        let (objective, mut base) =
            busy("preparing model and data", || model(&spec, &dataset, self.seed(), &self.inputs))?;
        language::check_tokenizer(&*objective)?;
        language::complete(&mut spec, &*objective);
        if let Some(earlier) = &earlier {
            let parameters =
                warm::parameters(earlier, &dataset, base.layout()).context("--from")?;
            warm::forgotten(earlier, &dataset)
                .iter()
                .for_each(|warning| say!("warning: {warning}"));
            base = State::from_base(objective.tensors(), parameters)?;
        }
        let task = TrainingTask::new(objective, &dataset, base);
        let data_hash = match schema {
            Some(_) => String::new(),
            None => hex::encode(busy("hashing the data", || dataset.hash())),
        };
        Ok((Loaded { dataset, data_hash, spec, task }, trial_score))
    }

    /// The manifest, before anything is measured.
    fn manifest(
        &self,
        method: MethodKind,
        founders: Founders,
        loaded: &Loaded,
        length: &Length,
        has_other_classes: bool,
    ) -> Result<Manifest> {
        let Loaded { dataset, data_hash, spec, task: task @ TrainingTask { base, .. } } = loaded;
        let template = Manifest::template();
        let decay_from_permille = match self.decay_from {
            Some(percent) if (0.0..=100.0).contains(&percent) => (10.0 * percent).round() as u32,
            Some(percent) => bail!("--decay-from is {percent}, must be between 0 and 100"),
            None => template.decay_from_permille,
        };
        let public = self.shards == Shards::Public;
        let members = founders.count();
        // With fewer members, no faulty one can be told from the others. The rules of this
        // selection would also leave out an honest one with other classes.
        let is_robust =
            !has_other_classes && (self.is_spsa() || self.is_defended || (!public && members >= 4));
        let selection =
            self.selection.or(self.robust_rule().filter(|_| is_robust)).unwrap_or(Rule::Mean);
        let slots_per_round = slots_per_round(self.slots_per_round, base.layout().dim())?;
        let redundancy = self.redundancy.unwrap_or(match spec {
            _ if selection != Rule::Mean => selection.usual_redundancy(),
            ModelSpec::Language(_) if base.layout().dim() <= 1 << 16 => LANGUAGE_MEMBERS,
            _ => 1,
        });
        let audit_permille = self.audit_permille();
        Ok(Manifest {
            name: self.name.clone(),
            seed: self.seed(),
            model: spec.to_string(),
            data: if self.has_own_files() { "own rows".into() } else { dataset.name.clone() },
            data_hash: data_hash.clone(),
            base_hash: busy("hashing the model", || task.hash_of(base)),
            data_mode: if public { DataMode::Public } else { DataMode::Private },
            shards: self.shards.to_string(),
            rounds: length.gradients,
            validation_rows: length.validation_rows,
            anneals: length.validation_rows > 0 && defaults::anneals(self, spec, method),
            rounds_per_height: self
                .rounds_per_height
                .unwrap_or(usual_rounds_per_height(members, audit_permille > 0 && !self.is_spsa())),
            faulty: self.tolerate,
            founders,
            continues: (self.from.is_some() || spec.is_users()).then_some(Continuation::OF_FILE),
            method,
            // Rewards are known only for answers that the model has written, and that takes as long as a round.
            guard: self.inputs.reward.is_none(),
            batch: length.batch,
            decay_from_permille,
            subspace: Subspace {
                slots_per_round,
                redundancy,
                staleness: self.staleness.unwrap_or(template.subspace.staleness),
                step_auto: self.step == StepChoice::Auto,
                selection,
                window: self.window,
                audit_permille,
                parameters: base.layout().dim() as u64,
                ..template.subspace
            },
            ..template
        })
    }

    /// Measures the scales of tensors and projected gradients on the base model, and how long that takes.
    fn measure(&self, run: &mut Prepared, gradient: Gradient) -> Result<()> {
        let (batch, objective) = (run.manifest.batch, Arc::clone(run.task.objective()?));
        let TrainingTask { base, population, .. } = &mut run.task;
        let done = |passes| progress::report("the passes", passes, 3);
        done(0);
        // Features have one size, and a model without hidden layers has the same curvature in weights and biases.
        let is_even = run.spec.is_built_in() && !run.spec.has_hidden_layers();
        if gradient == Gradient::Backprop && !is_even {
            // The last layer of a regression starts small. So the gradients before it are small only at first.
            let most = if matches!(run.spec, ModelSpec::Regression { .. }) { '2' } else { '9' };
            let digits = scales(&*objective, base, batch, *population);
            run.manifest.subspace.scales = digits.chars().map(|digit| digit.min(most)).collect();
            base.set_scales(&run.manifest.subspace.scales).map_err(anyhow::Error::msg)?;
        }
        done(1);
        let mut range_test = range_test(run, gradient)?;
        if self.rounds.is_none() {
            range_test = range_test.with_rows(batch);
        }
        if spsa::probes_whole_model(run) {
            range_test = range_test.with_probes(TIMED_PROBES);
        }
        // The first pass of a large model also prepares its weights. So only the second one, on other rows, tells how long a
        // round takes. Writing answers takes much longer than either.
        if self.inputs.reward.is_none() {
            range_test.scale_exponent(Round(1));
        }
        done(2);
        let started = Instant::now();
        let exponent = range_test.scale_exponent(Round(0));
        let used_cores = if run.spec.is_built_in() { 1 } else { cores() };
        run.measuring_s = started.elapsed().as_secs_f64()
            * range_test.trials_per_gradient(&run.manifest)
            * used_cores as f64;
        run.manifest.subspace.scale_exponent = exponent;
        Ok(())
    }

    /// How members take local steps. `None` if a setting is about single steps, as those of older programs were. Learning
    /// from rewards has single steps by default (`experiments/results/language`).
    fn local_steps(&self, parameters: usize, length: &Length) -> Option<LocalSteps> {
        let is_single = self.inputs.reward.is_some()
            || (self.step != StepChoice::Auto && self.inputs.program.is_none())
            || self.staleness.is_some()
            || self.rounds_per_height.is_some()
            || self.slots_per_round.is_some();
        (self.local_steps.is_some() || !is_single).then(|| LocalSteps {
            steps: self.local_steps.and_then(LocalStepsChoice::most).or(length.local_steps),
            rounds_per_height: self.rounds_per_height,
            slots_per_round: self.slots_per_round,
            parameters,
        })
    }
}

impl Prepared {
    /// A run of SPSA for these founders and a Rust program's loss, which only nodes of this process can train.
    ///
    /// # Errors
    /// The loss cannot be trained.
    pub fn of_loss(loss: impl Loss, founders: Founders, rounds: u64) -> Result<Prepared> {
        let objective = Arc::new(LossObjective::new(Box::new(loss))?);
        let asked = RunDescription {
            faults: Faults::Allowed,
            ..RunDescription::of_loss(objective, rounds)
        };
        let mut run = asked.prepare(founders, 1, 1, GradientChoice::Auto)?;
        run.set_baseline(&run.evaluate_base(Split::Sample)?);
        Ok(run)
    }

    /// Replaces the model with another one for the same rows, and searches its learning rate. Only
    /// nodes of this process can train such a run, so it is for tests.
    ///
    /// # Errors
    /// The run has another method than SPSA, or the model's first parameters are not finite.
    pub fn replace_model(&mut self, objective: Arc<dyn Objective>) -> Result<()> {
        ensure!(self.manifest.method == MethodKind::Spsa, "an own model needs --method spsa");
        let base = State::from_base(objective.tensors(), objective.base(self.manifest.seed))?;
        self.manifest.subspace.slots_per_round = usual_slots(base.layout().dim());
        self.manifest.subspace.scales.clear();
        let fixed = self.manifest.spsa.filter(|spsa| spsa.fixed).map(|spsa| spsa.probes);
        let settings = size::settings(&self.manifest, size::modelled_row_s(&*objective), fixed);
        self.manifest.spsa = Some(settings);
        self.manifest.subspace.parameters = base.layout().dim() as u64;
        self.task = TrainingTask::new(objective, &self.dataset, base);
        self.manifest.base_hash = self.task.hash_of(&self.task.base);
        let mut trials = range_test(self, Gradient::Probe)?;
        let exponent = trials.scale_exponent(Round(0));
        let step = trials.step();
        self.manifest.subspace.scale_exponent = exponent;
        self.manifest.set_first_learning_rate(step);
        Ok(self.manifest.check()?)
    }

    /// Measures the seconds of a record whose rows a linear head has kept.
    pub(crate) fn time_kept_rows(&self) -> Result<f64> {
        let mut range_test = range_test(self, Gradient::Probe)?.with_rows(self.manifest.batch);
        let mut time_s = |_| {
            let started = Instant::now();
            range_test.scale_exponent(Round(0));
            started.elapsed().as_secs_f64()
        };
        let shortest_s = (0..3).map(&mut time_s).fold(f64::INFINITY, f64::min);
        Ok(shortest_s * range_test.trials_per_gradient(&self.manifest))
    }

    /// Measures how long this machine needs for a gradient of a run that was made before.
    pub fn time_gradient(&mut self, gradient: Gradient) -> Result<()> {
        if self.manifest.costly().is_some() {
            return self.time_costly_record();
        }
        let mut range_test = range_test(self, gradient)?.with_rows(self.manifest.batch);
        let (began, mut shortest_s) = (Instant::now(), f64::INFINITY);
        for round in (0..5).take_while(|round| *round == 0 || began.elapsed().as_millis() < 200) {
            let started = Instant::now();
            busy("measuring how fast this machine is", || range_test.scale_exponent(Round(round)));
            shortest_s = shortest_s.min(started.elapsed().as_secs_f64());
        }
        let gradient_s = shortest_s * range_test.trials_per_gradient(&self.manifest);
        self.measuring_s = gradient_s * if self.spec.is_built_in() { 1.0 } else { cores() as f64 };
        Ok(())
    }
}

fn range_test(run: &Prepared, gradient: Gradient) -> Result<RangeTest<'_>> {
    let TrainingTask { base, population, .. } = &run.task;
    Ok(RangeTest::new(&run.manifest, &**run.task.objective()?, base, gradient, *population))
}

/// Lets members take several steps per round. Their number suits a run that has time for `fitting` gradients.
fn take_local_steps(run: &mut Prepared, paced: &LocalSteps, fitting: u64) -> Result<()> {
    let Prepared { manifest, task, .. } = run;
    let gradients = manifest.rounds;
    *manifest =
        Manifest { rounds: gradients.min(fitting), ..manifest.clone() }.with_local_steps(paced);
    manifest.rounds = gradients.div_ceil(manifest.subspace.local_steps.into());
    if manifest.has_local_steps() && task.objective()?.needs_preconditioner() {
        // Local steps are divided by the size of each parameter's gradients. So tensors need no scales, and the learning rate that the
        // trials find stays right.
        manifest.subspace.step_auto = false;
        let even = "0".repeat(std::mem::take(&mut manifest.subspace.scales).len());
        task.base.set_scales(&even).map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

/// One step per round.
const SINGLE: LocalSteps =
    LocalSteps { steps: Some(1), rounds_per_height: None, slots_per_round: None, parameters: 0 };

/// Default number of members per slot for a language model with few trained parameters. Its rounds are long, so they can
/// carry more bytes, and they lower its loss.
const LANGUAGE_MEMBERS: u16 = 4;

/// Slots per round for a model with this number of parameters: the requested number, or the usual one.
fn slots_per_round(asked: Option<u32>, parameters: usize) -> Result<u32> {
    let different = different_slots(parameters);
    let most = if parameters < PAGE_SLOTS { different } else { SLOTS_MAX };
    match asked {
        None => Ok(usual_slots(parameters)),
        Some(slots) if (1..=most).contains(&slots) => Ok(slots),
        Some(slots) => bail!(
            "--slots-per-round is {slots}, must be between 1 and {most} for a model of {parameters} parameters"
        ),
    }
}
