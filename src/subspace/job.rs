//! What the protocol asks of the learner: gradients to measure, and updates to apply.

use std::sync::Arc;

use crate::base::id::{NodeId, Round, Slot};
use crate::model::objective::Objective;
use crate::run::manifest::Manifest;
use crate::spsa::update::PageChange;
use crate::subspace::black_box::Probes;
use crate::subspace::projected_gradient::Gradient;

/// Projected gradients to measure with one minibatch, at one state of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The round. It determines the directions and the minibatch.
    pub round: Round,
    /// The slots of the directions.
    pub slots: Arc<[Slot]>,
    /// The owner of the minibatch: this node, or the audited member.
    pub owner: NodeId,
    /// How that member measures its records. This determines which part of the minibatch is used.
    pub rows: Gradient,
    /// How this node measures the projected gradients.
    pub gradient: Gradient,
    /// The local steps along which projected gradients are measured. `None` if all of them are measured at one state.
    pub path: Option<LocalPath>,
    /// Where the pairs of a black box are, if its probes adapt.
    pub probes: Option<Probes>,
    /// With SPSA, the number of the minibatch's rows that are used, instead of the part in `rows`.
    pub spsa_rows: Option<u32>,
    /// The members among which the rows are dealt, if the owner draws only from [its part](crate::spsa::row_parts).
    pub row_holders: Option<Arc<[NodeId]>>,
}

/// Steps that a member takes alone, each on a minibatch of its own.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LocalPath {
    /// Number of steps.
    pub steps: u16,
    /// Learning rate.
    pub rate: f64,
}

// A rate is a number: NaN is never among them.
impl Eq for LocalPath {}

impl Assignment {
    /// A member's own slots, without local steps.
    pub fn new(round: Round, slots: Arc<[Slot]>, owner: NodeId, gradient: Gradient) -> Assignment {
        Assignment {
            round,
            slots,
            owner,
            rows: gradient,
            gradient,
            path: None,
            probes: None,
            spsa_rows: None,
            row_holders: None,
        }
    }

    /// The numbers of forward and backward passes that it takes.
    pub fn passes(&self, manifest: &Manifest) -> [u64; 2] {
        if manifest.is_black_box() {
            return [2 * self.slots.len() as u64, 0];
        }
        let steps = self.path.map_or(1, |path| path.steps.into());
        let steps = if self.gradient == Gradient::Backprop { steps } else { 1 };
        self.gradient.passes(self.slots.len()).map(|passes| passes * steps)
    }
}

/// How the trailing model moves to another round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trail {
    /// Whether the trailing model begins anew as a copy of the present model. Otherwise it goes on from its last state.
    pub anew: bool,
    /// The changes that are then applied to it.
    pub changes: Vec<PageChange>,
}

/// An honest node that a Byzantine member simulates.
pub struct SimulatedMember {
    /// The node.
    pub id: NodeId,
    /// The rows of its data; `None` means all.
    pub rows: Option<Arc<Vec<u32>>>,
    /// The model on its data, if these are not the Byzantine member's.
    pub objective: Option<Arc<dyn Objective>>,
}
