//! An estimate of a run's *worth*: how many times as long its fastest machine would need alone for the same loss.
//!
//! `node/docs/guides/will-it-pay.md` has the formula, and links to the runs to which it was fitted.

use rumormill::base::id::{Origin, Round};
use rumormill::protocol::Protocol;
use rumormill::run::credit::Credit;
use rumormill::sparse::settings::ENDLESS_STEPS;

/// On free links, friends are worth this power of their independent machines. The load is subtracted from it.
const POWER: f64 = 0.5;

/// From this load on, members hear too little of each other for the formula to hold.
const LOAD_MAX: f64 = 0.2;

/// What orthogonalizing all parameters adds to a worth of 1.
const ORTHOGONAL_GAIN: f64 = 0.9;

/// The rounds until the first estimate, once the number of members has changed. Each further one comes after twice as many.
const ROUNDS: u64 = 16;

/// The user is told again if an estimate differs from the last one by this factor.
const CHANGE: f64 = 1.25;

/// The members on duty, but for any that are left out.
fn counting(protocol: &Protocol) -> Option<Vec<Origin>> {
    let state = protocol.state();
    let mut members = state.on_duty(protocol.manifest())?;
    members.retain(|own| state.attendance_of(*own).lasting().is_none());
    Some(members)
}

/// What a run's worth depends on.
#[derive(Clone, Copy, Debug)]
struct Factors {
    /// The members' speeds together, in units of the fastest one.
    machines: f64,
    /// The usual cosine between two members' records. The more these agree, the less a larger batch can add.
    agreement: f64,
    /// The time in which a member could send a byte per parameter to all others, as a part of the run's time.
    load: f64,
    /// The part of the trained parameters whose steps this node's script orthogonalizes.
    orthogonalized: f64,
}

impl Factors {
    /// Measures them, with speeds since these credits. `None` while one is not known, or if the user was warned of the links.
    fn of(protocol: &Protocol, before: &[Credit]) -> Option<Factors> {
        let (manifest, state) = (protocol.manifest(), protocol.state());
        let sparse = manifest.sparse.as_ref()?;
        let plan =
            state.last_plan().filter(|plan| plan.timing.step_s > 0.0 && !plan.is_too_slow)?;
        let steps = state.outlook().map_or(sparse.steps, |outlook| outlook.length.into());
        let now = state.credits(manifest);
        let gains = now.iter().zip(before).map(|(now, then)| now.steps.saturating_sub(then.steps));
        let most = gains.clone().max().filter(|most| *most > 0 && steps < ENDLESS_STEPS)?;
        let parameters = (sparse.parameters() - u64::from(plan.fragment.frozen)) as f64;
        let sending_s = f64::from(plan.timing.byte_s) * parameters;
        let known = protocol.weights(Round(state.certified() - 1))?.trust;
        let members = counting(protocol)?.into_iter();
        let mut trust = Vec::from_iter(members.filter_map(|own| known.get(own.index()).copied()));
        trust.sort_by(f64::total_cmp);
        Some(Factors {
            machines: gains.sum::<u64>() as f64 / most as f64,
            agreement: trust.get(trust.len() / 2)?.max(0.0),
            load: sending_s / (f64::from(plan.timing.step_s) * steps as f64),
            orthogonalized: (protocol.training().orthogonalized() as f64 / parameters).min(1.0),
        })
    }

    /// `None` if the formula does not hold.
    fn worth(&self) -> Option<f64> {
        let independent = self.machines / (1.0 + (self.machines - 1.0) * self.agreement);
        let optimizer = 1.0 + ORTHOGONAL_GAIN * self.orthogonalized.powi(2);
        (self.load < LOAD_MAX).then(|| independent.powf(POWER - self.load) * optimizer)
    }

    fn sentence(&self, members: usize) -> String {
        let Factors { machines, agreement, load, orthogonalized } = self;
        let estimate = match self.worth() {
            Some(worth) => {
                format!(
                    "the fastest machine alone would need about {worth:.1} times as long for the same loss"
                )
            }
            None => "the run cannot know what it gains, because it is short for these links".into(),
        };
        format!(
            "estimate: {estimate} ({members} members with the speed of {machines:.1}; agreement {agreement:.2}; load on the links \
             {load:.2}; {:.0} % orthogonalized)",
            100.0 * orthogonalized
        )
    }
}

/// What is being measured.
#[derive(Default)]
pub(super) struct Estimate {
    /// The number of members that count, the height at which that has changed, and the credits then.
    members: usize,
    since: u64,
    credits: Vec<Credit>,
    /// The rounds from then to the next estimate.
    rounds: u64,
    /// What the user was last told about these members.
    told: Option<Factors>,
}

impl Estimate {
    /// A sentence for each number of members that train with scripts, and another one whenever it no longer holds.
    pub(super) fn news(&mut self, protocol: &Protocol) -> Option<String> {
        let (manifest, state) = (protocol.manifest(), protocol.state());
        manifest.sparse.as_ref().filter(|own| own.overlap && manifest.has_scripts())?;
        let members = counting(protocol)?.len();
        if self.members != members {
            let (since, credits) = (state.certified(), state.credits(manifest));
            *self = Estimate { members, since, credits, rounds: ROUNDS, told: None };
        }
        if members < 2 || state.certified() < self.since + self.rounds {
            return None;
        }
        self.rounds *= 2;
        self.tell(Factors::of(protocol, &self.credits)?)
    }

    fn tell(&mut self, now: Factors) -> Option<String> {
        let holds = self.told.is_some_and(|told| match (told.worth(), now.worth()) {
            (Some(told), Some(now)) => told.max(now) < CHANGE * told.min(now),
            (told, now) => told == now,
        });
        (!holds).then(|| self.told.insert(now).sentence(self.members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manuals_examples_follow_from_the_formula() {
        let page = include_str!("../../../docs/guides/will-it-pay.md");
        let row = |name: &str| {
            let line = page.lines().find(|line| line.starts_with(&format!("| {name}"))).unwrap();
            let cells = line.split('|').skip(2).map(|cell| cell.replace([' ', ',', '*'], ""));
            Vec::from_iter(cells.filter_map(|cell| cell.parse::<f64>().ok()))
        };
        let rows =
            ["members", "millions", "uplink", "seconds", "steps", "orthog", "load", "**worth"]
                .map(row);
        for example in 0..3 {
            let [machines, millions, mbit, step_s, steps, orthogonalized, stated] =
                std::array::from_fn(|row| rows[row][example]);
            let load = (machines - 1.0) * 8.0 * millions / (mbit * step_s * steps);
            assert!((load - stated).abs() < 0.006, "{load}");
            let worth = Factors { machines, agreement: 0.05, load, orthogonalized }.worth();
            assert_eq!(worth.map(|own| (10.0 * own).round() / 10.0), rows[7].get(example).copied());
        }
    }

    #[test]
    fn the_user_is_told_again_only_when_the_last_estimate_no_longer_holds() {
        let mut estimate = Estimate::default();
        let mut tell = |agreement, load| {
            let told =
                estimate.tell(Factors { machines: 4.0, agreement, load, orthogonalized: 0.0 });
            told.map_or(String::new(), |told| told.split(" (").next().unwrap().into())
        };
        assert!(tell(1.0, 0.0).contains("about 1.0 times"));
        assert_eq!(tell(0.8, 0.0), "");
        assert!(tell(0.0, 0.0).contains("about 2.0 times"));
        assert!(tell(0.0, 0.3).contains("cannot know"));
        assert_eq!(tell(0.0, 0.6), "");
    }
}
