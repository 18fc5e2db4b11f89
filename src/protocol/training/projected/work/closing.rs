//! When a round closes.
//!
//! A member's *quota* is the number of records that others expect of it in a round: its median in a certified height. A
//! round closes when half of the quotas are here. So a fast node seldom waits for a slow one, or for a distant one. After
//! a patience time it closes anyway. A node's own probes count only once it has made all of them. If nodes may not run ahead, a round waits for nearly all quotas. With local steps, it
//! waits for them too, but only for a *grace time* after the first half. It also waits for its [references](crate::protocol::training::projected::references), and
//! with private rows for each member. Closing is local and tentative: records that come
//! later change coefficients ([`crate::protocol::training::projected::rounds`]).
//!
//! With local steps, the patience time begins anew with each member's first records of the round.
//! It is meant for members that are away, and on a sparse graph, records arrive one hop after
//! another. A round that closed without them would begin the next paths at an old model, and outer
//! momentum would make that oscillate. Each member can prolong a round only once.
//!
//! A follower measures nothing. Its rounds wait for a member that does. Otherwise followers would use up a run without training.

use super::state::ProjectedTraining;
use super::tally::{Arrivals, Holdings};
use crate::base::id::{Origin, Round};
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::output::{Event, Output};
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::pacer::{HalfRound, RoundWait};
use crate::protocol::training::projected::records::{Held, HeldRound};
use crate::protocol::training::projected::references::{self, Heard};
use crate::spsa::lb8;
use crate::subspace::projected_gradient::Gradient;

/// The part of the quotas with which a round closes, in 1/16.
const ENOUGH_16: u64 = 8;

/// The part of the quotas with which a round closes if nodes may not run ahead, in 1/16.
const BARRIER_16: u64 = 15;

/// How long a follower waits in a height for a member that measures, in seconds. It goes on afterwards, so nothing waits for ever.
const FOLLOWER_PATIENCE_S: f64 = 600.0;

impl ProjectedTraining {
    /// Closes every round that can be closed.
    pub(super) fn close_rounds(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) {
        let Context { run, deciding, .. } = node;
        let mut closed_any = false;
        while self.rounds.closed() < deciding.state().rounds(&run.rules.manifest) {
            let round = self.rounds.closed();
            let Some([held, wanted]) = self.count(run, deciding, round) else { break };
            if run.rules.shape.has_long_rounds {
                self.closing.note_arrivals(now);
            }
            let enough = self.has_enough(node, [held, wanted], now);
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
            self.rounds.settle(Held { run, deciding, own: &self.own }, out);
        }
    }

    /// Whether the oldest open round may close with so many of the records that it wants.
    fn has_enough(&mut self, node: Context<'_>, [held, wanted]: [u64; 2], now: Time) -> bool {
        let Context { run, deciding, .. } = node;
        let waits_until = self.closing.grace_due.take();
        let has_barrier =
            run.rules.manifest.subspace.staleness == 1 && !run.rules.shape.has_long_rounds;
        let has_part = |part: u64| 16 * held >= wanted * part;
        if !has_part(if has_barrier { BARRIER_16 } else { ENOUGH_16 })
            || self.follows_in_vain(run, deciding)
            || self.awaits_references(run, deciding, self.rounds.closed())
        {
            return false;
        }
        if has_barrier {
            return true;
        }
        let round = HalfRound {
            has_nearly_all: has_part(BARRIER_16),
            is_of_a_pair: &|| self.closing.is_of_a_pair(),
            waits_until,
        };
        match self.pacer.round_wait(node, self.place(), round, now) {
            RoundWait::Over => true,
            RoundWait::Until(due) => {
                self.closing.grace_due = Some(due);
                due <= now
            }
            RoundWait::Unbounded => false,
        }
    }

    /// Whether this node will make more probes in a round of single steps, after the `made` ones.
    fn has_probes_left(
        &self,
        run: &Run,
        settings: &HeightSettings,
        round: u64,
        made: usize,
    ) -> bool {
        let probes = self.worker.is_on && !run.follows && run.config.gradient == Gradient::Probe;
        probes
            && run.rules.manifest.subspace.staleness > 1
            && self.worker.round == round
            && made < self.pacer.usual_len(run, settings)
    }

    /// Number of records held of the oldest open round, and number wanted. Each member counts up to its quota. `None` if
    /// the settings of the round are not known yet.
    fn count(&mut self, run: &Run, deciding: &Deciding, round: u64) -> Option<[u64; 2]> {
        let (certified, height) = (deciding.certified(), run.rules.height_of(round));
        let HeldRound { records, within, .. } =
            Held { run, deciding, own: &self.own }.round(round)?;
        let settings = records.settings;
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
            let quotas = settings.projected().quotas.iter().enumerate();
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
        let unfinished = me.filter(|me| self.has_probes_left(run, settings, round, made(me)));
        let own = unfinished.and_then(|me| tally.held.get(me.index()).copied()).unwrap_or(0);
        let counts = [tally.held_all - u64::from(own), tally.wanted_all];
        self.closing.tally = Some(tally);
        Some(counts)
    }

    /// Whether this node only follows, and no member has measured anything from the oldest open round on. A newcomer
    /// needs heights even so, and so does the end of a run whose time is up.
    pub(super) fn follows_in_vain(&self, run: &Run, deciding: &Deciding) -> bool {
        let is_measured = |round| {
            self.held(run, deciding).round(round).is_some_and(
                |HeldRound { records, within, .. }| {
                    records
                        .parts(within)
                        .flat_map(|(_, part)| part)
                        .any(|&byte| byte != lb8::ABSTAIN)
                },
            )
        };
        run.follows
            && !(self.rounds.closed()..run.rules.first_round(deciding.chain.open().end))
                .any(is_measured)
            && !self.is_overdue(run)
            && !deciding.has_newcomer()
    }

    /// Whether a round waits for references. Fast members would otherwise go on so quickly that no record of the slow ones came in time.
    fn awaits_references(&self, run: &Run, deciding: &Deciding, round: u64) -> bool {
        let rules = &run.rules;
        let is_single = !rules.shape.has_long_rounds;
        let settings = deciding.settings(rules.height_of(round));
        let Some(settings) = settings.filter(|own| own.projected().duty.is_some()) else {
            return false;
        };
        let first = (round + 1).saturating_sub(references::rounds(&rules.manifest).into());
        // A member that has skipped this round will not come back to it.
        let end = if is_single { rules.first_round(deciding.chain.open().end) } else { 0 };
        let rounds = (first..=round).rev().chain(round + 1..end);
        let held: Vec<_> =
            rounds.filter_map(|round| self.held(run, deciding).round(round)).collect();
        let has_sent =
            |origin| held.iter().any(|round| !round.records.part(round.within, origin).is_empty());
        // A height has many single steps, and each would take a patience time.
        let is_urgent = || is_single && (self.is_overdue(run) || deciding.has_newcomer());
        matches!(Heard::of(settings, has_sent), Heard::Void) && !is_urgent()
    }

    /// Members of which no records of a round are held.
    fn silent(&self, run: &Run, deciding: &Deciding, round: u64) -> Vec<Origin> {
        let me = deciding.origin(&run.me);
        let Some(HeldRound { records, within, .. }) = self.held(run, deciding).round(round) else {
            return Vec::new();
        };
        let parts = records.parts(within);
        let silent = parts.filter(|(origin, part)| part.is_empty() && Some(*origin) != me);
        silent.map(|(origin, _)| origin).collect()
    }

    /// Marks a round as closed; `Rounds::settle` applies it.
    pub(super) fn close(&mut self, run: &Run, round: u64, now: Time) {
        self.rounds.applied.closed = round + 1;
        let took = now.since(self.closing.since).as_secs_f64();
        self.closing.pace_s =
            Some(self.closing.pace_s.map_or(took, |mean| mean + (took - mean) / 16.0));
        self.closing.since = now;
        self.closing.arrivals = Arrivals::default();
        self.closing.grace_due = None;
        self.pacer.round_ended(round, now);
        self.rounds.dirty.insert(round);
        let height = run.rules.height_of(round);
        if self.rounds.closed() == run.rules.first_round(height + 1) {
            self.own.entry(height).or_default().closed_at = Some(now);
        }
    }

    /// When the oldest open round is closed with what there is.
    pub(super) fn patience_due(&self, run: &Run, deciding: &Deciding) -> Option<Time> {
        let is_open = self.rounds.closed() < deciding.state().rounds(&run.rules.manifest);
        let height = run.rules.height_of(self.rounds.closed());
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
        let round_s = self.pacer.paced_round_s(run);
        let base = run.config.patience.max(Time::from_secs_f64(6.0 * round_s));
        Time(base.0.saturating_mul(1 << self.closing.impatient.min(5)))
    }
}
