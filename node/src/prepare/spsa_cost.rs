//! What a round of SPSA costs a node. The factors are fitted to runs of 2 to 64 members.
//! `experiments/results/spsa/measure.py` prints the announced cost of a run beside its true one.

use std::hint::black_box;
use std::sync::LazyLock;
use std::time::Instant;

use rumormill::base::keys::Keys;
use rumormill::run::manifest::Manifest;
use rumormill::spsa::size::{LinkTimes, ProbeTimes, RoundPlan, RoundSize};

/// The seconds in which this machine checks a signature. It is the unit of the protocol's work.
static SIGNATURE_S: LazyLock<f64> = LazyLock::new(|| {
    let keys = Keys::from_seed(&[1; 32]);
    let signature = keys.sign(&[0; 32]);
    let time_s = |_| {
        let began = Instant::now();
        black_box(keys.scheme().verify(&keys.id(), &[0; 32], &signature));
        began.elapsed().as_secs_f64()
    };
    (0..32).map(time_s).fold(f64::INFINITY, f64::min)
});

/// A node's work in a round, in that unit: for its exchanges, for each member, and for each byte.
const EXCHANGES_WORK: f64 = 8.5;
const MEMBER_WORK: f64 = 3.5;
const BYTE_WORK: f64 = 0.0014;

/// Probes take this much longer beside other work than at their best.
const PROBING_FACTOR: f64 = 1.3;

/// The bytes that come with a record: its signature, the lists that name it, and its member's votes.
const RECORD_OVERHEAD: f64 = 100.0;

/// On a ring, a few records arrive from both sides.
const RING_COPIES: f64 = 1.1;

/// The cost of a run at one of its members.
pub(crate) struct SpsaCost {
    /// The seconds of one core per round.
    pub(crate) work_s: f64,
    /// The part of these that goes into probes, which its cores share.
    pub(crate) probing_s: f64,
    /// The probes of all members in a round.
    pub(crate) probes: usize,
    /// The bytes that it sends per round, on a ring.
    pub(crate) sent: f64,
}

impl SpsaCost {
    /// A core makes a founder's first record in `first_s` seconds, and each member has this number of
    /// `cores`, and these `links`. `None` if the run has another method.
    pub(crate) fn new(
        manifest: &Manifest,
        members: usize,
        first_s: f64,
        cores: f64,
        links: LinkTimes,
    ) -> Option<SpsaCost> {
        let first = RoundPlan::new(manifest, manifest.founders.count(), None)?.table.probes();
        let probe_s = first_s / first as f64;
        // A member takes its best times, in which it shares a core with at most one other.
        let probe = ProbeTimes { shortest_s: probe_s / cores.max(0.5), mean_s: probe_s / cores };
        let size = RoundSize::proposed(probe, links, first);
        let probes = RoundPlan::new(manifest, members, Some(size))?.table.probes();
        let probing_s = PROBING_FACTOR * probe_s * probes as f64;
        let members = manifest.senders_of(members);
        let bytes = members * probes;
        let protocol = EXCHANGES_WORK + MEMBER_WORK * members as f64 + BYTE_WORK * bytes as f64;
        Some(SpsaCost {
            work_s: probing_s + protocol * *SIGNATURE_S,
            probing_s,
            probes: bytes,
            sent: RING_COPIES * (members - 1) as f64 * (probes as f64 + RECORD_OVERHEAD),
        })
    }
}
