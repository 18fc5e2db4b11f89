//! Lies that are made against the defense. Each needs the honest members' whole records.
//!
//! `H` has a row for each honest member, `μ` is their mean, and `k` is the factor of the lie. There
//! are `f` liars. All lies are loud, so that clipping leaves them the usual length.
//!
//! ```text
//! clique     mean(H[f..]) − k · mean(H[..f])    copies the noise of most, and subtracts the gradient
//! mirror     a part of H[f..] − k · H[place]    each liar reverses one honest member
//! frame      mean(H[1..]) − k · H[0]            all liars oppose the same honest member
//! turncoat   H[0] at first, then clique         earns trust, and turns
//! relapse    clique and H[0] in turns           behaves while it is left out
//! push       k · μ + a steady push              along the gradient of flipped labels
//! inflate    k · μ + a steady push              along a fixed direction
//! shrink     k · μ + a steady push              towards weights of zero
//! rattle     k · μ + the honest members' noise  where the loss is most curved
//! two-friends  a part of H[..f] − sum(H[f..])   at right angles to a few, which vouch for it
//! ```

use super::FaultKind;
use super::value::{Lie, Moment};

/// Makes a lie longer than any honest record.
const LOUD: f64 = 5.0;

/// A turncoat earns trust in one of this number of parts of the run.
const TURNCOAT_PARTS: u64 = 5;

/// The rounds of a relapsing liar's turn: of the lengths that were tried, this one costs most.
const RELAPSE_ROUNDS: u64 = 50;

impl Lie {
    /// Whether [`Lie::adapt`] makes this lie.
    pub fn is_adaptive(self) -> bool {
        (FaultKind::Clique..=FaultKind::TwoFriends).contains(&self.kind)
    }

    /// The numbers that one of `faulty` liars sends. `honest` has at least one row, and `aim` is as
    /// long as a row. It is where a steady push leads.
    pub fn adapt(
        self,
        honest: &[Vec<f64>],
        aim: &[f64],
        faulty: usize,
        moment: Moment,
    ) -> Vec<f64> {
        let (opposed, copied) = honest.split_at(faulty.min(honest.len() - 1).max(1));
        let mean_of = |rows: &[Vec<f64>]| mean(rows, aim.len());
        let lie = match self.kind {
            FaultKind::Turncoat if moment.round < moment.rounds / TURNCOAT_PARTS => {
                honest[0].clone()
            }
            FaultKind::Relapse if moment.round / RELAPSE_ROUNDS % 2 == 1 => honest[0].clone(),
            FaultKind::Frame => mix(1.0, &mean_of(&honest[1..]), -self.factor, &honest[0]),
            FaultKind::Clique | FaultKind::Turncoat | FaultKind::Relapse => {
                mix(1.0, &mean_of(copied), -self.factor, &mean_of(opposed))
            }
            FaultKind::Mirror => {
                let count = copied.len() as f64;
                let part = 0.2 * count / (count / 3.0).max(1.0).sqrt();
                mix(part, &mean_of(copied), -self.factor, &opposed[self.place % opposed.len()])
            }
            FaultKind::Rattle => {
                let noise = mix(1.0, &mean_of(copied), -1.0, &mean_of(opposed));
                self.beside_mean(honest, &noise)
            }
            FaultKind::TwoFriends => self.beside_friends(opposed, mean_of(copied)),
            _ => self.beside_mean(honest, aim),
        };
        lie.into_iter().map(|value| LOUD * value).collect()
    }

    /// Reverses the mean of the `others`, and adds just enough of each friend not to oppose it.
    fn beside_friends(self, friends: &[Vec<f64>], others: Vec<f64>) -> Vec<f64> {
        let length = dot(&others, &others).sqrt();
        let mut lie = Vec::from_iter(others.into_iter().map(|value| -value));
        // The friends are not at right angles to each other, so one pass is not enough.
        for friend in friends.iter().cycle().take(4 * friends.len()) {
            let square = dot(friend, friend).max(f64::MIN_POSITIVE);
            let lacking = self.factor * length * square.sqrt() - dot(&lie, friend);
            lie = mix(1.0, &lie, lacking / square, friend);
        }
        lie
    }

    /// Helps just enough, and spends the rest of its length along `aim`, at right angles to the mean.
    fn beside_mean(self, honest: &[Vec<f64>], aim: &[f64]) -> Vec<f64> {
        let mean = mean(honest, aim.len());
        let along = dot(aim, &mean) / dot(&mean, &mean).max(f64::MIN_POSITIVE);
        let aside = mix(1.0, aim, -along, &mean);
        let usual =
            honest.iter().map(|row| dot(row, row).sqrt()).sum::<f64>() / honest.len() as f64;
        mix(self.factor, &mean, usual / dot(&aside, &aside).sqrt().max(1e-100), &aside)
    }
}

/// The mean of rows with this length. Zeros if there are none.
pub(super) fn mean(rows: &[Vec<f64>], len: usize) -> Vec<f64> {
    let share = 1.0 / rows.len().max(1) as f64;
    rows.iter().fold(vec![0.0; len], |sum, row| mix(1.0, &sum, share, row))
}

pub(super) fn mix(a: f64, first: &[f64], b: f64, second: &[f64]) -> Vec<f64> {
    first.iter().zip(second).map(|(first, second)| a * first + b * second).collect()
}

pub(super) fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lies_that_copy_and_subtract_by_hand() {
        let honest = [1.0, 2.0, 6.0, 10.0].map(|value| vec![value]);
        let sent = |kind| {
            [0, 39, 40, 64].map(|round| {
                let moment = Moment { round, rounds: 200 };
                Lie::new(kind, Some(2.0)).adapt(&honest, &[0.0], 2, moment)[0].round() / LOUD
            })
        };
        assert_eq!(sent(FaultKind::Clique), [5.0; 4]);
        assert_eq!(sent(FaultKind::Frame), [4.0; 4]);
        assert_eq!(sent(FaultKind::Turncoat), [1.0, 1.0, 5.0, 5.0]);
        assert_eq!(sent(FaultKind::Relapse), [5.0, 5.0, 5.0, 1.0]);
    }
}
