//! What judges are asked to [take back](crate::spsa::monna::reach), and what their votes decide.

use super::report::Report;
use super::scoring::{has_judges, judges, senders};
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::decided::decision::{ByOrigin, Reweighing};
use crate::protocol::limits::KEPT_HEIGHTS;
use crate::protocol::rules::Rules;
use crate::protocol::run_state::state::RunState;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::references::Heard;
use crate::run::manifest::REWEIGHED_MAX;
use crate::spsa::monna::reach::{SPANS, Vote, proposed};
use crate::spsa::update::PageChange;

const _: () = assert!(REWEIGHED_MAX < KEPT_HEIGHTS, "records are weighed again from ledgers");

/// What the judges of the lowest open height vote on: that the low weights in it also apply to the
/// heights before.
pub(super) struct Proposal {
    /// The round from which on each vote takes records back.
    first_rounds: Vec<u64>,
    limits: ByOrigin,
}

impl Proposal {
    /// `None` if there are no such weights.
    pub(super) fn new(
        rules: &Rules,
        state: &RunState,
        settings: &HeightSettings,
    ) -> Option<Proposal> {
        let manifest = &rules.manifest;
        let probes = (settings.working().len() * settings.projected().assignment_len) as u64;
        let reach = manifest.reweighed_heights(probes);
        let weights = &state.last()?.projected().defense.weights;
        let limits: Vec<f64> = weights.iter().copied().map(proposed).collect();
        let is_asked = reach > 0
            && has_judges(manifest, settings)
            && manifest.subspace.overrides.parts.reach
            && limits.iter().any(|limit| *limit < 1.0);
        let first_round = |vote: Vote| {
            rules.first_round((settings.height + 1).saturating_sub(vote.heights(reach)))
        };
        is_asked.then(|| Proposal {
            first_rounds: Vote::each().map(first_round).collect(),
            limits: ByOrigin::of(&limits, 1.0),
        })
    }

    /// What a `vote` takes back.
    pub(super) fn reweighing(&self, vote: Vote) -> Reweighing {
        let rounds = self.first_rounds[usize::from(vote.to_byte())]..self.first_rounds[0];
        Reweighing { rounds, limits: self.limits.clone() }
    }

    /// Sorts the `changes` of the whole proposal into its spans.
    pub(super) fn spans(&self, changes: &[PageChange]) -> [Vec<PageChange>; SPANS] {
        std::array::from_fn(|span| {
            let rounds = self.first_rounds[span + 1]..self.first_rounds[span];
            changes.iter().filter(|change| rounds.contains(&change.round.0)).cloned().collect()
        })
    }
}

/// The part of the proposal for which most judges of a height have voted, if any.
pub(super) fn decided(height: &DecidedHeight<'_>) -> Option<Reweighing> {
    let DecidedHeight { run, records, layout, .. } = *height;
    let proposal = Proposal::new(&run.rules, records.state, records.settings)?;
    let vote = |judge: Origin| Report::of(&run.rules.manifest, records, layout, judge).vote;
    let votes = judges(height).into_iter().map(vote).collect();
    let vote = Vote::of_most(votes, height.tolerated(senders(records).len()));
    let is_decided = vote != Vote::NOTHING && matches!(height.heard, Heard::All);
    is_decided.then(|| proposal.reweighing(vote))
}
