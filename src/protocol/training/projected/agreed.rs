//! The rules of SPSA and the subspace method: the settings of a height, and what its records mean for later ones.

use std::sync::Arc;

use super::records::{Records, weightless};
use super::references::{self, Heard};
use super::verdicts::{self, Audited};
use super::{drawing, rating, spsa, weighing};
use crate::aggregation::{Cosines, Opposition, Reputation};
use crate::base::id::{Height, Origin};
use crate::consensus::ledger::{Ledger, SegmentLimits};
use crate::protocol::agreed::{
    Conclusion, HeightOutcome, HeightSettings, LEARNING_RATE_MAX, LEARNING_RATE_MIN, MethodOutcome,
    MethodSettings,
};
use crate::protocol::rules::{
    HISTORY_PATIENCE, LINK_BYTES_PER_S, MethodRules, REMEMBERED_MIN, Rules, Shape,
};
use crate::protocol::run_state::{RunState, Watched};
use crate::run::credit::Credit;
use crate::run::guard;
use crate::run::manifest::Manifest;
use crate::run::stopping::{Report, Stopping};
use crate::spsa::lb8;
use crate::spsa::monna::Weighing;
use crate::spsa::rating::ballot::Ballot;
use crate::spsa::size::RoundPlan;
use crate::spsa::update::RoundUpdate;
use crate::subspace::audit::{self, Sample, Watch};
use crate::subspace::black_box::Search;
use crate::subspace::learning_rate::{self, Lengths};
use crate::subspace::outcome::{SubspaceOutcome, SubspaceSettings};
use crate::subspace::outer_momentum::MOMENTUM_ROUNDS;
use crate::subspace::pace::{self, Pace};

/// Minimum length of an assignment in runs with local steps. Rounds are long, so these bytes cost nothing, and the sizes of short
/// assignments could not be compared.
const ASSIGNMENT_MIN: usize = 256;

/// Other runs have that minimum, too, while all assignments together have at most this number of bytes. So all members measure all
/// slots of a tiny model.
const FREE_BYTES: usize = 2048;

/// Seconds that a replay takes per round and parameter, with one thread (`cargo bench --bench kernels`).
const REPLAY_S: f64 = 5.5e-10;

/// The most octaves by which the scale changes in a height. The slopes of a search can fall by an octave in each round.
const OCTAVES: i32 = 2;
const SEARCH_OCTAVES: i32 = 8;

const _: () = assert!(audit::WINDOW <= REMEMBERED_MIN, "verdicts follow from remembered audits");

/// Number of bytes in a member's report before its [`Report`]: on the learning rate, on the size of rounds, and its ballot.
fn before_loss(manifest: &Manifest) -> usize {
    if manifest.spsa.is_some() {
        return rating::BALLOT_START + if manifest.has_spsa_defense() { Ballot::LEN } else { 0 };
    }
    if manifest.has_local_steps() { 1 + pace::REPORT_LEN } else { 1 }
}

/// Number of bytes in a member's report before its audits.
pub(super) fn before_audits(manifest: &Manifest) -> usize {
    before_loss(manifest) + if manifest.has_loss_reports() { Report::LEN } else { 0 }
}

#[derive(Debug)]
pub(in crate::protocol) struct ProjectedRules;

impl MethodRules for ProjectedRules {
    fn shape(&self, manifest: &Manifest) -> Shape {
        let own = &manifest.subspace;
        let (window, rounds) = (u64::from(own.window), u64::from(manifest.rounds_per_height));
        let by_updates = match manifest.has_local_steps() {
            // The updates of the last rounds still grow. They follow from a window and from the heights before last.
            true => (window + MOMENTUM_ROUNDS + 1).div_ceil(rounds) + 2,
            false => window.div_ceil(rounds).max(2),
        };
        let mut round_bytes = u64::from(own.slots_per_round) * u64::from(own.redundancy);
        if let Some(spsa) = manifest.spsa.filter(|spsa| spsa.fixed) {
            round_bytes =
                round_bytes.max(u64::from(spsa.probes) * manifest.founders.count() as u64);
        }
        Shape {
            limits: SegmentLimits {
                rounds: rounds as usize,
                bytes_per_round: own.slots_per_round as usize,
                report: before_audits(manifest) + audit::len_max(manifest),
            },
            height_bytes: rounds * round_bytes,
            looked_back: by_updates + manifest.revocable(),
            abstention: Some(lb8::ABSTAIN),
            has_blobs: false,
            has_long_rounds: manifest.has_local_steps(),
            direct_neighbors_max: 0,
            history_patience: if manifest.spsa.is_some() {
                spsa::HISTORY_PATIENCE
            } else {
                HISTORY_PATIENCE
            },
            waits_for_decisions: false,
        }
    }

    fn settings(
        &self,
        manifest: &Manifest,
        state: &RunState,
        height: u64,
        active: &[Origin],
    ) -> MethodSettings {
        let common = state.before_last(height);
        let before = common.map(HeightOutcome::subspace);
        let suspected = common.map(|outcome| outcome.distrusted.clone()).unwrap_or_default();
        let mut pace = match before {
            _ if !manifest.has_local_steps() => Pace::default(),
            Some(before) => before.pace.clone(),
            None => Pace::first(manifest),
        };
        if manifest.ruleset().subspace.bounded_records && manifest.has_local_steps() {
            // Their records have no weight anyway, and even probes can repeat a single step.
            suspected.iter().for_each(|origin| pace.take_one_step(origin.index()));
        }
        let senders = drawing::senders(manifest, state, height, active);
        let active = senders.as_deref().unwrap_or(active);
        let duty = references::duty(manifest, state, height, &suspected, senders.as_deref());
        // While only the voters' records count, these must fill all slots.
        let has_only_voters = common
            .and_then(|outcome| outcome.attendance.as_ref())
            .is_some_and(|own| own.has_only_voters);
        let fillers = duty
            .as_ref()
            .filter(|_| has_only_voters)
            .map_or(active.len(), |duty| duty.voters.len().max(1).min(active.len()));
        let assignment_len = manifest.assignment_len(fillers) * usize::from(pace.copies.max(1));
        let least = match () {
            () if manifest.has_local_steps() => ASSIGNMENT_MIN,
            () if manifest.ruleset().subspace.bounded_records => {
                ASSIGNMENT_MIN.min(FREE_BYTES / active.len().max(1))
            }
            () => 0,
        };
        let mut assignment_len =
            assignment_len.max(least).min(manifest.subspace.slots_per_round as usize);
        if let Some(black_box) = &manifest.black_box {
            let quotas = before.map_or(&[][..], |outcome| &outcome.quotas);
            let pairs = black_box.counted_pairs(quotas, manifest.faulty_of(active.len()));
            assignment_len = assignment_len.min(pairs);
        }
        let spsa =
            RoundPlan::new(manifest, active.len(), before.and_then(|outcome| outcome.size_next));
        let mut first_quota = manifest.probes();
        if let Some(plan) = spsa {
            assignment_len = plan.table.probes();
            first_quota = assignment_len;
        }
        let mut quotas = vec![0; state.roster().len_at(Height(height))];
        for origin in active {
            // A round does not wait for a member that has not worked yet.
            let known = before.filter(|outcome| outcome.quotas.iter().any(|quota| *quota > 0));
            let known =
                known.map(|outcome| outcome.quotas.get(origin.index()).copied().unwrap_or(0));
            // One that has just got its seat has had no chance to.
            let known = known.filter(|quota| *quota > 0 || senders.is_none());
            let most = assignment_len.min(known.map_or(first_quota, |quota| quota as usize));
            quotas[origin.index()] = most as u32;
        }
        let stopping = common.and_then(|outcome| outcome.stopping);
        MethodSettings::Subspace(Box::new(SubspaceSettings {
            exponent: before.map_or(manifest.subspace.scale_exponent, |own| own.exponent_next),
            quotas,
            schedule: stopping.unwrap_or(Stopping::first(manifest)).schedule(manifest),
            pace,
            assignment_len,
            duty,
            suspected,
            spsa,
            row_holders: spsa::row_holders(manifest, state, height, active),
            senders,
            twins: match before {
                Some(before) => before.search.as_deref().map(Search::twins),
                None => Search::first(manifest).as_ref().map(Search::twins),
            },
            watch: before.map(|own| own.watch.clone()).unwrap_or_default(),
            reputation: match before {
                Some(before) if manifest.has_cosines() => Cosines::means(&before.reputation),
                Some(before) if manifest.has_spsa_defense() => before.reputation.totals(),
                Some(before) => before.reputation.values(),
                None => Vec::new(),
            },
        }))
    }

    fn is_checkpoint_faster(
        &self,
        rules: &Rules,
        _: &RunState,
        heights: f64,
        parameters: f64,
    ) -> bool {
        let (rounds, records) =
            (f64::from(rules.manifest.rounds_per_height), rules.shape.height_bytes as f64);
        let history_s = heights * (records / LINK_BYTES_PER_S + rounds * parameters * REPLAY_S);
        history_s > (rules.looked_back() as f64 * records + 4.0 * parameters) / LINK_BYTES_PER_S
    }
}

/// What follows from the records of a decided height, whose rounds add `updates` to the model. The scale follows the median rule.
/// `search` is that of a black box after the height.
pub(super) fn conclude(
    rules: &Rules,
    records: Records<'_>,
    updates: &[(u64, Arc<RoundUpdate>)],
    audited: Option<Audited<'_>>,
    search: Option<Arc<Search>>,
    weighing: Option<Weighing>,
) -> Conclusion {
    let (manifest, state, settings) = (&rules.manifest, records.state, records.settings);
    let SubspaceSettings { exponent, ref pace, .. } = *settings.subspace();
    let mut counts: Vec<Vec<u32>> = vec![Vec::new(); settings.roster_len];
    let mut pairs = 0;
    let heard = Heard::of(settings, |origin| records.has_sent(origin));
    let has_weight =
        |origin: Origin| heard.includes(origin) && has_weight(manifest, records, updates, origin);
    for within in 0..rules.manifest.rounds_per_height as usize {
        for (origin, part) in records.parts(within) {
            let records = part.iter().filter(|&&byte| byte != lb8::ABSTAIN).count();
            counts[origin.index()].push(records as u32);
            pairs += part.len() as u64;
        }
    }
    let scale = scale_exponent(manifest, records, has_weight).unwrap_or(exponent);
    let add = |sum, (round, update): &(u64, Arc<RoundUpdate>)| {
        with_update(sum, rules, settings.learning_rate_in(*round), update)
    };
    let pace_next = next_pace(rules, records.ledger, &heard);
    let reports: Vec<&[u8]> = records.reports(has_weight).collect();
    let adjusts = manifest.subspace.step_auto && manifest.has_local_steps();
    let audits = audited.map_or(Vec::new(), |audited| verdicts::samples(rules, records, audited));
    let (mut calls, mut heights_max) = (0, state.heights_max(manifest));
    if let Some(black_box) = &manifest.black_box {
        // An audit repeats a pair with one model or with two.
        let made = 2 * pairs + 3 * audits.iter().map(Sample::count).sum::<u64>();
        calls = state.calls().saturating_add(made);
        let left = black_box.heights_left(calls, made);
        heights_max = heights_max.min(left.saturating_add(settings.height + 1));
    }
    let mut report = median_report(state, manifest, &reports);
    let may_overshoot = match weighing {
        Some(_) => weighing::follows_large_cut(state, settings),
        None => rating::follows_new_verdict(state, settings),
    };
    if may_overshoot {
        report.loss = f32::NAN;
    }
    // Chance does not keep a loss above that of the base model, so the learning rate is too high then.
    let has_lost = state.guard().is_some_and(|guard| guard.is_above_base(report.loss));
    let least_step = match has_lost && manifest.costly().is_some() {
        true => 0.0,
        false => guard::least_step(manifest.original_learning_rate(), adjusts),
    };
    let Watched { mut stopping, guard, rollback, learning_rate_max } =
        state.watch_loss(manifest, heights_max, report, (pace.usual, pace_next.usual), least_step);
    // Ballots reject members in this height, and judges in the next one.
    let rejected = match &weighing {
        Some(weighing) => weighing.rejected.clone(),
        None => rating::rejected(manifest, records),
    };
    let left_out = match weighing {
        Some(_) => rating::rejected_before(state, settings.height, 1),
        None => &rejected,
    };
    let mut attendance = manifest
        .has_references()
        .then(|| references::attendance(manifest, records, updates, left_out));
    if let Some(attendance) = &mut attendance
        && attendance.void_rounds >= manifest.rounds_per_height
    {
        attendance.void_rounds -= manifest.rounds_per_height;
        // The last height has hardly any learning rate.
        if stopping.heights() > settings.height + 1 {
            attendance.added_heights += 1;
            stopping = stopping.postponed(settings.height);
        }
    }
    let octaves = if search.is_some() { SEARCH_OCTAVES } else { OCTAVES };
    let mut own = SubspaceOutcome {
        quotas: counts.into_iter().map(quota).collect(),
        exponent_next: scale.clamp(exponent - octaves, exponent + octaves).clamp(-60, 60),
        lengths: match rollback {
            Some(rollback) => lengths_after(state, rollback.to.heights),
            None => updates.iter().fold(lengths_after(state, state.certified()), add),
        },
        pace: pace_next,
        audits,
        calls,
        search: search.clone(),
        size_next: spsa::next_size(manifest, records, &reports),
        watch: Watch::default(),
        rejected,
        weights: weighing.as_ref().map_or(Vec::new(), |weighing| weighing.weights.clone()),
        momenta: weighing.map(|weighing| weighing.momenta),
        reputation: reputation(manifest, records, updates),
        committee: None,
    };
    let (exclusions, distrusted) = verdicts::judge(manifest, state, &mut own, rollback);
    let mut update = Vec::new();
    updates.iter().for_each(|(_, round)| round.write_digest_bytes(&mut update));
    if let Some(search) = &search {
        update.extend(search.offset().flat_map(f64::to_le_bytes));
    }
    let present = drawing::presence(records, &own.quotas);
    own.committee = drawing::next(manifest, state, &present, &update);
    let outcome = HeightOutcome {
        habits: Vec::new(),
        height: settings.height,
        present,
        learning_rate_next: match (rollback, search) {
            (Some(_), _) => learning_rate_max,
            (_, Some(search)) => search.rate().clamp(LEARNING_RATE_MIN, LEARNING_RATE_MAX),
            _ => next_learning_rate(state, manifest, settings, &reports).min(learning_rate_max),
        },
        stopping: (manifest.may_stop_early() || attendance.is_some()).then_some(stopping),
        guard,
        distrusted,
        attendance,
        credits: credits(manifest, records, updates),
        method: MethodOutcome::Subspace(own),
    };
    Conclusion { outcome, update, exclusions }
}

/// The exponent of the scale that suits a height's records.
fn scale_exponent(
    manifest: &Manifest,
    records: Records<'_>,
    has_weight: impl Fn(Origin) -> bool + Copy,
) -> Option<i32> {
    if manifest.spsa.is_some() {
        return spsa::scale_exponent(records, has_weight);
    }
    let mut magnitudes = Vec::new();
    for within in 0..manifest.rounds_per_height as usize {
        let mut assignments = records.assignments(within);
        assignments.retain(has_weight);
        let is_draw = |value: &f64| manifest.is_black_box() && *value == 0.0;
        magnitudes.extend(assignments.values().filter(|value| !is_draw(value)));
    }
    lb8::scale_exponent(&mut magnitudes)
}

/// The members' credits after a height, whose rounds have these updates.
fn credits(
    manifest: &Manifest,
    records: Records<'_>,
    updates: &[(u64, Arc<RoundUpdate>)],
) -> Vec<Credit> {
    let (mut credits, pace) = (records.state.credits(manifest), &records.settings.subspace().pace);
    let whole = records.settings.subspace().assignment_len.max(1);
    let mut probes = vec![0_usize; credits.len()];
    for (within, origin, has_counted) in judged(records, updates) {
        if let Some(credit) = credits.get_mut(origin.index()) {
            // Without local steps, the pace has none. The steps of a black box are its calls.
            let len = records.part(within, origin).len();
            let steps = if manifest.is_black_box() {
                2 * len.min(1 << 14) as u16
            } else if manifest.awaits_members() {
                // A step is a whole record, so short ones add up.
                let before = probes[origin.index()];
                probes[origin.index()] += if has_counted { len } else { 0 };
                (probes[origin.index()].div_ceil(whole) - before.div_ceil(whole)) as u16
            } else {
                pace.steps(origin.index()).max(manifest.ruleset().steps_as_taken.into())
            };
            credit.note(steps, has_counted);
        }
    }
    credits
}

/// For each round of a height that has an update, its place, the members that have sent values, and whether those have counted.
pub(super) fn judged<'a>(
    records: Records<'a>,
    updates: &'a [(u64, Arc<RoundUpdate>)],
) -> impl Iterator<Item = (usize, Origin, bool)> + 'a {
    let rounds = updates.iter().map(|(_, update)| &update.weights).enumerate();
    let rounds = rounds.filter(|(_, weights)| weights.iter().any(|weight| *weight != 0.0));
    rounds.flat_map(move |(within, weights)| {
        let all =
            (0..).zip(weights).map(move |(place, weight)| (within, Origin(place), *weight > 0.0));
        all.filter(move |(_, origin, _)| records.has_values(within, *origin))
    })
}

/// Whether the aggregation rule has given a member any weight in a height. Older runs do not ask.
fn has_weight(
    manifest: &Manifest,
    records: Records<'_>,
    updates: &[(u64, Arc<RoundUpdate>)],
    origin: Origin,
) -> bool {
    let mut weights = updates.iter().filter_map(|(_, update)| update.weights.get(origin.index()));
    // A member that only abstains, as all do when the time is up, has no weight either.
    let has_values = |within| records.has_values(within, origin);
    !manifest.ruleset().subspace.bounded_records
        || weights.any(|weight| *weight > 0.0)
        || !(0..updates.len()).any(has_values)
}

/// The norms of all updates in the model after this number of heights, which must be one of the last.
pub(super) fn lengths_after(state: &RunState, heights: u64) -> Lengths {
    let outcome = heights.checked_sub(1).and_then(|height| state.outcome(height));
    outcome.map_or(Lengths::default(), |outcome| outcome.subspace().lengths)
}

/// The median of a member's records in the rounds of a height. A member that worked in less than half of the rounds gets
/// a quota of 1. So it stays active, but a round hardly waits for it.
fn quota(mut counts: Vec<u32>) -> u32 {
    counts.sort_unstable();
    let median = counts.get(counts.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    median.max(counts.last().map_or(0, |&most| most.min(1)))
}

/// Adds the length of a round's update. `step` is the learning rate of this round.
pub(super) fn with_update(sum: Lengths, rules: &Rules, step: f64, update: &RoundUpdate) -> Lengths {
    let manifest = &rules.manifest;
    let scheduled = if manifest.has_local_steps() { step } else { 0.0 };
    sum.with(update.length(manifest.basis().pages).1, scheduled)
}

/// The numbers of local steps that follow from the times that members have reported.
fn next_pace(rules: &Rules, ledger: &Ledger, heard: &Heard) -> Pace {
    if !rules.manifest.has_local_steps() {
        return Pace::default();
    }
    let limits = rules.shape.limits;
    let report = |origin: u16| {
        let segment = ledger.segment(Origin(origin)).filter(|_| heard.includes(Origin(origin)))?;
        let times = segment.bytes.get(segment.records(limits) + 1..)?.first_chunk()?;
        Some(pace::PaceReport { gradient: segment.tag.into(), times: *times })
    };
    let reports: Vec<_> = (0..ledger.roster_len() as u16).map(report).collect();
    Pace::next(&rules.manifest, &reports)
}

/// The learning rate of the height after next.
fn next_learning_rate(
    state: &RunState,
    manifest: &Manifest,
    settings: &HeightSettings,
    reports: &[&[u8]],
) -> f64 {
    let after = state.learning_rate(manifest, settings.height + 1);
    let most = match (manifest.subspace.step_auto, manifest.has_local_steps()) {
        (true, true) => learning_rate::longest(&manifest.model, manifest.original_learning_rate())
            .min(LEARNING_RATE_MAX),
        (true, false) => LEARNING_RATE_MAX,
        // A given size only falls, if it raises the loss.
        (false, true) => after,
        (false, false) => return after,
    };
    let strides = reports.iter().filter_map(|report| report.first().copied());
    learning_rate::next(settings.learning_rate, after, strides)
        .clamp(LEARNING_RATE_MIN.min(most), most)
}

/// The medians of the losses and times that members have reported.
fn median_report(state: &RunState, manifest: &Manifest, reports: &[&[u8]]) -> Report {
    let decode = |report: &&[u8]| Report::decode(report.get(before_loss(manifest)..)?);
    let known: Vec<_> = reports.iter().filter_map(decode).collect();
    state.agreed_report(manifest, &known, manifest.faulty_of(reports.len()))
}

/// How members agreed with each other in all rounds up to this height.
fn reputation(
    manifest: &Manifest,
    records: Records<'_>,
    updates: &[(u64, Arc<RoundUpdate>)],
) -> Reputation {
    let before = records.state.last().map(HeightOutcome::subspace);
    let mut reputation = before.map(|own| own.reputation.clone()).unwrap_or_default();
    if records.settings.subspace().senders.is_some() {
        let rests = |index: usize| !records.settings.subspace().is_sender(Origin(index as u16));
        reputation.forget_agreement(rests);
    }
    let weightless = weightless(records.state, records.settings);
    let counts = |index: usize| weightless.binary_search(&Origin(index as u16)).is_err();
    for (_, update) in updates.iter().filter(|(_, update)| !update.trust.is_empty()) {
        let faulty = manifest.faulty_of(records.settings.sender_count());
        if manifest.has_cosines() {
            Cosines::remember(&mut reputation, &update.trust, faulty);
        } else if manifest.has_spsa_defense() {
            Opposition::remember(&mut reputation, &update.trust, faulty);
        } else {
            reputation.add(&update.trust, counts);
        }
    }
    reputation
}
