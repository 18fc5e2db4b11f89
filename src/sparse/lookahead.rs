//! A record also carries the steps that its member is about to take.
//!
//! The others hear of a step only some steps later. With momentum, a member's next steps resemble
//! its last ones, so it can send them early:
//!
//! ```text
//! record   ← top-1 of (residual + lead · pseudo-gradient)
//! residual ← residual − record                so the member owes what it has sent ahead
//! ```
//!
//! `lead` covers the record's delay, but only as far as successive pseudo-gradients resemble each
//! other. The residual corrects what was wrong. Nobody else has to know about this, and it needs
//! nothing from the script.

use std::collections::BTreeMap;

use ndarray::ArrayView1;

use super::fragment::Fragment;

/// Pseudo-gradients are compared in about this number of parameters.
const SAMPLE_LEN: usize = 2048;

/// The weight of the newest cosine in the resemblance.
const FADING: f32 = 0.25;

/// What a member knows about its next steps.
#[derive(Debug, Default)]
pub(super) struct Lookahead {
    /// The pseudo-gradient of the present cut, while it is collected.
    collected: Option<Vec<f32>>,
    /// A sample of the last pseudo-gradient of each fragment.
    samples: BTreeMap<Fragment, Vec<f32>>,
    /// The mean cosine between successive pseudo-gradients of a fragment.
    resemblance: f32,
}

impl Lookahead {
    /// Begins a cut of this number of parameters. With `None`, its record does not look ahead.
    pub(super) fn begin(&mut self, len: Option<usize>) {
        self.collected = len.map(Vec::with_capacity);
    }

    /// Takes the next piece of the cut's pseudo-gradient.
    pub(super) fn collect(&mut self, piece: &[f32]) {
        if let Some(collected) = &mut self.collected {
            collected.extend_from_slice(piece);
        }
    }

    /// Ends the cut, and returns what its record sends ahead. That is empty if there is nothing.
    ///
    /// `delay` is the record's delay, as a part of the steps in the pseudo-gradient. `caution`
    /// multiplies the resemblance.
    pub(super) fn end(&mut self, fragment: Fragment, delay: f32, caution: f32) -> Vec<f32> {
        let Some(mut steps) = self.collected.take() else { return Vec::new() };
        let stride = (steps.len() / SAMPLE_LEN) | 1;
        let sample = Vec::from_iter(steps.iter().copied().step_by(stride));
        self.samples.retain(|known, _| {
            known.count() == fragment.count() && known.frozen == fragment.frozen
        });
        let last = self.samples.insert(fragment, sample.clone());
        if let Some(cosine) = last.and_then(|last| cosine(&last, &sample)) {
            self.resemblance += FADING * (cosine - self.resemblance);
        }
        let lead = delay.min(caution * self.resemblance);
        if lead <= 0.0 {
            return Vec::new();
        }
        for step in &mut steps {
            *step *= lead;
        }
        steps
    }
}

fn cosine(a: &[f32], b: &[f32]) -> Option<f32> {
    let [a, b] = [a, b].map(ArrayView1::from);
    let cosine = a.dot(&b) / (a.dot(&a).sqrt() * b.dot(&b).sqrt());
    cosine.is_finite().then_some(cosine)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sparse::codec::tests::noise;

    /// The lead after 40 cuts with these pseudo-gradients.
    fn lead(delay: f32, steps: impl Fn(u64) -> Vec<f32>) -> f32 {
        let (mut lookahead, mut lead) = (Lookahead::default(), 0.0);
        for cut in 0..40 {
            let steps = steps(cut);
            lookahead.begin(Some(steps.len()));
            lookahead.collect(&steps);
            let ahead = lookahead.end(Fragment::WHOLE.next(2), delay, 0.75);
            lead = ahead.first().map_or(0.0, |ahead| ahead / steps[0]);
        }
        lead
    }

    #[test]
    fn a_record_leads_by_its_delay_only_while_steps_resemble_each_other() {
        let steady = |_| noise(10_000, 1);
        assert!((lead(0.5, steady) - 0.5).abs() < 1e-6 && (lead(9.0, steady) - 0.75).abs() < 1e-3);
        assert!(lead(0.5, |cut| noise(10_000, cut)) < 0.03);
        let swinging = |cut| vec![if cut % 2 == 0 { 1.0 } else { -1.0 }; 100];
        assert_eq!(lead(0.5, swinging), 0.0);
    }
}
