//! What all nodes conclude from a decided height.

use std::sync::Arc;

use super::applied::{lengths_after, with_update};
use super::attendance::{attendance, credits};
use super::defense::interface::{Judgment, rejected_before};
use super::estimator::interface::{Concluded, Found};
use super::height::DecidedHeight;
use super::records::{Held, Records};
use super::rounds::Rounds;
use super::rules::ProjectedRules;
use super::verdicts::{self, AUDIT_LAG, Verdicts};
use crate::base::codec;
use crate::base::id::Origin;
use crate::protocol::agreed::height::{
    Conclusion, HeightOutcome, LEARNING_RATE_MAX, LEARNING_RATE_MIN, MethodOutcome,
};
use crate::protocol::agreed::projected::ProjectedOutcome;
use crate::protocol::run_state::loss::Watched;
use crate::run::attendance::Attendance;
use crate::run::guard::Rollback;
use crate::run::stopping::{Report, Stopping};
use crate::sparse::finding::Finding;
use crate::spsa::lb8;
use crate::subspace::audit::Sample;
use crate::subspace::learning_rate::{self, Lengths};

/// What follows from the height that was decided just now, whose `rounds` are final.
pub(in crate::protocol) fn conclude(
    rules: ProjectedRules,
    held: Held<'_>,
    rounds: &Rounds,
) -> Conclusion {
    let Held { run, deciding, .. } = held;
    let manifest = &run.rules.manifest;
    let records = Records::of(deciding, deciding.certified(), None).expect("it is decided");
    let updates = rounds.applied.updates_of(run.rules.rounds_of(records.settings.height));
    let layout = rules.report_layout(manifest, records.settings.roster_len);
    let height = &DecidedHeight::new(held, records, &updates, layout);

    // Who has worked, and what the audits have found.
    let quotas = quotas(records);
    let present = rules.estimator.presence(height, &quotas);
    let audits = audits(rules, height, held);

    // The estimator and the defense each conclude their own part.
    let mut digested = Vec::new();
    for (_, update) in &updates {
        update.write_digest_bytes(&mut digested);
    }
    let found = Found { held, samples: &audits, present: &present, digested: &mut digested };
    let estimated = rounds.updater.conclude(height, found);
    let judgment = rules.defense.judge(height, &|round| rounds.clipped(held, round));
    digested.extend(judgment.reweighing.iter().flat_map(codec::encode));

    // The reported losses may call for a rollback, or end the run.
    let Watched { mut stopping, guard, rollback, learning_rate_max } =
        watch_loss(rules, height, &estimated, &judgment);
    let learning_rate_next = match (rollback, estimated.learning_rate) {
        (Some(_), _) => learning_rate_max,
        (None, Some(rate)) => rate.clamp(LEARNING_RATE_MIN, LEARNING_RATE_MAX),
        (None, None) => proposed_learning_rate(rules, height).min(learning_rate_max),
    };
    let attendance = manifest.has_references().then(|| {
        let mut attendance = attendance(height, |origin| finding(rules, height, &judgment, origin));
        make_up_for_void_rounds(height, &mut attendance, &mut stopping);
        attendance
    });
    let Verdicts { exclusions, suspected, watch } =
        verdicts::judge(height, &audits, &quotas, rollback);

    let outcome = HeightOutcome {
        height: records.settings.height,
        present,
        learning_rate_next,
        stopping: (manifest.may_stop_early() || attendance.is_some()).then_some(stopping),
        guard,
        distrusted: suspected,
        attendance,
        credits: credits(height, rules.estimator),
        habits: Vec::new(),
        method: MethodOutcome::Projected(ProjectedOutcome {
            quotas,
            exponent_next: estimated.exponent_next,
            lengths: lengths(height, rollback),
            audits,
            watch,
            estimator: estimated.outcome,
            defense: judgment.outcome,
        }),
    };
    let mut decision = outcome.decision(manifest, estimated.update);
    decision.momentum = rules.estimator.momentum(manifest);
    decision.reweighing = judgment.reweighing;
    decision.sequel.convicted = exclusions.iter().map(|(origin, _)| *origin).collect();
    Conclusion { outcome, update: digested, decision: Arc::new(decision), exclusions }
}

/// The median of each origin's records in the rounds of a height. A member that worked in less than
/// half of them gets a quota of 1. So it stays active, but a round hardly waits for it.
fn quotas(records: Records<'_>) -> Vec<u32> {
    let mut counts: Vec<Vec<u32>> = vec![Vec::new(); records.settings.roster_len];
    for within in 0..records.settings.limits.rounds {
        for (origin, part) in records.parts(within) {
            let measured = part.iter().filter(|&&byte| byte != lb8::ABSTAIN).count();
            counts[origin.index()].push(measured as u32);
        }
    }
    let quota = |mut counts: Vec<u32>| {
        counts.sort_unstable();
        let median = counts.get(counts.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        median.max(counts.last().map_or(0, |&most| most.min(1)))
    };
    counts.into_iter().map(quota).collect()
}

/// What the audits have found that members report in a height.
fn audits(
    rules: ProjectedRules,
    height: &DecidedHeight<'_>,
    Held { deciding, .. }: Held<'_>,
) -> Vec<Sample> {
    if height.manifest.subspace.audit_permille == 0 {
        return Vec::new();
    }
    let audited = height.records.settings.height.checked_sub(AUDIT_LAG).and_then(|audited| {
        Some((deciding.certified_digest(audited)?, Records::of(deciding, audited, None)?))
    });
    audited.map(|audited| verdicts::samples(rules.estimator, height, audited)).unwrap_or_default()
}

/// Follows the medians of the losses and times that members have reported.
fn watch_loss(
    rules: ProjectedRules,
    height: &DecidedHeight<'_>,
    estimated: &Concluded,
    judgment: &Judgment,
) -> Watched {
    let DecidedHeight { manifest, records, ref reports, layout, .. } = *height;
    let Records { state, settings, .. } = records;
    let decode = |report: &&[u8]| Report::decode(report.get(layout.loss..)?);
    let known: Vec<_> = reports.iter().filter_map(decode).collect();
    let mut report = state.agreed_report(manifest, &known, manifest.faulty_of(reports.len()));
    if judgment.may_overshoot {
        report.loss = f32::NAN;
    }
    let limit =
        estimated.heights_left.map_or(u64::MAX, |left| left.saturating_add(settings.height + 1));
    let heights_max = state.heights_max(manifest).min(limit);
    let learning_rate_min = rules.estimator.learning_rate_min(height, report.loss);
    state.watch_loss(manifest, heights_max, report, estimated.local_steps, learning_rate_min)
}

/// The learning rate of the height after next, as members have proposed it.
fn proposed_learning_rate(rules: ProjectedRules, height: &DecidedHeight<'_>) -> f64 {
    let Records { state, settings, .. } = height.records;
    let next = state.learning_rate(height.manifest, settings.height + 1);
    let Some(most) = rules.estimator.learning_rate_max(height.manifest, next) else { return next };
    let most = most.min(LEARNING_RATE_MAX);
    let proposals = height.reports.iter().filter_map(|report| report.first().copied());
    learning_rate::next(settings.learning_rate, next, proposals)
        .clamp(LEARNING_RATE_MIN.min(most), most)
}

/// What people are told of a member that has had no weight in a height.
fn finding(
    rules: ProjectedRules,
    height: &DecidedHeight<'_>,
    judgment: &Judgment,
    member: Origin,
) -> Finding {
    let Records { state, settings, .. } = height.records;
    let was_rejected = |back| rejected_before(state, settings.height, back).contains(&member);
    if !judgment.left_out.contains(&member) {
        rules.defense.test_within_rounds().1
    } else if was_rejected(1) && was_rejected(2) {
        Finding::Useless
    } else {
        Finding::Doubted
    }
}

/// Adds a height to the run for each height's worth of rounds in which no record has counted.
fn make_up_for_void_rounds(
    DecidedHeight { manifest, records, .. }: &DecidedHeight<'_>,
    attendance: &mut Attendance,
    stopping: &mut Stopping,
) {
    let Some(left) = attendance.void_rounds.checked_sub(manifest.rounds_per_height) else { return };
    attendance.void_rounds = left;
    // The last height has hardly any learning rate.
    if stopping.heights() > records.settings.height + 1 {
        attendance.added_heights += 1;
        *stopping = stopping.postponed(records.settings.height);
    }
}

/// The norms of all updates in the model after a height.
fn lengths(height: &DecidedHeight<'_>, rollback: Option<Rollback>) -> Lengths {
    let Records { state, settings, .. } = height.records;
    if let Some(rollback) = rollback {
        return lengths_after(state, rollback.to.heights);
    }
    height.updates.iter().fold(lengths_after(state, state.certified()), |sum, (round, update)| {
        with_update(sum, height.manifest, settings.learning_rate_in(*round), update)
    })
}
