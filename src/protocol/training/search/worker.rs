//! Which calls this node makes, and the results that are not certified yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::id::Origin;
use crate::base::statistics::lower_median;
use crate::base::time::Time;
use crate::search::record::{CALLS_MAX, Place, Record};
use crate::search::{Candidate, Coded, Job, JobId, Plan, Problem, Search};

/// A call is cheap if it takes less than this number of seconds. A node then waits for each decision,
/// since that takes about as long, and calls from an older plan teach less.
const CHEAP_S: f64 = 0.02;

/// If the calls are limited, one is also cheap if a decision takes this many times as long. A few
/// plans would use up all calls otherwise.
const DECISION_CALLS: f64 = 8.0;

/// With cheap calls, all members together make at least this number in a height. Fewer would teach no
/// more.
const BATCH_MIN: usize = 4;

/// With other calls, each worker may be this number of calls ahead of the decisions.
const AHEAD_MAX: usize = 16;

/// The usual time of a call or a decision is the median of this number.
const TIMES: usize = 7;

/// The last times that something has taken.
#[derive(Default)]
struct Times(VecDeque<Time>);

impl Times {
    fn note(&mut self, time: Time) {
        self.0.push_front(time);
        self.0.truncate(TIMES);
    }

    /// The usual seconds. They are zero before the first time.
    fn usual_s(&self) -> f64 {
        lower_median(self.0.iter().map(|time| time.as_secs_f64())).unwrap_or(0.0)
    }
}

/// What a call is for.
enum Task {
    New { plan: Arc<Plan>, index: u16, candidate: Candidate },
    Repeat { serial: u64 },
}

/// What it has given.
enum Finished {
    New { plan: u64, index: u16, coded: Coded },
    Repeat { serial: u64, value: f64 },
}

/// What a member knows when it begins a call.
#[derive(Clone, Copy)]
pub(super) struct Moment<'a> {
    pub problem: &'a Problem,
    pub search: &'a Search,
    pub me: Origin,
    /// The number of members that are expected to work.
    pub active: usize,
    /// Whether new calls may begin, and not only repetitions.
    pub has_time: bool,
}

pub(super) struct Worker {
    /// The number of calls that run at once.
    workers: usize,
    /// The calls under way by their ids, each with its beginning.
    running: BTreeMap<JobId, (Task, Time)>,
    begun: u64,
    /// From the oldest on.
    finished: VecDeque<Finished>,
    /// The plan of its last new call, and the number of its calls in that.
    row: (u64, u16),
    /// The serial numbers of the open cases that it has begun to repeat.
    repeated: BTreeSet<u64>,
    call_times: Times,
    decision_times: Times,
}

impl Worker {
    pub(super) fn new(workers: usize) -> Worker {
        Worker {
            workers: workers.max(1),
            running: BTreeMap::new(),
            begun: 0,
            finished: VecDeque::new(),
            row: (0, 0),
            repeated: BTreeSet::new(),
            call_times: Times::default(),
            decision_times: Times::default(),
        }
    }

    /// The usual seconds of a call. They are zero before the first one has ended.
    pub(super) fn call_s(&self) -> f64 {
        self.call_times.usual_s()
    }

    /// Notes how long a decision `took` after its height was due.
    pub(super) fn note_decision(&mut self, took: Time) {
        self.decision_times.note(took);
    }

    fn has_cheap_calls(&self, problem: &Problem) -> bool {
        let is_outrun = DECISION_CALLS * self.call_s() < self.decision_times.usual_s();
        self.call_s() < CHEAP_S || (problem.limits_calls() && is_outrun)
    }

    pub(super) fn running(&self) -> usize {
        self.running.len()
    }

    /// The number of results that are not certified.
    pub(super) fn finished(&self) -> usize {
        self.finished.len()
    }

    /// The number of calls for which it wants a height.
    pub(super) fn share(&self, Moment { problem, search, active, .. }: Moment<'_>) -> usize {
        let batch = search.batch(problem).max(BATCH_MIN).div_ceil(active.max(1));
        let least = if self.has_cheap_calls(problem) { batch } else { 1 };
        least.max(self.workers).min(CALLS_MAX)
    }

    /// What it would call next, if anything.
    fn next_task(&self, moment: Moment<'_>) -> Option<Option<u64>> {
        let Moment { problem, search, me, active, has_time } = moment;
        if self.running.len() >= self.workers {
            return None;
        }
        let mut asked = search.cases().iter().filter(|case| case.awaits(me));
        if let Some(case) = asked.find(|case| !self.repeated.contains(&case.serial())) {
            return Some(Some(case.serial()));
        }
        let ahead = if self.has_cheap_calls(problem) {
            self.share(moment)
        } else {
            AHEAD_MAX * self.workers
        };
        let allowed = search.calls_left(problem).div_ceil(active.max(1) as u64).min(ahead as u64);
        let has_room = ((self.running.len() + self.finished.len()) as u64) < allowed;
        let has_place = self.row != (search.plan().number(), u16::MAX);
        (has_time && has_room && has_place).then_some(None)
    }

    /// Whether it could begin a call.
    pub(super) fn has_task(&self, moment: Moment<'_>) -> bool {
        self.next_task(moment).is_some()
    }

    /// Begins the next call, if there is one. The run is in this `round`, of about so many `rounds`.
    pub(super) fn begin(
        &mut self,
        moment: Moment<'_>,
        round: u64,
        rounds: u64,
        now: Time,
    ) -> Option<Job> {
        let Moment { problem: Problem { space, .. }, search, me, .. } = moment;
        let plan = search.plan();
        let (point, seed, task) = if let Some(serial) = self.next_task(moment)? {
            let case = search.cases().iter().find(|case| case.serial() == serial)?;
            self.repeated.insert(serial);
            (space.parameters(case.point()), case.seed(), Task::Repeat { serial })
        } else {
            let index = if self.row.0 == plan.number() { self.row.1 } else { 0 };
            self.row = (plan.number(), index + 1);
            let candidate = plan.candidate(space, me, index);
            let point = space.parameters(&candidate.point);
            let seed = candidate.seed;
            (point, seed, Task::New { plan: Arc::clone(plan), index, candidate })
        };
        let id = JobId { round, number: self.begun };
        self.begun += 1;
        self.running.insert(id, (task, now));
        Some(Job {
            id,
            point,
            seed,
            rounds,
            best: search.best().map(|best| (space.parameters(best.point()), best.value)),
            usual: plan.usual_value(),
        })
    }

    /// Takes the `value` of a call. Returns whether that was a repetition, or `None` if it is unknown.
    pub(super) fn finish(&mut self, id: JobId, value: f64, now: Time) -> Option<bool> {
        let (task, began) = self.running.remove(&id)?;
        self.call_times.note(now.since(began));
        let is_repetition = matches!(task, Task::Repeat { .. });
        self.finished.push_back(match task {
            Task::Repeat { serial } => Finished::Repeat { serial, value },
            Task::New { plan, index, candidate } => {
                Finished::New { plan: plan.number(), index, coded: plan.encode(&candidate, value) }
            }
        });
        Some(is_repetition)
    }

    /// Drops the results whose plans no longer count, and returns their number.
    pub(super) fn drop_outdated(&mut self, search: &Search) -> usize {
        let before = self.finished.len();
        self.finished.retain(|finished| match *finished {
            Finished::New { plan, .. } => {
                search.plan_of(plan as u8).is_some_and(|known| known.number() == plan)
            }
            Finished::Repeat { .. } => true,
        });
        before - self.finished.len()
    }

    /// The oldest plan of its calls that are not in the next record.
    fn oldest_plan(&self, search: &Search) -> u64 {
        let running = self.running.values().filter_map(|(task, _)| match task {
            Task::New { plan, .. } => Some(plan.number()),
            Task::Repeat { .. } => None,
        });
        let finished = self.finished.iter().skip(CALLS_MAX).filter_map(|it| match it {
            Finished::New { plan, .. } => Some(*plan),
            Finished::Repeat { .. } => None,
        });
        running.chain(finished).fold(search.plan().number(), u64::min)
    }

    /// A record of its oldest results, and their number.
    pub(super) fn record(&self, search: &Search) -> (Record, usize) {
        let mut record = Record::default();
        record.oldest_plan = self.oldest_plan(search) as u8;
        let mut calls = Vec::new();
        for finished in self.finished.iter().take(CALLS_MAX) {
            match *finished {
                Finished::New { plan, index, coded } => {
                    calls.push((Place { plan: plan as u8, index }, coded));
                }
                Finished::Repeat { serial, value } => record.repeats.push((serial, value)),
            }
        }
        calls.sort_by_key(|(place, _)| *place);
        for (place, coded) in calls {
            record.add(place, coded);
        }
        record.is_busy = !self.running.is_empty() || self.finished.len() > CALLS_MAX;
        (record, self.finished.len().min(CALLS_MAX))
    }

    /// Forgets this `count` of its oldest results, which are certified.
    pub(super) fn note_certified(&mut self, count: usize) {
        self.finished.drain(..count);
    }

    /// Forgets the cases that no longer wait for `me`.
    pub(super) fn follow(&mut self, search: &Search, me: Origin) {
        let is_open =
            |serial: &u64| search.cases().iter().any(|it| it.serial() == *serial && it.awaits(me));
        self.repeated.retain(is_open);
    }
}
