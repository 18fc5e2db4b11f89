//! An attack that a user has written, and what it knows.

use crate::base::id::Round;
use crate::model::params::State;
use crate::protocol::Protocol;
use crate::spsa::median;
use crate::spsa::probe::Directions;

/// A liar looks for a record of its own in this number of closed rounds.
const ROUNDS_BACK: u64 = 8;

/// An attack that a user has written.
pub trait OwnAttack: Send + Sync {
    /// The numbers that a liar sends in a round. Each row of `honest` has what one honest member
    /// would send in its place, and the result is as long as a row.
    fn forge(&self, honest: &[Vec<f64>], known: &Knowledge<'_>) -> Vec<f64>;
}

/// What every member knows in a round.
pub struct Knowledge<'a> {
    /// The round.
    pub round: Round,
    /// The number of rounds that the run is to have.
    pub rounds: u64,
    /// The liar's [`own_weight`].
    pub weight: f64,
    /// A number for the direction or the parameter of each column. Equal numbers mean the same one,
    /// in all rounds and at all liars.
    pub columns: &'a [u64],
    /// The liar's model and the directions of the columns. The sparse method has no directions.
    pub model: Option<(&'a State, Directions<'a>)>,
}

/// The weight of a node's last closed record, as a part of the median member's, and at most 1.
/// It is 1 if the node has sent none lately.
pub fn own_weight(protocol: &Protocol) -> f64 {
    let Some(me) = protocol.state().roster().origin(&protocol.id()) else { return 1.0 };
    let closed = protocol.training().round().0;
    for round in (closed.saturating_sub(ROUNDS_BACK)..closed).rev() {
        let Some(counted) = protocol.weights(Round(round)) else { continue };
        if counted.left_out.iter().any(|(origin, _)| *origin == me) {
            return 0.0;
        }
        let own = counted.weights.get(me.index()).copied().unwrap_or(0.0);
        if own > 0.0 {
            let usual = median(counted.weights.iter().copied().filter(|weight| *weight > 0.0));
            return (own / usual).min(1.0);
        }
    }
    1.0
}
