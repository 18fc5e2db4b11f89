//! The plan of a run whose loss is costly: its records, its heights and its learning rate.
//!
//! Such a run has time for few probes, so each should teach as much as it can. A probe on twice the rows costs as
//! much as two probes, and has more noise than they have. So probes get few rows, and records are short.
//!
//! Most of an update is noise, and the noise of all rounds adds up to a random walk:
//!
//! ```text
//! walk = learning rate · √(rounds / directions of a round)         per parameter
//! ```
//!
//! The best walk is about the same for one member and for many, in short runs and in long ones. It is a part of the
//! loss's [radius](super::curvature). So the learning rate follows from that part, and members only raise it if
//! the model has clearly come farther than by chance, and than liars could push it unseen.

use super::size::{ROUND_S, RoundPlan};
use crate::run::manifest::{Costly, Manifest, Spsa};

/// A loss is costly if a usual record takes longer than this, in seconds, or if the run has no time for this number of them.
const RECORD_S_MAX: f64 = 0.5;
const RECORDS_MIN: f64 = 250.0;

/// The fewest rows of a probe. Records are scaled to one size, so with fewer, each row would count the same however wrong it is.
pub const ROWS_MIN: u32 = 4;

/// The rows whose gradient has as much noise as signal. It is a guess for the middle of a run.
const CRITICAL_ROWS: f64 = 32.0;

/// The probes of a short record. It also needs the unperturbed loss, which would weigh too much with fewer.
const SHORT_PROBES: f64 = 24.0;

/// A run gets even shorter records if it would have fewer rounds than this, but none that could not be clipped.
const ROUNDS_MIN: f64 = 64.0;
const PROBES_MIN: f64 = 9.0;

/// The seconds that a node needs for each other member's record. It spends a hundredth of its time on these, or a
/// tenth if the run would otherwise have fewer rounds than this.
const MEMBER_S: f64 = 2e-4;
const ROUNDS_WANTED: f64 = 160.0;

/// The defense and the time limit act once per height, so a run should have about the first number of heights, and
/// at least the second.
const HEIGHTS: f64 = 36.0;
const HEIGHTS_MIN: f64 = 16.0;

/// The fewest and the most rounds of a height.
const HEIGHT_ROUNDS_MIN: f64 = 2.0;
const HEIGHT_ROUNDS_MAX: f64 = 32.0;

/// The part of a height's time that goes into the loss which a member reports, and the fewest rows of that loss.
const WATCHING_SHARE: f64 = 0.025;
const WATCHED_MIN: u32 = 32;

/// With fewer validation rows, chance would end the run early.
const VALIDATION_ROWS_MIN: u32 = 128;

/// The walk, as a part of the radius. Softmax regression, MLPs and fine-tuning all ended best between 0.4 and 0.8.
const WALK: f64 = 0.6;

/// A run needs this number of probes for a whole walk, or twice its parameters if that is less.
const WALK_PROBES: f64 = 4000.0;

/// The walk, as a part of the distance that a run with exact gradients would have come.
const WALK_OF_DISTANCE: f64 = 0.8;

/// The standard deviations by which the distance must exceed that of a random walk.
const DEVIATIONS: f64 = 3.0;

/// A longer run begins with the learning rate of one with this number of rounds, and later looks this many times as
/// far ahead as it has come. Otherwise, it would learn so slowly that its loss looks flat.
const HORIZON_ROUNDS: u64 = 4096;
const HORIZON_FACTOR: u64 = 4;

/// The time of a call of the loss.
#[derive(Clone, Copy, Debug)]
pub struct CallCost {
    /// The seconds that any call takes.
    pub call_s: f64,
    /// The seconds that each row adds.
    pub row_s: f64,
}

impl CallCost {
    /// The seconds of a record with this number of `probes` on this number of `rows`.
    pub fn record_s(&self, probes: usize, rows: u32) -> f64 {
        (probes + 1) as f64 * self.of(rows)
    }

    fn of(&self, rows: u32) -> f64 {
        self.call_s + f64::from(rows) * self.row_s
    }

    /// The rows with the least noise for their time. If calls are costly and rows are not, as on a GPU, these are many.
    fn best_rows(&self, most: u32) -> u32 {
        let rows = (CRITICAL_ROWS * self.call_s / self.row_s).sqrt();
        (rows.round() as u32).max(ROWS_MIN).min(most)
    }
}

/// How much a member may compute in a run.
#[derive(Clone, Copy, Debug)]
pub enum Budget {
    /// As many seconds as these. The run's time limit will end it.
    Seconds(f64),
    /// As many, or more if the shortest records would leave too few rounds.
    AtLeastSeconds(f64),
    /// The manifest's rounds, each as long as a usual one.
    Rounds,
    /// As long as the manifest's usual rounds would take, in any number of rounds.
    Work,
}

impl Budget {
    /// Whether a time limit ends the run.
    pub fn is_time(self) -> bool {
        matches!(self, Budget::Seconds(_) | Budget::AtLeastSeconds(_))
    }
}

/// What the user has chosen, so that the plan must not change it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Chosen {
    /// The rows of a probe.
    pub rows: bool,
    /// The validation rows.
    pub validation: bool,
}

/// Gives a new run of SPSA the records and heights that suit a loss of this `cost`, if that is costly.
/// Returns whether it is. What the user has `chosen` stays, and so do fixed probes.
pub fn plan(manifest: &mut Manifest, cost: CallCost, budget: Budget, chosen: Chosen) -> bool {
    let members = manifest.founders.count();
    let Some((settings, usual)) = manifest.spsa.zip(RoundPlan::new(manifest, members, None)) else {
        return false;
    };
    let usual_s = cost.record_s(usual.table.probes(), usual.rows);
    let keeps_rows = chosen.rows || settings.fixed;
    let most_rows = manifest.batch.div_ceil(4).max(ROWS_MIN).min(manifest.batch);
    let best_rows = if keeps_rows { settings.rows } else { cost.best_rows(most_rows) };
    let all_s = match budget {
        Budget::Seconds(seconds) => seconds,
        Budget::AtLeastSeconds(seconds) => {
            seconds.max(ROUNDS_MIN * cost.record_s(PROBES_MIN as usize, best_rows))
        }
        Budget::Rounds | Budget::Work => manifest.rounds as f64 * usual_s,
    };
    let is_short = budget.is_time() && all_s < RECORDS_MIN * usual_s;
    if usual_s < RECORD_S_MAX && !is_short {
        return false;
    }
    let record_s = match budget {
        Budget::Rounds => usual_s,
        _ => record_s(cost.of(best_rows), members, all_s, usual_s),
    };
    let probes = match settings.fixed {
        true => settings.probes,
        false => {
            let fitting = (record_s / cost.of(best_rows) - 1.0).round().max(PROBES_MIN);
            (fitting as usize).min(manifest.assignment_len(members)) as u16
        }
    };
    // Time that the slots leave goes into rows.
    let fitting_rows = (record_s / f64::from(probes + 1) - cost.call_s) / cost.row_s;
    let rows =
        if keeps_rows { best_rows } else { (fitting_rows as u32).clamp(best_rows, most_rows) };
    let costly = Costly { rounds: 1, watched_rows: WATCHED_MIN };
    manifest.spsa = Some(Spsa { probes, rows, costly: Some(costly), ..settings });
    let dealt = RoundPlan::new(manifest, members, None).expect("the run has SPSA").table.probes();
    let record_s = cost.record_s(dealt, rows);
    let rounds = match budget {
        Budget::Rounds => manifest.rounds,
        _ => ((all_s / record_s) as u64).max(1),
    };
    if let Budget::Work = budget {
        manifest.rounds = rounds;
    }
    let row_s = cost.of(manifest.batch) / f64::from(manifest.batch);
    let watched_rows = plan_heights(manifest, rounds, WATCHING_SHARE * record_s / row_s, chosen);
    let costly = Costly { rounds: rounds.min(HORIZON_ROUNDS) as u32, watched_rows };
    manifest.spsa = Some(Spsa { probes, rows, costly: Some(costly), ..settings });
    true
}

/// The seconds of a record in a run of `all_s` seconds, if a probe takes `probe_s` and a usual record `usual_s`.
fn record_s(probe_s: f64, members: usize, all_s: f64, usual_s: f64) -> f64 {
    let short_s = ((SHORT_PROBES + 1.0) * probe_s).min(all_s / ROUNDS_MIN);
    let others_s = (members - 1) as f64 * MEMBER_S;
    let for_others_s = (all_s / ROUNDS_WANTED).clamp(10.0 * others_s, 100.0 * others_s);
    // More rounds would teach no more.
    let for_length_s = usual_s.min(all_s / (HEIGHTS * HEIGHT_ROUNDS_MAX));
    short_s.max(ROUND_S).max(for_others_s).max(for_length_s)
}

/// Sets the heights and the validation rows of a run with this number of `rounds`, each of which leaves time for the
/// loss of `spare_rows`. Returns the rows that the guard watches if there are no validation rows.
fn plan_heights(manifest: &mut Manifest, rounds: u64, spare_rows: f64, chosen: Chosen) -> u32 {
    let kept_rows = if chosen.validation { manifest.validation_rows } else { 0 };
    let for_watching =
        (f64::from(WATCHED_MIN.max(kept_rows)) / spare_rows).min(rounds as f64 / HEIGHTS_MIN);
    let per_height = (rounds as f64 / HEIGHTS).max(for_watching).round();
    let most = HEIGHT_ROUNDS_MAX.min(manifest.rounds_per_height_max().into());
    manifest.rounds_per_height = per_height.clamp(HEIGHT_ROUNDS_MIN, most) as u32;
    let affordable = (f64::from(manifest.rounds_per_height) * spare_rows) as u32;
    let fitting = if affordable < VALIDATION_ROWS_MIN { 0 } else { affordable };
    manifest.validation_rows = manifest.validation_rows.min(fitting).max(kept_rows);
    affordable.clamp(WATCHED_MIN, VALIDATION_ROWS_MIN)
}

/// The directions of the founders' rounds, and the number of rounds for which the first learning rate is meant.
fn planned(manifest: &Manifest) -> Option<[f64; 2]> {
    let plan = RoundPlan::new(manifest, manifest.founders.count(), None)?;
    Some([plan.table.directions() as f64, manifest.costly()?.rounds.into()])
}

/// The first learning rate for a loss with this `radius`. `None` if the run's loss is not costly.
pub fn first_learning_rate(manifest: &Manifest, radius: f64) -> Option<f64> {
    let [directions, rounds] = planned(manifest)?;
    // The noise of a walk costs the same in any run, but few probes gain little. So their walk is shorter.
    let enough = WALK_PROBES.min(2.0 * manifest.subspace.parameters as f64);
    let walk = WALK * radius * (directions * rounds / enough).min(1.0).sqrt();
    Some(walk * (directions / rounds).sqrt())
}

/// How far a run has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The rounds that are closed.
    pub closed: u64,
    /// All rounds of the run, once they are known.
    pub rounds: Option<u64>,
    /// The directions of a round.
    pub directions: usize,
    /// The sum of the updates' squared lengths.
    pub squares: f64,
    /// The model's distance from the base model, per parameter. `None` if liars could have feigned it.
    pub distance: Option<f64>,
    /// The number of parameters on which that was measured.
    pub parameters: usize,
}

/// The learning rate that a member proposes. `None` if the run's loss is not costly.
pub fn learning_rate(manifest: &Manifest, progress: Progress) -> Option<f64> {
    let Progress { closed, rounds, directions, squares, distance, parameters } = progress;
    let [planned_directions, planned_rounds] = planned(manifest)?;
    let first_walk = manifest.first_learning_rate() * (planned_rounds / planned_directions).sqrt();
    let parameters = parameters as f64;
    // The part of an update's square that lies along the gradient.
    let known = (directions as f64 / parameters).min(1.0);
    let by_chance = squares * (1.0 - known) * (1.0 + DEVIATIONS * (2.0 / parameters).sqrt());
    let beyond_chance = distance.map_or(0.0, |distance| (distance.powi(2) - by_chance).max(0.0));
    let exact_distance = (beyond_chance / known).sqrt();
    let walk = first_walk.max(WALK_OF_DISTANCE * exact_distance);
    let horizon = rounds.map_or(planned_rounds, |rounds| horizon(manifest, closed, rounds));
    Some(walk * (directions as f64 / horizon).sqrt())
}

/// The rounds over which the walk is spread, if a run has `closed` some of its `rounds`. Those of its
/// predecessors count, too.
fn horizon(manifest: &Manifest, closed: u64, rounds: u64) -> f64 {
    let earlier = manifest.earlier_rounds();
    let farthest = HORIZON_ROUNDS.max(HORIZON_FACTOR * (earlier + closed));
    (earlier + rounds).min(farthest) as f64
}

/// The walk of a learning `rate` in rounds with this number of `directions`, in a run that has
/// `closed` some of its `rounds`.
pub fn walk(manifest: &Manifest, rate: f64, directions: usize, closed: u64, rounds: u64) -> f64 {
    rate * (horizon(manifest, closed, rounds) / directions as f64).sqrt()
}

/// Gives a successor the first learning rate that spreads its predecessor's `walk` over both runs.
pub(crate) fn go_on(manifest: &mut Manifest, walk: f64) {
    let Some([directions, planned_rounds]) = planned(manifest) else { return };
    // Under a time limit, the first reports correct this guess.
    let rounds = if manifest.time_limit_ms > 0 { planned_rounds as u64 } else { u64::MAX };
    let horizon = horizon(manifest, 0, rounds.min(manifest.rounds_total()));
    manifest.set_first_learning_rate(walk * (directions / horizon).sqrt());
    if let Some(costly) = manifest.spsa.as_mut().and_then(|spsa| spsa.costly.as_mut()) {
        costly.rounds = horizon as u32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::manifest::{Founders, MethodKind};
    use crate::run::successor::{Earlier, Past};
    use crate::spsa::size;

    /// A run of 96 rounds whose rows take 0.4 ms each.
    fn costly_run(members: u16, chosen: Chosen) -> Manifest {
        let mut run = Manifest {
            method: MethodKind::Spsa,
            founders: Founders::Minimum(members),
            rounds: 96,
            validation_rows: 200,
            ..Manifest::template()
        };
        run.subspace.step_auto = true;
        run.spsa = Some(size::settings(&run, None, None));
        assert!(plan(&mut run, CallCost { call_s: 0.0, row_s: 4e-4 }, Budget::Rounds, chosen));
        run
    }

    #[test]
    fn validation_rows_that_the_user_has_asked_for_stay() {
        assert!(costly_run(1, Chosen::default()).validation_rows < 200);
        let chosen = Chosen { validation: true, ..Chosen::default() };
        assert_eq!(costly_run(1, chosen).validation_rows, 200);
    }

    #[test]
    fn the_rest_of_a_run_has_its_learning_rate_however_many_members_found_it() {
        let whole = costly_run(16, Chosen::default());
        let directions = planned(&whole).unwrap()[0] as usize;
        let rate = whole.first_learning_rate();
        let rounds = whole.rounds_total();
        let closed = rounds - u64::from(whole.rounds_per_height);
        let past = Past {
            method: whole.method,
            has_local_steps: false,
            earlier: Earlier { rounds: closed, step_24: whole.step_24, loss: None },
            learning_rate: rate,
            walk: Some(walk(&whole, rate, directions, closed, rounds)),
        };
        let rest = Manifest { founders: Founders::Minimum(1), rounds: rounds - closed, ..whole };
        let progress = Progress {
            closed: 1,
            rounds: Some(rest.rounds),
            directions,
            squares: 0.0,
            distance: None,
            parameters: 10_000,
        };
        let proposed = learning_rate(&rest.going_on_from(&past), progress).unwrap();
        assert!((proposed / rate - 1.0).abs() < 1e-4, "{proposed} {rate}");
    }
}
