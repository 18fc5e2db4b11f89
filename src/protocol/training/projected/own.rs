//! This node's own part in the open heights.

use std::collections::BTreeMap;

use crate::base::digest::ProposalDigest;
use crate::base::keys::Signature;
use crate::base::time::Time;
use crate::spsa::lb8;
use crate::subspace::audit;
use crate::subspace::job::Assignment;
use crate::subspace::projected_gradient::Gradient;

/// A repetition that correlates with the records more than this was made with the right model. With a model that is one
/// round older, honest bytes correlate less.
const FITS: f64 = 0.995;

pub(in crate::protocol) type OwnHeights = BTreeMap<u64, OwnHeight>;

/// This node's part in a height.
#[derive(Clone, Debug, Default)]
pub(in crate::protocol) struct OwnHeight {
    pub records: Own,
    /// When all rounds of the height were closed here.
    pub closed_at: Option<Time>,
    /// This node's own audits that are made at this height.
    pub work: Option<AuditPlan>,
    pub survey: Survey,
    /// This node has signed records that it does not remember. So it signs no more records.
    pub is_lost: bool,
}

/// This node's own records of a height, signed or not.
#[derive(Clone, Debug, Default)]
pub(in crate::protocol) struct Own {
    pub gradient: Gradient,
    pub counts: Vec<u16>,
    pub bytes: Vec<u8>,
    pub signed_len: usize,
    pub signed_rounds: usize,
    pub closed: bool,
}

impl Own {
    /// Whether it has measured anything, in the `rounds` before its report.
    pub(crate) fn has_probes(&self, rounds: usize) -> bool {
        let rounds = self.counts.iter().take(rounds);
        let len: usize = rounds.map(|count| usize::from(*count)).sum();
        self.bytes.iter().take(len).any(|byte| *byte != lb8::ABSTAIN)
    }
}

/// What this node measures for its report.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::protocol) struct Survey {
    /// Whether the distance was asked for at this height.
    pub surveyed: bool,
    /// What the distance says of the learning rate.
    pub outer_step: Option<u8>,
    /// The validation loss, once it was asked for. It is NaN while it is not known.
    pub loss: Option<f32>,
    /// How long the run had lasted when the report was made.
    pub elapsed_s: Option<f64>,
}

/// An assignment that is to be repeated.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct Repetition {
    /// Where its bytes begin in the report.
    pub start: usize,
    pub assignment: Assignment,
    /// The assignment is repeated with the model that includes the rounds before this one.
    pub to: u64,
    /// The audited records.
    pub records: Vec<u8>,
}

/// This node's own audits of one height, made in the height after next.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct AuditPlan {
    /// The digest of the audited proposal.
    pub digest: ProposalDigest,
    pub seed: Signature,
    /// Sorted by the rounds of their models, because the trailing model only goes forward.
    pub repetitions: Vec<Repetition>,
    /// Number of repetitions that were asked for.
    pub asked: usize,
    /// Whether any was measured.
    pub measured: bool,
    /// The measured bytes, and abstentions where nothing was measured.
    pub bytes: Vec<u8>,
}

impl AuditPlan {
    /// Whether the other model of this assignment was tried, and was the right one.
    pub(crate) fn fits(&self, next: &Repetition) -> bool {
        let repeated = &self.bytes[next.start..][..next.records.len()];
        audit::fit(&next.records, repeated) > FITS
    }

    /// The seed and the results, if there are any for the proposal with this digest.
    pub(crate) fn report(&self, digest: ProposalDigest) -> Option<Vec<u8>> {
        let counts = self.measured && self.digest == digest;
        counts.then(|| [&self.seed.0[..], &self.bytes].concat())
    }
}
