//! Follows a script's last cut until the run has averaged it with the other members' steps.

use crate::consensus::blob::{Blob, BlobId};
use crate::sparse::update::Weight;

#[derive(Default)]
pub(super) struct LastCut {
    /// The newest record of the cut. A late cut is sent again, in another record.
    record: Option<BlobId>,
    evenness: Option<f32>,
}

impl LastCut {
    /// Records after the one that has counted carry only the residual, so they are not followed.
    pub(super) fn note_sent(&mut self, record: Option<&Blob>) {
        if self.evenness.is_none() {
            self.record = record.map(Blob::id);
        }
    }

    /// The agreed model takes these records.
    pub(super) fn note_update(&mut self, records: &[(Blob, Weight)]) {
        let counted = records.iter().filter(|(_, weight)| weight.counts());
        if counted.clone().any(|(record, _)| Some(record.id()) == self.record) {
            self.evenness = Some(counted.map(|(_, weight)| weight.part()).fold(1.0, f32::min));
        }
    }

    /// See [`Stream::evenness`](super::Stream::evenness).
    pub(super) fn evenness(&self) -> f32 {
        self.evenness.unwrap_or(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_evenness_is_that_of_the_first_round_in_which_the_cut_counts() {
        let [late, resent, residual, other] = [1, 2, 3, 4].map(|byte| Blob::new(0, vec![byte]));
        let whole = |record: &Blob| (record.clone(), Weight::new(1.0, 1.0));
        let clipped = |clip| (other.clone(), Weight::new(clip, 1.0));
        let mut cut = LastCut::default();

        cut.note_sent(Some(&late));
        cut.note_update(&[clipped(0.125)]);
        assert_eq!(cut.evenness(), 1.0);

        cut.note_sent(Some(&resent));
        cut.note_update(&[whole(&resent), clipped(0.5)]);
        cut.note_sent(Some(&residual));
        cut.note_update(&[whole(&residual), clipped(0.25)]);
        assert_eq!(cut.evenness(), 0.5);
    }
}
