//! Real models for the simulated network: the daemon's own learners. Some of them may lie.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumormill::base::id::{NodeId, Round, Slot};
use rumormill::base::sample::KeyedRng;
use rumormill::fault::FaultKind;
use rumormill::fault::own::{OwnAttack, Sight};
use rumormill::fault::value::{Attacker, Lie};
use rumormill::fault::value_attack::{Crowds, SIMULATED_MAX, ValueAttack};
use rumormill::learner::{Change, Learner, Replica, Task};
use rumormill::model::objective::{BatchedProbes, Objective};
use rumormill::model::params::State;
use rumormill::protocol::Protocol;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, Trained};
use rumormill::spsa::monna::job::JudgingJob;
use rumormill::spsa::monna::opinion::Opinions;
use rumormill::subspace::job::{Assignment, SimulatedMember, Trail};
use rumormill::subspace::learning_rate::Distance;
use serde::Deserialize;

use crate::network::Trainer;

/// Number of assignments whose projected gradients are kept for auditors that do not measure.
const ASSIGNMENTS_MAX: usize = 1 << 12;

/// A model for every node.
pub struct ModelTrainer {
    /// The settings with which each node starts and restarts.
    pupils: Vec<NodeSpec>,
    subject: LearningTask,
    manifest: Manifest,
    learners: Vec<Learner>,
    /// The model on the rows of each node that has a file of its own, and their number.
    own_rows: BTreeMap<usize, (Arc<dyn Objective>, usize)>,
    /// How each node lies, if it does.
    lies: Vec<Option<ValueAttack>>,
    /// The model on flipped labels, of each node that has its own.
    own_flipped: BTreeMap<usize, Arc<dyn Objective>>,
    /// The attacks that a user has written, by node.
    own_attacks: BTreeMap<usize, Arc<dyn OwnAttack>>,
    /// The last round of each node that lies, with the sparse method.
    jobs: BTreeMap<usize, Job>,
    crowds: Crowds,
    auditors: Auditors,
    /// Values reported lately, for auditors that do not measure.
    reported: BTreeMap<(Round, NodeId), BTreeMap<Slot, f64>>,
    seed: u64,
    /// Gradient events of all nodes: measurements of a whole assignment or a part of it.
    pub gradients: u64,
}

/// The settings of a node in [`ModelTrainer::new`].
pub struct NodeSpec {
    /// The node's identity.
    pub id: NodeId,
    /// Rows of the training table that the node may use; `None` means all.
    pub rows: Option<Arc<Vec<u32>>>,
    /// How the node lies, if it does.
    pub lie: Option<Lie>,
}

/// The learning task of all nodes.
pub struct LearningTask {
    /// The model on the data.
    pub objective: Arc<dyn Objective>,
    /// The model on data with flipped labels. Needed if a node flips labels.
    pub flipped: Option<Arc<dyn Objective>>,
    /// Number of rows in the training table.
    pub population: usize,
    /// The base model.
    pub base: State,
}

impl ModelTrainer {
    /// A trainer with all nodes at the base model.
    pub fn new(
        manifest: &Manifest,
        subject: LearningTask,
        pupils: Vec<NodeSpec>,
        auditors: Auditors,
        seed: u64,
    ) -> Self {
        let mut trainer = ModelTrainer {
            pupils,
            subject,
            manifest: manifest.clone(),
            learners: Vec::new(),
            own_rows: BTreeMap::new(),
            lies: Vec::new(),
            own_flipped: BTreeMap::new(),
            own_attacks: BTreeMap::new(),
            jobs: BTreeMap::new(),
            crowds: Crowds::default(),
            auditors,
            reported: BTreeMap::new(),
            seed,
            gradients: 0,
        };
        let nodes = || 0..trainer.pupils.len();
        let lies = nodes().map(|node| trainer.lie(node)).collect();
        let learners = nodes().map(|node| trainer.learner(node)).collect();
        (trainer.learners, trainer.lies) = (learners, lies);
        trainer
    }

    /// Gives a node a file of its own, before the run. `objective` is the model on these `rows`.
    pub fn give_rows(&mut self, node: usize, objective: Arc<dyn Objective>, rows: usize) {
        self.own_rows.insert(node, (objective, rows));
        self.learners[node] = self.learner(node);
    }

    /// Gives a node that flips labels the model on its flipped rows, before the run.
    pub fn give_flipped(&mut self, node: usize, flipped: Arc<dyn Objective>) {
        self.own_flipped.insert(node, flipped);
        self.lies[node] = self.lie(node);
    }

    /// Replaces the lie of a faulty node with a user's attack, after all nodes have got their rows.
    pub fn give_attack(&mut self, node: usize, attack: Arc<dyn OwnAttack>) {
        self.own_attacks.insert(node, attack);
        self.lies[node] = self.lie(node);
    }

    /// A node at the base model.
    fn learner(&self, node: usize) -> Learner {
        let LearningTask { objective, population, base, .. } = &self.subject;
        let own = self.own_rows.get(&node);
        let (objective, population) = own.map_or((objective, population), |own| (&own.0, &own.1));
        let task = Task {
            objective: Arc::clone(objective),
            rows: self.pupils[node].rows.clone(),
            population: *population,
            base: base.clone(),
            threads: 1,
        };
        Learner::new(task, &self.manifest)
    }

    /// The factor by which a node overstates its distance and its loss. One that inflates the model
    /// also asks for the highest learning rate, and for a rollback.
    fn exaggeration(&self, node: usize) -> f64 {
        let inflates = self.pupils[node].lie.is_some_and(|lie| lie.kind == FaultKind::Inflate);
        if inflates { 1000.0 } else { 1.0 }
    }

    fn lie(&self, node: usize) -> Option<ValueAttack> {
        let lie = self.pupils[node].lie?;
        let honest = (0..self.pupils.len()).filter(|&other| self.pupils[other].lie.is_none());
        let count = honest.clone().count();
        let own = self.own_attacks.get(&node).cloned();
        let simulated = if own.is_some()
            || lie.is_adaptive()
            || lie.kind.needs_directions()
            || self.manifest.spsa.is_some()
        {
            honest.map(|other| self.on_its_own_rows(other)).collect()
        } else {
            honest.take(SIMULATED_MAX).map(|other| self.on_common_rows(other)).collect()
        };
        let rng = KeyedRng::from_seed("rumormill v1 simulated lies", self.seed, node as u64);
        let flipped = self.own_flipped.get(&node).or(self.subject.flipped.as_ref());
        Some(ValueAttack {
            attacker: Attacker::new(lie, rng),
            simulated,
            honest: count,
            faulty: self.pupils.len() - count,
            sight: Sight::first(&self.manifest),
            flipped: if lie.kind.flips_labels() { flipped.cloned() } else { None },
            crowds: Arc::clone(&self.crowds),
            own,
        })
    }

    /// An honest node as a real liar could simulate it, which lacks the files of other nodes.
    fn on_common_rows(&self, node: usize) -> SimulatedMember {
        let NodeSpec { id, rows, .. } = &self.pupils[node];
        SimulatedMember { id: *id, rows: rows.clone(), objective: None }
    }

    /// An honest node as a liar that knows everything simulates it.
    fn on_its_own_rows(&self, node: usize) -> SimulatedMember {
        let mut member = self.on_common_rows(node);
        if let Some((objective, rows)) = self.own_rows.get(&node) {
            member.rows.get_or_insert_with(|| Arc::new((0..*rows as u32).collect()));
            member.objective = Some(Arc::clone(objective));
        }
        member
    }

    /// A node's identity.
    pub fn id(&self, node: usize) -> NodeId {
        self.pupils[node].id
    }

    /// A node's model.
    pub fn state(&self, node: usize) -> &State {
        self.learners[node].state()
    }

    /// Gives a node another model, for baselines in which each node has its own.
    pub fn replace(&mut self, node: usize, state: State) {
        self.learners[node].replace(state);
    }

    /// The learning task of all nodes.
    pub fn subject(&self) -> &LearningTask {
        &self.subject
    }

    /// Whether a parameter of a node is near the end of its range.
    pub fn is_out_of_range(&self, node: usize) -> bool {
        self.state(node).is_out_of_range()
    }

    /// The values that a faulty auditor reports without measuring; `None` if it measures.
    fn repetition(&self, assignment: &Assignment) -> Option<Vec<f64>> {
        let mut honest = self.pupils.iter().filter(|other| other.lie.is_none());
        let accuses = match self.auditors {
            Auditors::Honest => return None,
            Auditors::Accuse => honest.any(|other| other.id == assignment.owner),
            Auditors::Frame => honest.next().is_some_and(|victim| victim.id == assignment.owner),
            Auditors::Copy => false,
        };
        let reported = self.reported.get(&(assignment.round, assignment.owner))?;
        let sign = if accuses { -1.0 } else { 1.0 };
        assignment.slots.iter().map(|slot| Some(sign * reported.get(slot)?)).collect()
    }
}

impl Trainer for ModelTrainer {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        self.learners[node].apply(changes);
    }

    fn measure(&mut self, node: usize, assignment: &Assignment) -> Vec<f64> {
        self.gradients += 1;
        let learner = &mut self.learners[node];
        let grads = match &mut self.lies[node] {
            None => learner.measure(assignment),
            Some(lie) => lie.measure(learner, assignment),
        };
        if self.auditors != Auditors::Honest {
            if self.reported.len() == ASSIGNMENTS_MAX {
                self.reported.pop_first();
            }
            let reported = self.reported.entry((assignment.round, assignment.owner)).or_default();
            reported.extend(assignment.slots.iter().copied().zip(grads.iter().copied()));
        }
        grads
    }

    fn train(&mut self, node: usize, job: &Job) -> Trained {
        let trained = match &self.lies[node] {
            None => self.learners[node].train(job, None),
            Some(lie) => {
                self.jobs.insert(node, job.clone());
                lie.train(&mut self.learners[node], job)
            }
        };
        self.gradients += u64::from(trained.steps.max(job.steps));
        trained
    }

    fn train_ahead(&mut self, node: usize) -> bool {
        let learner = &mut self.learners[node];
        match &self.lies[node] {
            None => learner.train_ahead(None),
            Some(lie) => lie.train_ahead(learner),
        }
    }

    fn forge(&mut self, node: usize, trained: &mut Trained) {
        let Some((lie, job)) = self.lies[node].as_mut().zip(self.jobs.get(&node)) else { return };
        let honest =
            self.pupils.iter().zip(&self.learners).filter(|(pupil, _)| pupil.lie.is_none());
        let residuals =
            honest.filter_map(|(_, learner)| Some(learner.member()?.residual(job.plan.fragment)));
        let residuals = Vec::from_iter(residuals.filter(|residual| !residual.is_empty()));
        if let Some(member) = self.learners[node].member() {
            lie.forge(member, job, &residuals, trained);
        }
    }

    fn distance(&mut self, node: usize) -> Distance {
        let distance = self.learners[node].distance();
        Distance { rms: self.exaggeration(node) * distance.rms, ..distance }
    }

    fn validate(&mut self, node: usize, taken_back: &[Change]) -> Option<f64> {
        Some(self.exaggeration(node) * self.learners[node].validate(taken_back)?)
    }

    fn observe(&mut self, node: usize, protocol: &Protocol) {
        if let Some(lie) = &mut self.lies[node] {
            lie.sight = Sight::of(protocol);
        }
    }

    fn trail(&mut self, node: usize, trail: &Trail) {
        self.learners[node].trail(trail);
    }

    fn repeat(&mut self, node: usize, assignment: &Assignment) -> Vec<f64> {
        let lie = self.pupils[node].lie.and_then(|_| self.repetition(assignment));
        lie.unwrap_or_else(|| self.learners[node].repeat(assignment))
    }

    fn call(&mut self, node: usize, job: &rumormill::search::Job) -> f64 {
        let function = self.learners[node].objective();
        let value = function.values(std::slice::from_ref(&job.point), &[job.seed])[0];
        self.lies[node].as_mut().map_or(value, |lie| lie.attacker.tell_call(job, value))
    }

    fn judge(&mut self, node: usize, job: &JudgingJob) -> Opinions {
        match &self.lies[node] {
            None => self.learners[node].judge(job),
            Some(lie) => lie.judge(&mut self.learners[node], job),
        }
    }

    fn plain_pass_factor(&self) -> f64 {
        let LearningTask { objective, base, .. } = &self.subject;
        let factor =
            |batched: &dyn BatchedProbes| base.layout().dim() as f64 / batched.operations() as f64;
        objective.batched_probes().map_or(1.0, factor).max(1.0)
    }

    fn reset(&mut self, node: usize) {
        self.learners[node] = self.learner(node);
        self.lies[node] = self.lie(node);
    }
}

/// How faulty nodes audit, that is, repeat the assignments of other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Auditors {
    /// They audit correctly.
    Honest,
    /// They clear each other, and report the opposite of what honest nodes reported.
    Accuse,
    /// They repeat the reported values without measuring.
    Copy,
    /// They report the opposite of what one honest node reported, and copy the values of all other nodes.
    Frame,
}
