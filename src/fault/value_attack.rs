//! A lying node: which honest values it simulates, and which projected gradients it sends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::FaultKind;
use super::own::{Knowledge, OwnAttack, Sight};
use super::patient::{History, along_all_slots};
use super::value::{Attacker, HonestValues, Moment};
use crate::base::id::{Round, Slot};
use crate::base::sample::KeyedRng;
use crate::learner::{Learner, Replica};
use crate::model::objective::Objective;
use crate::spsa::monna::job::{JudgingJob, Subject};
use crate::spsa::monna::opinion::{Opinion, Opinions};
use crate::subspace::job::{Assignment, SimulatedMember};
use crate::subspace::projected_gradient::Gradient;

/// Maximum number of honest minibatches that a Byzantine member measures. Each one costs an assignment. With more of them, the Byzantine member
/// would be so slow that its lies count for little.
pub const SIMULATED_MAX: usize = 8;

/// Maximum number of directions for which a Byzantine member remembers the honest values. Colluding nodes meet at the same directions.
const REMEMBERED_MAX: usize = 1 << 14;

/// The number of rounds whose honest values liars remember, with SPSA.
const REMEMBERED_ROUNDS: usize = 4;

/// What the faulty nodes of one process have measured together.
pub type Crowds = Arc<Mutex<Measured>>;

/// The honest values that liars remember. A poisoned lock breaks no invariant: each value is inserted whole.
#[derive(Default)]
pub struct Measured {
    by_slot: BTreeMap<(Round, Slot), HonestValues>,
    /// With SPSA on a built-in model: each honest member's values along all slots.
    by_round: BTreeMap<Round, Arc<Vec<Vec<f64>>>>,
    /// What patient liars have seen of the run.
    pub(super) history: History,
}

/// A lie about projected gradients, with all that it needs to know.
pub struct ValueAttack {
    /// How it lies.
    pub attacker: Attacker,
    /// The honest nodes that the Byzantine member simulates: at most [`SIMULATED_MAX`], or all
    /// where that is cheap, and for a user's attack.
    pub simulated: Vec<SimulatedMember>,
    /// Number of honest nodes in the run.
    pub honest: usize,
    /// Number of faulty nodes.
    pub faulty: usize,
    /// What the liar has last seen of the run.
    pub sight: Sight,
    /// The model on flipped labels, for [`FaultKind::LabelFlip`](super::FaultKind::LabelFlip).
    pub flipped: Option<Arc<dyn Objective>>,
    /// What the faulty nodes have measured so far.
    pub crowds: Crowds,
    /// A user's attack, which replaces the lie of the `attacker`.
    pub own: Option<Arc<dyn OwnAttack>>,
}

impl ValueAttack {
    /// The projected gradients that the node sends instead of those that it measures.
    pub fn measure(&mut self, learner: &mut Learner, assignment: &Assignment) -> Vec<f64> {
        let flipped = self.flipped.clone();
        let whole = self.whole_round(learner, assignment);
        if let Some(attack) = &self.own {
            let honest = self.honest_values(learner, assignment, whole.as_deref());
            let column = |slot: &Slot| assignment.round.0 << 32 | u64::from(slot.0);
            let known = Knowledge {
                round: assignment.round,
                sight: self.sight,
                columns: &Vec::from_iter(assignment.slots.iter().map(column)),
                model: Some((learner.state(), learner.directions(assignment))),
            };
            return attack.forge(&honest, &known);
        }
        if self.attacker.lie.kind.is_patient() && !self.simulated.is_empty() {
            return self.patient_lie(learner, assignment, whole.as_deref());
        }
        let aim = self.aim(learner, assignment);
        self.grads(assignment, |simulated| match (simulated, &whole, &aim) {
            (Some((index, _)), Some(whole), _) => {
                assignment.slots.iter().map(|slot| whole[index][slot.0 as usize]).collect()
            }
            (Some((_, member)), None, _) => {
                learner.grads(assignment, Some(member), member.objective.as_deref())
            }
            (None, _, Some(aim)) => aim.clone(),
            (None, _, None) => learner.grads(assignment, None, flipped.as_deref()),
        })
    }

    /// What each honest member would measure in an assignment. `whole` may have that for all slots.
    pub(super) fn honest_values(
        &self,
        learner: &mut Learner,
        assignment: &Assignment,
        whole: Option<&Vec<Vec<f64>>>,
    ) -> Vec<Vec<f64>> {
        let part =
            |row: &Vec<f64>| assignment.slots.iter().map(|slot| row[slot.0 as usize]).collect();
        let measured = |member: &SimulatedMember| {
            learner.grads(assignment, Some(member), member.objective.as_deref())
        };
        match whole {
            Some(whole) => whole.iter().map(part).collect(),
            None => self.simulated.iter().map(measured).collect(),
        }
    }

    /// False opinions: liars praise each other, and condemn all honest members that they know.
    /// They vote to take back only what would raise the loss.
    pub fn judge(&self, learner: &mut Learner, job: &JudgingJob) -> Opinions {
        let opinion = |subject: &Subject| {
            let is_honest = self.simulated.iter().any(|member| member.id == subject.member);
            (subject.member, if is_honest { Opinion::WORST } else { Opinion::BEST })
        };
        Opinions { of: job.subjects.iter().map(opinion).collect(), vote: learner.worst_vote(job) }
    }

    /// The honest members' values along all slots, if the run has SPSA on a built-in model. Liars keep
    /// no rules, so a backward pass stands in for each member's probes. Otherwise they would be too
    /// slow to fill their quota.
    fn whole_round(
        &self,
        learner: &mut Learner,
        assignment: &Assignment,
    ) -> Option<Arc<Vec<Vec<f64>>>> {
        assignment.spsa_rows?;
        learner.objective().batched_probes()?;
        if self.own.is_none() && !self.attacker.lie.needs_crowd() {
            return None;
        }
        let mut measured = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
        let whole = Arc::clone(measured.by_round.entry(assignment.round).or_insert_with(|| {
            let all = along_all_slots(learner, assignment);
            Arc::new(self.honest_values(learner, &all, None))
        }));
        if measured.by_round.len() > REMEMBERED_ROUNDS {
            measured.by_round.pop_first();
        }
        Some(whole)
    }

    /// The values along which a steady push leads, unless the liar's own gradient gives them.
    fn aim(&self, learner: &mut Learner, assignment: &Assignment) -> Option<Vec<f64>> {
        let vector = match self.attacker.lie.kind {
            FaultKind::Inflate => {
                let mut rng = KeyedRng::from_seed("rumormill v24 inflate", 0, 0);
                (0..learner.state().layout().dim()).map(|_| rng.symmetric(1.0)).collect()
            }
            FaultKind::Shrink => learner.state().to_vec(),
            FaultKind::Push
                if assignment.spsa_rows.is_some()
                    && learner.objective().batched_probes().is_some() =>
            {
                // A whole minibatch makes the push steadier.
                let all = Assignment {
                    gradient: Gradient::Backprop,
                    spsa_rows: Some(u32::MAX),
                    ..assignment.clone()
                };
                return Some(learner.grads(&all, None, self.flipped.as_deref()));
            }
            FaultKind::Clique
            | FaultKind::Mirror
            | FaultKind::Frame
            | FaultKind::Turncoat
            | FaultKind::Relapse
            | FaultKind::TwoFriends
            | FaultKind::Rattle => {
                return Some(vec![0.0; assignment.slots.len()]);
            }
            _ => return None,
        };
        Some(learner.directions(assignment).project(&vector))
    }

    /// The false projected gradients of an assignment. `measure` returns the true ones on the node's own minibatch (`None`) or on
    /// that of a simulated member.
    fn grads(
        &mut self,
        assignment: &Assignment,
        mut measure: impl FnMut(Option<(usize, &SimulatedMember)>) -> Vec<f64>,
    ) -> Vec<f64> {
        let moment = Moment { round: assignment.round.0, rounds: self.sight.rounds };
        let lie = self.attacker.lie;
        if lie.is_adaptive() && !self.simulated.is_empty() {
            let honest =
                Vec::from_iter(self.simulated.iter().enumerate().map(|node| measure(Some(node))));
            return lie.adapt(&honest, &measure(None), self.faulty, moment);
        }
        if !self.attacker.lie.needs_crowd() || self.simulated.is_empty() {
            let crowd = HonestValues::new(std::iter::empty(), self.honest, self.faulty);
            let own = measure(None);
            return own.into_iter().map(|own| self.attacker.tell(own, &crowd, moment)).collect();
        }
        let crowds = self.crowds(assignment, measure);
        crowds.iter().map(|crowd| self.attacker.tell(0.0, crowd, moment)).collect()
    }

    /// What the honest nodes would measure along each slot of an assignment. Colluding nodes that meet at a slot use the same
    /// values.
    fn crowds(
        &self,
        assignment: &Assignment,
        mut measure: impl FnMut(Option<(usize, &SimulatedMember)>) -> Vec<f64>,
    ) -> Vec<HonestValues> {
        let key = |slot: &Slot| (assignment.round, *slot);
        let known: Option<Vec<HonestValues>> = {
            let crowds = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
            assignment.slots.iter().map(|slot| crowds.by_slot.get(&key(slot)).copied()).collect()
        };
        if let Some(known) = known {
            return known;
        }
        let values: Vec<Vec<f64>> =
            self.simulated.iter().enumerate().map(|node| measure(Some(node))).collect();
        let crowds = &mut self.crowds.lock().unwrap_or_else(PoisonError::into_inner).by_slot;
        let crowd = |(index, slot): (usize, &Slot)| {
            let of_slot = values.iter().map(|grads| grads[index]);
            *crowds.entry(key(slot)).or_insert(HonestValues::new(of_slot, self.honest, self.faulty))
        };
        let found = assignment.slots.iter().enumerate().map(crowd).collect();
        while crowds.len() > REMEMBERED_MAX {
            crowds.pop_first();
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::NodeId;
    use crate::fault::value::Lie;

    #[test]
    fn liars_simulate_members_once_for_all() {
        let crowds = Crowds::default();
        let value_attack = |kind| {
            let rng = crate::base::sample::KeyedRng::from_seed("rumormill v1 test", 1, 0);
            let member = |id| SimulatedMember { id: NodeId([id; 32]), rows: None, objective: None };
            ValueAttack {
                attacker: Attacker::new(Lie::new(kind, None), rng),
                simulated: vec![member(1), member(2)],
                honest: 2,
                faulty: 2,
                sight: Sight { rounds: 8, weight: 1.0 },
                flipped: None,
                own: None,
                crowds: Arc::clone(&crowds),
            }
        };
        let gradient = Gradient::Probe;
        let (slots, owner) = ([Slot(2), Slot(7)].into(), NodeId([0; 32]));
        let assignment = Assignment {
            round: Round(1),
            slots,
            owner,
            rows: gradient,
            gradient,
            path: None,
            probes: None,
            spsa_rows: None,
            row_holders: None,
        };
        let mut asked = Vec::new();
        let mut tell = |value_attack: &mut ValueAttack| {
            value_attack.grads(&assignment, |whose| {
                asked.push(whose.map(|(_, node)| node.id.0[0]));
                let first = whose.map_or(5.0, |(_, node)| f64::from(node.id.0[0]));
                vec![first, 10.0 * first]
            })
        };
        // The simulated members' projected gradients are 1 and 2 along the first slot.
        assert_eq!(tell(&mut value_attack(FaultKind::Foe)), [-0.75, -7.5]);
        assert_eq!(tell(&mut value_attack(FaultKind::Mimic)), [1.0, 10.0]);
        assert_eq!(tell(&mut value_attack(FaultKind::SignFlip)), [-5.0, -50.0]);
        assert_eq!(asked, [Some(1), Some(2), None]);
    }
}
