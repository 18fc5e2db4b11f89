//! The names that people give their nodes. They are gossiped beside consensus, and no rule depends on them.

use bincode::{Decode, Encode};

use crate::base::codec;
use crate::base::id::NodeId;
use crate::base::keys::{Keys, Scheme, Signature};

/// A node's name. The node has signed it, so others can pass it on.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SignedName {
    /// The node.
    pub node: NodeId,
    /// Its name. It may have any characters, so the receiver checks them.
    pub name: String,
    /// The number of names that the node has had before. The highest one counts.
    pub version: u8,
    signature: Signature,
}

fn statement(name: &str, version: u8) -> [u8; 32] {
    blake3::derive_key("rumormill v21 name", &codec::encode(&(name, version)))
}

impl SignedName {
    /// Signs a name for the node with these keys.
    pub fn new(keys: &Keys, name: String, version: u8) -> SignedName {
        let signature = keys.sign(&statement(&name, version));
        SignedName { node: keys.id(), name, version, signature }
    }

    /// Whether its node has signed it.
    pub fn is_signed(&self, scheme: Scheme) -> bool {
        scheme.verify(&self.node, &statement(&self.name, self.version), &self.signature)
    }
}
