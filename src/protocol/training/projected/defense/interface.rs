//! What the shared parts ask of a defense.

use std::fmt::Debug;

use crate::aggregation::Reputation;
use crate::base::id::{Origin, Round};
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::decided::decision::Reweighing;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Test;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::sparse::finding::Finding;
use crate::spsa::monna::job::JudgingJob;
use crate::spsa::monna::opinion::Opinions;
use crate::spsa::update::PageChange;

/// The rules of a defense. They are the same at every node, and its state is in each height's
/// [`DefenseOutcome`].
pub(in crate::protocol) trait Defense: Debug + Send + Sync {
    /// The number of its bytes in a member's report, if the roster has this length.
    fn report_len(&self, _: &Manifest, _roster_len: usize) -> usize {
        0
    }

    /// What this node measures for it, if anything.
    fn examiner(&self, _: &Run) -> Option<Box<dyn Examiner>> {
        None
    }

    /// What the comparison within a round knows of each member from earlier heights.
    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>>;

    /// What it has found before it looks at a round with these records.
    fn standing(&self, _: Held<'_>, _: Records<'_>, _: ReportLayout) -> Standing {
        Standing::default()
    }

    /// What it concludes from a decided height. `clipped` gives the values of one of its rounds.
    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment;

    /// The number of rounds that a member measures before the first of them is closed.
    fn staleness(&self, manifest: &Manifest, _: &HeightSettings, _member: Origin) -> u64 {
        manifest.subspace.staleness.into()
    }

    /// Its test within rounds, and what people are told of a member that has failed it.
    fn test_within_rounds(&self) -> (Test, Finding);
}

/// What a defense has found before it looks at a round.
#[derive(Default)]
pub(in crate::protocol) struct Standing {
    /// The members without weight.
    pub rejected: Vec<Origin>,
    /// The most weight of each origin. A missing one is 1.
    pub weights: Vec<f32>,
}

/// What a defense concludes from a height.
#[derive(Default)]
pub(in crate::protocol) struct Judgment {
    pub outcome: DefenseOutcome,
    /// The members that were rejected in the height's own rounds.
    pub left_out: Vec<Origin>,
    /// Whether the loss that members report in it may only show the effect of a new verdict. A
    /// rollback would then only lose rounds.
    pub may_overshoot: bool,
    /// Lower weights for records that have already counted.
    pub reweighing: Option<Reweighing>,
}

/// How this node's model would change.
pub(in crate::protocol) trait Changes {
    /// By a reweighing.
    fn by(&self, reweighing: &Reweighing) -> Vec<PageChange>;

    /// Without the rounds from this one on. `None` if that is not known.
    fn back_to(&self, round: Round) -> Option<Vec<PageChange>>;
}

/// What a node measures for its defense, besides its records.
pub(in crate::protocol) trait Examiner: Send + Sync {
    /// Its next job, if one is due.
    fn next_job(&mut self, held: Held<'_>, changes: &dyn Changes, now: Time) -> Option<JudgingJob>;

    /// Takes the results of that job.
    fn note(&mut self, job: &JudgingJob, opinions: Opinions, took: Time);

    /// Reads the reports of a height that was certified just now. `layout` gives theirs in a roster
    /// of some length.
    fn follow(&mut self, run: &Run, deciding: &Deciding, layout: &dyn Fn(usize) -> ReportLayout);

    /// The defense's bytes of this node's report. Missing ones are abstentions.
    fn report(&self, run: &Run, deciding: &Deciding, settings: &HeightSettings) -> Vec<u8>;
}

/// The members that were rejected this number of heights `back` from another one.
pub(in crate::protocol) fn rejected_before(state: &RunState, height: u64, back: u64) -> &[Origin] {
    let outcome = height.checked_sub(back).and_then(|earlier| state.outcome(earlier));
    outcome.map_or(&[], |outcome| &outcome.projected().defense.rejected)
}

/// How members agreed with each other in all rounds up to a height. `remember` adds the trust of a
/// round in which so many members may have lied.
pub(in crate::protocol) fn reputation_after(
    DecidedHeight { manifest, records, updates, .. }: &DecidedHeight<'_>,
    remember: impl Fn(&mut Reputation, &[f64], usize),
) -> Reputation {
    let before = records.state.last().map(|last| last.projected().defense.reputation.clone());
    let mut reputation = before.unwrap_or_default();
    let settings = records.settings.projected();
    if settings.senders.is_some() {
        reputation.forget_agreement(|index| !settings.is_sender(Origin(index as u16)));
    }
    let faulty = manifest.faulty_of(records.settings.sender_count());
    for (_, update) in updates.iter().filter(|(_, update)| !update.trust.is_empty()) {
        remember(&mut reputation, &update.trust, faulty);
    }
    reputation
}
