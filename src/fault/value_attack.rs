//! A lying node: which honest values it simulates, and which projected gradients it sends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::value::{Attacker, HonestValues, Moment};
use crate::base::id::{Round, Slot};
use crate::learner::Learner;
use crate::model::objective::Objective;
use crate::subspace::job::{Assignment, SimulatedMember};

/// Maximum number of honest minibatches that a Byzantine member measures. Each one costs an assignment. With more of them, the Byzantine member
/// would be so slow that its lies count for little.
pub const SIMULATED_MAX: usize = 8;

/// Maximum number of directions for which a Byzantine member remembers the honest values. Colluding nodes meet at the same directions.
const REMEMBERED_MAX: usize = 1 << 14;

/// What the faulty nodes of one process have measured together.
pub type Crowds = Arc<Mutex<BTreeMap<(Round, Slot), HonestValues>>>;

/// An attack that a user has written.
pub trait OwnAttack: Send + Sync {
    /// The numbers that a liar sends in a round. Each row of `honest` has what one honest member
    /// would send in its place, and the result is as long as a row.
    fn forge(&self, honest: &[Vec<f64>], round: Round) -> Vec<f64>;
}

/// A lie about projected gradients, with all that it needs to know.
pub struct ValueAttack {
    /// How it lies.
    pub attacker: Attacker,
    /// The honest nodes that the Byzantine member simulates: at most [`SIMULATED_MAX`], or all
    /// for a user's attack.
    pub simulated: Vec<SimulatedMember>,
    /// Number of honest nodes in the run.
    pub honest: usize,
    /// Number of faulty nodes.
    pub faulty: usize,
    /// Number of rounds of the run.
    pub rounds: u64,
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
        self.grads(assignment, |simulated| {
            let objective = simulated.map_or(&flipped, |member| &member.objective);
            learner.grads(assignment, simulated, objective.as_deref())
        })
    }

    /// The false projected gradients of an assignment. `measure` returns the true ones on the node's own minibatch (`None`) or on
    /// that of a simulated member.
    fn grads(
        &mut self,
        assignment: &Assignment,
        mut measure: impl FnMut(Option<&SimulatedMember>) -> Vec<f64>,
    ) -> Vec<f64> {
        if let Some(own) = &self.own {
            let honest = Vec::from_iter(self.simulated.iter().map(|node| measure(Some(node))));
            return own.forge(&honest, assignment.round);
        }
        let moment = Moment { round: assignment.round.0, rounds: self.rounds };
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
        mut measure: impl FnMut(Option<&SimulatedMember>) -> Vec<f64>,
    ) -> Vec<HonestValues> {
        let key = |slot: &Slot| (assignment.round, *slot);
        // A poisoned lock breaks no invariant: each value is inserted whole.
        let known: Option<Vec<HonestValues>> = {
            let crowds = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
            assignment.slots.iter().map(|slot| crowds.get(&key(slot)).copied()).collect()
        };
        if let Some(known) = known {
            return known;
        }
        let values: Vec<Vec<f64>> = self.simulated.iter().map(|node| measure(Some(node))).collect();
        let mut crowds = self.crowds.lock().unwrap_or_else(PoisonError::into_inner);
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
    use crate::fault::FaultKind;
    use crate::fault::value::Lie;
    use crate::subspace::projected_gradient::Gradient;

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
                rounds: 8,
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
        };
        let mut asked = Vec::new();
        let mut tell = |value_attack: &mut ValueAttack| {
            value_attack.grads(&assignment, |whose| {
                asked.push(whose.map(|node| node.id.0[0]));
                let first = whose.map_or(5.0, |node| f64::from(node.id.0[0]));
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
