//! What a run of scripts has measured about itself: whose steps count, how loaded its links are,
//! and the held-out loss of this node's script. Only a comparison can say what the run gains.

use rumormill::data::listed;
use rumormill::protocol::Protocol;
use rumormill::run::credit::Credit;
use rumormill::sparse::settings::ENDLESS_STEPS;

use crate::daemon::peers::names::Names;

/// A small GPT kept half of its gain at a load of 0.23, and none at 0.6.
const LOAD_WITHOUT_GAIN: f64 = 0.4;

/// The rounds until the first line, once the number of members has changed.
const ROUNDS: u64 = 16;

/// Each further line comes after this multiple of the rounds of the last one.
const GROWTH: u64 = 8;

/// The facts of one line.
struct Facts {
    /// Each member's name and its steps that have counted since the members last changed.
    steps: Vec<(String, u64)>,
    /// The time in which a member could send a byte per parameter to all others, as a part of the
    /// run's time. `None` while either is unknown.
    load: Option<f64>,
    held_out: Option<f64>,
}

impl Facts {
    fn sentence(&self) -> Option<String> {
        let all: u64 = self.steps.iter().map(|(_, steps)| steps).sum();
        if all == 0 {
            return None;
        }
        let share = |(name, steps): &(String, u64)| {
            format!("{name} {:.0} %", 100.0 * *steps as f64 / all as f64)
        };
        let mut text =
            format!("share of all accepted steps: {}", listed(self.steps.iter().map(share)));
        if let Some(load) = self.load {
            text += &format!("; communication load {load:.2}");
        }
        if let Some(loss) = self.held_out {
            text += &format!("; your script's last held-out loss {loss:.4}");
        }
        Some(text)
    }
}

/// The steps of the whole run, if they are known. Until all scripts have stated theirs, those of
/// this node's script stand for them.
fn run_steps(protocol: &Protocol) -> Option<u64> {
    let state = protocol.state();
    let limit = protocol.manifest().sparse.as_ref()?.steps;
    let stated_here = || state.progress(state.roster().origin(&protocol.id())?)?.length();
    let length = state.outlook().map(|outlook| outlook.length).or_else(stated_here);
    let steps = length.map_or(limit, |length| limit.min(length.into()));
    (1..ENDLESS_STEPS).contains(&steps).then_some(steps)
}

fn load(protocol: &Protocol) -> Option<f64> {
    let sparse = protocol.manifest().sparse.as_ref()?;
    let plan = protocol.state().last_plan().filter(|plan| plan.timing.step_s > 0.0)?;
    let parameters = (sparse.parameters() - u64::from(plan.fragment.frozen)) as f64;
    let sending_s = f64::from(plan.timing.byte_s) * parameters;
    let run_s = f64::from(plan.timing.step_s) * run_steps(protocol)? as f64;
    Some(sending_s / run_s)
}

/// Warns once of links that leave a run of scripts no gain. It counts all members, because on such
/// links a friend's records may never arrive in time.
#[derive(Default)]
pub(super) struct Overload {
    is_told: bool,
}

impl Overload {
    pub(super) fn news(&mut self, protocol: &Protocol) -> Option<String> {
        let manifest = protocol.manifest();
        let state = protocol.state();
        let has_overlap = manifest.has_scripts() && manifest.has_overlap();
        if self.is_told || !has_overlap || state.roster().members() < 2 {
            return None;
        }
        let part_done = state.last_plan()?.first_step as f64 / run_steps(protocol)? as f64;
        let warning = overload_warning(load(protocol)?, state.certified(), part_done);
        self.is_told = warning.is_some();
        warning
    }
}

/// The first rounds say little about the links. But a run on very slow ones has hardly more rounds.
fn overload_warning(load: f64, rounds: u64, part_done: f64) -> Option<String> {
    let is_known = rounds >= ROUNDS || part_done >= 0.5;
    (is_known && load >= LOAD_WITHOUT_GAIN).then(|| {
        format!(
            "the communication load is {load:.2}, so the links leave little or no gain, and the model can end worse than \
             alone; train for longer, with fewer parameters, or alone"
        )
    })
}

/// When the next line is due.
#[derive(Default)]
pub(super) struct Schedule {
    /// The number of members on duty, the height at which that has changed, and the credits then.
    members: usize,
    since: u64,
    credits: Vec<Credit>,
    /// The rounds from then to the next line.
    rounds: u64,
}

impl Schedule {
    /// A line soon after members have come or gone, and ever more rarely from then on.
    pub(super) fn news(
        &mut self,
        protocol: &Protocol,
        names: &Names,
        held_out: Option<f64>,
    ) -> Option<String> {
        let manifest = protocol.manifest();
        let state = protocol.state();
        manifest.sparse.as_ref().filter(|sparse| sparse.overlap && manifest.has_scripts())?;
        let members = state.on_duty(manifest)?;
        if self.members != members.len() {
            *self = Schedule {
                members: members.len(),
                since: state.certified(),
                credits: state.credits(manifest),
                rounds: ROUNDS,
            };
        }
        if members.len() < 2 || state.certified() < self.since + self.rounds {
            return None;
        }
        self.rounds *= GROWTH;
        let credits = state.credits(manifest);
        let mut steps = Vec::new();
        for origin in members {
            let [now, before] = [&credits, &self.credits]
                .map(|all| all.get(origin.index()).map_or(0, |credit| credit.steps));
            steps.push((names.label(state.roster().id(origin)?), now.saturating_sub(before)));
        }
        Facts { steps, load: load(protocol), held_out }.sentence()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_shows_the_line_and_what_is_not_known_is_left_out() {
        let steps = vec![("Anna".into(), 300), ("Ben".into(), 100)];
        let facts = Facts { steps, load: Some(0.07), held_out: Some(1.93) };
        let page = include_str!("../../../docs/guides/will-it-pay.md");
        assert!(page.contains(&facts.sentence().unwrap()), "{:?}", facts.sentence());
        let few = Facts { load: None, held_out: None, ..facts };
        assert!(few.sentence().unwrap().ends_with("Ben 25 %"));
        assert_eq!(Facts { steps: vec![("Anna".into(), 0)], ..few }.sentence(), None);
    }

    #[test]
    fn a_high_load_is_told_after_some_rounds_or_halfway_through_the_run() {
        for (load, rounds, part_done, is_told) in [
            (0.6, 16, 0.01, true),
            (2.5, 6, 0.5, true),
            (2.5, 6, 0.1, false),
            (0.3, 100, 0.9, false),
        ] {
            assert_eq!(
                overload_warning(load, rounds, part_done).is_some(),
                is_told,
                "{load} {rounds}"
            );
        }
    }
}
