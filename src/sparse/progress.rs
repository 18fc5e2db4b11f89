//! How far the members' scripts are, and what follows for the run. With this, nobody has to name the run's steps.
//!
//! Each script estimates how many steps its training loop has left. The longest scripts set the pace, and shorter ones take fewer steps
//! per round, so all end together. An estimate can be wrong, and another loop can follow. So the run does not end with the loop: it
//! *pauses*, and all scripts have the same model. It is over when the scripts that have ended their loop have exited.
//!
//! All numbers that concern others are those of the `f + 1`-th member, so `f` liars cannot choose them.

use bincode::{Decode, Encode};

use super::own_loop::BEHIND;

/// A script is *short* if it has less than this part of the longest one's steps.
const SHORT: f64 = 0.9;

/// Rounds grow up to this number of steps, so that a short script has a step in each. An even shorter one ends early.
pub const STRETCH_MAX: u32 = 16;

/// After the fastest script's last step, the others have up to this number of rounds for theirs.
const CLOSING_ROUNDS: u8 = 4;

/// Shorter records would look like an accident.
const NOISE_FACTOR_MIN: f32 = 0.1;

/// What a script says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Progress {
    /// How many training loops it has ended. Fine-tuning often has two.
    pub phase: u8,
    /// The steps that it has taken in its present loop.
    pub done: u32,
    /// The steps that this loop has left, if that is known.
    pub left: Option<u32>,
    /// How many parameters, from the first one on, it has not begun to train.
    pub frozen: u32,
    /// Whether it has exited.
    pub has_exited: bool,
}

impl Progress {
    /// A script that has not said anything yet.
    pub const UNKNOWN: Progress =
        Progress { phase: 0, done: 0, left: None, frozen: u32::MAX, has_exited: false };

    /// A script that has exited.
    pub const EXITED: Progress = Progress { left: Some(0), has_exited: true, ..Progress::UNKNOWN };

    /// The number of its bytes.
    pub const LEN: usize = 14;

    /// Its bytes in a commitment. Numbers are little endian.
    pub fn bytes(&self) -> impl Iterator<Item = u8> + use<> {
        let numbers = [self.done, self.left.unwrap_or(u32::MAX), self.frozen];
        [self.has_exited.into(), self.phase]
            .into_iter()
            .chain(numbers.into_iter().flat_map(u32::to_le_bytes))
    }

    /// `None` if the bytes have another size.
    pub fn from_bytes(bytes: &[u8]) -> Option<Progress> {
        let [has_exited, phase, numbers @ ..] = <&[u8; Progress::LEN]>::try_from(bytes).ok()?;
        let [done, left, frozen] = numbers.as_chunks().0.first_chunk()?.map(u32::from_le_bytes);
        let left = Some(left).filter(|left| *left < u32::MAX);
        Some(Progress { phase: *phase, done, left, frozen, has_exited: *has_exited != 0 })
    }

    /// The steps of its present loop.
    pub fn length(&self) -> Option<u32> {
        Some(self.done.saturating_add(self.left?))
    }

    /// Whether it has ended its loop, and has not exited.
    pub fn has_arrived(&self) -> bool {
        self.left == Some(0) && !self.has_exited
    }

    /// Whether it has steps to take.
    pub fn goes_on(&self) -> bool {
        self.left != Some(0) && !self.has_exited
    }
}

/// What the scripts' statements say about the rest of the present phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Outlook {
    /// The phase.
    pub phase: u8,
    /// The steps of the longest scripts.
    pub length: u32,
    /// The steps that the fastest of these has left.
    pub left: u32,
    /// The fewest steps in a round with which each short script has one.
    pub round_steps_min: u16,
}

impl Outlook {
    /// Follows from the statements of the members on duty, of which `faulty` may be false. A run with a fixed number of steps has a
    /// `limit`: that number, and how many are left. `None` if the length is not known.
    pub fn of(all: &[Progress], faulty: usize, limit: Option<[u32; 2]>) -> Option<Outlook> {
        let nth = |mut values: Vec<u32>, from_largest: bool| {
            values.sort_unstable_by_key(|value| if from_largest { !*value } else { *value });
            values.get(faulty).copied()
        };
        let running = || all.iter().filter(|own| !own.has_exited);
        let phase = nth(running().map(|own| own.phase.into()).collect(), true)? as u8;
        let [length_max, left_max] = limit.unwrap_or([u32::MAX; 2]);
        let bounded = |own: &Progress| {
            let [length, left] = [own.length(), own.left].map(|known| known.unwrap_or(u32::MAX));
            (length.clamp(1, length_max.max(1)), left.min(left_max))
        };
        let loops = Vec::from_iter(running().filter(|own| own.phase == phase).map(bounded));
        let length = nth(loops.iter().map(|own| own.0).collect(), true)?;
        let stretch = |own: u32| if is_short(own, length) { length.div_ceil(own) } else { 1 };
        let paced = || loops.iter().filter(|(own, _)| stretch(*own) <= STRETCH_MAX);
        // Without the short scripts, a liar could be one of only `f + 1` long ones, and never end.
        let lefts = paced().filter_map(|&(own, left)| match is_short(own, length) {
            true => {
                (faulty > 0).then(|| (u64::from(left) * u64::from(length) / u64::from(own)) as u32)
            }
            false => Some(left),
        });
        let round_steps_min = paced().map(|(own, _)| stretch(*own)).max()? as u16;
        let left = nth(lefts.collect(), false)?;
        (length < u32::MAX).then_some(Outlook { phase, length, left, round_steps_min })
    }

    /// The steps that the fastest scripts have taken.
    pub fn done(&self) -> u32 {
        self.length.saturating_sub(self.left)
    }

    /// The factor of a slower script's records while the fastest ones pause. These must anneal its noise in the steps that they have left.
    pub fn noise_factor(&self) -> f32 {
        (self.left as f32 / self.done().max(1) as f32).sqrt().clamp(NOISE_FACTOR_MIN, 1.0)
    }

    /// Whether most of these scripts, but not all, are far behind the fastest ones.
    pub fn leads_most(&self, all: &[Progress]) -> bool {
        let is_behind = |own: &&Progress| {
            own.phase == self.phase
                && own.goes_on()
                && !self.paces(own)
                && f64::from(own.done) < BEHIND * f64::from(self.done())
        };
        (all.len() / 2 + 1..all.len()).contains(&all.iter().filter(is_behind).count())
    }

    /// Whether this script takes fewer steps per round, to end with the longest ones.
    pub fn paces(&self, own: &Progress) -> bool {
        own.phase == self.phase
            && own.goes_on()
            && own.length().is_some_and(|length| is_short(length, self.length))
    }

    /// The factor of such a script's records. Optimizers like Adam take steps of one size, so without it the members with more steps
    /// would overrule all that only its data teach. The ratio of the lengths would undo that, but add too much noise.
    pub fn weight(&self, own: &Progress) -> f32 {
        let ratio = self.length as f32 / own.length().unwrap_or(self.length).max(1) as f32;
        let root = ratio.clamp(1.0, STRETCH_MAX as f32).sqrt();
        root * root.sqrt()
    }

    /// Its steps in a round of `steps`. It has at least one, unless it is ahead.
    pub fn share(&self, own: &Progress, steps: u16) -> u16 {
        if self.is_outrun_by(own, steps) {
            return 0;
        }
        let part = f64::from(own.left.unwrap_or(u32::MAX)) / f64::from(self.left.max(1));
        ((f64::from(steps) * part).round() as u16).clamp(1, steps.max(1))
    }

    /// Whether such a script is further in its loop than the longest ones in theirs, by more than a round of `steps` steps.
    pub fn is_outrun_by(&self, own: &Progress, steps: u16) -> bool {
        let part = |left: u32, length: u32| f64::from(left) / f64::from(length.max(1));
        let theirs = part(self.left.saturating_sub(2 * u32::from(steps)), self.length);
        let paced = own.length().filter(|length| length.saturating_mul(STRETCH_MAX) >= self.length);
        own.left.zip(paced).is_some_and(|(left, length)| part(left + 1, length) < theirs)
    }
}

fn is_short(length: u32, longest: u32) -> bool {
    f64::from(length) < SHORT * f64::from(longest)
}

/// Whether members train.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
    /// They do.
    #[default]
    Training,
    /// The fastest script has ended its loop this number of rounds ago. The last steps reach the model.
    Closing(u8),
    /// The model stays as it is. Rounds have only the members' statements.
    Paused,
    /// The same, but a script waits to go on, until enough others do so or exit.
    Resuming,
}

impl Stage {
    /// Whether rounds have no steps.
    pub fn is_paused(self) -> bool {
        matches!(self, Stage::Paused | Stage::Resuming)
    }

    /// The stage after a round. In it, a script `has_gone_on`. It `is_complete` if it has sent the whole model, and no script is about to
    /// end its loop.
    pub fn next(self, outlook: Option<Outlook>, has_gone_on: bool, is_complete: bool) -> Stage {
        let has_ended = outlook.is_some_and(|outlook| outlook.left == 0);
        let closing = if let Stage::Closing(rounds) = self { rounds.saturating_add(1) } else { 0 };
        match self {
            Stage::Paused if !has_gone_on => Stage::Paused,
            _ if !has_ended => Stage::Training,
            Stage::Paused | Stage::Resuming => Stage::Resuming,
            _ if is_complete || closing >= CLOSING_ROUNDS => Stage::Paused,
            _ => Stage::Closing(closing),
        }
    }
}

/// What a script is told after a round of a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The steps of the run.
    pub step: u64,
    /// Whether all scripts that have ended their loop have exited. Slower ones then end with this model, too.
    pub is_over: bool,
    /// Whether the run knows that this node's script has exited.
    pub knows_exit: bool,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn at(done: u32, length: u32) -> Progress {
        Progress { done, left: Some(length - done), ..Progress::UNKNOWN }
    }

    #[test]
    fn only_a_slow_majority_of_long_scripts_is_led() {
        let (fast, near, slow, short) = (at(50, 100), at(47, 100), at(20, 100), at(20, 40));
        let leads = |all: &[Progress]| Outlook::of(all, 0, None).unwrap().leads_most(all);
        assert!(leads(&[slow, slow, fast]));
        assert!(
            !leads(&[slow, fast]) && !leads(&[slow, near, fast]) && !leads(&[short, short, fast])
        );
    }

    #[test]
    fn a_short_script_ends_with_the_long_one() {
        for length in [40, 200, 333, 530] {
            let (mut long, mut short) = (at(0, 600), at(0, length));
            while short.goes_on() {
                let outlook = Outlook::of(&[short, long], 0, None).unwrap();
                let steps = outlook.round_steps_min.max(5);
                assert!(outlook.paces(&short) && !outlook.paces(&long));
                short =
                    at(length.min(short.done + u32::from(outlook.share(&short, steps))), length);
                long = at(600.min(long.done + u32::from(steps)), 600);
            }
            assert!(long.done >= 570, "{length}: {long:?}");
        }
    }

    #[test]
    fn a_slow_script_is_not_waited_for_and_an_earlier_phase_does_not_count() {
        assert_eq!(Outlook::of(&[at(100, 600), at(590, 600)], 0, None).unwrap().left, 10);
        let second = Progress { phase: 1, ..at(1, 600) };
        let outlook = Outlook::of(&[at(100, 100), second], 0, None).unwrap();
        assert!(outlook.left == 599 && !outlook.paces(&at(84, 100)));
    }

    #[test]
    fn a_slow_script_adds_less_noise_the_nearer_a_fast_one_is_to_its_end() {
        let factor =
            |done| Outlook::of(&[at(9, 600), at(done, 600)], 0, None).unwrap().noise_factor();
        assert_eq!([10, 300, 480, 600].map(factor), [1.0, 1.0, 0.5, 0.1]);
    }

    #[test]
    fn one_unknown_length_leaves_the_end_open_unless_the_run_has_a_limit() {
        let all = [at(10, 10), Progress::UNKNOWN];
        assert_eq!(Outlook::of(&all, 0, None), None);
        assert_eq!(Outlook::of(&all, 0, Some([600, 590])).unwrap().left, 590);
    }

    #[test]
    fn a_pause_lasts_until_a_script_goes_on() {
        let [ended, open] = [600, 1].map(|done| Outlook::of(&[at(done, 600)], 0, None));
        assert_eq!(Stage::Training.next(ended, true, true), Stage::Paused);
        assert_eq!(Stage::Training.next(ended, true, false), Stage::Closing(0));
        assert_eq!(Stage::Paused.next(open, false, true), Stage::Paused);
        assert_eq!(Stage::Paused.next(ended, true, true), Stage::Resuming);
        assert_eq!(Stage::Resuming.next(open, false, true), Stage::Training);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_liar_neither_ends_the_run_nor_keeps_it_open(lie: [u8; Progress::LEN], phase in 0..2_u8) {
            let lie = Progress::from_bytes(&[&[lie[0] % 2, phase], &lie[2..]].concat()).unwrap();
            prop_assert_eq!(Progress::from_bytes(&Vec::from_iter(lie.bytes())), Some(lie));
            let outlook = |done| Outlook::of(&[lie, at(done, 600), at(done, 600), at(done / 2, 300)], 1, None);
            prop_assert_eq!(outlook(100).map(|own| (own.length, own.left)), Some((600, 500)));
            prop_assert_eq!(outlook(600).map(|own| own.left), Some(0));
        }
    }
}
