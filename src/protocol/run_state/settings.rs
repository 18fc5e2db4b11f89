//! The settings of a height: its active members, the learning rate, and what the method adds.
//!
//! They follow from the height before last and all heights before it. By then, these are certified at every node.

use super::state::RunState;
use crate::base::id::{Height, Origin};
use crate::protocol::agreed::height::{HeightOutcome, HeightSettings};
use crate::protocol::rules::Rules;
use crate::run::manifest::Manifest;

impl RunState {
    /// The settings of a height, once the height before last is certified.
    pub(in crate::protocol) fn settings(
        &self,
        rules: &Rules,
        height: u64,
    ) -> Option<HeightSettings> {
        let manifest = &rules.manifest;
        let is_known = height < 2 || self.before_last(height).is_some();
        if height >= self.heights(manifest) || self.roster.is_empty() || !is_known {
            return None;
        }
        let active = self.active_at(height);
        Some(HeightSettings {
            height,
            roster_len: self.roster.len_at(Height(height)),
            method: rules.method.settings(manifest, self, height, &active),
            active,
            learning_rate: self.learning_rate(manifest, height),
            limits: rules.shape.limits,
        })
    }

    /// The outcome from which the settings of a height follow. The first two heights have none.
    pub(in crate::protocol) fn before_last(&self, height: u64) -> Option<&HeightOutcome> {
        self.outcome(height.checked_sub(2)?)
    }

    /// Whether a place has a member at a height.
    pub(in crate::protocol) fn has_member(&self, place: Origin, settings: &HeightSettings) -> bool {
        place.index() < settings.roster_len
            && !self.roster.is_vacant(place, Height(settings.height))
    }

    /// The members that are expected to work at a height. Others have sent no records for a while.
    fn active_at(&self, height: u64) -> Vec<Origin> {
        let all = || (0..self.roster.len_at(Height(height)) as u16).map(Origin);
        let Some(before) = self.before_last(height) else {
            return all().collect();
        };
        let is_new = |origin: &Origin| {
            self.roster.from(*origin).is_some_and(|from| from.0 + 1 >= height && from.0 > 0)
        };
        // Equivocators of height − 1 are not left out yet. That height is still open when this height's first records are
        // made.
        let counts = |origin: &Origin| {
            !self.roster.is_vacant(*origin, Height(height))
                && !self.is_equivocator(*origin, height - 2)
                && !self.has_failed_audits(*origin, height)
        };
        let works = |origin: &Origin| before.was_present(*origin) || is_new(origin);
        let active: Vec<Origin> = all().filter(works).filter(counts).collect();
        if active.is_empty() { all().collect() } else { active }
    }

    /// The members that are expected to work now.
    pub fn active(&self, manifest: &Manifest) -> Vec<Origin> {
        self.active_at(self.certified.min(self.heights(manifest).saturating_sub(1)))
    }

    /// The learning rate of a height, before the schedule.
    pub(in crate::protocol) fn learning_rate(&self, manifest: &Manifest, height: u64) -> f64 {
        let first = manifest.first_learning_rate();
        self.before_last(height).map_or(first, |outcome| outcome.learning_rate_next)
    }
}
