//! Projected gradients: what a record contains, and the two ways to measure it.
//!
//! A record is the projected gradient of a minibatch's loss `L` along a shared direction `d`, in nats per unit of parameter.
//! A node either [probes](crate::spsa::probe) it, or computes `d · ∇L(θ)` for all slots from one backward pass.
//!
//! Both give the same number, except for rounding and the curvature within ε. So both kinds of nodes work in one
//! run and can repeat each other's measurements. `L(θ)` belongs to one minibatch and one state, so all projected gradients
//! that share it are measured at that state.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::consensus::ledger::Tag;
use crate::spsa::probe::TWO_SIDED_MAX;

/// How a node measures projected gradients. Each signed segment contains it, because it decides how many rows of a minibatch are
/// used.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(rename_all = "kebab-case")]
pub enum Gradient {
    /// By forward passes alone. This needs only the memory of inference, and works with any loss.
    #[default]
    Probe,
    /// By a backward pass. This measures all slots at once, and needs memory for the activations.
    Backprop,
}

impl Gradient {
    /// The part of a round's minibatch that is used. A backward pass uses all of it. Probes use the first quarter,
    /// because each probe costs a pass.
    pub fn rows(self, minibatch: &[u32]) -> &[u32] {
        match self {
            Gradient::Backprop => minibatch,
            Gradient::Probe => &minibatch[..minibatch.len().div_ceil(4)],
        }
    }

    /// The numbers of forward and backward passes for `slots` slots of one minibatch.
    pub fn passes(self, slots: usize) -> [u64; 2] {
        match (self, slots) {
            (_, 0) => [0, 0],
            (Gradient::Backprop, _) => [1, 1],
            (Gradient::Probe, 1..=TWO_SIDED_MAX) => [2 * slots as u64, 0],
            (Gradient::Probe, _) => [slots as u64 + 1, 0],
        }
    }
}

impl From<Gradient> for Tag {
    fn from(gradient: Gradient) -> Tag {
        Tag(gradient == Gradient::Backprop)
    }
}

impl From<Tag> for Gradient {
    fn from(tag: Tag) -> Gradient {
        if tag.0 { Gradient::Backprop } else { Gradient::Probe }
    }
}

crate::base::named!(Gradient, "gradient");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_use_a_quarter_of_the_minibatch_and_at_least_a_row() {
        let rows: Vec<u32> = (0..9).collect();
        assert_eq!(Gradient::Backprop.rows(&rows).len(), 9);
        assert_eq!(Gradient::Probe.rows(&rows), [0, 1, 2]);
        assert_eq!(Gradient::Probe.rows(&rows[..1]), [0]);
    }

    #[test]
    fn passes_by_hand() {
        assert_eq!([0, 1, 2, 3, 8].map(|n| Gradient::Probe.passes(n)[0]), [0, 2, 4, 4, 9]);
        assert_eq!(Gradient::Backprop.passes(4096), [1, 1]);
    }

    #[test]
    fn names_read_back() {
        for gradient in [Gradient::Probe, Gradient::Backprop] {
            assert_eq!(gradient.to_string().parse(), Ok(gradient));
        }
        assert!("auto".parse::<Gradient>().is_err());
    }
}
