//! Outer momentum, in runs with local steps. It has no state: a round's update grows while the next rounds close.

use bincode::{Decode, Encode};

/// How an update grows.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct OuterMomentum {
    /// The part of the last growth that is added again in the next round.
    pub factor: f64,
    /// Number of rounds after its own in which an update still grows.
    pub rounds: u8,
}

impl OuterMomentum {
    /// The momentum of runs with local steps. What is left after its rounds is below 1 %.
    ///
    /// Measured with ten nodes, MNIST and 22 rounds: 0.6 gives 95.2 % instead of 94.4 %. With 0.8
    /// it is 94.7 %.
    pub const USUAL: OuterMomentum = OuterMomentum { factor: 0.6, rounds: 8 };

    /// How far it carries an update in the end.
    pub fn carried(self) -> f64 {
        1.0 / (1.0 - self.factor)
    }

    /// The number of the last closed rounds whose updates still grow.
    pub fn growing(self) -> u64 {
        u64::from(self.rounds) + 1
    }

    /// The multiple of a round's update that the model contains, by the number of rounds that
    /// closed after it.
    pub fn multiple(self, age: u64) -> f64 {
        (0..=age.min(self.rounds.into())).fold(1.0, |sum, _| 1.0 + self.factor * sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_grows_to_what_momentum_adds_up_to() {
        let momentum = OuterMomentum::USUAL;
        assert!((momentum.multiple(0) - 1.6).abs() < 1e-12);
        assert!((momentum.multiple(1) - 1.96).abs() < 1e-12);
        assert!((momentum.multiple(8) / momentum.carried() - 1.0).abs() < 0.01);
        assert_eq!(momentum.multiple(8), momentum.multiple(1000));
    }
}
