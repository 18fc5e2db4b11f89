//! The bytes of a snapshot in protocols 15 to 25. A log whose history was dropped begins with one.

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::Decode;
use bincode::de::Decoder;
use bincode::error::DecodeError;

use super::outcome::Released;
use crate::base::codec;
use crate::consensus::block::CertifiedBlock;
use crate::protocol::agreed::height::HeightOutcome;
use crate::protocol::run_state::state::RunState;

/// Decodes the rest of a snapshot whose first number, that of its `certified` heights, is read.
pub(in crate::protocol) fn decode<D: Decoder>(
    certified: u64,
    decoder: &mut D,
) -> Result<(Vec<CertifiedBlock>, RunState), DecodeError> {
    let (chains, founding, roster, equivocators, failed_audits, voters) = Decode::decode(decoder)?;
    let outcomes: Vec<Released<HeightOutcome>> = Decode::decode(decoder)?;
    let state = RunState {
        decisions: VecDeque::new(),
        certified,
        chains,
        founding,
        roster,
        equivocators,
        failed_audits,
        voters,
        outcomes: outcomes.into_iter().map(|outcome| Arc::new(outcome.0)).collect(),
    };
    Ok((Decode::decode(decoder)?, state))
}

pub(in crate::protocol) fn encode(state: &RunState, heights: &[CertifiedBlock]) -> Vec<u8> {
    let RunState { certified, chains, founding, roster, equivocators, failed_audits, .. } = state;
    let outcomes: Vec<_> = state.outcomes.iter().map(|outcome| Released(&**outcome)).collect();
    let members = (roster, equivocators, failed_audits, &state.voters);
    codec::encode(&(certified, chains, founding, members, outcomes, heights))
}
