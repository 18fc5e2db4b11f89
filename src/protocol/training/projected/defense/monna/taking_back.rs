//! What judges are asked to [take back](crate::spsa::monna::reach), and what their votes decide.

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
use crate::spsa::monna::reach::{Vote, proposed};

const _: () = assert!(REWEIGHED_MAX < KEPT_HEIGHTS, "records are weighed again from ledgers");

/// What the judges of the lowest open height vote on: that the low weights in it also apply to the
/// heights before. `None` if there are none.
pub(super) fn proposal(
    rules: &Rules,
    state: &RunState,
    settings: &HeightSettings,
) -> Option<Reweighing> {
    let manifest = &rules.manifest;
    let probes = (settings.working().len() * settings.projected().assignment_len) as u64;
    let reach = manifest.reweighed_heights(probes);
    let weights = &state.last()?.projected().defense.weights;
    let limits: Vec<f64> = weights.iter().copied().map(proposed).collect();
    let is_asked = reach > 0
        && has_judges(manifest, settings)
        && manifest.subspace.overrides.parts.reach
        && limits.iter().any(|limit| *limit < 1.0);
    let first = (settings.height + 1).saturating_sub(reach);
    is_asked.then(|| Reweighing {
        rounds: rules.first_round(first)..rules.first_round(settings.height + 1),
        limits: ByOrigin::of(&limits, 1.0),
        share: 1.0,
    })
}

/// The part of that proposal for which most judges of a height have voted, if any.
pub(super) fn decided(height: &DecidedHeight<'_>) -> Option<Reweighing> {
    let DecidedHeight { run, records, layout, .. } = *height;
    let proposal = proposal(&run.rules, records.state, records.settings)?;
    let vote = |judge: Origin| {
        let byte = records.report(judge).and_then(|report| report.get(layout.defense));
        byte.map_or(Vote::Nothing, |byte| Vote::from_byte(*byte))
    };
    let votes = judges(height).into_iter().map(vote).collect();
    let vote = Vote::of_most(votes, height.tolerated(senders(records).len()));
    let is_decided = vote != Vote::Nothing && matches!(height.heard, Heard::All);
    is_decided.then_some(Reweighing { share: vote.share(), ..proposal })
}
