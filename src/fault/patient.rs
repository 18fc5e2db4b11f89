//! Lies that help in each round, and undo the progress of many.
//!
//! The model swings along its most curved directions, and that swing decides every comparison within
//! a round. So these liars send the honest mean `μ`, and add a vector of weights to it. `progress` is
//! a fading sum of the honest gradients, and `k` is the factor of the lie. All vectors have the
//! length of an honest record.
//!
//! ```text
//! undertow    − k · progress                      of the last 50 rounds
//! anchor      − k · progress                      since the first third of the run
//! ambush      − k · progress                      only in the last rounds
//! turns       − k · progress                      one liar at a time
//! credit      ± harmless − progress / 2           and in the last third, − k · progress
//! pump        ± swing − k · progress              the sign changes every 16 rounds
//! sway        ± swing + k · progress              the sign changes every 3 rounds
//! scapegoat   − victim − k · progress             reverses the first honest member's deviation
//! disguise    − k · progress                      at right angles to the last updates, so earlier judges see nothing
//! foresight   later noise + disguise              the noise of the later judges' minibatches
//! ballast     ± harmless + k · steady             feigns distance, which raises the learning rate
//! ascent      − k · gradient                      of a whole minibatch
//! ```

use std::sync::PoisonError;

use super::FaultKind;
use super::adaptive::{dot, mean, mix};
use super::value::Lie;
use super::value_attack::ValueAttack;
use crate::base::id::{Round, Slot};
use crate::base::sample::KeyedRng;
use crate::learner::{Learner, Replica};
use crate::subspace::job::Assignment;
use crate::subspace::projected_gradient::Gradient;

/// The rounds of a usual height.
const HEIGHT: u64 = 8;

/// What colluding liars have seen of a run. Each vector has a number for each parameter.
#[derive(Default)]
pub(super) struct History {
    /// The last round that it has.
    round: Option<Round>,
    progress: Vec<f64>,
    /// The direction in which the honest mean swings most.
    swing: Vec<f64>,
    /// A fading sum of how the first honest member differs from the mean.
    victim: Vec<f64>,
    /// The last model, and a mean of the models that fades as the defense's momenta do.
    weights: Vec<f64>,
    mean_weights: Vec<f64>,
    /// A fading sum of the gradients of minibatches that honest members are yet to draw.
    later_noise: Vec<f64>,
}

/// The honest members' values along some slots of a round.
struct Seen<'a> {
    assignment: &'a Assignment,
    rows: &'a [Vec<f64>],
}

impl Seen<'_> {
    /// These values along its slots as a vector of weights, with the length 1.
    fn lift(&self, learner: &Learner, values: &[f64]) -> Vec<f64> {
        let vector =
            learner.directions(self.assignment).lift(values, learner.state().layout().dim());
        unit(&Vec::from_iter(vector.into_iter().map(f64::from)))
    }

    fn mean(&self) -> Vec<f64> {
        mean(self.rows, self.assignment.slots.len())
    }
}

impl History {
    /// Adds a round, of which this `part` of the run has passed.
    fn add(&mut self, learner: &Learner, seen: &Seen<'_>, kind: FaultKind, part: f64) {
        let mean = seen.mean();
        let gradient = seen.lift(learner, &mean);
        self.weights = learner.state().to_vec().into_iter().map(f64::from).collect();
        if self.round.replace(seen.assignment.round).is_none() {
            self.progress = vec![0.0; gradient.len()];
            self.victim = self.progress.clone();
            self.later_noise = self.progress.clone();
            self.swing = gradient.clone();
            self.mean_weights = self.weights.clone();
        }
        self.mean_weights = mix(0.984, &self.mean_weights, 0.016, &self.weights);
        // The first rounds' progress is learned back too easily.
        if part >= if kind == FaultKind::Anchor { 0.32 } else { 0.08 } {
            let memory = if kind == FaultKind::Undertow { 0.98 } else { 0.994 };
            self.progress = mix(memory, &self.progress, 1.0, &gradient);
        }
        // Oja's rule
        self.swing = unit(&mix(1.0, &self.swing, 0.6 * dot(&gradient, &self.swing), &gradient));
        if kind == FaultKind::Scapegoat {
            let deviation = seen.lift(learner, &mix(1.0, &seen.rows[0], -1.0, &mean));
            self.victim = mix(0.97, &self.victim, 1.0, &deviation);
        }
    }

    /// The direction of the progress, without its part along the last updates.
    fn hidden_progress(&self) -> Vec<f64> {
        let moved = unit(&mix(1.0, &self.weights, -1.0, &self.mean_weights));
        unit(&mix(1.0, &self.progress, -dot(&self.progress, &moved), &moved))
    }

    /// What a liar adds to the honest mean, in lengths of an honest record.
    fn aim(&self, lie: Lie, faulty: usize, round: u64, part: f64) -> Vec<f64> {
        let k = lie.factor;
        let progress = unit(&self.progress);
        let pull = |factor: f64| Vec::from_iter(progress.iter().map(|value| -factor * value));
        let sign = |turn: u64| if turn.is_multiple_of(2) { 1.0 } else { -1.0 };
        let harmless = || fixed_direction(0, progress.len());
        let seesaw = 0.8 * sign(round / HEIGHT + lie.place as u64);
        match lie.kind {
            FaultKind::Ambush if part < 0.72 => pull(0.0),
            FaultKind::Turns if round / 24 % (faulty as u64 + 1) != lie.place as u64 => pull(0.0),
            FaultKind::Credit if part < 0.68 => mix(1.0, &pull(0.5), seesaw, &harmless()),
            FaultKind::Pump => mix(1.0, &pull(k), 0.6 * sign(round / 16), &self.swing),
            FaultKind::Sway => mix(1.0, &pull(-k), sign(round / 3), &self.swing),
            FaultKind::Scapegoat => mix(1.0, &pull(k), -1.0, &unit(&self.victim)),
            FaultKind::Disguise => self.hidden_progress().iter().map(|value| -k * value).collect(),
            FaultKind::Foresight => {
                mix(-k, &self.hidden_progress(), k / 2.0, &unit(&self.later_noise))
            }
            FaultKind::Ballast => mix(k, &fixed_direction(1, progress.len()), seesaw, &harmless()),
            _ => pull(k),
        }
    }
}

impl ValueAttack {
    /// The values of a patient liar. `whole` has the honest members' values along all slots, if they are known.
    pub(super) fn patient_lie(
        &self,
        learner: &mut Learner,
        assignment: &Assignment,
        whole: Option<&Vec<Vec<f64>>>,
    ) -> Vec<f64> {
        let lie = self.attacker.lie;
        let round = assignment.round;
        let part = round.0 as f64 / self.sight.rounds.max(1) as f64;
        let honest = self.honest_values(learner, assignment, whole);
        let all = along_all_slots(learner, assignment);
        let seen = match whole {
            Some(rows) => Seen { assignment: &all, rows },
            None => Seen { assignment, rows: &honest },
        };
        let mut measured = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
        let history = &mut measured.history;
        if history.round < Some(round) {
            history.add(learner, &seen, lie.kind, part);
            if lie.kind == FaultKind::Foresight {
                let noise = self.later_noise(learner, &seen);
                history.later_noise = mix(0.9, &history.later_noise, 1.0, &noise);
            }
        }
        let aim = match lie.kind {
            FaultKind::Ascent => {
                let of_all_rows =
                    Assignment { spsa_rows: Some(u32::MAX), ..seen.assignment.clone() };
                let values = learner.grads(&of_all_rows, None, None);
                Vec::from_iter(seen.lift(learner, &values).iter().map(|value| -lie.factor * value))
            }
            _ => history.aim(lie, self.faulty, round.0, part),
        };
        let aim = Vec::from_iter(aim.into_iter().map(|value| value as f32));
        let slots = assignment.slots.len();
        let mut sizes =
            Vec::from_iter(honest.iter().map(|row| (dot(row, row) / slots as f64).sqrt()));
        sizes.sort_by(f64::total_cmp);
        mix(
            1.0,
            &mean(&honest, slots),
            sizes[sizes.len() / 2],
            &learner.directions(assignment).project(&aim),
        )
    }

    /// The mean gradient of the honest members' minibatches of a later round, at the present model.
    fn later_noise(&self, learner: &mut Learner, seen: &Seen<'_>) -> Vec<f64> {
        let round = Round(seen.assignment.round.0 + 2 * HEIGHT);
        let assignment = &Assignment { round, ..seen.assignment.clone() };
        let later = Seen { assignment, rows: &self.honest_values(learner, assignment, None) };
        later.lift(learner, &later.mean())
    }
}

/// The assignment of a backward pass along all slots of the same round.
pub(super) fn along_all_slots(learner: &Learner, assignment: &Assignment) -> Assignment {
    let slots = (0..learner.slots() as u32).map(Slot).collect();
    Assignment { slots, gradient: Gradient::Backprop, ..assignment.clone() }
}

/// One of the random directions that all liars know.
fn fixed_direction(number: u64, len: usize) -> Vec<f64> {
    let mut rng = KeyedRng::from_seed("rumormill v25 fixed direction", 0, number);
    unit(&Vec::from_iter((0..len).map(|_| rng.symmetric(1.0).into())))
}

fn unit(vector: &[f64]) -> Vec<f64> {
    let length = dot(vector, vector).sqrt().max(1e-100);
    vector.iter().map(|value| value / length).collect()
}
