//! The *report* that follows a member's records of a height.
//!
//! | bytes | |
//! |---|---|
//! | 1 | its proposal for the learning rate ([`crate::subspace::learning_rate`]) |
//! | the estimator's | its [pace](crate::subspace::pace), or the [size of rounds](crate::spsa::size) |
//! | the defense's | its [opinions](crate::spsa::monna::opinion) |
//! | 8 | its loss and its time, if the run watches these ([`crate::run::stopping`]) |
//! | the rest | the seed of its audits, and the bytes that they found |

use crate::run::manifest::Manifest;
use crate::run::stopping::Report;

/// Where the parts of a report begin.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) struct ReportLayout {
    pub defense: usize,
    pub loss: usize,
    pub audits: usize,
}

impl ReportLayout {
    pub(crate) const ESTIMATOR: usize = 1;

    /// The layout in a run whose estimator and defense report these numbers of bytes.
    pub(crate) fn new(
        manifest: &Manifest,
        estimator_len: usize,
        defense_len: usize,
    ) -> ReportLayout {
        let defense = ReportLayout::ESTIMATOR + estimator_len;
        let loss = defense + defense_len;
        let audits = loss + if manifest.has_loss_reports() { Report::LEN } else { 0 };
        ReportLayout { defense, loss, audits }
    }
}
