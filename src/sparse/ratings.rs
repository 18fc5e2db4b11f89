//! How a member rates the records of the last round: by their cosines with its own residual.
//!
//! A record has only a part of a residual, so two records share few parameters. A rating also sees lies about the others.

use super::update::SENDERS_MAX;

/// A member's cosines with the records of a round, by sender, in 1/127. −128 stands for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ratings(pub [i8; SENDERS_MAX]);

impl Default for Ratings {
    fn default() -> Ratings {
        Ratings([i8::MIN; SENDERS_MAX])
    }
}

impl Ratings {
    /// The ratings with these cosines.
    pub fn new(mut cosines: impl Iterator<Item = Option<f64>>) -> Ratings {
        let rating = |cosine: f64| (127.0 * cosine.clamp(-1.0, 1.0)).round() as i8;
        Ratings(std::array::from_fn(|_| cosines.next().flatten().map_or(i8::MIN, rating)))
    }

    /// The cosine with one sender's record, divided by that with the member's `own`. A record has only a part of its residual, so this
    /// estimates the cosine between both residuals.
    pub fn relative(&self, sender: usize, own: usize) -> Option<f64> {
        let (rating, own) = (*self.0.get(sender)?, *self.0.get(own)?);
        (rating != i8::MIN && own > 0)
            .then(|| (f64::from(rating) / f64::from(own)).clamp(-1.0, 1.0))
    }

    /// The median of some members' cosines with one sender. `None` if `faulty` of them could have chosen it.
    pub fn median(all: impl Iterator<Item = Ratings>, sender: usize, faulty: usize) -> Option<f64> {
        let mut known: Vec<i8> = all
            .filter_map(|ratings| ratings.0.get(sender).copied())
            .filter(|rating| *rating != i8::MIN)
            .collect();
        known.sort_unstable();
        (known.len() > 2 * faulty).then(|| f64::from(known[known.len() / 2]) / 127.0)
    }
}
