//! A certified height as logs and neighbors keep it: its block, and the *verdict* on its records.
//!
//! A verdict is the height's whole outcome. Its hash is in the digest chain, which the voters sign with the next height. So a node that
//! has that height's certificate takes the verdict as it is, and needs no judge.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::consensus::block::CertifiedBlock;

/// A certified height.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct StoredHeight {
    /// What the voters have decided.
    pub block: CertifiedBlock,
    /// Empty unless the run [stores verdicts](crate::run::manifest::Manifest::stores_verdicts).
    pub verdict: Arc<[u8]>,
}

impl From<CertifiedBlock> for StoredHeight {
    fn from(block: CertifiedBlock) -> StoredHeight {
        StoredHeight { block, verdict: Arc::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;
    use crate::base::keys::Keys;
    use crate::base::time::Time;
    use crate::consensus::blob::{Blob, BlobId};
    use crate::protocol::agreed::height::{HeightOutcome, MethodOutcome};
    use crate::protocol::message::Response;
    use crate::protocol::{Config, Entry, Input, Offence, Output, Protocol};
    use crate::run::manifest::{Founders, Manifest};
    use crate::sparse::job::Trained;
    use crate::sparse::settings::Sparse;

    const HEIGHTS: usize = 5;

    fn manifest() -> Manifest {
        let founders = Founders::Members(vec![Keys::simulated(0).id()]);
        let sparse = Sparse::new(vec![1000], 1000, false);
        Manifest { founders, ..Manifest::template() }.with_sparse(sparse)
    }

    fn node(number: u64, config: Config) -> Protocol {
        Protocol::new(manifest(), Keys::simulated(number), config).unwrap()
    }

    /// What a lone member has stored.
    #[derive(Clone, Default)]
    struct Log {
        heights: Vec<StoredHeight>,
        blobs: Vec<Blob>,
    }

    impl Log {
        /// Its judge finds records this many times as long as they are. So it stands for the judge of another release.
        fn judged_with(factor: f64) -> Log {
            let mut node = node(0, Config { compared_bytes_max: 0, ..Config::default() });
            let (mut log, mut inputs, mut now) = (Log::default(), Vec::new(), Time::ZERO);
            while log.heights.len() < HEIGHTS {
                let mut outputs = Vec::new();
                node.handle(inputs.pop().unwrap_or(Input::Wake), now, &mut outputs);
                for output in outputs {
                    match output {
                        Output::Record(entry) => log.heights.extend(entry.into_height()),
                        Output::Store(blob) => log.blobs.push(blob),
                        Output::Compare(job) => {
                            inputs.push(Input::Compared(job.run().scaled(factor)))
                        }
                        Output::Train(job) => {
                            let len = job.plan.record_len(manifest().sparse.as_ref().unwrap());
                            inputs.push(Input::Trained(Trained {
                                round: job.round,
                                steps: job.steps,
                                record: Some(Blob::new(job.round.0, vec![61; len])),
                                ratings: Default::default(),
                                is_harmed: false,
                                own_loop: None,
                            }));
                        }
                        _ => {}
                    }
                }
                if inputs.is_empty() {
                    now = node.deadline().expect("it goes on");
                }
            }
            log
        }

        /// The number of heights that can be restored, and why no more can.
        fn open(&self, config: Config) -> (usize, Option<Offence>) {
            let mut node = node(0, config);
            let load = |id: &BlobId| self.blobs.iter().find(|blob| blob.id() == *id).cloned();
            for (at, height) in self.heights.iter().enumerate() {
                let following = self.heights.get(at + 1).map(|next| &next.block);
                let restored =
                    node.restore(Entry::Judged(height.clone()), following, &load, &mut Vec::new());
                if restored.is_err() {
                    return (at, restored.err());
                }
            }
            (HEIGHTS, None)
        }

        /// The number of heights that a node takes from it without asking for a Gram matrix, and whether it finds an offence.
        fn catch_up(&self) -> (usize, bool) {
            let mut node = node(1, Config { compared_bytes_max: 0, ..Config::default() });
            self.blobs.iter().for_each(|blob| node.deciding.blobs.insert(blob.clone()));
            let (from, mut outputs) = (Keys::simulated(0).id(), Vec::new());
            let response = Some(Response::of_heights(self.heights.clone()));
            node.handle(Input::Connected(from), Time::ZERO, &mut outputs);
            node.handle(Input::Response { from, response }, Time::ZERO, &mut outputs);
            let offends = outputs.iter().any(|own| matches!(own, Output::Misbehaved { .. }));
            (node.certified() as usize, offends)
        }

        fn with_verdict(&self, at: usize, verdict: Vec<u8>) -> Log {
            let mut log = self.clone();
            log.heights[at].verdict = verdict.into();
            log
        }
    }

    #[test]
    fn certified_verdicts_are_taken_without_the_judge() {
        let (own, other) = (Log::judged_with(1.0), Log::judged_with(2.0));
        let rejudging = || Config { rejudges: true, ..Config::default() };
        assert_eq!(own.open(rejudging()), (HEIGHTS, None));
        assert_eq!(other.open(rejudging()).0, 0);
        // No block certifies the last verdict.
        assert_eq!(other.open(Config::default()).0, HEIGHTS - 1);
        assert_eq!(other.catch_up(), (HEIGHTS - 1, false));
    }

    #[test]
    fn a_forged_verdict_is_refused_at_each_height() {
        let log = Log::judged_with(1.0);
        for at in 0..HEIGHTS {
            let mut outcome: HeightOutcome =
                codec::decode::<_, 4096>(&log.heights[at].verdict).unwrap();
            let MethodOutcome::Sparse(own) = &mut outcome.method else { unreachable!() };
            own.gain *= 2.0;
            for verdict in [codec::encode(&outcome), Vec::new()] {
                let forged = log.with_verdict(at, verdict);
                let (restored, offence) = forged.open(Config::default());
                assert!(restored == at && offence.unwrap().to_string().contains("the verdict on"));
                assert_eq!(forged.catch_up(), (at, at < HEIGHTS - 1));
            }
        }
    }

    #[test]
    fn no_spoiled_byte_of_a_verdict_passes() {
        let log = Log::judged_with(1.0);
        for (at, mask) in (0..log.heights[1].verdict.len()).flat_map(|at| [(at, 1), (at, 255)]) {
            let mut verdict = log.heights[1].verdict.to_vec();
            verdict[at] ^= mask;
            assert_eq!(log.with_verdict(1, verdict).open(Config::default()).0, 1, "byte {at}");
        }
    }
}
