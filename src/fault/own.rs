//! An attack that a user has written, and what it knows.

use crate::base::id::Round;
use crate::model::params::State;
use crate::protocol::Protocol;
use crate::run::manifest::Manifest;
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
    /// The run's length, and the liar's weight.
    pub sight: Sight,
    /// A number for the direction or the parameter of each column. Equal numbers mean the same one,
    /// in all rounds and at all liars.
    pub columns: &'a [u64],
    /// The liar's model and the directions of the columns. The sparse method has no directions.
    pub model: Option<(&'a State, Directions<'a>)>,
}

/// What a liar sees of the run, before it measures.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// The number of rounds that the run is to have. With a time limit, that changes.
    pub rounds: u64,
    /// The weight of the liar's last closed record, as a part of the median member's, and at most 1.
    pub weight: f64,
}

impl Sight {
    /// That before the first round.
    pub fn first(manifest: &Manifest) -> Sight {
        Sight { rounds: manifest.planned_rounds(), weight: 1.0 }
    }

    /// That of this node now.
    pub fn of(protocol: &Protocol) -> Sight {
        let manifest = protocol.manifest();
        let known = protocol.state().rounds(manifest);
        let is_timed = known < manifest.rounds_total() && manifest.time_limit_ms > 0;
        let rounds = if is_timed { known } else { manifest.planned_rounds() };
        Sight { rounds, weight: own_weight(protocol) }
    }
}

/// A node that has sent no record lately has the weight 1.
fn own_weight(protocol: &Protocol) -> f64 {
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
