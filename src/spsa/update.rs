//! The update: what a round adds to the model along each of its directions.
//!
//! ```text
//! c_k = −η · clip(v_k / rms, ±3) / covered,      rms = median|v| / 0.6745
//! ```
//!
//! `v_k` is the aggregated value of slot `k`, and `covered` is the number of slots that have one. So
//! a round moves the model by the learning rate `η` along the measured gradient, whatever the scale
//! of the loss. *Just One Byte* divides by the square root of the number of scalars instead, so its
//! step grows with the number of machines.

use std::sync::Arc;

use crate::base::id::Round;
use crate::model::direction::{Basis, PAGE_SLOTS};
use crate::model::params::{COEFFICIENT_LOG2, Update, coefficient};
use crate::run::manifest::Manifest;

/// No value counts for more than this many robust deviations of its round.
pub(crate) const CLIP: f64 = 3.0;

/// About the number of directions in which the loss is clearly curved. It is fitted to small networks.
const EFFECTIVE_RANK: f64 = 200.0;

/// A model with fewer parameters is tiny. In larger ones, a higher rate made the defense leave out honest members with few rows.
const TINY_PARAMETERS: u64 = 100;

/// The factor by which an automatic learning rate is lowered in rounds with this number of slots.
///
/// An update from few slots is mostly noise, which raises the loss wherever it is curved. The form
/// is that of MeZO's descent rate (Malladi et al. 2023, theorem 1). Runs with costly probes go
/// without it: they are so short that a slower start loses more than the noise does.
///
/// A loss is curved in at most as many directions as it has parameters, so a tiny model has their number as its rank.
pub(crate) fn damping(manifest: &Manifest, slots: usize) -> f64 {
    let rank = match manifest.subspace.parameters {
        parameters @ 1..TINY_PARAMETERS => parameters as f64,
        _ => EFFECTIVE_RANK,
    };
    slots as f64 / (slots as f64 + rank)
}

/// What a closed round adds to the model, and how its origins were weighted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoundUpdate {
    /// Coefficients by page and slot, in units of 2⁻⁴⁰; no pages where nothing was measured.
    pub pages: Vec<Arc<[i64]>>,
    /// Weight of every origin, by roster position.
    pub weights: Vec<f64>,
    /// How much every origin agrees with the others, from −1 to 1; empty where the rule compares
    /// no origins. The digest chain does not cover it.
    pub trust: Vec<f64>,
    /// The number of origins that may have lied.
    pub faulty: usize,
}

impl RoundUpdate {
    /// Number of coefficients that are not zero, and the mean square of what they add to a parameter. Directions of
    /// signs are nearly orthogonal, so the squares add up. `pages` of them share the parameters.
    pub fn length(&self, pages: u32) -> (usize, f64) {
        let unit = 2f64.powi(COEFFICIENT_LOG2);
        let coefficients =
            self.pages.iter().flat_map(|page| page.iter()).filter(|coefficient| **coefficient != 0);
        let (slots, sum) = coefficients.fold((0, 0.0), |(slots, sum), &coefficient| {
            (slots + 1, sum + (coefficient as f64 * unit).powi(2))
        });
        (slots, sum / f64::from(pages))
    }

    /// Appends the bytes that the digest chain covers.
    pub fn write_digest_bytes(&self, to: &mut Vec<u8>) {
        for page in &self.pages {
            let bytes: Vec<[u8; 8]> = page.iter().map(|value| value.to_le_bytes()).collect();
            to.extend_from_slice(bytes.as_flattened());
        }
    }
}

/// A change of the coefficients of a page's directions. For a model of [doubles](crate::model::params::doubles), the
/// "coefficients" are the differences of its words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageChange {
    /// The round that the page belongs to.
    pub round: Round,
    /// The page's number.
    pub page: u32,
    /// The coefficients so far, by slot in units of 2⁻⁴⁰. Missing ones are zero.
    pub from: Arc<[i64]>,
    /// The coefficients from now on.
    pub to: Arc<[i64]>,
}

impl PageChange {
    /// This change as an update of a model's state.
    pub fn update(&self, basis: &Basis) -> Update {
        let page = basis.page(self.round, self.page);
        Update { page, from: Arc::clone(&self.from), to: Arc::clone(&self.to) }
    }

    /// The change that undoes this one.
    pub fn inverse(&self) -> PageChange {
        PageChange { from: Arc::clone(&self.to), to: Arc::clone(&self.from), ..*self }
    }
}

/// The coefficients of a round whose slots have these aggregated values.
pub fn normalized(averages: &[Option<f64>], learning_rate: f64) -> Vec<Arc<[i64]>> {
    let covered = averages.iter().flatten().count() as f64;
    pages(averages, |average, rms| -learning_rate * (average / rms).clamp(-CLIP, CLIP) / covered)
}

/// The coefficients that `rule` gives for each slot's value and the robust deviation of all values.
/// There are no pages if all values are zero.
pub(crate) fn pages(averages: &[Option<f64>], rule: impl Fn(f64, f64) -> f64) -> Vec<Arc<[i64]>> {
    let Some(rms) = robust_rms(averages) else { return Vec::new() };
    let of_slot = |average: &Option<f64>| average.map_or(0, |value| coefficient(rule(value, rms)));
    averages.chunks(PAGE_SLOTS).map(|page| page.iter().map(of_slot).collect()).collect()
}

/// median|v| / 0.6745, the standard deviation of a normal distribution with that median. If the median is zero, the
/// mean magnitude. `None` if all values are zero.
fn robust_rms(averages: &[Option<f64>]) -> Option<f64> {
    let mut magnitudes: Vec<f64> = averages.iter().flatten().map(|v| v.abs()).collect();
    if magnitudes.is_empty() {
        return None;
    }
    let sum: f64 = magnitudes.iter().sum();
    let mean = sum / magnitudes.len() as f64;
    let middle = magnitudes.len() / 2;
    let (_, median, _) = magnitudes.select_nth_unstable_by_key(middle, |value| value.to_bits());
    let rms = if *median > 0.0 { *median / 0.6745 } else { mean };
    (rms > 0.0).then_some(rms)
}
