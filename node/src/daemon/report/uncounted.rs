//! Tells a member and the others if its steps do not reach the model, and why. [`findings`](super::findings) has those that are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rumormill::base::id::{NodeId, Origin};
use rumormill::protocol::Protocol;
use rumormill::sparse::own_loop::BEHIND;

use crate::daemon::peers::names::Names;

/// People are told when a connected member's steps have not counted for this time, and in this number of rounds.
const UNCOUNTED_MAX: Duration = Duration::from_secs(45);
const ROUNDS_MIN: u64 = 4;

/// A node with more heights to catch up on cannot send in the open round.
const BEHIND_MAX: u64 = 2;

/// A script is named as leading from this number of steps ahead of the run on.
const LEAD_MIN: u64 = 20;

/// What is known of a connected member after a round.
#[derive(Clone, Copy)]
struct Sight {
    at: Instant,
    height: u64,
    /// Its steps that have counted, and those that it has taken. A node knows the latter only of itself.
    counted: u64,
    taken: u64,
    /// Whether it is meant to send steps.
    is_expected: bool,
    /// The number of heights that its node lacks.
    behind: u64,
    /// Whether its records have come after their rounds.
    is_late: bool,
}

/// When a member's steps have last counted, and whether people know that they no longer do.
struct Counted {
    last: Sight,
    is_told: bool,
}

impl Counted {
    /// What is new about the member, and whether it is a warning.
    fn news(&mut self, now: Sight, who: &str) -> Option<(String, bool)> {
        let (has_counted, waited) = (now.counted > self.last.counted, now.at - self.last.at);
        if has_counted || !now.is_expected {
            self.last = now;
            return (std::mem::take(&mut self.is_told) && has_counted)
                .then(|| (format!("the steps of {who} count again"), false));
        }
        let is_due = waited >= UNCOUNTED_MAX && now.height >= self.last.height + ROUNDS_MIN;
        (is_due && !std::mem::replace(&mut self.is_told, true)).then(|| {
            let (reason, is_warning) =
                reason(now.behind, now.is_late || now.taken > self.last.taken + 1);
            (
                format!("no step of {who} has counted for {} s: {reason}", waited.as_secs()),
                is_warning,
            )
        })
    }
}

#[derive(Default)]
pub(super) struct Watch {
    members: BTreeMap<NodeId, Counted>,
    leading: BTreeSet<NodeId>,
}

impl Watch {
    /// What is new after a round, and whether it is a warning.
    pub(super) fn news(
        &mut self,
        protocol: &Protocol,
        names: &Names,
        now: Instant,
    ) -> Vec<(String, bool)> {
        let (state, me, mut news) = (protocol.state(), protocol.id(), Vec::new());
        if protocol.manifest().sparse.is_none() {
            return news;
        }
        let (credits, height) = (state.credits(protocol.manifest()), state.certified());
        let heights = BTreeMap::from_iter(protocol.neighbors().greeted());
        let highest = heights.values().copied().max().unwrap_or(0);
        self.members.retain(|member, _| *member == me || heights.contains_key(member));
        for (origin, member) in
            state.roster().ids().filter(|(_, id)| **id == me || heights.contains_key(id))
        {
            let (behind, taken, is_late) = match heights.get(member) {
                Some(theirs) => (height.saturating_sub(*theirs), 0, protocol.is_too_late(origin)),
                None => (highest.saturating_sub(height), protocol.stats().backward, false),
            };
            let counted = credits.get(origin.index()).map_or(0, |own| own.steps);
            let is_expected = is_expected(protocol, origin);
            let sight = Sight { at: now, height, counted, taken, is_expected, behind, is_late };
            let known =
                self.members.entry(*member).or_insert(Counted { last: sight, is_told: false });
            let who = if *member == me { "this member".into() } else { names.label(member) };
            news.extend(known.news(sight, &who));
            news.extend(
                lead(protocol, origin, &who)
                    .filter(|_| self.leading.insert(*member))
                    .map(|text| (text, true)),
            );
        }
        news
    }
}

/// Whether a member is meant to send steps, and is not named for another reason.
fn is_expected(protocol: &Protocol, origin: Origin) -> bool {
    let (state, attended) = (protocol.state(), protocol.state().attendance_of(origin));
    let has_begun = attended.steps > 0;
    (attended.worked_at.is_some() || (!has_begun && protocol.manifest().has_scripts()))
        && !state.stage().is_paused()
        && attended.lasting().is_none()
        && state.progress(origin).is_none_or(|own| own.goes_on())
}

/// Why the steps of a member do not count, and whether something is wrong. Its node is this number of heights `behind`.
fn reason(behind: u64, is_late: bool) -> (String, bool) {
    let remedy = "Raise its --up-limit if it has one, or make the run with a larger --group";
    match (behind > BEHIND_MAX, is_late) {
        (true, _) => (
            format!(
                "its node is {behind} rounds behind, because it catches up or its link is too slow. {remedy}"
            ),
            true,
        ),
        (_, true) => (
            format!(
                "its records arrive after their rounds, because its link is too slow. {remedy}"
            ),
            true,
        ),
        _ => ("its script takes none, as during an evaluation".into(), false),
    }
}

/// A sentence, if a script is far ahead of a run that tolerates liars.
fn lead(protocol: &Protocol, origin: Origin, who: &str) -> Option<String> {
    let (state, manifest) = (protocol.state(), protocol.manifest());
    let (plan, own) = (state.last_plan()?, state.progress(origin)?);
    let (step, done) = (plan.first_step + u64::from(plan.steps), u64::from(own.done));
    let tolerates = manifest.faulty_of(state.on_duty(manifest)?.len()) > 0;
    (tolerates && own.goes_on() && done >= step + LEAD_MIN && (step as f64) < BEHIND * BEHIND * done as f64).then(|| {
        format!(
            "the script of {who} is at step {done}, and the run at {step}: a run that tolerates a liar cannot follow one member alone. That \
             script keeps its lead, and gains little from the others. If you trust all members, make the run with --tolerate 0"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log lines of 24 rounds of 5 s, with their times in seconds. `change` edits the [`Sight`] of a round.
    fn told(change: impl Fn(u64, &mut Sight)) -> Vec<(u64, String, bool)> {
        let at = Instant::now();
        let first = Sight {
            at,
            height: 0,
            counted: 0,
            taken: 0,
            is_expected: true,
            behind: 0,
            is_late: false,
        };
        let mut known = Counted { last: first, is_told: false };
        let news = |height: u64| {
            let mut sight = Sight { at: at + Duration::from_secs(5 * height), height, ..first };
            change(height, &mut sight);
            known.news(sight, "a").map(|(text, is_warning)| (5 * height, text, is_warning))
        };
        (1..=24).filter_map(news).collect()
    }

    #[test]
    fn steps_that_do_not_count_are_reported_once_within_a_minute_with_the_reason() {
        type Case = (fn(u64, &mut Sight), &'static str, bool);
        let cases: [Case; 4] = [
            (|height, own| own.taken = height, "its records arrive after their rounds", true),
            (|_, own| own.is_late = true, "its records arrive after their rounds", true),
            (|height, own| own.behind = height, "its node is 9 rounds behind", true),
            (|_, _| {}, "its script takes none", false),
        ];
        for (change, reason, warns) in cases {
            let [(45, text, is_warning)] = &told(change)[..] else { panic!("{:?}", told(change)) };
            assert!(text.contains(reason) && *is_warning == warns, "{text}");
        }
    }

    #[test]
    fn nothing_is_said_while_steps_count_or_none_are_due() {
        assert_eq!(told(|height, own| own.counted = height / 8), []);
        assert_eq!(told(|_, own| own.is_expected = false), []);
        assert_eq!(told(|height, own| own.height = height.min(3)), []);
    }

    #[test]
    fn people_hear_when_the_steps_count_again() {
        let told = told(|height, own| own.counted = height.saturating_sub(12));
        assert_eq!(told[1..], [(65, "the steps of a count again".to_owned(), false)]);
    }
}
