//! Runs that continue from the model of another run.
//!
//! A run cannot decide any more if too few of its voters are left. Then a new run can begin with the last model
//! (`rumormill continue`). It has its own identity and voters, and its manifest names the old run. If the old run's key
//! has signed that manifest, members of the old run follow by themselves. A member does not follow if it has certified more
//! heights than the new run includes.
//!
//! The successor of an [upgrade](super::upgrade) needs no key: the old run's voters sign it.

use bincode::{Decode, Encode};
use hex::FromHex;
use serde::{Deserialize, Serialize};

use crate::base::id::{NodeId, RunId};
use crate::base::keys::{Keys, Scheme, Signature};
use crate::run::manifest::{Manifest, PROTOCOL_VERSION};

/// The run from which a new run continues, and the height.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(try_from = "String", into = "String")]
pub struct Continuation {
    /// The old run.
    pub run: RunId,
    /// Number of certified heights that its model includes.
    pub height: u64,
    /// The old run's key signs the rest of the new manifest, if the node that made it had this key.
    pub signature: Option<Signature>,
}

/// What a member does when it meets a run that continues its own run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// The member follows the new run.
    Follow,
    /// The member stays until its operator decides. The new run begins after this number of heights. Either it lacks
    /// heights that the member has certified, or the old run's key has not signed it.
    Choose(u64),
}

impl Continuation {
    /// For a run whose base model comes from a file. Nodes fetch it as they do that of a continued run.
    pub const OF_FILE: Continuation =
        Continuation { run: RunId([0; 32]), height: 0, signature: None };

    /// Names the old run, without a signature.
    pub fn new(run: RunId, height: u64) -> Continuation {
        Continuation { run, height, signature: None }
    }
}

impl Manifest {
    /// Whether an earlier release has made this run. It is read, and only its successor trains.
    pub fn is_of_earlier_release(&self) -> bool {
        self.version < PROTOCOL_VERSION
    }

    /// Whether this is the successor on which the voters of such a run have [agreed](super::upgrade).
    /// It keeps the tickets, although their key has not signed it.
    pub fn is_upgrade(&self) -> bool {
        self.tickets_of.is_some() && self.continues.is_some_and(|from| from.signature.is_none())
    }

    /// Whether this is an upgrade of the same run as `ours`, from any height. Voters choose the
    /// height, but only the run's key may change what members compute, or whom they admit.
    pub fn is_upgrade_like(&self, ours: &Manifest) -> bool {
        let old_run = |run: &Manifest| run.continues.map(|from| from.run);
        self.is_upgrade()
            && old_run(self) == old_run(ours)
            && (self.key, &self.tickets_of, self.admission)
                == (ours.key, &ours.tickets_of, ours.admission)
            && (&self.code, &self.model, self.method) == (&ours.code, &ours.model, ours.method)
            && (&self.data_hash, &self.schema, self.lab)
                == (&ours.data_hash, &ours.schema, ours.lab)
    }

    /// This manifest with the signature of the key of the run that it continues. Any later change
    /// voids the signature, so a former member cannot pass it on with settings of its own.
    pub fn signed_by(mut self, old_key: &Keys) -> Manifest {
        let signature = old_key.sign(&self.continuation_digest());
        if let Some(continuation) = &mut self.continues {
            continuation.signature = Some(signature);
        }
        self
    }

    /// Whether this key has [signed](Manifest::signed_by) the manifest.
    pub(super) fn is_signed_by(&self, old_key: &NodeId, scheme: Scheme) -> bool {
        let signature = self.continues.and_then(|continuation| continuation.signature);
        signature.is_some_and(|signature| {
            scheme.verify(old_key, &self.continuation_digest(), &signature)
        })
    }

    fn continuation_digest(&self) -> [u8; 32] {
        let continues = self.continues.map(|old| Continuation::new(old.run, old.height));
        let unsigned = Manifest { continues, ..self.clone() };
        blake3::derive_key("rumormill v26 continuation", &unsigned.run_id().0)
    }
}

impl From<Continuation> for String {
    fn from(continuation: Continuation) -> String {
        let signature =
            continuation.signature.map(|signature| format!(":{}", hex::encode(signature.0)));
        let signature = signature.unwrap_or_default();
        format!("{}:{}{signature}", continuation.run, continuation.height)
    }
}

impl TryFrom<String> for Continuation {
    type Error = String;

    fn try_from(text: String) -> Result<Continuation, String> {
        let parse = || {
            let mut parts = text.splitn(3, ':');
            let run = RunId(FromHex::from_hex(parts.next()?).ok()?);
            let height = parts.next()?.parse().ok()?;
            let signature = parts.next().map(FromHex::from_hex).transpose().ok()?.map(Signature);
            Some(Continuation { run, height, signature })
        };
        parse().ok_or_else(|| {
            format!("'{}' is not RUN:HEIGHT or RUN:HEIGHT:SIGNATURE", text.escape_debug())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::manifest::Founders;

    #[test]
    fn voters_choose_the_height_of_an_upgrade_but_not_its_code_key_or_model() {
        let at = |run, height| Manifest {
            tickets_of: Some("tickets".into()),
            continues: Some(Continuation::new(RunId([run; 32]), height)),
            ..Manifest::template()
        };
        assert!(at(1, 9).is_upgrade_like(&at(1, 7)));
        for other in [
            at(2, 9),
            Manifest { code: Some("other".into()), ..at(1, 9) },
            Manifest { key: Some(NodeId([3; 32])), ..at(1, 9) },
            Manifest { model: "other".into(), ..at(1, 9) },
            Manifest { tickets_of: None, ..at(1, 9) },
        ] {
            assert!(!other.is_upgrade_like(&at(1, 7)), "{other:?}");
        }
    }

    #[test]
    fn members_follow_who_has_the_old_key_unless_they_are_beyond() {
        let (old, new) = (Keys::simulated(1), Keys::simulated(2));
        let ours = Manifest { key: Some(old.id()), ..Manifest::template() };
        let next = |signer: Option<&Keys>, height| {
            let unsigned = Manifest {
                key: Some(new.id()),
                continues: Some(Continuation::new(ours.run_id(), height)),
                ..Manifest::template()
            };
            match signer {
                Some(signer) => unsigned.signed_by(signer),
                None => unsigned,
            }
        };
        let meets = |next: &Manifest, certified| next.succeeds(&ours, certified, Scheme::Simulated);
        assert_eq!(meets(&next(Some(&old), 7), 7), Some(Succession::Follow));
        assert_eq!(meets(&next(Some(&old), 7), 8), Some(Succession::Choose(7)));
        assert_eq!(meets(&next(Some(&new), 7), 3), Some(Succession::Choose(7)));
        assert_eq!(meets(&next(None, 7), 3), Some(Succession::Choose(7)));
        let other = Manifest { base_hash: "another model".into(), ..next(Some(&old), 7) };
        assert_eq!(meets(&other, 3), Some(Succession::Choose(7)));
        let endless = Manifest { founders: Founders::Minimum(99), ..next(Some(&old), 7) };
        assert_eq!(meets(&endless, 3), Some(Succession::Choose(7)));
        assert_eq!(next(Some(&old), 7).succeeds(&other, 3, Scheme::Simulated), None);
    }

    #[test]
    fn a_continuation_reads_back_and_anything_else_is_refused() {
        let keys = Keys::simulated(1);
        for signature in [None, Some(keys.sign(&[0; 32]))] {
            let continuation = Continuation { run: RunId([3; 32]), height: 9, signature };
            let text = String::from(continuation);
            assert_eq!(Continuation::try_from(text.clone()), Ok(continuation));
            for wrong in [&text[1..], &format!("{text}:1"), &format!("{text}x"), "", "é:1"] {
                assert!(Continuation::try_from(wrong.to_owned()).is_err(), "{wrong}");
            }
        }
    }
}
