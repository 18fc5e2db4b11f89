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

/// When a member's steps have last counted.
#[derive(Clone, Copy)]
struct Counted {
    steps: u64,
    at: Instant,
    height: u64,
    /// The steps that this node had taken by then.
    own_steps: u64,
    is_told: bool,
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
        let (credits, height, own_steps) =
            (state.credits(protocol.manifest()), state.certified(), protocol.stats().backward);
        let heights = BTreeMap::from_iter(protocol.neighbors().greeted());
        self.members.retain(|member, _| *member == me || heights.contains_key(member));
        for (origin, member) in
            state.roster().ids().filter(|(_, id)| **id == me || heights.contains_key(id))
        {
            let steps = credits.get(origin.index()).map_or(0, |own| own.steps);
            let new = Counted { steps, at: now, height, own_steps, is_told: false };
            let last = self.members.entry(*member).or_insert(new);
            let who = if *member == me { "this member".into() } else { names.label(member) };
            if steps > last.steps || !is_expected(protocol, origin) {
                news.extend(
                    (last.is_told && steps > last.steps)
                        .then(|| (format!("the steps of {who} count again"), false)),
                );
                *last = new;
            } else if !last.is_told
                && now - last.at >= UNCOUNTED_MAX
                && height >= last.height + ROUNDS_MIN
            {
                let (behind, is_late) = match heights.get(member) {
                    Some(theirs) => (height.saturating_sub(*theirs), protocol.is_too_late(origin)),
                    None => (
                        heights.values().max().map_or(0, |most| most.saturating_sub(height)),
                        own_steps > last.own_steps + 1,
                    ),
                };
                let (reason, is_warning) = reason(behind, is_late);
                news.push((
                    format!(
                        "no step of {who} has counted for {} s: {reason}",
                        (now - last.at).as_secs()
                    ),
                    is_warning,
                ));
                last.is_told = true;
            }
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
    let (state, standing) = (protocol.state(), protocol.state().standing(origin));
    let has_begun = standing.steps > 0;
    (standing.worked_at.is_some() || (!has_begun && protocol.manifest().has_scripts()))
        && !state.stage().is_paused()
        && standing.lasting().is_none()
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
