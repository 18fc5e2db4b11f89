//! When a round closes.
//!
//! A member's *quota* is the number of records that others expect of it in a round: its median in a certified height. A
//! round closes when half of the quotas are here. So a fast node seldom waits for a slow one, or for a distant one. After
//! a patience time it closes anyway. A node's own probes count only once it has made all of them. If nodes may not run ahead, a round waits for nearly all quotas. With local steps, it
//! waits for them too, but only for a *grace time* after the first half. It also waits for its [references](super::references), and
//! with private rows [for each member](super::awaiting). Closing is local and tentative: records that come
//! later change coefficients ([`super::rounds`]).
//!
//! With local steps, the patience time begins anew with each member's first records of the round.
//! It is meant for members that are away, and on a sparse graph, records arrive one hop after
//! another. A round that closed without them would begin the next paths at an old model, and outer
//! momentum would make that oscillate. Each member can prolong a round only once.
//!
//! A follower measures nothing. Its rounds wait for a member that does. Otherwise followers would use up a run without training.

use std::collections::{BTreeMap, BTreeSet};

use super::ProjectedTraining;
use super::awaiting::Awaiting;
use super::records::Records;
use super::references::{self, Heard};
use crate::base::id::{Origin, Round};
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::{Event, Output};
use crate::spsa::lb8;

/// The part of the quotas with which a round closes, in 1/16.
const ENOUGH_16: u64 = 8;

/// The part of the quotas with which a round closes if nodes may not run ahead, in 1/16.
const BARRIER_16: u64 = 15;

/// The grace time, as a part of the time between the ends of rounds.
const GRACE: f64 = 0.125;

/// Of two members, each has half of the quotas by itself. Its grace time lasts at least this number of round trips. Members that
/// train on without each other's records drift apart, and the late corrections make the model oscillate.
const PAIR_ROUND_TRIPS: f64 = 2.0;

/// How long a follower waits in a height for a member that measures, in seconds. It goes on afterwards, so nothing waits for ever.
const FOLLOWER_PATIENCE_S: f64 = 600.0;

/// What decides when the oldest open round closes.
#[derive(Debug, Default)]
pub(super) struct Closing {
    /// When the round before it was closed.
    pub(super) since: Time,
    /// The members that have sent in the oldest open round, if they prolong its patience time.
    arrivals: Arrivals,
    /// When the grace time of the oldest open round ends, once half of its quotas are here.
    pub(super) grace_due: Option<Time>,
    /// Mean time between the ends of rounds, in seconds.
    pub(super) pace_s: Option<f64>,
    /// Number of rounds that were closed without enough records since the last certificate.
    pub(super) impatient: u32,
    /// Members that sent nothing when a round was closed without them. The next rounds do not wait for them.
    absent: BTreeSet<Origin>,
    tally: Option<Holdings>,
    /// Changes of each open height's ledger that the tally knows.
    seen: BTreeMap<u64, usize>,
}

/// How many members have sent records of a round, and when the last of them began to.
#[derive(Debug, Default)]
struct Arrivals {
    members: usize,
    last_at: Time,
}

/// How much of a round is held. The ledger's changes keep it up to date, so that not all members are counted at every
/// event.
#[derive(Clone, Debug)]
struct Holdings {
    round: u64,
    /// Number of certified heights when the members were counted.
    certified: u64,
    /// By origin; zero for members that are not waited for.
    quotas: Vec<u32>,
    /// Records held of each origin, at most its quota.
    held: Vec<u32>,
    /// The sums of both.
    wanted_all: u64,
    held_all: u64,
}

impl Holdings {
    fn is_full(&self, origin: Origin) -> bool {
        self.held.get(origin.index()) == self.quotas.get(origin.index())
    }

    fn hold(&mut self, origin: Origin, records: usize) {
        let Some(held) = self.held.get_mut(origin.index()) else { return };
        let now = self.quotas[origin.index()].min(records as u32);
        self.held_all = self.held_all - u64::from(*held) + u64::from(now);
        *held = now;
    }
}

impl Closing {
    fn note_arrivals(&mut self, now: Time) {
        let held = self.tally.iter().flat_map(|tally| &tally.held);
        let members = held.filter(|records| **records > 0).count();
        if members > self.arrivals.members {
            self.arrivals = Arrivals { members, last_at: now };
        }
    }

    /// How long the oldest open round waits after the first half of its quotas.
    fn grace(&self, round_trip_s: impl Fn() -> f64) -> Time {
        let quotas = self.tally.iter().flat_map(|tally| &tally.quotas);
        let is_pair = quotas.filter(|quota| **quota > 0).count() == 2;
        let least_s = if is_pair { PAIR_ROUND_TRIPS * round_trip_s() } else { 0.0 };
        Time::from_secs_f64(least_s.max(GRACE * self.pace_s.unwrap_or(0.0)))
    }
}

impl ProjectedTraining {
    /// Closes every round that can be closed.
    pub(super) fn close_rounds(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        round_trip_s: impl Fn() -> f64,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let mut closed_any = false;
        while self.rounds.closed < deciding.state().rounds(&run.rules.manifest) {
            let round = self.rounds.closed;
            let Some([held, wanted]) = self.count(run, deciding, round) else { break };
            let manifest = &run.rules.manifest;
            if manifest.has_local_steps() && manifest.ruleset().subspace.awaited_arrivals {
                self.closing.note_arrivals(now);
            }
            let has_barrier = manifest.subspace.staleness == 1 && !manifest.has_local_steps();
            let may_close = 16 * held >= wanted * if has_barrier { BARRIER_16 } else { ENOUGH_16 };
            let is_in_vain = self.follows_in_vain(run, deciding)
                || (may_close && self.awaits_references(run, deciding, round));
            let [nearly_all, half] =
                [BARRIER_16, ENOUGH_16].map(|part| !is_in_vain && 16 * held >= wanted * part);
            if self.awaiting.is_some() {
                self.closing.grace_due = None;
            }
            let enough = match () {
                () if manifest.has_local_steps() => {
                    let begun = || now + self.closing.grace(&round_trip_s);
                    self.closing.grace_due =
                        half.then(|| self.closing.grace_due.unwrap_or_else(begun));
                    nearly_all || self.closing.grace_due.is_some_and(|due| due <= now)
                }
                () if has_barrier => nearly_all,
                () => half && !self.waits_for_record(run, deciding, now),
            };
            let is_over = |due: Option<Time>| due.is_some_and(|due| due <= now);
            let impatient = !enough && is_over(self.patience_due(run, deciding));
            if !enough && !impatient {
                break;
            }
            if impatient {
                let silent = self.silent(run, deciding, round);
                self.closing.absent.extend(silent);
                self.closing.impatient += 1;
                self.stats.impatient += 1;
            }
            self.close(run, round, now);
            closed_any = true;
            out.push(Output::Event(Event::Closed { round: Round(round), impatient }));
        }
        if closed_any {
            self.settle(run, deciding, out);
        }
    }

    /// Whether the oldest open round, which has half of its quotas, still waits for a slower member.
    fn waits_for_record(&mut self, run: &Run, deciding: &Deciding, now: Time) -> bool {
        if !self.awaits_record(run, deciding) {
            return false;
        }
        let wait = self.awaiting.as_ref().and_then(Awaiting::round_wait);
        self.closing.grace_due = wait.map(|wait| self.closing.since + wait);
        self.closing.grace_due.is_none_or(|due| now < due)
    }

    /// Number of records held of the oldest open round, and number wanted. Each member counts up to its quota. `None` if
    /// the settings of the round are not known yet.
    fn count(&mut self, run: &Run, deciding: &Deciding, round: u64) -> Option<[u64; 2]> {
        let (certified, height) = (deciding.certified(), run.rules.height_of(round));
        let own = self.own.get(&height).map(|own| &own.records);
        let own = own.and_then(|own| own.as_own(deciding, &run.me));
        let records = Records::of(deciding, height, own)?;
        let settings = records.settings;
        let within = (round - run.rules.first_round(height)) as usize;
        let is_current = |tally: &Holdings| (tally.round, tally.certified) == (round, certified);
        let mut tally = self.closing.tally.take().filter(is_current);
        let mut changed = Vec::new();
        self.closing.seen.retain(|height, _| deciding.chain.open().contains(height));
        for open in deciding.chain.open() {
            let Some(ledger) = deciding.ledger(open) else { continue };
            let changes = ledger.changes();
            let seen = self.closing.seen.insert(open, changes.len()).unwrap_or(0);
            let news = changes.get(seen..).unwrap_or(changes);
            for &origin in news {
                if self.closing.absent.remove(&Origin(origin)) {
                    // The member is back, and the round waits for it again.
                    tally = None;
                }
            }
            if open == height {
                // Segments only grow, unless their member contradicts itself.
                let is_full = |origin: &u16| {
                    tally.as_ref().is_some_and(|tally| tally.is_full(Origin(*origin)))
                };
                let may_shrink = !ledger.evidence().is_empty();
                changed.extend(
                    news.iter()
                        .copied()
                        .filter(|origin| may_shrink || !is_full(origin))
                        .map(Origin),
                );
            }
        }
        let mut tally = tally.unwrap_or_else(|| {
            let counts = |origin: usize| {
                let origin = Origin(origin as u16);
                !deciding.state().is_excluded(origin, height)
                    && !self.closing.absent.contains(&origin)
            };
            let quotas = settings.subspace().quotas.iter().enumerate();
            let quotas = quotas.map(|(origin, &quota)| if counts(origin) { quota } else { 0 });
            let quotas: Vec<u32> = quotas.collect();
            let wanted_all = quotas.iter().map(|&quota| u64::from(quota)).sum();
            changed = (0..quotas.len() as u16).map(Origin).collect();
            let held = vec![0; quotas.len()];
            Holdings { round, certified, held, quotas, wanted_all, held_all: 0 }
        });
        // This node's own records count before they are signed.
        let me = deciding.chain.origin_at(&run.me, settings);
        changed.extend(me);
        for origin in changed {
            tally.hold(origin, records.part(within, origin).len());
        }
        // One or two members would close each round by half of their own probes, and their quotas would halve again and again.
        let made = |me: &Origin| records.part(within, *me).len();
        let unfinished =
            me.filter(|me| self.worker.has_probes_left(run, settings, round, made(me)));
        let own = unfinished.and_then(|me| tally.held.get(me.index()).copied()).unwrap_or(0);
        let counts = [tally.held_all - u64::from(own), tally.wanted_all];
        self.closing.tally = Some(tally);
        Some(counts)
    }

    /// Whether this node only follows, and no member has measured anything from the oldest open round on. A newcomer
    /// needs heights even so, and so does the end of a run whose time is up.
    pub(super) fn follows_in_vain(&self, run: &Run, deciding: &Deciding) -> bool {
        let is_measured = |round| {
            self.records_of(run, deciding, round).is_some_and(|(records, within)| {
                records.parts(within).flat_map(|(_, part)| part).any(|&byte| byte != lb8::ABSTAIN)
            })
        };
        run.follows
            && !(self.rounds.closed..run.rules.first_round(deciding.chain.open().end))
                .any(is_measured)
            && !self.is_overdue(run)
            && !deciding.has_newcomer()
    }

    /// Whether a round waits for references. Fast members would otherwise go on so quickly that no record of the slow ones came in time.
    fn awaits_references(&self, run: &Run, deciding: &Deciding, round: u64) -> bool {
        let (rules, is_single) = (&run.rules, !run.rules.manifest.has_local_steps());
        let settings = deciding.settings(rules.height_of(round));
        let Some(settings) = settings.filter(|own| own.subspace().duty.is_some()) else {
            return false;
        };
        let first = (round + 1).saturating_sub(references::rounds(&rules.manifest).into());
        // A member that has skipped this round will not come back to it.
        let end = if is_single { rules.first_round(deciding.chain.open().end) } else { 0 };
        let rounds = (first..=round).rev().chain(round + 1..end);
        let held = Vec::from_iter(rounds.filter_map(|round| self.records_of(run, deciding, round)));
        let has_sent =
            |origin| held.iter().any(|(all, within)| !all.part(*within, origin).is_empty());
        // A height has many single steps, and each would take a patience time.
        let is_urgent = || is_single && (self.is_overdue(run) || deciding.has_newcomer());
        matches!(Heard::of(settings, has_sent), Heard::Void) && !is_urgent()
    }

    /// Members of which no records of a round are held.
    fn silent(&self, run: &Run, deciding: &Deciding, round: u64) -> Vec<Origin> {
        let me = deciding.origin(&run.me);
        let Some((records, within)) = self.records_of(run, deciding, round) else {
            return Vec::new();
        };
        let parts = records.parts(within);
        let silent = parts.filter(|(origin, part)| part.is_empty() && Some(*origin) != me);
        silent.map(|(origin, _)| origin).collect()
    }

    /// Marks a round as closed; [`Self::settle`] applies it.
    pub(super) fn close(&mut self, run: &Run, round: u64, now: Time) {
        self.rounds.closed = round + 1;
        let took = now.since(self.closing.since).as_secs_f64();
        self.closing.pace_s =
            Some(self.closing.pace_s.map_or(took, |mean| mean + (took - mean) / 16.0));
        self.closing.since = now;
        self.closing.arrivals = Arrivals::default();
        self.closing.grace_due = None;
        self.worker.round_ended(round, now);
        self.rounds.dirty.insert(round);
        let height = run.rules.height_of(round);
        if self.rounds.closed == run.rules.first_round(height + 1) {
            self.own.entry(height).or_default().closed_at = Some(now);
        }
    }

    /// When the oldest open round is closed with what there is.
    pub(super) fn patience_due(&self, run: &Run, deciding: &Deciding) -> Option<Time> {
        let is_open = self.rounds.closed < deciding.state().rounds(&run.rules.manifest);
        let height = run.rules.height_of(self.rounds.closed);
        let is_known = deciding.settings(height).is_some();
        let since = self.closing.since.max(self.closing.arrivals.last_at);
        (is_open && is_known).then(|| since + self.patience(run, deciding))
    }

    /// The patience time: at least six times as long as this node's part of a round. It doubles with each round that
    /// was closed without enough records, up to 32 times.
    fn patience(&self, run: &Run, deciding: &Deciding) -> Time {
        if self.follows_in_vain(run, deciding) {
            let rounds = f64::from(run.rules.manifest.rounds_per_height);
            return Time::from_secs_f64(FOLLOWER_PATIENCE_S / rounds);
        }
        let round_s = self.own_round_s(run).unwrap_or(0.0) + self.clock_wait_s(run);
        let round_s = self.awaiting.as_ref().and_then(|it| it.round_s).unwrap_or(round_s);
        let base = run.config.patience.max(Time::from_secs_f64(6.0 * round_s));
        Time(base.0.saturating_mul(1 << self.closing.impatient.min(5)))
    }
}
