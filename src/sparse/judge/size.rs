//! The second principle: a record is clipped to the norm that the references lead to expect of its steps.
//!
//! Noise grows with the root of the steps, and progress with their number. So a fast member earns an *allowance* for progress. A record that is many times
//! as long as noise would be is an *accident*, such as a wrong learning rate, and is left out.

use super::{Claim, Memory, Round, Ruling, STRIKES_MAX, nth_largest};
use crate::aggregation::quorum::References;
use crate::base::id::Origin;
use crate::sparse::finding::Finding;
use crate::sparse::update::Weight;

/// The sizes of a round's records.
pub(super) struct Sizes<'a> {
    pub(super) round: &'a Round<'a>,
    pub(super) references: &'a References,
    pub(super) memory: &'a [Memory],
}

impl Sizes<'_> {
    /// Whether a member's record is an accident. At the end of a schedule, a small lag makes norms differ by any factor. So it must also
    /// exceed all that the references have sent.
    pub(super) fn is_long(&self, origin: Origin) -> bool {
        let (fit, norm) = (self.round.fit, self.round.norm(origin));
        let noise = self.expected(self.steps(origin), f64::MAX, f64::sqrt);
        (noise > 0.0 && norm > fit.long_norm * noise && norm > self.median(|by| self.peak(by)))
            || (self.is_suspect(origin)
                && norm > fit.accident_norm * noise
                && self.memory[origin.index()].finding == Some(Finding::Long))
    }

    /// Whether the only reference would be an accident, if a member's record set the bounds.
    pub(super) fn is_short(&self, origin: Origin) -> bool {
        let least = self.expected(self.steps(origin), f64::MAX, |ratio| ratio.min(1.0));
        let was_short = self.memory[origin.index()].finding == Some(Finding::Disagrees);
        self.references.origins.len() == 1
            && self.round.fit.long_norm * self.round.norm(origin) < least
            && (was_short || self.peak(origin) < least)
    }

    /// Whether a script leads the run, or is far behind it and has sent too little to be named for it.
    pub(super) fn is_excused(&self, origin: Origin) -> bool {
        let round = self.round;
        let longest = nth_largest(self.references.origins.iter().map(|by| round.norm(*by)), 0);
        let Claim { is_off_schedule, leads, .. } = *round.claim(origin);
        leads || (is_off_schedule && round.norm(origin) < round.fit.whole_norm * longest)
    }

    /// Whether a member's buffers are far from those of at least half of the references.
    pub(super) fn has_far_buffers(&self, origin: Origin) -> bool {
        let (round, all) = (self.round, &self.references.origins);
        let is_far = |by: &&Origin| {
            let records = round.claim(origin).record.zip(round.claim(**by).record);
            records.is_some_and(|(a, b)| round.products.far_buffers[a][b] > round.fit.far_buffers)
        };
        match round.fragment.is_last() {
            true => 2 * all.iter().filter(is_far).count() >= all.len(),
            false => self.memory[origin.index()].finding == Some(Finding::Buffers),
        }
    }

    /// Gives these members their weights. Returns the steps that a whole member has taken.
    pub(super) fn weigh(&self, members: &mut [Ruling]) -> u16 {
        let (round, References { origins, faulty, .. }) = (self.round, self.references);
        let counts = |own: &Ruling| {
            !own.finding.is_some_and(Finding::leaves_out)
                && round.norm(own.origin).min(self.median(|by| round.norm(by))) > 0.0
        };
        // Liars must not make the others look slow.
        let sets_pace = |own: &&Ruling| match round.duty.faulty() {
            0 => !own.finding.is_some_and(Finding::leaves_out),
            _ => origins.contains(&own.origin),
        };
        let steps = members.iter().filter(sets_pace).map(|own| self.steps(own.origin));
        let whole = nth_largest(steps, *faulty).max(1.0);
        // Beside voters that stand in for all, liars get at most a third of the weight.
        let (voters, others): (Vec<&Ruling>, Vec<_>) =
            members.iter().filter(|own| counts(own)).partition(|own| origins.contains(&own.origin));
        let excess = (3 * round.duty.faulty().min(others.len())).saturating_sub(others.len());
        let voters: f64 = voters.iter().map(|own| self.part(own.origin, whole)).sum();
        let others_scale = if excess > 0 { (voters / excess as f64).min(1.0) } else { 1.0 };
        for own in members {
            let (clip, is_reference) =
                (self.clip(own.origin, whole), origins.contains(&own.origin));
            let scale = if is_reference { 1.0 } else { others_scale };
            own.weight = match counts(own) {
                true => Some(Weight::new(scale * clip, scale * self.part(own.origin, whole))),
                false => is_reference.then_some(Weight { clip: clip as f32, share: 0 }),
            };
        }
        whole as u16
    }

    /// What is known of a member after this ruling, in a round whose whole members have taken `whole` steps.
    pub(super) fn remember(&self, own: &Ruling, whole: u16) -> Memory {
        let (before, norm) = (self.memory[own.origin.index()], self.round.norm(own.origin));
        if own.finding == Some(Finding::Long) {
            return Memory {
                accidents: before.accidents.saturating_add(1),
                allowance: 0.0,
                ..before
            };
        }
        let noise = self.expected(self.steps(own.origin), whole.into(), f64::sqrt);
        let counted = norm * self.clip(own.origin, whole.into());
        let allowance =
            if noise > 0.0 && !self.is_suspect(own.origin) { counted / noise } else { 0.0 };
        let size = norm / (self.round.parameters as f64).sqrt();
        Memory { peak: before.peak.max(size as f32), allowance: allowance as f32, ..before }
    }

    /// The factor of a member's record. It gets no allowance for more than `whole` steps.
    fn clip(&self, origin: Origin, whole: f64) -> f64 {
        let (round, fit, steps) = (self.round, self.round.fit, self.steps(origin));
        let leeway = if round.duty.faulty() > 0 { fit.median_clip } else { fit.accident_norm };
        let progress = leeway * self.expected(steps, whole, |ratio| ratio.max(ratio.sqrt()));
        // The allowance grows slowly, or a fast member's accident would count in full.
        let allowance = fit.accident_norm * f64::from(self.memory[origin.index()].allowance);
        let limit = progress.min(leeway.max(allowance) * self.expected(steps, whole, f64::sqrt));
        if round.norm(origin) > limit { limit / round.norm(origin) } else { 1.0 }
    }

    /// The part of a member that a record stands for. A slow member or a tiny record must not dilute the others.
    fn part(&self, origin: Origin, whole: f64) -> f64 {
        let least = self.round.fit.whole_norm * self.expected(whole, whole, f64::sqrt);
        (self.steps(origin) / whole).min(1.0).min(self.round.norm(origin) / least)
    }

    /// A script that has diverged has small gradients, so its records shrink again. They are no better for that.
    fn is_suspect(&self, origin: Origin) -> bool {
        self.memory[origin.index()].accidents >= STRIKES_MAX
    }

    /// The steps that a member's record stands for.
    fn steps(&self, origin: Origin) -> f64 {
        let most = if self.is_suspect(origin) { self.round.planned_steps.max(1) } else { u16::MAX };
        self.round.claim(origin).steps.min(most).into()
    }

    /// The largest norm that a member has had, in a fragment like this round's.
    fn peak(&self, origin: Origin) -> f64 {
        let before = f64::from(self.memory[origin.index()].peak);
        self.round.norm(origin).max(before * (self.round.parameters as f64).sqrt())
    }

    /// The expected norm of `steps` steps: the references' norms, scaled by `growth` of the ratio of steps. No record stands for
    /// more than `most` steps.
    fn expected(&self, steps: f64, most: f64, growth: fn(f64) -> f64) -> f64 {
        self.median(|by| self.round.norm(by) * growth(steps.min(most) / self.steps(by).min(most)))
    }

    /// The median of a number over the references. Of two in the middle, it is the lower one.
    fn median(&self, number: impl Fn(Origin) -> f64) -> f64 {
        let all = &self.references.origins;
        nth_largest(all.iter().copied().map(number), all.len() / 2)
    }
}
