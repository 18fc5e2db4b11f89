//! Node identities, and the indices that must not be mixed up.

use bincode::{Decode, Encode};
use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};

/// The identity of a run: the hash of its manifest. All shared random draws start from a value of this type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Debug, Display)]
#[debug("{}", hex::encode(&_0[..RunId::SHORT]))]
#[display("{}", hex::encode(_0))]
pub struct RunId(pub [u8; 32]);

impl RunId {
    /// Number of bytes in the short form.
    pub const SHORT: usize = 6;

    /// The first digits, which names of folders and messages use.
    pub fn short(&self) -> String {
        self.to_string()[..2 * RunId::SHORT].to_owned()
    }
}

/// A node: its Ed25519 public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Debug, Display)]
#[debug("{}", hex::encode(&_0[..RunId::SHORT]))]
#[display("{}", hex::encode(_0))]
pub struct NodeId(pub [u8; 32]);

/// In files a node is 64 hexadecimal digits.
impl Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A text that is not a node's identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node's identity has 64 hexadecimal digits")]
pub struct InvalidNodeId;

impl std::str::FromStr for NodeId {
    type Err = InvalidNodeId;
    fn from_str(text: &str) -> Result<NodeId, InvalidNodeId> {
        hex::FromHex::from_hex(text).map(NodeId).map_err(|_| InvalidNodeId)
    }
}

/// A member's position in the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Origin(pub u16);

/// A round, counted from the start of the run.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Round(pub u64);

/// The index of a direction within its round.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Slot(pub u32);

/// A height: several rounds that are certified together.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Height(pub u64);

impl Origin {
    /// The position as an index into per-member arrays.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}
