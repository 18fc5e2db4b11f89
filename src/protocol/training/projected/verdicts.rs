//! Who is excluded or suspected after the audits ([`crate::subspace::audit`]).

use super::estimator::interface::Estimator;
use super::height::DecidedHeight;
use super::records::Records;
use super::strictness::{Strictness, Tolerant};
use crate::base::digest::ProposalDigest;
use crate::base::id::{Height, Origin};
use crate::base::keys::Signature;
use crate::protocol::agreed::height::Exclusions;
use crate::protocol::released::audits;
use crate::protocol::run_state::state::RunState;
use crate::run::guard::Rollback;
use crate::run::manifest::Manifest;
use crate::spsa::lb8;
use crate::subspace::audit::{
    self, AuditScores, Auditor, PROBED, REPEATED, SEED_LEN, Sample, Score, Target, WINDOW, Watch,
};
use crate::subspace::projected_gradient::Gradient;

/// Number of heights between records and their audit. At height `h`, height `h − 2` is certified at every node.
pub(in crate::protocol) const AUDIT_LAG: u64 = 2;

/// The records that were audited in a height, and the digest of their block.
pub(in crate::protocol) type Audited<'a> = (ProposalDigest, Records<'a>);

/// Number of records of an assignment that a member repeats, by how it measures.
pub(in crate::protocol) fn repeated(gradient: Gradient) -> usize {
    match gradient {
        Gradient::Backprop => REPEATED,
        Gradient::Probe => PROBED,
    }
}

/// What the audits found that the `records` of a decided height report.
pub(in crate::protocol) fn samples(
    estimator: &dyn Estimator,
    height: &DecidedHeight<'_>,
    (digest, audited): Audited<'_>,
) -> Vec<Sample> {
    let rules = &height.run.rules;
    let records = height.records;
    let (state, settings, audited_height) =
        (records.state, records.settings, audited.settings.height);
    // Nobody can repeat an assignment on a model that diverges.
    if state
        .rollbacks()
        .iter()
        .any(|rollback| (rollback.to.heights..rollback.resumes()).contains(&audited_height))
    {
        return Vec::new();
    }
    let mut samples: Vec<Sample> = Vec::new();
    for auditor in (0..audited.settings.roster_len as u16).map(Origin) {
        let Some(segment) = records.ledger.segment(auditor) else { continue };
        let report = &segment.bytes[segment.records(settings.limits)..];
        let Some(found) = report.get(height.layout.audits..) else { continue };
        let Some((seed, mut bytes)) = found.split_first_chunk::<SEED_LEN>() else { continue };
        let seed = Signature(*seed);
        let Some(id) = state.roster().id(auditor) else { continue };
        if state.is_excluded(auditor, settings.height)
            || !audit::is_seed_of(
                id,
                &seed,
                &rules.genesis_id,
                Height(audited_height),
                &digest,
                rules.scheme,
            )
        {
            continue;
        }
        let plan = Auditor { origin: auditor, seed: &seed, watch: &settings.projected().watch };
        for Target { origin, within, positions } in
            audited.targets(rules, &plan, segment.tag.into())
        {
            let count = positions.len().min(repeated(segment.tag.into()));
            let (own, rest) = bytes.split_at(count.min(bytes.len()));
            bytes = rest;
            let Some(mut records) = audited.select(origin, within, &positions[..count]) else {
                continue;
            };
            if estimator.has_draws() {
                // Two draws agree, but their correlation would be zero.
                let draws = records.iter_mut().zip(own).filter(|(a, b)| (**a, **b) == (0, 0));
                draws.for_each(|(record, _)| *record = lb8::ABSTAIN);
            }
            let mut sample = Sample::new(auditor, origin);
            sample.add(&records, own);
            samples.push(sample);
        }
    }
    // [`AuditScores`] needs the samples of each origin together.
    samples.sort_by_key(|sample| (sample.origin, sample.auditor));
    samples
}

fn strictness(manifest: &Manifest) -> &'static dyn Strictness {
    audits::strictness(manifest).unwrap_or(&Tolerant)
}

/// What follows from the audits up to a height.
#[derive(Default)]
pub(in crate::protocol) struct Verdicts {
    pub exclusions: Exclusions,
    /// The members that lose their weight for now, in order.
    pub suspected: Vec<Origin>,
    /// The additional audits of the height after next.
    pub watch: Watch,
}

/// Judges the members after a height with these `samples`, `quotas` and this `rollback`.
pub(in crate::protocol) fn judge(
    DecidedHeight { manifest, records: Records { state, .. }, .. }: &DecidedHeight<'_>,
    samples: &[Sample],
    quotas: &[u32],
    rollback: Option<Rollback>,
) -> Verdicts {
    if manifest.subspace.audit_permille == 0 {
        return Verdicts::default();
    }
    let height = state.certified();
    let roster_len = state.roster().len_at(Height(height));
    let found = scores_with(manifest, state, height, Some(samples), rollback);
    let strictness = strictness(manifest);
    let mut exclusions = Exclusions::new();
    for (origin, score) in (0..).map(Origin).zip(found.scores(roster_len)) {
        if let Some(score) = score
            && strictness.excludes(&found, origin, &score)
            && !state.failed_audits().contains_key(&origin)
        {
            exclusions.push((origin, Some(score)));
        }
    }
    let has_failed = |origin: &Origin| {
        state.failed_audits().contains_key(origin)
            || exclusions.iter().any(|(member, _)| member == origin)
    };
    let works = |origin: &Origin| {
        quotas.get(origin.index()).is_some_and(|quota| *quota > 0)
            && !has_failed(origin)
            && !state.is_excluded(*origin, height)
    };
    let working: Vec<Origin> = (0..roster_len as u16).map(Origin).filter(works).collect();
    let mut suspected = found.suspected(roster_len);
    suspected.retain(|origin| !has_failed(origin));
    let watch = strictness.watch(&found, &working, &suspected);
    // Those that are excused keep their weight, and audits return to them.
    suspected.retain(|origin| !strictness.excuses(&found, *origin));
    Verdicts { exclusions, suspected, watch }
}

/// The audit score of every member after the last certified height. `None` if there are too few audits.
pub(in crate::protocol) fn scores(manifest: &Manifest, state: &RunState) -> Vec<Option<Score>> {
    let members = state.roster().len();
    match state.certified().checked_sub(1) {
        Some(height) => scores_with(manifest, state, height, None, None).scores(members),
        None => vec![None; members],
    }
}

/// What the audits up to a height found. `newest` are those of that height, if it is not in the state yet, and `rollback` is its own.
fn scores_with<'a>(
    manifest: &Manifest,
    state: &'a RunState,
    height: u64,
    newest: Option<&'a [Sample]>,
    rollback: Option<Rollback>,
) -> AuditScores<'a> {
    let failed = state.failed_audits();
    let left = state.roster().len_at(Height(height)).saturating_sub(failed.len());
    let earlier = state.recent().map(|outcome| &outcome.projected().audits[..]);
    let samples = newest.into_iter().chain(earlier).take(WINDOW as usize);
    // Nobody can repeat an assignment on a model that diverges, and that may become known only later.
    let mut rollbacks = state.rollbacks();
    rollbacks.extend(rollback);
    let strictness = strictness(manifest);
    let is_undone = |audited: u64| rollbacks.iter().any(|back| strictness.forgives(back, audited));
    let audited = (0..).map(|back| height.checked_sub(back + AUDIT_LAG));
    let samples = samples
        .zip(audited)
        .map(|(own, audited)| if audited.is_some_and(is_undone) { &[] } else { own });
    let counts = |auditor: Origin| !failed.contains_key(&auditor);
    let scores = AuditScores::new(Height(height), samples, audit::faulty_auditors(left), counts);
    if manifest.weighs_pairs() { scores.with_draws() } else { scores }
}
