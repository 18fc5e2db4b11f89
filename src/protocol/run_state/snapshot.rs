//! What a node must know in order to go on from a certified height without the history before it: the state of the run,
//! and the last heights that later ones look back at.
//!
//! All this follows from certified records, so it is the same at every node. With a snapshot, a log needs no older
//! history. Voters sign the bytes of a snapshot together with the model, so that other nodes can begin with it
//! ([`crate::consensus::header`]).

use std::collections::VecDeque;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::EncodeError;
use bincode::{Decode, Encode};

use super::state::RunState;
use crate::base::codec::{self, DecodeError};
use crate::base::digest::ChainDigest;
use crate::base::id::{Height, NodeId};
use crate::consensus::block::CertifiedBlock;
use crate::consensus::genesis::Founding;
use crate::protocol::decided::decision::Decision;
use crate::protocol::limits::SNAPSHOT_LEN_MAX;
use crate::protocol::released::snapshot as released;
use crate::protocol::rules::Rules;

/// What later heights follow from, after some certified heights.
#[derive(Clone, Debug, PartialEq)]
pub struct Snapshot {
    pub(in crate::protocol) state: RunState,
    /// The last heights before the snapshot, as far as later ones look back.
    pub(in crate::protocol) heights: Vec<CertifiedBlock>,
}

/// The first number of a snapshot. Those of released protocols begin with their number of heights,
/// which is never zero.
const MARK: u64 = 0;

impl Encode for Snapshot {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (MARK, &self.heights, &self.state).encode(encoder)
    }
}

impl<Context> Decode<Context> for Snapshot {
    fn decode<D: Decoder<Context = Context>>(
        decoder: &mut D,
    ) -> Result<Snapshot, bincode::error::DecodeError> {
        let (heights, state) = match u64::decode(decoder)? {
            MARK => Decode::decode(decoder)?,
            certified => released::decode(certified, decoder)?,
        };
        Ok(Snapshot { state, heights })
    }
}

bincode::impl_borrow_decode!(Snapshot);

impl Snapshot {
    /// The snapshot after the heights of `state`. `heights` must be the last [`Rules::looked_back`] of them, in order.
    /// Returns `None` if they are not.
    pub(in crate::protocol) fn new(
        rules: &Rules,
        state: &RunState,
        mut heights: Vec<CertifiedBlock>,
    ) -> Option<Snapshot> {
        let base = state.certified;
        let first = base.saturating_sub(rules.looked_back());
        if !heights.iter().map(|height| height.height).eq(first..base) {
            return None;
        }
        for height in &mut heights {
            // Each node has other signatures of the voters, so they cannot be a part of it.
            (height.view, height.finals) = (0, Vec::new());
        }
        Some(Snapshot { state: state.clone(), heights })
    }

    /// The snapshot of a finished run. No later height looks back, so it has no records.
    pub fn of_end(state: &RunState) -> Snapshot {
        let chains = [state.chain()].into();
        let mut state = RunState { decisions: VecDeque::new(), chains, ..state.clone() };
        state.drop_large_parts();
        Snapshot { state, heights: Vec::new() }
    }

    /// Checks what follows from no signature.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(in crate::protocol) fn check(&self, rules: &Rules) -> Result<(), &'static str> {
        let (state, base) = (&self.state, self.state.certified);
        let first = base.saturating_sub(self.heights.len() as u64);
        if base == 0 || base > state.heights_max(&rules.manifest) {
            return Err("it is of no height of the run");
        }
        if state.chains.len() != self.heights.len() + 1
            || !self.heights.iter().map(|height| height.height).eq(first..base)
        {
            return Err("its heights are out of order");
        }
        if state.roster.len_at(Height(0)) == 0 {
            return Err("it has no founders");
        }
        if state.roster.len_at(Height(base + 1)) != state.roster.len() {
            return Err("its members are out of order");
        }
        let roster_len = state.roster.len();
        let voting = state.voters.voting();
        if voting.is_empty() || voting.iter().any(|origin| origin.index() >= roster_len) {
            return Err("its voters are no members");
        }
        let numbers = state.outcomes.iter().map(|outcome| outcome.height);
        if !numbers.eq(base.saturating_sub(state.outcomes.len() as u64)..base) {
            return Err("what a height follows from is missing");
        }
        if !state.outcomes.iter().all(|outcome| outcome.is_plausible(&rules.manifest, roster_len)) {
            return Err("a height's numbers are impossible");
        }
        Ok(())
    }

    /// The bytes that voters sign and other nodes fetch. They are the same at every node.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a snapshot from a neighbor's bytes. The caller has checked that voters have signed them.
    ///
    /// # Errors
    /// Not a snapshot, or longer than [`SNAPSHOT_LEN_MAX`].
    pub fn decode(bytes: &[u8]) -> Result<Snapshot, DecodeError> {
        codec::decode::<Snapshot, SNAPSHOT_LEN_MAX>(bytes)
    }

    /// Number of certified heights.
    pub fn certified(&self) -> u64 {
        self.state.certified
    }

    /// The last heights before the snapshot, as far as later ones look back. They contain no signatures.
    pub fn heights(&self) -> &[CertifiedBlock] {
        &self.heights
    }

    /// The [`Decision`]s of the last heights, each with its block if that is among those.
    pub fn decided(&self) -> impl Iterator<Item = (Option<&CertifiedBlock>, &Decision)> {
        let decisions = &self.state.decisions;
        let blocks = self.heights.iter().rev().map(Some).chain(std::iter::repeat(None));
        let newest_first: Vec<_> = blocks.zip(decisions.iter().rev().map(|it| &**it)).collect();
        newest_first.into_iter().rev()
    }

    /// Its bytes in the layout of protocols 15 to 25, as the voters of such a run have signed them.
    pub fn released_bytes(&self) -> Vec<u8> {
        released::encode(&self.state, &self.heights)
    }

    /// The signed list of the founders. `None` if the manifest names them.
    pub fn founding(&self) -> Option<&Founding> {
        self.state.founding()
    }

    /// All members.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.state.roster.ids().map(|(_, id)| *id)
    }

    /// The digest chain after the last height before the snapshot.
    pub fn chain(&self) -> ChainDigest {
        self.state.chain()
    }
}
