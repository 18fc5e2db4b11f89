//! When a run ends, and with which model.
//!
//! The manifest has the largest number of rounds. A run ends sooner if the loss on its *validation rows* no longer falls, or
//! if its time is limited. Validation rows are training rows that no member trains on.
//!
//! In height `h`, each member reports the validation loss of the certified model after `h − 1` heights, and how long the run
//! has lasted. The medians count. They set the [`Schedule`] of height `h + 2`. So all members stop at the same round.
//!
//! A run does not stop abruptly: its learning rate first falls to zero, which often lowers the loss once more. If an earlier model
//! is still better then, all nodes take the later rounds back. That is exact, because updates are additions of integers.
//!
//! A loss can also be flat only because the steps are too long. So in a run that [anneals](Manifest::anneals), each clearly better
//! model during that decay postpones its end. The learning rate then falls like `1/t`.

use bincode::{Decode, Encode};

use crate::base::id::Round;
use crate::run::guard::Rollback;
use crate::run::manifest::Manifest;

/// A loss has fallen if it is this part below the last one that had. A guess.
const PROGRESS: f32 = 0.003;

/// The fewest and the most heights that a run waits for a lower loss. Between them, it waits half as long as it has learned. With
/// [noisy losses](Manifest::has_noisy_losses), it always waits the most.
const PATIENCE_MIN: u64 = 5;
const PATIENCE_MAX: u64 = 14;

/// The fewest and the most heights in which the learning rate then falls to zero.
const DECAY_MIN: u64 = 4;
const DECAY_MAX: u64 = 15;

/// With annealing, the decay lasts at least this number of heights, from its start and from each clearly better model. It exceeds
/// [`LAG`], so that the run sees what shorter steps bring.
const ANNEALING: u64 = 8;

/// A model is clearly better if its loss is this part below the best one so far.
const ANNEALED: f32 = 0.01;

/// The part of a costly run's last height that may be beyond its time limit. Members abstain there.
const CUT_SHORT_MAX: f32 = 0.7;

/// Heights between a model and the first schedule that knows its loss.
const LAG: u64 = 3;

/// Maximum number of heights that are taken back at the end.
pub const REACH: u64 = PATIENCE_MAX + LAG + DECAY_MAX;

/// An earlier model counts if the last loss is this part higher. Smaller differences are noise of the validation rows.
const WORSE: f32 = 0.02;

/// Within a few heights after the best model, the last loss must be this part higher. Long steps make the loss jump this much, and the last, short ones mend it.
const RECENTLY_WORSE: f32 = 0.25;
const RECENT: u64 = 3;

/// The rounds of a run, and how their learning rate falls at the end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Schedule {
    /// Number of rounds, in whole heights.
    pub rounds: u64,
    /// The round from which on the learning rate falls.
    decay_from: f64,
}

impl Schedule {
    /// That of a run which ends after this number of heights.
    pub fn new(manifest: &Manifest, heights: u64) -> Schedule {
        let rounds = heights * u64::from(manifest.rounds_per_height);
        Schedule { rounds, decay_from: manifest.decay_from(rounds) }
    }

    /// The part of the height's learning rate that a round uses: all of it at first, and then falling linearly to zero.
    pub fn factor(&self, round: Round) -> f64 {
        let (round, end) = (round.0 as f64, self.rounds as f64);
        if round < self.decay_from {
            return 1.0;
        }
        ((end - round) / (end - self.decay_from)).clamp(0.0, 1.0)
    }
}

/// What a member reports in a height. NaN stands for a number that it does not know.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// The validation loss of the model before the previous height.
    pub loss: f32,
    /// How long the run has lasted.
    pub elapsed_s: f32,
}

impl Report {
    /// Number of its bytes.
    pub const LEN: usize = 8;

    /// Its bytes in a segment.
    pub fn encode(self) -> impl Iterator<Item = u8> {
        [self.loss, self.elapsed_s].into_iter().flat_map(f32::to_le_bytes)
    }

    /// Reads the report with which these bytes begin.
    pub fn decode(bytes: &[u8]) -> Option<Report> {
        let [loss, elapsed_s] = bytes.as_chunks().0.first_chunk()?.map(f32::from_le_bytes);
        Some(Report { loss, elapsed_s })
    }

    /// The medians of what members report. A number is unknown if `faulty` members could have chosen it. Of two middle
    /// numbers the lower one counts, so that one member's long wait does not end a run of two.
    pub fn median(reports: &[Report], faulty: usize) -> Report {
        let median = |field: fn(&Report) -> f32| {
            let known = reports.iter().map(field).filter(|value| value.is_finite());
            let mut known: Vec<f32> = known.collect();
            known.sort_by(f32::total_cmp);
            if known.len() > 2 * faulty { known[(known.len() - 1) / 2] } else { f32::NAN }
        };
        Report { loss: median(|report| report.loss), elapsed_s: median(|report| report.elapsed_s) }
    }
}

/// The validation loss of a certified model.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Validated {
    /// Number of heights in the model.
    pub heights: u64,
    /// The median of the members' losses.
    pub loss: f32,
}

/// The validation losses that matter.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
struct Losses {
    last: Validated,
    best: Validated,
    /// The last model that made [`PROGRESS`].
    fallen: Validated,
}

impl Losses {
    /// The base model stays the best only if it leads by more than the part `base_lead` of its loss.
    fn with(before: Option<Losses>, last: Validated, base_lead: f32) -> Losses {
        let Some(Losses { best, fallen, .. }) = before else {
            return Losses { last, best: last, fallen: last };
        };
        let has_fallen = last.loss < fallen.loss - PROGRESS * fallen.loss.abs();
        let lead = if best.heights == 0 { base_lead * best.loss.abs() } else { 0.0 };
        let best = if last.loss < best.loss + lead { last } else { best };
        Losses { last, best, fallen: if has_fallen { last } else { fallen } }
    }

    fn are_flat(&self, manifest: &Manifest) -> bool {
        let least = if manifest.has_noisy_losses() { PATIENCE_MAX } else { PATIENCE_MIN };
        // The loss of SPSA is so noisy that one lucky model can look best for long.
        let share = if manifest.spsa.is_some() { 1 } else { 2 };
        let patience = (self.fallen.heights / share).clamp(least, longest(manifest, PATIENCE_MAX));
        self.last.heights >= self.fallen.heights + patience
    }
}

/// The part of its loss by which an untrained model can lead on the validation rows by chance. A model that training has
/// made earlier needs no lead, because keeping it costs little.
fn lead_by_chance(manifest: &Manifest) -> f32 {
    let is_untrained = manifest.continues.is_none();
    if !is_untrained || !manifest.ruleset().untrained_model_needs_lead {
        return 0.0;
    }
    1.0 / (manifest.validation_rows as f32).sqrt()
}

/// The limit of a patience or a decay that is `usual` in other runs. SPSA learns little in each of
/// many heights, so both grow with its run.
fn longest(manifest: &Manifest, usual: u64) -> u64 {
    if manifest.spsa.is_some() { u64::MAX } else { usual }
}

/// What the certified reports say about the end of a run.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Stopping {
    /// Number of heights of the run. It never falls below the heights that are open.
    heights: u64,
    losses: Option<Losses>,
    /// The height from which on the learning rate falls, because the loss no longer did.
    flat_from: Option<u64>,
    elapsed_s: f32,
    /// Mean time of a height, divided by the local steps of its rounds.
    pace_s: Option<f32>,
}

impl Stopping {
    /// Before anything is reported.
    pub fn first(manifest: &Manifest) -> Stopping {
        let heights = manifest.heights();
        Stopping { heights, losses: None, flat_from: None, elapsed_s: 0.0, pace_s: None }
    }

    /// After a certified height with this median report. Its rounds had `steps` local steps, and later ones have `next_steps`.
    /// The run has at most `heights_max` heights.
    pub fn next(
        mut self,
        manifest: &Manifest,
        heights_max: u64,
        height: u64,
        report: Report,
        steps: u16,
        next_steps: u16,
    ) -> Stopping {
        let is_validated = manifest.validation_rows > 0 && report.loss.is_finite();
        let is_clearly_better = self.losses.is_some_and(|Losses { best, .. }| {
            report.loss < best.loss - ANNEALED * best.loss.abs()
        });
        let decay_end = self.flat_from.map(|_| self.heights);
        if let Some(heights) = height.checked_sub(1).filter(|_| is_validated) {
            let model = Validated { heights, loss: report.loss };
            self.losses = Some(Losses::with(self.losses, model, lead_by_chance(manifest)));
        }
        if report.elapsed_s > self.elapsed_s {
            let took_s = (report.elapsed_s - self.elapsed_s) / f32::from(steps.max(1));
            // The first heights include the start, so their times are forgotten soon.
            let weight = 1.0 / (height / 2).clamp(1, 4) as f32;
            self.pace_s = Some(self.pace_s.map_or(took_s, |mean| mean + weight * (took_s - mean)));
            self.elapsed_s = report.elapsed_s;
        }
        let opened = height + 2;
        if self.heights < opened {
            return self;
        }
        let round = Round(opened * u64::from(manifest.rounds_per_height));
        if self.flat_from.is_none() && self.losses.is_some_and(|losses| losses.are_flat(manifest)) {
            let ends_soon = self.heights <= opened + DECAY_MAX;
            if !(ends_soon && self.schedule(manifest).factor(round) < 1.0) {
                self.flat_from = Some(opened);
            }
        }
        let annealed = match decay_end {
            _ if !manifest.anneals => 0,
            Some(end) if !is_clearly_better => end,
            _ => opened + ANNEALING,
        };
        let by_loss = self.flat_from.map(|from| {
            annealed.max(from + (from / 3).clamp(DECAY_MIN, longest(manifest, DECAY_MAX)))
        });
        let by_time = manifest.time_limit_s().zip(self.pace_s).map(|(limit_s, pace_s)| {
            let left = (limit_s as f32 - self.elapsed_s) / (pace_s * f32::from(next_steps.max(1)));
            // A costly run has few heights, so it also begins one that the limit will cut short.
            let cut_short = if manifest.costly().is_some() { CUT_SHORT_MAX } else { 0.0 };
            ((left + cut_short) as u64).saturating_add(height + 1)
        });
        self.heights = by_loss.into_iter().chain(by_time).fold(heights_max, u64::min).max(opened);
        self
    }

    /// After a height that does not count. All that was to come does so one height later. The next height is planned already, so a
    /// later one must follow.
    pub fn postponed(mut self, height: u64) -> Stopping {
        self.heights = (self.heights + 1).max(height + 3);
        self.flat_from = self.flat_from.map(|from| from + 1);
        if let Some(Losses { fallen, .. }) = &mut self.losses {
            fallen.heights += 1;
        }
        self
    }

    /// After a height of a search, whose members have reported this time. It may be NaN.
    pub fn after_time(self, elapsed_s: f32) -> Stopping {
        Stopping { elapsed_s: self.elapsed_s.max(elapsed_s), ..self }
    }

    /// With this number of heights. A search knows best when it ends.
    pub fn with_heights(self, heights: u64) -> Stopping {
        Stopping { heights, ..self }
    }

    /// The same end, or one after this number of heights if that is sooner.
    pub fn at_most(self, heights: u64) -> Stopping {
        Stopping { heights: self.heights.min(heights), ..self }
    }

    /// After a rollback. The last model is the one to which the run has returned, and the wait for a lower loss begins anew.
    pub fn rolled_back(mut self, rollback: &Rollback) -> Stopping {
        if let Some(Losses { last, fallen, .. }) = &mut self.losses {
            *last = Validated { heights: rollback.height - 1, ..rollback.to };
            fallen.heights = last.heights;
        }
        self
    }

    /// Number of heights of the run, as far as it is known now.
    pub fn heights(&self) -> u64 {
        self.heights
    }

    /// The rounds of the run, as far as they are known now.
    pub fn schedule(&self, manifest: &Manifest) -> Schedule {
        let usual = Schedule::new(manifest, self.heights);
        match self.flat_from.map(|height| height * u64::from(manifest.rounds_per_height)) {
            Some(round) => Schedule { decay_from: usual.decay_from.min(round as f64), ..usual },
            None => usual,
        }
    }

    /// How long the run had lasted at the last certified height.
    pub fn elapsed_s(&self) -> f64 {
        self.elapsed_s.into()
    }

    /// Whether the run ends because its validation loss no longer fell.
    pub fn is_flat(&self) -> bool {
        self.flat_from.is_some()
    }

    /// The earlier model that counts if the run ends now, because the last one is worse.
    pub fn earlier_best(&self, manifest: &Manifest) -> Option<Validated> {
        let Losses { last, best, .. } = self.losses?;
        let margin = if last.heights <= best.heights + RECENT { RECENTLY_WORSE } else { WORSE };
        let is_worse = last.loss > best.loss + margin * best.loss.abs();
        (is_worse && best.heights + manifest.reach().end >= self.heights).then_some(best)
    }

    /// Whether these numbers are possible after this height.
    pub(crate) fn is_plausible(&self, heights_max: u64, height: u64) -> bool {
        let mut models =
            self.losses.iter().flat_map(|losses| [losses.last, losses.best, losses.fallen]);
        (height + 1..=heights_max).contains(&self.heights)
            && self.flat_from.is_none_or(|from| from <= height + 2)
            && self.elapsed_s.is_finite()
            && models.all(|model| model.heights < height)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::manifest::{Spsa, Width};

    /// Follows a run of at most 100 heights to its end, with the loss of each model and the time of each height.
    fn ended(
        time_limit_ms: u64,
        loss: impl Fn(f32) -> f32,
        took_s: impl Fn(u64) -> f32,
    ) -> Stopping {
        follow(Manifest { time_limit_ms, ..run(20) }, loss, took_s)
    }

    fn run(local_steps_max: u16) -> Manifest {
        let mut run = Manifest { rounds: 800, validation_rows: 10, ..Manifest::template() };
        run.subspace.local_steps_max = local_steps_max;
        run
    }

    fn follow(
        manifest: Manifest,
        loss: impl Fn(f32) -> f32,
        took_s: impl Fn(u64) -> f32,
    ) -> Stopping {
        let (mut stopping, mut height, mut elapsed_s) = (Stopping::first(&manifest), 0, 0.0);
        while height < stopping.heights() {
            elapsed_s += took_s(height);
            let report = Report { loss: loss(height as f32 - 1.0), elapsed_s };
            stopping = stopping.next(&manifest, manifest.heights(), height, report, 1, 1);
            assert!(stopping.is_plausible(manifest.heights(), height));
            height += 1;
        }
        stopping
    }

    fn falling(heights: f32) -> f32 {
        1.0 / (1.0 + heights)
    }

    #[test]
    fn a_falling_loss_gets_all_rounds_and_the_last_model_counts() {
        let end = ended(0, falling, |_| 1.0);
        assert_eq!(
            (end.heights(), end.is_flat(), end.earlier_best(&Manifest::template())),
            (100, false, None)
        );
    }

    #[test]
    fn a_flat_loss_ends_the_run_with_its_last_model() {
        let end = ended(0, |heights| falling(heights.min(6.0)), |_| 1.0);
        assert_eq!(
            (end.heights(), end.is_flat(), end.earlier_best(&Manifest::template())),
            (18, true, None)
        );
    }

    #[test]
    #[ignore = "processes: depends on the clock"]
    fn with_one_step_per_round_a_run_outlasts_a_longer_plateau() {
        // The loss is flat from model 6 to 18.
        let loss = |at: f32| 0.99_f32.powf(at.min(6.0) + at.max(18.0) - 18.0);
        assert_eq!([20, 1].map(|steps| follow(run(steps), loss, |_| 1.0).heights()), [18, 100]);
    }

    #[test]
    fn spsa_waits_for_a_lower_loss_as_long_as_it_has_learned() {
        let mut spsa = run(1);
        spsa.spsa = Some(Spsa {
            probes: 96,
            rows: 1,
            fixed: false,
            width: Width::USUAL,
            committee: false,
            row_parts: false,
            costly: None,
        });
        // The loss is flat from model 25 to 47.
        let loss = |at: f32| 0.99_f32.powf(at.min(25.0) + at.max(47.0) - 47.0);
        assert_eq!([run(1), spsa].map(|run| follow(run, loss, |_| 1.0).is_flat()), [true, false]);
    }

    #[test]
    fn annealing_goes_on_while_the_loss_falls_again_but_not_beyond_the_limits() {
        // The loss is flat from model 6 to 18, and then falls up to model `last`.
        let heights = |anneals, last: f32, time_limit_ms| {
            let run = Manifest { anneals, time_limit_ms, ..run(20) };
            let loss = |at: f32| 0.9_f32.powf(at.min(6.0) + at.clamp(18.0, last) - 18.0);
            follow(run, loss, |_| 1.0).heights()
        };
        assert_eq!(heights(false, 40.0, 0), 18);
        assert_eq!([18.0, 40.0, 999.0].map(|last| heights(true, last, 0)), [22, 51, 100]);
        assert_eq!(heights(true, 999.0, 30_000), 30);
    }

    #[test]
    fn after_a_rising_loss_the_best_model_counts_wherever_it_was() {
        for best in 0..98 {
            let end = ended(0, |heights| 1.0 + (heights - best as f32).abs(), |_| 1.0);
            assert_eq!(
                end.earlier_best(&Manifest::template()),
                Some(Validated { heights: best, loss: 1.0 })
            );
        }
    }

    #[test]
    fn the_untrained_model_counts_only_if_its_lead_exceeds_chance() {
        let best = |validation_rows| {
            let run = Manifest { validation_rows, ..run(20) };
            let end = follow(run.clone(), |heights| 1.0 + 0.1 * heights, |_| 1.0);
            end.earlier_best(&run).map(|model| model.heights)
        };
        assert_eq!([25, 400].map(best), [Some(1), Some(0)]);
    }

    #[test]
    fn a_small_jump_before_the_end_does_not_take_the_last_rounds_back() {
        let end =
            ended(0, |heights| falling(heights) * if heights > 96.0 { 1.1 } else { 1.0 }, |_| 1.0);
        assert_eq!(end.earlier_best(&Manifest::template()), None);
    }

    #[test]
    fn a_time_limit_holds_when_machines_become_slower_or_faster() {
        for later_s in [0.5, 1.0, 3.0] {
            let end = ended(40_000, falling, |height| if height < 10 { 1.0 } else { later_s });
            assert!((37.0..=40.0).contains(&end.elapsed_s()), "{later_s}: {end:?}");
        }
    }

    #[test]
    fn faulty_members_cannot_choose_the_median() {
        let median = |losses: &[f32]| {
            let reports = losses.iter().map(|&loss| Report { loss, elapsed_s: 1.0 });
            Report::median(&reports.collect::<Vec<_>>(), 1).loss
        };
        assert_eq!([median(&[0.5, -9.0, 0.5]), median(&[0.5, 9.0, 0.5])], [0.5; 2]);
        assert!(median(&[0.5, 9.0, f32::NAN]).is_nan());
        assert_eq!(median(&[0.5, 9.0, 9.0]), 9.0);
    }

    #[test]
    fn the_step_size_falls_to_zero_at_the_end() {
        let schedule =
            Schedule::new(&Manifest { decay_from_permille: 500, ..Manifest::template() }, 10);
        assert_eq!(
            [0, 40, 60, 79].map(|round| schedule.factor(Round(round))),
            [1.0, 1.0, 0.5, 0.025]
        );
    }
}
