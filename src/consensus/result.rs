//! The result of a run: its final model, as the voters sign it.
//!
//! Voters name a checkpoint in a later height, and the last model has none. So they sign it apart. A
//! member that has fallen behind then needs only that model, and none of the records that led to it.

use bincode::{Decode, Encode};
use rumormill_base::digest::ModelDigest;
use rumormill_base::id::RunId;
use rumormill_base::keys::Signature;

/// The final model of a run, with the signatures of some of its last voters.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SignedResult {
    /// The number of the run's heights.
    pub certified: u64,
    /// The [digest](crate::block::model_digest) of the model and of the run's last state.
    pub model: ModelDigest,
    /// The voters, each with its signature of [`SignedResult::signed_digest`].
    pub signatures: Vec<(u16, Signature)>,
}

impl SignedResult {
    /// What voters sign. `run` is the identity that signatures name.
    pub fn signed_digest(&self, run: &RunId) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v25 result");
        hasher.update(&run.0).update(&self.certified.to_le_bytes()).update(&self.model);
        *hasher.finalize().as_bytes()
    }

    /// Whether it has a signature in a voter's name.
    pub fn names(&self, voter: u16) -> bool {
        self.signatures.iter().any(|(signer, _)| *signer == voter)
    }
}
