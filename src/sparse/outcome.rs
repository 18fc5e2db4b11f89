//! What all nodes agree on about a round: before it, and after it.

use bincode::{Decode, Encode};

use super::plan::Plan;
use super::settings::Sparse;
use super::update::{SENDERS_MAX, Update, WHOLE_SHARE, Weight};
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

/// What later rounds need to know of a certified one. Its encoding is hashed into the chain.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct SparseOutcome {
    /// The plan of this round.
    pub plan: Plan,
    /// The plan of the round after next.
    pub next: Plan,
    /// The records that are in the update.
    pub counted: Vec<(Origin, BlobId, Weight)>,
    /// Their Euclidean norms.
    pub norms: Vec<f32>,
    /// See [`Update::gain`].
    pub gain: f32,
    /// Whether the records are clipped in each block.
    pub is_robust: bool,
    /// The members' trust, by origin.
    pub trust: Vec<Option<f32>>,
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
            group_log2: self.plan.group_log2,
            power_8: self.plan.power_8(&sparse.fit),
            gain: self.gain,
            block_clip: self.is_robust.then_some(sparse.fit.block_clip as f32),
            records: records.collect::<Option<_>>()?,
        })
    }

    /// The median norm of the records that counted, without that of one member.
    pub fn usual_norm(&self, except: Origin) -> Option<f32> {
        let all = self.counted.iter().zip(&self.norms);
        let mut norms = Vec::from_iter(
            all.filter(|((origin, ..), _)| *origin != except).map(|(_, norm)| *norm),
        );
        norms.sort_by(f32::total_cmp);
        norms.get(norms.len().checked_sub(1)? / 2).copied()
    }

    /// Whether these numbers are possible in a run with this number of members.
    pub fn is_plausible(&self, sparse: &Sparse, roster_len: usize) -> bool {
        let len = || sparse.record_len(self.plan.group_log2);
        let fits = |(origin, id, weight): &(Origin, BlobId, Weight)| {
            origin.index() < roster_len && id.len as usize == len() && weight.share <= WHOLE_SHARE
        };
        self.plan.is_plausible(sparse)
            && self.next.is_plausible(sparse)
            && self.counted.len() <= SENDERS_MAX
            && self.counted.iter().all(fits)
            && self.trust.len() <= roster_len
    }
}
