//! What a member signs in a round: the hash of its record, and what it has measured.

use crate::base::id::Origin;
use crate::consensus::ledger::Ledger;
use crate::run::manifest::Manifest;
use crate::run::stopping::Report;
use crate::sparse::plan::Timing;
use crate::sparse::progress::Progress;
use crate::sparse::ratings::Ratings;
use crate::sparse::update::SENDERS_MAX;

/// A member's segment of a height.
#[derive(Clone, Copy, Debug)]
pub struct Commitment {
    /// The root hash of its record. `None` if it sends none in this round.
    pub root: Option<[u8; 32]>,
    /// The number of steps behind the record.
    pub steps: u16,
    /// Its times in the last rounds.
    pub timing: Timing,
    /// The loss of the model before the last round, and how long the run has lasted.
    pub report: Report,
    /// See [`LoopReport::minibatch`](crate::sparse::job::LoopReport::minibatch).
    pub minibatch: u32,
    /// How it rates the records of the last round.
    pub ratings: Ratings,
    /// How far its script is.
    pub progress: Option<Progress>,
    /// See [`LoopReport::gain`](crate::sparse::job::LoopReport::gain). It follows `progress`, and so does `seeds`.
    /// Zeros at the end are left out.
    pub gain: u8,
    /// See [`LoopReport::seeds`](crate::sparse::job::LoopReport::seeds).
    pub seeds: u16,
    /// Whether the agreed model has [harmed](crate::sparse::harm) it. Only a built-in model can tell. It
    /// has no `progress`, so a byte of 1 in that place says so.
    pub is_harmed: bool,
}

impl Commitment {
    /// The number of its bytes without `progress`.
    pub const LEN: usize = 32 + 2 + 12 + Report::LEN + 4 + SENDERS_MAX;

    /// The most bytes that one has in a run.
    pub(super) fn len_max(manifest: &Manifest) -> usize {
        Commitment::LEN
            + if manifest.has_progress() {
                Progress::LEN + 3
            } else {
                let sparse = manifest.sparse.as_ref();
                usize::from(sparse.is_some_and(|sparse| sparse.fit.has_other_classes()))
            }
    }

    /// The commitment of a member, if the ledger has a whole one.
    pub(super) fn of(ledger: &Ledger, origin: Origin) -> Option<Commitment> {
        Commitment::decode(&ledger.segment(origin)?.bytes)
    }

    /// Its bytes. Numbers are little endian, and a root of zeros stands for none.
    pub fn encode(&self) -> Vec<u8> {
        let Timing { step_s, latency_s, byte_s } = self.timing;
        let times = [step_s, latency_s, byte_s].into_iter().flat_map(f32::to_le_bytes);
        let root = self.root.unwrap_or_default().into_iter();
        let ratings = self.ratings.0.map(i8::cast_unsigned);
        root.chain(self.steps.to_le_bytes())
            .chain(times)
            .chain(self.report.encode())
            .chain(self.minibatch.to_le_bytes())
            .chain(ratings)
            .chain(self.is_harmed.then_some(1))
            .chain(self.progress.iter().flat_map(Progress::bytes))
            .chain(self.progress.and(Some(self.gain)).filter(|gain| *gain > 0 || self.seeds > 0))
            .chain(
                self.progress
                    .filter(|_| self.seeds > 0)
                    .iter()
                    .flat_map(|_| self.seeds.to_le_bytes()),
            )
            .collect()
    }

    /// `None` if the bytes have another size.
    pub fn decode(bytes: &[u8]) -> Option<Commitment> {
        let (bytes, tail) = bytes.split_first_chunk::<{ Commitment::LEN }>()?;
        let is_harmed = tail == [1];
        let progress = if is_harmed { &[] } else { tail };
        let (progress, gain, seeds) = match progress.split_at_checked(Progress::LEN) {
            Some((progress, &[gain])) => (progress, gain, 0),
            Some((progress, &[gain, low, high])) => {
                (progress, gain, u16::from_le_bytes([low, high]))
            }
            _ => (progress, 0, 0),
        };
        let progress =
            if progress.is_empty() { None } else { Some(Progress::from_bytes(progress)?) };
        let (root, rest) = bytes.split_first_chunk::<32>()?;
        let (steps, rest) = rest.split_first_chunk()?;
        let [step_s, latency_s, byte_s] = rest.as_chunks().0.first_chunk()?.map(f32::from_le_bytes);
        Some(Commitment {
            root: Some(*root).filter(|root| *root != [0; 32]),
            steps: u16::from_le_bytes(*steps),
            timing: Timing { step_s, latency_s, byte_s },
            report: Report::decode(&rest[12..])?,
            minibatch: u32::from_le_bytes(*rest[12 + Report::LEN..].first_chunk()?),
            ratings: Ratings(rest.last_chunk()?.map(u8::cast_signed)),
            progress,
            gain,
            seeds,
            is_harmed,
        })
    }
}
