//! What protocol 21 remembers of a member. It is a part of that protocol's bytes, so nothing here may change.

use bincode::{Decode, Encode};

use crate::sparse::fragment::{Fragment, SLICES};
use crate::sparse::judge::{self, Memory};
use crate::sparse::outcome::MemberState;
use crate::sparse::progress::Progress;

/// How a member's records have related to the others'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) enum Direction {
    /// Nothing is known.
    #[default]
    New,
    /// It is not decided yet.
    Watched(Cosines),
    /// It undoes the others' work.
    Opposed(Cosines),
    /// It fits them.
    Accepted,
}

/// Cosines between a member's records and the others'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Cosines {
    /// In all parameters.
    pub(in crate::protocol) all: f32,
    /// In the bias of the output layer.
    pub(in crate::protocol) bias: f32,
}

/// What a run remembers of a member's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Habit {
    /// How many fewer steps they had than the run has counted. With overlap, a member can be ahead, and then this is negative.
    pub(in crate::protocol) lag: i32,
    /// How they have related to the others'.
    pub(in crate::protocol) direction: Direction,
    /// The last cosine with the others' in the bias of the output layer. Only the last fragment has that.
    pub(in crate::protocol) bias_cosine: f32,
    /// The last statement of its script.
    pub(in crate::protocol) progress: Option<Progress>,
    /// What is known of each slice. So a liar cannot earn trust on one fragment, and spend it on another.
    slices: [SliceHabit; SLICES as usize],
}

/// What a run remembers of a member's records in a part of the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct SliceHabit {
    /// Their largest norm, without those that were too long.
    pub(in crate::protocol) peak: f32,
    /// MoNNA's trust in them.
    pub(in crate::protocol) trust: Option<f32>,
    /// The others' median rating of the last one, until the next one is judged.
    pub(in crate::protocol) rating: Option<f32>,
}

impl Habit {
    /// What today's nodes read of it.
    pub(in crate::protocol) fn state(&self) -> MemberState {
        let direction = match self.direction {
            Direction::Accepted => judge::Direction::Accepted,
            _ => judge::Direction::Open,
        };
        let memory = Memory { direction, ..Memory::default() };
        MemberState { lag: self.lag, progress: self.progress, memory }
    }

    /// What is known of a fragment. Its worst slice sets trust and rating.
    pub(in crate::protocol) fn of(&self, fragment: Fragment) -> SliceHabit {
        let slices = || self.slices[fragment.slices()].iter();
        SliceHabit {
            peak: slices().map(|own| own.peak * own.peak).sum::<f32>().sqrt(),
            trust: slices().filter_map(|own| own.trust).reduce(f32::min),
            rating: slices().filter_map(|own| own.rating).reduce(f32::min),
        }
    }

    /// Forgets the norms, because the slices have become others.
    pub(in crate::protocol) fn forget_norms(&mut self) {
        self.slices.iter_mut().for_each(|own| own.peak = 0.0);
    }

    /// Notes the others' rating of a record.
    pub(in crate::protocol) fn rate(&mut self, fragment: Fragment, rating: f32) {
        self.slices[fragment.slices()].iter_mut().for_each(|own| own.rating = Some(rating));
    }

    /// Notes the trust after a record.
    pub(in crate::protocol) fn note_trust(&mut self, fragment: Fragment, trust: Option<f32>) {
        for own in &mut self.slices[fragment.slices()] {
            (own.trust, own.rating) = (trust, None);
        }
    }

    /// Notes the norm of a record that was not too long.
    pub(in crate::protocol) fn note_norm(&mut self, fragment: Fragment, norm: f32) {
        let peak = norm / (fragment.slices().len() as f32).sqrt();
        self.slices[fragment.slices()].iter_mut().for_each(|own| own.peak = own.peak.max(peak));
    }
}
