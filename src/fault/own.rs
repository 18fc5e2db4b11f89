//! An attack that a user has written, and what it knows.

use crate::base::id::Round;
use crate::model::params::State;
use crate::spsa::probe::Directions;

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
    /// A number for the direction or the parameter of each column. Equal numbers mean the same one,
    /// in all rounds and at all liars.
    pub columns: &'a [u64],
    /// The liar's model and the directions of the columns. The sparse method has no directions.
    pub model: Option<(&'a State, Directions<'a>)>,
}
