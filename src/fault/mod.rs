//! Faults that are injected on purpose. The simulator and the daemon use the same names for them.
//!
//! - [`value`] computes the false values that a faulty node sends instead of its measurements.
//! - `adaptive` has the lies that are made against the defense.
//! - `patient` has those that help in each round, and undo the progress of many.
//! - [`value_attack`] measures what such a lie needs to know, and `sparse_attack` makes false records of the sparse method.
//! - [`own`] is the place for a user's attack.
//! - [`wire`] rewrites the frames of a node that breaks the protocol.
//!
//! The protocol value itself stays honest and knows nothing of faults. The caller puts the lie between the protocol and
//! the trainer, or between the protocol and the links. Faults that need their own sockets ([`FaultKind::SlowReader`],
//! [`FaultKind::ConnectionFlood`], [`FaultKind::Sybil`]) are implemented in the daemon.

mod adaptive;
pub mod own;
mod patient;
mod sparse_attack;
pub mod value;
pub mod value_attack;
pub mod wire;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::names::UnknownName;

/// How a node misbehaves.
///
/// Faulty nodes know what the honest nodes would measure along a direction (or coordinate). μ and σ are the mean and
/// the standard deviation of these values. There are n nodes, f of them faulty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// The node sends its own value with the opposite sign.
    SignFlip,
    /// The node sends −μ · (n − f)/f. Together, the faulty nodes cancel the honest ones.
    ScaledSignFlip,
    /// The node sends zero.
    Zero,
    /// The node sends normally distributed noise, as large as the honest values.
    Random,
    /// The node sends the largest possible value, with the sign opposite to μ.
    LargestOpposing,
    /// "Fall of empires": the node sends −`factor` · μ.
    Foe,
    /// "A little is enough": the node sends μ, shifted by `factor` · σ against the sign of μ.
    Alie,
    /// The node measures on false labels: of C classes, class c is labeled C − 1 − c.
    LabelFlip,
    /// The node sends the value of the first honest node.
    Mimic,
    /// The node repeats its own first values instead of new ones (a free rider).
    Stale,
    /// The node is honest at first. Then its value turns slowly into its own value with the opposite sign.
    Drift,
    /// The node copies the noise of most honest nodes, and subtracts `factor` times the gradient of the others.
    Clique,
    /// Each faulty node reverses the values of one honest node, and adds a part of the others'.
    Mirror,
    /// The node sends the mean of all honest nodes but the first, minus `factor` times the first one's values.
    Frame,
    /// The node copies an honest node for a fifth of the run, and then sends the values of `clique`.
    Turncoat,
    /// The node sends the values of `clique` for 50 rounds, copies an honest node for as long, and begins again.
    Relapse,
    /// The node sends `factor` · μ, and spends the rest of its length on a steady push towards false labels.
    Push,
    /// As `push`, but along a fixed direction. That feigns progress, and so raises the learning rate.
    Inflate,
    /// As `push`, but towards weights of zero.
    Shrink,
    /// As `push`, but along the noise of the honest nodes, where the loss is most curved.
    Rattle,
    /// The node opposes most honest nodes, and stays at right angles to a few, so that too few oppose it.
    TwoFriends,
    /// The node sends μ, and pulls against the progress of the last 50 rounds with `factor` times a record's length.
    Undertow,
    /// As `undertow`, but against all progress after the first third of the run.
    Anchor,
    /// As `anchor`, but only at the end of the run, when nothing is learned back.
    Ambush,
    /// The node pulls gently beside a harmless push that it keeps reversing, and pulls hard at the end.
    Credit,
    /// As `anchor`, but the node also makes the model swing, and helps to calm it.
    Pump,
    /// The node makes the model swing quickly, so that honest records seem to do harm.
    Sway,
    /// As `anchor`, but the faulty nodes take turns.
    Turns,
    /// As `anchor`, and the node also reverses what sets the first honest node apart.
    Scapegoat,
    /// The node sends μ, and a slight steady push that raises the learning rate.
    Ballast,
    /// The node sends μ, minus `factor` times the gradient of many rows.
    Ascent,
    /// As `anchor`, but at right angles to the last updates, so that earlier records do not oppose it.
    Disguise,
    /// As `disguise`, and the node also sends the noise of the honest nodes' later minibatches, to please them as judges.
    Foresight,
    /// Sparse method: all faulty nodes send the largest parts of the honest mean, reversed, with the usual length.
    Against,
    /// Sparse method: the node reverses large numbers that no honest node has sent.
    Apart,
    /// Sparse method: `apart`, with just enough of the honest mean to stay above MoNNA's threshold.
    Borderline,
    /// The faulty nodes take turns: one of them flips its signs while the others are honest.
    Sleeper,
    /// The node signs two versions of its records and sends them to different neighbors.
    Equivocation,
    /// The node sends nothing.
    Silent,
    /// The node sends its own records to only a third of its neighbors.
    Withhold,
    /// The node sends old frames again.
    Replay,
    /// The node spoils some of the signatures that it sends or passes on.
    Forge,
    /// The node greets its neighbors with the manifest of another run.
    WrongRun,
    /// The node sends records of heights far ahead and far behind.
    FarRound,
    /// The node sends more records in a round than the manifest allows.
    Overlong,
    /// The node sends random bytes, oversized frames, and lists and numbers beyond all limits.
    Malformed,
    /// The node sends frames that are longer than allowed.
    Oversize,
    /// The node reads only one frame per second.
    SlowReader,
    /// The node connects to its neighbors in a loop, each time with a new identity.
    ConnectionFlood,
    /// The node votes on a height first. Only then it shows its own records of that height, and only to half of the
    /// others.
    LateReveal,
    /// The node votes for one set of records toward one half of the nodes, and for another set toward the other half.
    /// It also signs both "final" and "skip".
    FalseVote,
    /// The node holds back its own votes and sends them late, to one neighbor at a time.
    LateVote,
    /// The node passes on greetings and join requests of nodes that do not exist.
    Flood,
    /// The node sends certified history with changed bytes, clocks or signatures.
    FalseHistory,
    /// The node continues from an older copy of its own log. So it signs a second, different continuation.
    RestoredBackup,
    /// Sparse method: the node offers records, and sends no piece of them.
    LostPiece,
    /// Sparse method: the node sends pieces of records long after they were asked for.
    LatePiece,
    /// Sparse method: the node changes a byte in each piece of a record.
    FalsePiece,
    /// Many identities from one host ask to join.
    Sybil,
}

impl FaultKind {
    /// Whether the node lies only about values and otherwise follows the protocol.
    pub fn is_value(self) -> bool {
        self <= FaultKind::Sleeper
    }

    /// Whether the node measures on false labels.
    pub fn flips_labels(self) -> bool {
        matches!(self, FaultKind::LabelFlip | FaultKind::Push)
    }

    /// Whether the node aims at the parameters themselves, which only projected gradients let it do.
    pub fn needs_directions(self) -> bool {
        matches!(self, FaultKind::Inflate | FaultKind::Shrink) || self.is_patient()
    }

    /// Whether the node helps in each round, and harms over many.
    pub fn is_patient(self) -> bool {
        (FaultKind::Undertow..=FaultKind::Foresight).contains(&self)
    }

    /// Whether the fault exists only in runs of the sparse method.
    pub fn needs_sparse(self) -> bool {
        use FaultKind::*;
        matches!(self, Against | Apart | Borderline | LostPiece | LatePiece | FalsePiece)
    }

    /// Whether the fault needs its own sockets. Other faults only change values or frames.
    pub fn needs_sockets(self) -> bool {
        use FaultKind::*;
        matches!(self, SlowReader | ConnectionFlood | Sybil)
    }
}

crate::base::named!(FaultKind, "fault");

/// The fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "UncheckedFault")]
pub struct Fault {
    /// How the node misbehaves.
    pub kind: FaultKind,
    /// The strength; see [`value::Lie::new`]. `None` means the usual one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub factor: Option<f64>,
}

/// A fault as it is read, before its strength is checked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UncheckedFault {
    kind: FaultKind,
    factor: Option<f64>,
}

impl TryFrom<UncheckedFault> for Fault {
    type Error = FaultError;
    fn try_from(UncheckedFault { kind, factor }: UncheckedFault) -> Result<Fault, FaultError> {
        Fault::new(kind, factor)
    }
}

/// The largest strength. Beyond it, every byte is the largest possible one.
const FACTOR_MAX: f64 = 1e12;

/// Why a fault cannot be injected.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum FaultError {
    /// The name is unknown.
    #[error(transparent)]
    Unknown(#[from] UnknownName),
    /// The strength is not a number in its range.
    #[error("fault {kind}: factor {factor} must be a number from 0 to 1e12")]
    Factor {
        /// The kind.
        kind: FaultKind,
        /// The strength that was given.
        factor: String,
    },
}

impl Fault {
    /// A fault with a strength.
    ///
    /// # Errors
    /// [`FaultError::Factor`] if the strength is out of range.
    pub fn new(kind: FaultKind, factor: Option<f64>) -> Result<Fault, FaultError> {
        match factor {
            Some(factor) if !(0.0..=FACTOR_MAX).contains(&factor) => {
                Err(FaultError::Factor { kind, factor: factor.to_string() })
            }
            _ => Ok(Fault { kind, factor }),
        }
    }
}

impl FromStr for Fault {
    type Err = FaultError;
    /// Reads `KIND` or `KIND:FACTOR`.
    fn from_str(text: &str) -> Result<Fault, FaultError> {
        let Some((kind, factor)) = text.split_once(':') else {
            return Ok(Fault { kind: text.parse()?, factor: None });
        };
        let kind = kind.parse()?;
        match factor.parse() {
            Ok(number) => Fault::new(kind, Some(number)),
            Err(_) => Err(FaultError::Factor { kind, factor: factor.chars().take(64).collect() }),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.factor {
            Some(factor) => write!(f, "{}:{factor}", self.kind),
            None => write!(f, "{}", self.kind),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn every_kind_is_listed_once_and_reads_back() {
        for (index, kind) in FaultKind::all().enumerate() {
            assert_eq!(kind as usize, index);
            assert_eq!(kind.to_string().parse(), Ok(kind));
        }
        assert_eq!(FaultKind::Sybil as usize + 1, FaultKind::all().count());
        assert_eq!(FaultKind::all().filter(|kind| kind.is_value()).count(), 37);
    }

    #[test]
    fn an_unknown_name_is_answered_with_the_known_ones() {
        let error = "sign-flop".parse::<Fault>().unwrap_err().to_string();
        for say in ["sign-flop", "sign-flip", "sybil"] {
            assert!(error.contains(say), "{error}");
        }
    }

    #[test]
    fn a_strength_is_a_number_in_range() {
        let fault = Fault { kind: FaultKind::Alie, factor: Some(0.5) };
        assert_eq!("alie:0.5".parse(), Ok(fault));
        assert_eq!(fault.to_string(), "alie:0.5");
        for wrong in ["-1.0", "1e13"] {
            let text = format!("{{\"kind\": \"alie\", \"factor\": {wrong}}}");
            let error = serde_json::from_str::<Fault>(&text).unwrap_err().to_string();
            assert!(error.contains("from 0 to 1e12"), "{error}");
        }
        for wrong in ["alie:", "alie:x", "alie:-1", "alie:nan", "alie:1e13"] {
            assert_matches!(wrong.parse::<Fault>(), Err(FaultError::Factor { .. }), "{wrong}");
        }
    }
}
