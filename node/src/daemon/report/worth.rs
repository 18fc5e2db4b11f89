//! An estimate of a run's *worth*: how many times as long its fastest machine would need alone for the same loss.
//!
//! `node/docs/guides/will-it-pay.md` has the formula, and links to the runs to which it was fitted.

use rumormill::protocol::Protocol;
use rumormill::run::credit::Credit;
use rumormill::sparse::settings::ENDLESS_STEPS;

/// On free links, worth is this power of the number of machines. The load is subtracted from it.
const POWER: f64 = 0.5;

/// More machines than this add little.
const MACHINES_MAX: f64 = 8.0;

/// The rounds in which speeds and links are measured, once the number of members has changed.
const ROUNDS: u64 = 16;

/// `load` is the time in which a member could send a byte per parameter to all others, as a part of the run's time.
fn worth(machines: f64, load: f64) -> f64 {
    machines.clamp(1.0, MACHINES_MAX).powf((POWER - load).max(0.0))
}

/// What is being measured.
#[derive(Default)]
pub(super) struct Estimate {
    /// The number of members on duty.
    members: usize,
    /// The height at which that has changed, and the credits then. `None` once the user was told.
    since: Option<(u64, Vec<Credit>)>,
}

impl Estimate {
    /// A sentence, once for each number of members that train with scripts.
    pub(super) fn news(&mut self, protocol: &Protocol) -> Option<String> {
        let (manifest, state) = (protocol.manifest(), protocol.state());
        let sparse =
            manifest.sparse.as_ref().filter(|own| own.overlap && manifest.has_scripts())?;
        let members = state.on_duty(manifest)?.len();
        if std::mem::replace(&mut self.members, members) != members {
            self.since = (members > 1).then(|| (state.certified(), state.credits(manifest)));
        }
        let (_, before) = self.since.take_if(|(since, _)| *since + ROUNDS <= state.certified())?;
        let plan = state.last_plan().filter(|plan| plan.timing.step_s > 0.0)?;
        let steps = state.outlook().map_or(sparse.steps, |outlook| outlook.length.into());
        let now = state.credits(manifest);
        let gains = now.iter().zip(&before).map(|(now, then)| now.steps.saturating_sub(then.steps));
        let most = gains.clone().max().filter(|most| *most > 0 && steps < ENDLESS_STEPS)?;
        let machines = gains.sum::<u64>() as f64 / most as f64;
        let parameters = sparse.parameters() - u64::from(plan.fragment.frozen);
        let sending_s = f64::from(plan.timing.byte_s) * parameters as f64;
        let load = sending_s / (f64::from(plan.timing.step_s) * steps as f64);
        let worth = worth(machines, load);
        // Otherwise, the user was warned of the links.
        (!plan.is_too_slow).then(|| {
            format!(
                "estimate: the fastest machine alone would need about {worth:.1} times as long for the same loss ({members} members \
                 with the speed of {machines:.1}; load on the links {load:.2})"
            )
        })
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
            ["members", "millions", "uplink", "seconds", "steps", "load", "**worth"].map(row);
        for example in 0..3 {
            let [members, millions, mbit, step_s, steps, load, stated] =
                rows.each_ref().map(|row| row[example]);
            let found = (members - 1.0) * 8.0 * millions / (mbit * step_s * steps);
            assert!((found - load).abs() < 0.006, "{found}");
            assert!((worth(members, found) - stated).abs() < 0.051, "{}", worth(members, found));
        }
    }
}
