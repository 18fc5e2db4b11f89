//! Notices that the agreed model does not fit a script's rows, as when members number their classes differently.
//!
//! Now and then, a step of the script begins at the agreed model. The loss of such a *probe* is compared with those of its other steps.

use std::collections::VecDeque;

use super::Steps;

/// A probe is high if it exceeds three quarters of this number of the script's last losses.
const OWN_LOSSES: usize = 32;

/// It must also exceed their median by this part of that, and by this part of the first loss.
const EXCESS: f64 = 0.25;
const EXCESS_OF_FIRST: f64 = 0.12;

/// The user is told if this number of the last eight probes were high.
const HIGH_PROBES: u32 = 6;

#[derive(Default)]
pub(super) struct Conflict {
    first: Option<f64>,
    own: VecDeque<f64>,
    /// A bit for each of the last probes, which is set if it was high.
    high: u8,
    is_told: bool,
}

impl Conflict {
    /// Takes the losses of a round. Returns whether the user is to be told now.
    pub(super) fn is_news(&mut self, taken: &Steps) -> bool {
        self.own.extend(taken.losses.iter().flatten());
        self.first = self.first.or(self.own.front().copied());
        self.own.drain(..self.own.len().saturating_sub(OWN_LOSSES));
        let Some(first) = self.first.filter(|_| self.own.len() == OWN_LOSSES) else { return false };
        for probe in taken.agreed.iter().flatten() {
            let mut own = Vec::from(self.own.clone());
            own.sort_by(f64::total_cmp);
            let (median, quartile) = (own[OWN_LOSSES / 2], own[OWN_LOSSES * 3 / 4]);
            let excess = (EXCESS * median.abs()).max(EXCESS_OF_FIRST * first.abs());
            self.high = self.high << 1 | u8::from(*probe > quartile.max(median + excess));
        }
        self.high.count_ones() >= HIGH_PROBES && !std::mem::replace(&mut self.is_told, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    /// In how many of 100 runs the user is told. Losses fall from 2 to `own`, and are means of `rows` rows.
    fn told(own: f64, agreed: f64, rows: u32) -> usize {
        let is_told = |seed: &u64| {
            let mut rng = KeyedRng::from_seed("probes", *seed, 0);
            let mut loss = |mean: f64| {
                let sum: f64 = (0..rows).map(|_| -(1.0 - rng.unit_f64()).ln()).sum();
                Some(mean * sum / f64::from(rows))
            };
            let mut conflict = Conflict { first: Some(2.0), ..Conflict::default() };
            (0..30).any(|_| {
                let losses = (0..16).map(|_| loss(own)).collect();
                conflict.is_news(&Steps { losses, agreed: vec![loss(agreed)], ..Steps::default() })
            })
        };
        (0..100).filter(is_told).count()
    }

    #[test]
    fn a_lasting_excess_is_told_and_noise_hardly_ever() {
        assert!(told(1.0, 1.5, 16) >= 95);
        assert_eq!([told(1.0, 1.0, 16), told(0.02, 0.1, 16)], [0, 0]);
        assert!(told(1.0, 1.0, 1) <= 10);
    }
}
