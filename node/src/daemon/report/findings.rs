//! Who is left out and why, in plain words: for the log, the page and the run's last lines.

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::id::{NodeId, Origin};
use rumormill::protocol::{Protocol, RunState};
use rumormill::run::attendance::{MemberAttendance, STREAK_MIN};
use rumormill::run::credit::Credit;
use rumormill::sparse::finding::Finding;
use rumormill::sparse::progress::{STRETCH_MAX, Stage};
use serde::{Deserialize, Serialize};

use crate::daemon::peers::names::Names;
use crate::daemon::report::members::Cause;
use crate::storage::identity::name_of;

/// Speeds are compared over this number of steps of the fastest member. One with less than a part in `SLOW` of them brings no sure gain.
const COMPARED_STEPS: u64 = 100;
const SLOW: u64 = 6;

/// A member whose records were often found to be wrong.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FindingLine {
    /// Its libp2p name.
    pub node: String,
    /// The number of its records that were judged.
    pub rounds: u64,
    /// How many of them had a finding.
    pub flagged: u64,
    /// Whether such records were left out.
    pub left_out: bool,
    /// The same in a sentence, with the last finding.
    pub text: String,
}

fn reason(finding: Finding) -> &'static str {
    match finding {
        Finding::Empty => "its steps change nothing, or lead to numbers that cannot be sent",
        Finding::Long => "its updates have a far larger norm than the others'",
        Finding::Distrusted => {
            "its updates agree with the others' far less than these agree with each other"
        }
        Finding::Useless | Finding::Doubted => {
            "most members have found that its updates do not help them, or lead away from all others"
        }
        Finding::Opposed => "its updates undo what the others learn",
        Finding::Disagrees => "its updates and another member's differ widely in size or direction",
        Finding::Buffers => "its buffers, such as BatchNorm's statistics, are far from the others'",
    }
}

fn causes(finding: Finding) -> &'static str {
    match finding {
        Finding::Empty => {
            "no `loss.backward()`, frozen parameters, a learning rate of zero, or a loss that is not finite"
        }
        Finding::Long => "another learning rate, schedule or optimizer",
        Finding::Disagrees => "another learning rate, schedule or optimizer, or wrong labels",
        Finding::Distrusted | Finding::Opposed | Finding::Useless | Finding::Doubted => {
            "wrong labels, classes in another order, inputs that are prepared in another way, or a far slower machine. If the data are meant to differ so \
             much, make the run with --selection mean"
        }
        Finding::Buffers => {
            "inputs that are scaled in another way, or code that writes to the buffers"
        }
    }
}

/// The cosines and the judges take turns in finding the same liar, which is no news.
fn is_same_fault(a: Finding, b: Finding) -> bool {
    let is_of_spsa =
        |finding| matches!(finding, Finding::Opposed | Finding::Useless | Finding::Doubted);
    a == b || (is_of_spsa(a) && is_of_spsa(b))
}

/// Why a member's records have no weight now, if that is more than the chance of a round or two.
pub(super) fn why_weightless(protocol: &Protocol, origin: Origin) -> Option<&'static str> {
    let state = protocol.state();
    if let Some(cause) = Cause::of(state, origin) {
        return Some(cause.reason());
    }
    let lasting = state.attendance_of(origin).lasting().filter(|finding| finding.leaves_out());
    suspicion(protocol, origin).or(lasting.map(reason))
}

/// The reason if a member has no weight after its audits. Its finding says only that it had none.
fn suspicion(protocol: &Protocol, origin: Origin) -> Option<&'static str> {
    let is_suspected =
        protocol.manifest().sparse.is_none() && protocol.state().suspected().contains(&origin);
    is_suspected.then_some("its values do not match those of its auditors")
}

/// A few words for a table of members.
pub(super) fn short(attended: MemberAttendance) -> Option<String> {
    let finding = attended.lasting()?;
    let verdict = if finding.leaves_out() { "because" } else { "but" };
    Some(format!("{verdict} {}", reason(finding)))
}

/// Members are judged once in a height, and people count rounds.
fn rounds(protocol: &Protocol, heights: u64) -> u64 {
    heights.saturating_mul(protocol.manifest().rounds_per_height.into())
}

/// A sentence about a member. `rounds` says when the finding held.
fn sentence(
    protocol: &Protocol,
    names: &Names,
    member: &NodeId,
    finding: Finding,
    rounds: &str,
) -> String {
    let (name, is_me) = (names.label(member), *member == protocol.id());
    let who = if is_me { format!("this is you: {name}") } else { name };
    let verdict = if finding.leaves_out() { "is left out" } else { "does not fit" };
    let origin = protocol.state().roster().origin(member);
    if let Some(reason) = origin.and_then(|origin| suspicion(protocol, origin)) {
        return format!("{who} {verdict} {rounds}: {reason}");
    }
    let mut text = format!("{who} {verdict} {rounds}: {}", reason(finding));
    let is_pair = protocol.state().on_duty(protocol.manifest()).is_some_and(|all| all.len() == 2);
    let is_open = is_pair && finding != Finding::Empty;
    if is_open {
        text += ". The records of two members disagree, so the fault may be with either";
    }
    if is_me || is_open {
        text += &format!(". Likely causes: {}", causes(finding));
    }
    text
}

/// The members that the run's last lines name.
pub(super) fn lines(protocol: &Protocol, names: &Names) -> Vec<FindingLine> {
    let state = protocol.state();
    let credits = state.credits(protocol.manifest());
    let line = |(origin, member): (Origin, &NodeId)| {
        let attended @ MemberAttendance { judged, flagged, .. } = state.attendance_of(origin);
        let finding = attended.named()?;
        let [judged, mut flagged] = [judged, flagged].map(|heights| rounds(protocol, heights));
        let when = match credits.get(origin.index()) {
            // The page and the table of members have this number, too.
            Some(credit) if finding.leaves_out() && credit.left_out > 0 => {
                flagged = credit.left_out;
                format!("in {flagged} of its {} rounds", judged.max(flagged))
            }
            _ if protocol.manifest().rounds_per_height > 1 => {
                format!("in about {flagged} of its {judged} rounds")
            }
            _ => format!("in {flagged} of its {judged} rounds"),
        };
        let text = match Cause::of(state, origin) {
            Some(cause) => {
                format!("{} is left out {when}: {}", names.label(member), cause.reason())
            }
            None => sentence(protocol, names, member, finding, &when),
        };
        Some(FindingLine {
            node: name_of(member),
            rounds: judged.max(flagged),
            flagged,
            left_out: finding.leaves_out(),
            text,
        })
    };
    state.roster().ids().filter_map(line).collect()
}

/// What the user was told.
#[derive(Default)]
pub(super) struct Told {
    /// About each member: the last finding, and whether it still held.
    members: BTreeMap<NodeId, (Finding, bool)>,
    /// The run's step, and the number of rounds with an update that have not changed it.
    held: (u64, u64),
    /// The last height in which enough members sent records, and whether the user was told that too few have sent since.
    thin: (u64, bool),
    /// The members that were named as short, or as having ended early.
    short: BTreeSet<NodeId>,
    ended: BTreeSet<NodeId>,
    /// The members that were named as slow, and the credits since which speeds are compared.
    slow: (BTreeSet<NodeId>, Vec<Credit>),
    facts: super::facts::Schedule,
    overload: super::facts::Overload,
    uncounted: super::uncounted::Watch,
}

impl Told {
    /// What is new after a round, and whether it is a warning. A member that comes and goes for one reason gets only one.
    /// `held_out` is the last evaluation of this node's script.
    pub(super) fn news(
        &mut self,
        protocol: &Protocol,
        names: &Names,
        held_out: Option<f64>,
    ) -> Vec<(String, bool)> {
        let (state, mut news) = (protocol.state(), Vec::new());
        let excluded = state.excluded();
        // An exclusion has its own message.
        for (origin, member) in state.roster().ids().filter(|(own, _)| !excluded.contains_key(own))
        {
            let (attended, told) = (state.attendance_of(origin), self.members.get(member).copied());
            match (attended.lasting(), told) {
                (Some(finding), Some((before, true))) if is_same_fault(before, finding) => {}
                (Some(finding), _) => {
                    let before = state.certified().saturating_sub(attended.streak);
                    let since = format!("since round {}", rounds(protocol, before) + 1);
                    let is_new = told.is_none_or(|(before, _)| !is_same_fault(before, finding));
                    news.push((sentence(protocol, names, member, finding, &since), is_new));
                    self.members.insert(*member, (finding, true));
                }
                (None, Some((finding, true))) if attended.streak == 0 => {
                    news.push((
                        format!("the updates of {} fit the others' again", names.label(member)),
                        false,
                    ));
                    self.members.insert(*member, (finding, false));
                }
                _ => {}
            }
        }
        news.extend(self.of_lengths(protocol, names));
        news.extend(self.uncounted.news(protocol, names, std::time::Instant::now()));
        news.extend(self.of_speeds(protocol, names).into_iter().map(|text| (text, false)));
        news.extend(self.overload.news(protocol).map(|text| (text, true)));
        let of_the_run = [
            self.of_a_hold(state),
            self.of_thin_rounds(state),
            self.facts.news(protocol, names, held_out),
        ];
        news.extend(of_the_run.into_iter().flatten().map(|text| (text, false)));
        news
    }

    /// Names the scripts that are short, and those that end long before the others.
    fn of_lengths(&mut self, protocol: &Protocol, names: &Names) -> Vec<(String, bool)> {
        let (state, mut news) = (protocol.state(), Vec::new());
        let Some(outlook) = state.outlook() else { return news };
        for (origin, member) in state.roster().ids() {
            let Some(own) = state.progress(origin) else { continue };
            let (name, length) = (names.label(member), own.length().unwrap_or(0));
            if outlook.paces(&own) && self.short.insert(*member) {
                let who = if *member == protocol.id() {
                    "your script".into()
                } else {
                    format!("the script of {name}")
                };
                let text = format!(
                    "{who} has about {length} steps, and the longest one {}",
                    outlook.length
                );
                news.push(match length.saturating_mul(STRETCH_MAX) < outlook.length {
                    true => (format!("{text}. It ends far earlier, and the model may forget its data; give it more epochs"), true),
                    false => (format!("{text}. So it takes fewer steps per round, and all end together"), false),
                });
            }
            let has_trained = state.attendance_of(origin).judged > 0 && *member != protocol.id();
            if own.has_exited
                && has_trained
                && !state.stage().is_paused()
                && outlook.left > outlook.length / 10
                && self.ended.insert(*member)
            {
                news.push((format!("the script of {name} has ended while the run has {} steps left; if its data differ from the others', the model may forget them", outlook.left), true));
            }
        }
        news
    }

    /// Names the scripts that are much slower than the fastest one. A short one takes fewer steps on purpose.
    fn of_speeds(&mut self, protocol: &Protocol, names: &Names) -> Vec<String> {
        let (state, (told, before)) = (protocol.state(), &mut self.slow);
        let now = state.credits(protocol.manifest());
        let gains = Vec::from_iter(
            now.iter().zip(&*before).map(|(now, before)| now.steps.saturating_sub(before.steps)),
        );
        let most = gains.iter().copied().max().filter(|_| protocol.manifest().has_scripts());
        if most.is_some_and(|most| most < COMPARED_STEPS) {
            return Vec::new();
        }
        let (before, most) = (std::mem::replace(before, now), most.unwrap_or(0));
        let most_before = before.iter().map(|own| own.steps).max().unwrap_or(0);
        let sentence = |(origin, member): (Origin, &NodeId)| {
            let (gain, before) = (*gains.get(origin.index())?, before.get(origin.index())?);
            // A fast member that evaluates or ends has few steps for a while, too.
            let is_behind = (1..most_before / 2).contains(&before.steps);
            let is_steady = is_behind && gain > 0 && state.attendance_of(origin).finding.is_none();
            (is_steady && SLOW * gain < most && !self.short.contains(member) && told.insert(*member)).then(|| {
                format!("{} has taken {gain} steps while the fastest member took {most}, so the model may be no better than without it", names.label(member))
            })
        };
        state.roster().ids().filter_map(sentence).collect()
    }

    fn of_a_hold(&mut self, state: &RunState) -> Option<String> {
        let plan =
            state.last_plan().filter(|plan| plan.steps > 0 && state.stage() == Stage::Training)?;
        let step = plan.first_step + u64::from(plan.steps);
        self.held = (step, if step == self.held.0 { self.held.1 + 1 } else { 0 });
        (self.held.1 == STREAK_MIN).then(|| {
            format!("the run stays at step {step} while the slower scripts catch up with it; their rounds count as always")
        })
    }

    fn of_thin_rounds(&mut self, state: &RunState) -> Option<String> {
        let has_counted = state.last_plan().is_none_or(|plan| plan.steps > 0);
        if !(has_counted && state.attendance().is_some_and(|own| own.has_only_voters)) {
            self.thin = (state.certified(), false);
        }
        let is_news = !self.thin.1 && state.certified() > self.thin.0 + STREAK_MIN;
        self.thin.1 |= is_news;
        is_news.then(|| {
            "too few members work to outvote a faulty one. Until more are back, the run relies on its voters' updates, and those of \
             other members count less or not at all"
                .into()
        })
    }
}
