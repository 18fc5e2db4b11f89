//! The judge: how much each record of a round counts, and why.
//!
//! ```text
//! judge(round, memory) -> verdict
//! ```
//!
//! All its inputs are in the decided block. So every node finds the same verdict, without audits or common data. It has three principles:
//!
//! 1. `quorum`: a round counts only if its *references* outvote the tolerated liars.
//! 2. `size`: a record is clipped to the norm that the references lead to expect of its steps.
//! 3. `trust`: a member must agree with its nearest neighbors. Two or three have too few neighbors, and must only not undo each other's
//!    work (`direction`).
//!
//! If some members have `other_classes` than most, the last two are strict only once members report harm.

mod direction;
mod mean;
mod other_classes;
mod quorum;
mod size;
#[cfg(test)]
mod tests;
mod trust;

pub use direction::{Direction, has_output_bias};
pub use mean::mean;
pub use quorum::{Sent, quorum};

use bincode::{Decode, Encode};

use super::finding::Finding;
use super::fit::Fit;
use super::fragment::Fragment;
use super::gram::Products;
use super::ratings::Ratings;
use super::update::Weight;
use crate::aggregation::quorum::{Duty, References};
use crate::base::id::Origin;
use size::Sizes;

/// With fewer members, none can be outvoted.
pub const COMPARED_MIN: usize = 4;

/// One accident or dispute can be chance. From this number on, the judge is stricter with a member.
const STRIKES_MAX: u8 = 2;

/// A decided round, in plain values.
#[derive(Clone, Copy)]
pub struct Round<'a> {
    /// The run's fitted numbers.
    pub fit: &'a Fit,
    /// The number of rounds before it.
    pub height: u64,
    /// The members on duty.
    pub duty: &'a Duty,
    /// What each member has signed, by origin.
    pub claims: &'a [Claim],
    /// How the records relate to each other.
    pub products: &'a Products,
    /// The steps that the round was to have.
    pub planned_steps: u16,
    /// The part of the model that it sends. The last one has the output layer's bias, and the buffers.
    pub fragment: Fragment,
    /// The number of parameters in that part.
    pub parameters: usize,
    /// See [`has_output_bias`].
    pub has_output_bias: bool,
}

/// What a member has signed in a round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claim {
    /// Its steps. Zero if it has signed nothing.
    pub steps: u16,
    /// Whether it was asked for a record.
    pub is_drawn: bool,
    /// The place of its record in the products.
    pub record: Option<usize>,
    /// How it rates the last round's records.
    pub ratings: Ratings,
    /// The place of its own last record in all ratings.
    pub rated_at: Option<usize>,
    /// How far its loss has fallen, in percent. Zero if that is not known.
    pub gain: u8,
    /// Whether the agreed model has [harmed](crate::sparse::harm) it.
    pub is_harmed: bool,
    /// Whether its script is so far behind the run, or ahead of it, that it trains another model.
    pub is_off_schedule: bool,
    /// Whether it is that far ahead. Its record then takes back what it has declined of the slower scripts' updates.
    pub leads: bool,
}

/// What the judge remembers of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct Memory {
    /// The finding on its last record.
    pub finding: Option<Finding>,
    /// The largest norm of its records that were not too long, per root of their parameters.
    pub peak: f32,
    /// The norm with which its last record has counted, as a multiple of the expected noise.
    pub allowance: f32,
    /// How many of its records were too long.
    pub accidents: u8,
    /// How often it has stood in for the first member, and has not fitted the other one that did.
    pub disputes: u8,
    /// The moving average of its agreement with its nearest neighbors.
    pub trust: Option<f32>,
    /// Among two or three: whether it learns the others' task.
    pub direction: Direction,
    /// The moving averages of its cosine with them: in all parameters, and in the output layer's bias.
    pub cosines: [f32; 2],
    /// The last cosine in that bias.
    pub bias_cosine: f32,
}

/// What follows from a round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    /// `None` if the round is void.
    pub references: Option<References>,
    /// The members that were judged. The references come first.
    pub members: Vec<Ruling>,
    /// The number of steps that the update stands for.
    pub steps: u16,
    /// A member whose earlier findings were another one's fault.
    pub cleared: Option<Origin>,
}

/// What follows for a member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ruling {
    /// The member.
    pub origin: Origin,
    /// `None` if the update does not need its record. A reference that is left out has no share, and still takes part in medians.
    pub weight: Option<Weight>,
    /// What is wrong with its record.
    pub finding: Option<Finding>,
}

/// Judges a round. `memory` is by origin.
pub fn judge(round: &Round<'_>, memory: &mut [Memory]) -> Verdict {
    let mut duty = round.duty.clone();
    let cleared = direction::prefer_the_learner(round, &mut duty.members, memory);
    let round = &Round { duty: &duty, fit: &other_classes::fit(round), ..*round };
    let verdict = match quorum::references(round, memory) {
        Some(references) => weigh(round, references, memory),
        None => {
            let is_news = |own: &Origin| {
                round.norm(*own) == 0.0 || memory[own.index()].finding == Some(Finding::Empty)
            };
            void(round.senders().filter(is_news), |own| {
                (round.norm(own) == 0.0).then_some(Finding::Empty)
            })
        }
    };
    for own in &verdict.members {
        memory[own.origin.index()].finding = own.finding;
    }
    Verdict { cleared, ..verdict }
}

/// The verdict on a round that does not count, because of these members.
fn void(
    members: impl Iterator<Item = Origin>,
    finding: impl Fn(Origin) -> Option<Finding>,
) -> Verdict {
    let members = members.map(|origin| Ruling { origin, weight: None, finding: finding(origin) });
    Verdict { members: members.collect(), ..Verdict::default() }
}

fn weigh(round: &Round<'_>, references: References, memory: &mut [Memory]) -> Verdict {
    trust::follow(round, memory);
    direction::follow(round, memory);
    let mut senders = Vec::from_iter(round.senders());
    senders.sort_by_key(|origin| !references.origins.contains(origin));
    let sizes = Sizes { round, references: &references, memory };
    let finding = |origin: Origin| {
        // Nobody can outvote these references.
        let is_above = references.origins.contains(&origin)
            && (references.has_only_voters || references.origins.len() == 1);
        let findings = [
            (Finding::Empty, round.norm(origin) == 0.0 && !round.are_all_empty()),
            (Finding::Distrusted, !is_above && trust::is_low(round, memory, origin)),
            (Finding::Long, sizes.is_long(origin)),
            (Finding::Opposed, !is_above && memory[origin.index()].direction == Direction::Opposed),
            (Finding::Disagrees, sizes.is_short(origin)),
            (Finding::Buffers, sizes.has_far_buffers(origin)),
        ];
        findings.into_iter().find_map(|(finding, holds)| holds.then_some(finding))
    };
    let ruling = |&origin: &Origin| Ruling { origin, weight: None, finding: finding(origin) };
    let mut members = Vec::from_iter(senders.iter().map(ruling));
    if let (Some(_), &[a, b]) = (references.stand_in, &references.origins[..])
        && (finding(a).or(finding(b)).is_some() || direction::are_opposed(round, memory, a, b))
    {
        // Nobody can say which of both is right. So the next round waits for the first member.
        for own in [a, b] {
            memory[own.index()].disputes = memory[own.index()].disputes.saturating_add(1);
        }
        return void([a, b].into_iter(), |_| Some(Finding::Disagrees));
    }
    let steps = sizes.weigh(&mut members);
    // The residual of a script that leads has what it has declined of the others. Such a record has no weight, but it is no fault.
    for own in members.iter_mut().filter(|own| sizes.is_excused(own.origin)) {
        own.finding.take_if(|finding| matches!(finding, Finding::Distrusted | Finding::Disagrees));
    }
    let remembered = Vec::from_iter(members.iter().map(|own| sizes.remember(own, steps)));
    for (own, remembered) in members.iter().zip(remembered) {
        let memory = &mut memory[own.origin.index()];
        *memory = remembered;
        // Late in a run, even honest records are opposed. So what trust has shown holds on if members leave.
        if round.duty.members.len() >= COMPARED_MIN && own.finding.is_none() {
            memory.direction = Direction::Accepted;
        }
    }
    Verdict { references: Some(references), members, steps, cleared: None }
}

impl Round<'_> {
    fn claim(&self, origin: Origin) -> &Claim {
        &self.claims[origin.index()]
    }

    /// The members that have taken steps, and were asked for a record. They are by seniority.
    fn senders(&self) -> impl Iterator<Item = Origin> + Clone + '_ {
        let has_sent = |own: &Origin| self.claim(*own).steps > 0 && self.claim(*own).is_drawn;
        self.duty.members.iter().copied().filter(has_sent)
    }

    fn are_all_empty(&self) -> bool {
        self.senders().all(|origin| self.norm(origin) == 0.0)
    }

    /// The norm of a member's record. Zero if it has none.
    fn norm(&self, origin: Origin) -> f64 {
        self.claim(origin).record.map_or(0.0, |record| self.products.norm(record))
    }
}

/// The value that has this number of larger ones. It is zero if there are too few.
pub(crate) fn nth_largest(values: impl Iterator<Item = f64>, larger: usize) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(|a, b| b.total_cmp(a));
    values.get(larger).copied().unwrap_or(0.0)
}
