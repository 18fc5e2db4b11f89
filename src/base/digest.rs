//! Digests of proposals, models and histories.

use bincode::{Decode, Encode};

use crate::id::RunId;

/// BLAKE3 of a proposal.
pub type ProposalDigest = [u8; 32];

/// BLAKE3 of the model after some certified heights, and of its snapshot.
pub type ModelDigest = [u8; 32];

/// The digest chain: `D_h = BLAKE3(D_{h−1} ‖ certified set ‖ coefficients)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, derive_more::Display)]
#[display("{}", hex::encode(_0))]
pub struct ChainDigest(pub [u8; 32]);

impl ChainDigest {
    /// The digest before the first height.
    pub fn start(run: &RunId) -> ChainDigest {
        ChainDigest(blake3::derive_key("rumormill v1 chain", &run.0))
    }

    /// The digest after a height. `payouts` contains the height's coefficients in canonical order.
    pub fn next(&self, set: &ProposalDigest, payouts: &[u8]) -> ChainDigest {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.0).update(set).update(payouts);
        ChainDigest(*hasher.finalize().as_bytes())
    }

    /// The first bytes, by which neighbors notice that their chains differ.
    pub fn tag(&self) -> [u8; 4] {
        [self.0[0], self.0[1], self.0[2], self.0[3]]
    }
}

impl std::str::FromStr for ChainDigest {
    type Err = String;

    /// 64 hexadecimal digits.
    fn from_str(text: &str) -> Result<ChainDigest, String> {
        let wrong = || format!("'{}' is no digest of 64 hexadecimal digits", text.escape_debug());
        hex::FromHex::from_hex(text).map(ChainDigest).map_err(|_| wrong())
    }
}
