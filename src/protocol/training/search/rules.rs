//! The sizes of a search, and what follows from a decided height.

use std::sync::Arc;

use crate::base::id::Origin;
use crate::consensus::ledger::{Ledger, SegmentLimits};
use crate::protocol::agreed::height::{
    Conclusion, HeightOutcome, HeightSettings, LEARNING_RATE_MIN, MethodOutcome, MethodSettings,
};
use crate::protocol::agreed::search::SearchOutcome;
use crate::protocol::decided::decision::Update;
use crate::protocol::rules::{HISTORY_PATIENCE, MethodRules, Rules, Shape};
use crate::protocol::run_state::state::RunState;
use crate::run::manifest::{FIRST_RATE, Manifest};
use crate::run::stopping::Report;
use crate::search::record::{self, Record};
use crate::search::{News, Problem, Reported, Search};

/// A node with up to this number of neighbors gets votes directly from their authors.
const DIRECT_NEIGHBORS_MAX: usize = 16;

/// A node fetches a checkpoint if it lacks more heights than these. Each needs a fit.
const REPLAYED_MAX: f64 = 256.0;

/// Until its search is over, a run has at least this number of heights before it.
const AHEAD_MIN: u64 = 3;

#[derive(Debug)]
pub(in crate::protocol) struct SearchRules;

impl MethodRules for SearchRules {
    fn shape(&self, _: &Manifest) -> Shape {
        Shape {
            limits: SegmentLimits { rounds: 1, bytes_per_round: record::LEN_MAX, report: 0 },
            height_bytes: 64 * record::LEN_MAX as u64,
            looked_back: 2,
            abstention: None,
            has_blobs: false,
            pushes_segments: true,
            has_long_rounds: true,
            waits_for_decisions: true,
            direct_neighbors_max: DIRECT_NEIGHBORS_MAX,
            history_patience: HISTORY_PATIENCE,
        }
    }

    fn settings(&self, _: &Manifest, _: &RunState, _: u64, _: &[Origin]) -> MethodSettings {
        MethodSettings::Search
    }

    fn is_checkpoint_faster(&self, _: &Rules, _: &RunState, heights: f64, _: f64) -> bool {
        heights > REPLAYED_MAX
    }
}

/// The record of a member in a ledger, if it has a whole one.
pub(super) fn record_of(ledger: &Ledger, member: Origin) -> Option<Record> {
    Record::from_bytes(&ledger.segment(member)?.bytes)
}

/// What follows from a decided height with these `settings` and this `ledger`, after the search
/// `before` it. Its calls come with that.
pub(super) fn conclude(
    manifest: &Manifest,
    problem: &Problem,
    state: &RunState,
    (settings, ledger): (&HeightSettings, &Ledger),
    before: &Search,
) -> (Conclusion, Vec<Reported>) {
    let height = settings.height;
    let origins = (0..settings.roster_len as u16).map(Origin);
    let counted = origins.filter(|origin| !state.is_excluded(*origin, height));
    let records: Vec<_> = counted.filter_map(|it| Some((it, record_of(ledger, it)?))).collect();
    let mut search = before.clone();
    let News { calls, convictions } =
        search.advance(problem, height, settings.roster_len, &records);

    let time = |(_, record): &(Origin, Record)| Report {
        loss: f32::NAN,
        elapsed_s: record.elapsed_s.unwrap_or(f32::NAN),
    };
    let times: Vec<Report> = records.iter().map(time).collect();
    let elapsed_s = Report::median(&times, manifest.faulty_of(times.len())).elapsed_s;
    let stopping = state.stopping(manifest).after_time(elapsed_s);
    let heights = if search.is_over() || stopping.heights() <= height + 2 {
        stopping.heights().min(height + 2)
    } else {
        let left = heights_left(manifest, problem, &search, height + 1, stopping.elapsed_s());
        left.max(AHEAD_MIN).saturating_add(height + 1).min(manifest.heights())
    };

    let mut credits = state.credits(manifest);
    for (credit, member) in credits.iter_mut().zip(search.members()) {
        credit.steps = if member.is_convicted { 0 } else { member.calls };
    }
    let best = search.best();
    let coordinates = problem.space.coordinates(best.map_or(&[], |best| best.point()));
    let update = coordinates.iter().flat_map(|coordinate| coordinate.to_le_bytes()).collect();
    let exclusions = convictions.iter().map(|conviction| (conviction.member, None)).collect();
    let outcome = HeightOutcome {
        height,
        present: search.members().iter().map(|member| member.absent == 0).collect(),
        learning_rate_next: (FIRST_RATE * search.width()).max(LEARNING_RATE_MIN),
        stopping: Some(stopping.with_heights(heights)),
        guard: None,
        distrusted: Vec::new(),
        attendance: None,
        credits,
        habits: Vec::new(),
        method: MethodOutcome::Search(SearchOutcome {
            coordinates,
            value: best.map(|best| best.value),
            calls: search.calls(),
            convictions: convictions.clone(),
            search: Some(Arc::new(search)),
        }),
    };
    let mut decision = outcome.decision(manifest, Update::Point);
    decision.sequel.convicted = convictions.iter().map(|conviction| conviction.member).collect();
    (Conclusion { outcome, update, decision: Arc::new(decision), exclusions }, calls)
}

/// About how many heights the calls and the time still suffice for, after so many `heights`.
fn heights_left(
    manifest: &Manifest,
    problem: &Problem,
    search: &Search,
    heights: u64,
    elapsed_s: f64,
) -> u64 {
    let by_calls = search.calls_left(problem) as f64 / search.calls().max(1) as f64;
    let by_time = manifest.time_limit_s().map_or(by_calls, |limit_s| limit_s / elapsed_s - 1.0);
    (heights as f64 * by_calls.min(by_time)) as u64
}
