//! What all nodes agree on about a round: before it, and after it.

use bincode::{Decode, Encode};

use super::judge::Memory;
use super::plan::Plan;
use super::progress::{Outlook, Progress, Stage};
use super::settings::Sparse;
use super::update::{SENDERS_MAX, Update, WHOLE_SHARE, Weight, power};
use crate::base::id::{Origin, Round, RunId};
use crate::consensus::blob::{Blob, BlobId};

/// The settings of a round.
#[derive(Clone, Debug)]
pub struct SparseSettings {
    /// What members do.
    pub plan: Plan,
    /// The members that may send a record, in order. The others train, too, and send when they are drawn.
    pub senders: Vec<Origin>,
    /// The size of a record, in bytes.
    pub record_len: u32,
}

/// What later rounds need to know of a certified one. It is hashed into the chain.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct SparseOutcome {
    /// The plan of this round. In a run with references, it has the steps of the update, and ends at the run's present step.
    pub plan: Plan,
    /// The plan of the round after next.
    pub next: Plan,
    /// The records that the update needs.
    pub counted: Vec<(Origin, BlobId, Weight)>,
    /// Their Euclidean norms.
    pub norms: Vec<f32>,
    /// See [`Update::gain`].
    pub gain: f32,
    /// Whether the records are clipped in each block.
    pub is_robust: bool,
    /// The members' trust, by origin.
    pub trust: Vec<Option<f32>>,
    /// How many of the counted records, from the first one on, are references.
    pub references: u8,
    /// What is remembered of the members, by origin.
    pub members: Vec<MemberState>,
    /// What the scripts' statements say about the rest of the run.
    pub outlook: Option<Outlook>,
    /// Whether members train in the next round.
    pub stage: Stage,
}

/// What a run remembers of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct MemberState {
    /// How many fewer steps it has taken than the run has counted. With overlap, a member can be ahead, and then this is negative.
    pub lag: i32,
    /// The last statement of its script.
    pub progress: Option<Progress>,
    /// What the judge knows of its records.
    pub memory: Memory,
}

impl SparseOutcome {
    /// The update of this round. `None` if `blob` lacks one of its records.
    pub fn update(
        &self,
        sparse: &Sparse,
        draws: RunId,
        round: Round,
        blob: impl Fn(&BlobId) -> Option<Blob>,
    ) -> Option<Update> {
        let records = self.counted.iter().map(|(_, id, weight)| Some((blob(id)?, *weight)));
        Some(Update {
            draws,
            round,
            fragment: self.plan.fragment,
            group_log2: self.plan.group_log2,
            power_8: self.power_8(sparse),
            gain: self.gain,
            block_clip: self.block_clip(sparse),
            references: self.references.into(),
            buffer_octaves: self.buffer_octaves(sparse),
            records: records.collect::<Option<_>>()?,
        })
    }

    /// See [`Update::block_clip`].
    pub(crate) fn block_clip(&self, sparse: &Sparse) -> Option<f32> {
        self.is_robust.then_some(sparse.fit.block_clip as f32)
    }

    /// See [`Update::buffer_octaves`].
    pub(crate) fn buffer_octaves(&self, sparse: &Sparse) -> Option<u16> {
        (!self.is_robust).then_some(sparse.fit.buffer_octaves)
    }

    /// The exponent `p` of this round's update, in eighths.
    pub(crate) fn power_8(&self, sparse: &Sparse) -> u8 {
        let members = self.counted.iter().filter(|(_, _, weight)| weight.counts()).count();
        let doublings = members.max(2).next_power_of_two().ilog2() as u8;
        let most =
            if sparse.overlap { sparse.fit.overlap_overshoot_8 / doublings } else { u8::MAX };
        self.plan.power_8(&sparse.fit).min(most)
    }

    /// `N^p`: a number that only this member has sent counts this many times as much as it would in
    /// the members' mean. It is 1 if the member's record has not counted.
    pub fn overshoot(&self, sparse: &Sparse, member: Origin) -> f64 {
        if !self.counted.iter().any(|(origin, _, weight)| *origin == member && weight.counts()) {
            return 1.0;
        }
        let members: f32 = self.counted.iter().map(|(_, _, weight)| weight.part()).sum();
        power(members.max(1.0).into(), self.power_8(sparse))
    }

    /// The norm that a member's record of so many steps would have, by the median of the fastest other members' records.
    pub fn usual_norm(&self, member: Origin, steps: u16) -> Option<f32> {
        let all =
            self.counted.iter().zip(&self.norms).filter(|((_, _, weight), _)| weight.counts());
        let shares =
            all.map(|((origin, _, weight), norm)| (*origin, f32::from(weight.share), *norm));
        let (own, others): (Vec<_>, Vec<_>) = shares.partition(|(origin, ..)| *origin == member);
        let most = others.iter().map(|(_, share, _)| *share).reduce(f32::max)?;
        let fastest = others.iter().filter(|(_, share, _)| *share == most);
        let mut norms = Vec::from_iter(fastest.map(|(.., norm)| *norm));
        norms.sort_by(f32::total_cmp);
        // If all members take fewer steps than before, they must not shorten each other's records.
        let by_steps =
            f32::from(WHOLE_SHARE) * (f32::from(steps) / f32::from(self.plan.steps)).min(1.0);
        let share = own.first().map_or(by_steps, |(_, share, _)| *share);
        Some(norms[(norms.len() - 1) / 2] * (share / most).sqrt())
    }

    /// Forgets the member of a place, because a new one takes it.
    pub fn forget(&mut self, place: Origin) {
        self.trust.get_mut(place.index()).map(Option::take);
        self.members.get_mut(place.index()).map(std::mem::take);
    }

    /// Whether these numbers are possible in a run with this number of members.
    pub fn is_plausible(&self, sparse: &Sparse, roster_len: usize) -> bool {
        let len = || self.plan.record_len(sparse);
        let fits = |(origin, id, weight): &(Origin, BlobId, Weight)| {
            origin.index() < roster_len && id.len as usize == len() && weight.share <= WHOLE_SHARE
        };
        self.plan.is_plausible(sparse)
            && self.next.is_plausible(sparse)
            && self.counted.len() <= SENDERS_MAX
            && self.counted.iter().all(fits)
            && self.trust.len().max(self.members.len()) <= roster_len
    }
}
