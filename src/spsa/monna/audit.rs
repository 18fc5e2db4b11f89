//! Audits of the judges. With public data, another member can repeat a judge's job.
//!
//! Such a job follows from the certified heights alone, and its report has only its own slopes. So
//! the fading means are kept by the run, and not by the judge ([`Dossier`]).
//!
//! An auditor draws a judge in secret, and does that one's job, too. If the judge then reports other
//! slopes, the auditor says so in its own report. A judge has no say once more members have done that
//! than may lie.

use bincode::{Decode, Encode};

use super::opinion::Opinion;
use crate::base::id::Origin;

/// How far a reported slope may be from its repetition, in standard deviations of the members and as
/// a part of its size. A byte rounds by a twentieth, and another machine rounds the losses otherwise.
const TOLERANCE: f32 = 0.1;

/// What the run knows of a judge.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Dossier {
    /// The height of its last job that has counted. No job counts twice.
    job: u64,
    /// Its opinion of each subject of that job.
    opinions: Vec<(Origin, Opinion)>,
    /// The auditors that have found a false report of it, in order.
    accusers: Vec<Origin>,
}

impl Dossier {
    /// Its opinion of a `subject`, if it has one.
    pub(crate) fn opinion(&self, subject: Origin) -> Option<Opinion> {
        self.opinions.iter().find(|(member, _)| *member == subject).map(|(_, opinion)| *opinion)
    }

    /// Adds the `slopes` of the job of a height. A first opinion begins with the subject's `score`.
    pub(crate) fn add_job(
        &mut self,
        job: u64,
        slopes: &[(Origin, Option<Opinion>)],
        score: impl Fn(Origin) -> Opinion,
    ) {
        if job <= self.job {
            return;
        }
        let after = |&(subject, slope): &(Origin, Option<Opinion>)| {
            let before = self.opinion(subject);
            let Some(slope) = slope else { return Some((subject, before?)) };
            Some((subject, before.unwrap_or_else(|| score(subject)).after(slope.0.into())))
        };
        self.opinions = slopes.iter().filter_map(after).collect();
        self.job = job;
    }

    pub(crate) fn accusers(&self) -> &[Origin] {
        &self.accusers
    }

    pub(crate) fn add_accuser(&mut self, auditor: Origin) {
        if let Err(place) = self.accusers.binary_search(&auditor) {
            self.accusers.insert(place, auditor);
        }
    }

    /// How much auditors should prefer it. A judge moves a median only by opinions that are far from
    /// the `score`. Those of a judge that has none yet may become so.
    pub(crate) fn priority(&self, score: impl Fn(Origin) -> Opinion) -> f64 {
        let distance = |(subject, opinion): &(Origin, Opinion)| opinion.0 - score(*subject).0;
        let largest = self.opinions.iter().map(|it| distance(it).abs()).fold(TOLERANCE, f32::max);
        f64::from(largest * largest)
    }

    /// Forgets a member, because a new one takes its `place`.
    pub(crate) fn forget(&mut self, place: Origin) {
        self.opinions.retain(|(subject, _)| *subject != place);
        self.accusers.retain(|accuser| *accuser != place);
    }

    pub(crate) fn is_plausible(&self, roster_len: usize) -> bool {
        self.opinions.len() <= roster_len
            && self.opinions.iter().all(|(_, opinion)| opinion.0.is_finite())
            && self.accusers.is_sorted_by(|a, b| a < b)
            && self.accusers.last().is_none_or(|last| last.index() < roster_len)
    }
}

/// Whether a `reported` slope is the `repeated` one. A judge must not leave out single subjects.
pub(crate) fn fits(reported: Option<Opinion>, repeated: Option<Opinion>) -> bool {
    match (reported, repeated) {
        (Some(Opinion(reported)), Some(Opinion(repeated))) => {
            (reported - repeated).abs() <= TOLERANCE * (1.0 + repeated.abs())
        }
        _ => reported.is_none() && repeated.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slope_fits_its_byte_and_no_shifted_or_missing_one() {
        for slope in [-6.0, -0.77, 0.0, 0.001, 3.3].map(Opinion) {
            assert!(fits(Opinion::from_byte(slope.to_byte()), Some(slope)), "{slope:?}");
            assert!(!fits(None, Some(slope)) && !fits(Some(slope), None));
        }
        assert!(!fits(Some(Opinion(-0.7)), Some(Opinion(-0.5))));
        assert!(fits(None, None));
    }

    #[test]
    fn a_job_counts_once_and_a_missing_slope_keeps_the_opinion() {
        let score = |_| Opinion(-1.0);
        let slopes = |slope| [(Origin(0), slope), (Origin(1), None)];
        let mut dossier = Dossier::default();
        dossier.add_job(1, &slopes(Some(Opinion::WORST)), score);
        let first = dossier.clone();
        assert_eq!(first.opinion(Origin(0)), Some(Opinion(-1.35)));
        assert_eq!(first.opinion(Origin(1)), None);
        dossier.add_job(1, &slopes(Some(Opinion::WORST)), score);
        dossier.add_job(2, &slopes(None), score);
        assert_eq!(dossier.opinions, first.opinions);
    }

    #[test]
    fn an_auditor_that_accuses_again_counts_once() {
        let mut dossier = Dossier::default();
        for auditor in [4, 2, 4] {
            dossier.add_accuser(Origin(auditor));
        }
        assert_eq!(dossier.accusers(), [Origin(2), Origin(4)]);
    }
}
