//! A judge's part of its [report](crate::protocol::training::projected::report).
//!
//! | bytes | |
//! |---|---|
//! | 1 | its vote |
//! | 1, with audits | the number of heights since its job |
//! | 2, with audits | a judge of which it has found a false report |
//! | 1 per subject | its opinion; with audits, the slope of that one job |

use crate::base::id::Origin;
use crate::protocol::training::projected::records::Records;
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::spsa::monna::circle::SUBJECTS_MAX;
use crate::spsa::monna::opinion::Opinion;
use crate::spsa::monna::reach::Vote;

/// The most heights between an audited job and its report. A judge must not choose among many.
pub(super) const AGE_MAX: u64 = 1;

/// Stands for no job, and twice for no judge.
const MISSING: u8 = u8::MAX;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Report {
    pub vote: Vote,
    /// With audits, the height of the job that it is from.
    pub job: Option<u64>,
    pub accused: Option<Origin>,
    /// In the order of its subjects.
    pub opinions: Vec<Option<Opinion>>,
}

/// Whether the judges of a run are [audited](crate::spsa::monna::audit).
pub(super) fn is_audited(manifest: &Manifest) -> bool {
    manifest.subspace.audit_permille > 0
}

impl Report {
    /// Its length if the roster has this one.
    pub(super) fn len(manifest: &Manifest, roster_len: usize) -> usize {
        let head = if is_audited(manifest) { 4 } else { 1 };
        head + roster_len.min(SUBJECTS_MAX)
    }

    /// That of a `judge` among these `records`. A missing or short one says nothing.
    pub(super) fn of(
        manifest: &Manifest,
        records: Records<'_>,
        layout: ReportLayout,
        judge: Origin,
    ) -> Report {
        let bytes = records.report(judge).and_then(|all| all.get(layout.defense..layout.loss));
        Report::decode(bytes.unwrap_or_default(), records.settings.height, is_audited(manifest))
    }

    fn decode(bytes: &[u8], height: u64, is_audited: bool) -> Report {
        let opinions = |bytes: &[u8]| bytes.iter().copied().map(Opinion::from_byte).collect();
        match *bytes {
            [vote, ref rest @ ..] if !is_audited => Report {
                vote: Vote::from_byte(vote),
                opinions: opinions(rest),
                ..Report::default()
            },
            [vote, age, low, high, ref rest @ ..] => {
                let age = u64::from(age);
                let job = if age <= AGE_MAX { height.checked_sub(age) } else { None };
                Report {
                    // Auditors can repeat only the vote of this height's job.
                    vote: if age == 0 { Vote::from_byte(vote) } else { Vote::NOTHING },
                    job,
                    accused: ([low, high] != [MISSING; 2])
                        .then_some(Origin(u16::from_le_bytes([low, high]))),
                    opinions: opinions(rest),
                }
            }
            _ => Report::default(),
        }
    }

    /// Its bytes in a `height`.
    pub(super) fn encode(&self, height: u64, is_audited: bool) -> Vec<u8> {
        let mut bytes = vec![self.vote.to_byte()];
        if is_audited {
            let age = self.job.and_then(|job| u8::try_from(height.checked_sub(job)?).ok());
            bytes.push(age.unwrap_or(MISSING));
            bytes.extend(self.accused.map_or([MISSING; 2], |judge| judge.0.to_le_bytes()));
        }
        bytes.extend(self.opinions.iter().map(|it| it.map_or(Opinion::NONE, Opinion::to_byte)));
        bytes
    }

    /// Its opinion of the subject at this `place`.
    pub(super) fn opinion(&self, place: usize) -> Option<Opinion> {
        self.opinions.get(place).copied().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    #[test]
    fn only_a_new_job_has_a_vote_and_an_old_one_does_not_count() {
        let opinions = vec![Some(Opinion(-1.0)), None];
        let report = Report { vote: Vote::ALL, job: Some(7), accused: Some(Origin(255)), opinions };
        let read = |height| Report::decode(&report.encode(height, true), height, true);
        assert_eq!(read(7), report);
        assert_eq!((read(8).job, read(8).vote), (Some(7), Vote::NOTHING));
        assert_eq!([6, 9, 1000].map(|height| read(height).job), [None; 3]);
    }

    #[test]
    fn any_bytes_are_a_report_that_is_written_as_it_is_read() {
        let mut rng = KeyedRng::from_seed("rumormill test judge's report", 1, 0);
        for _ in 0..2000 {
            let byte = |_| [0, 1, 2, 128, 255][rng.index(5) as usize];
            let bytes: Vec<u8> = (0..7).map(byte).collect();
            let bytes = &bytes[..rng.index(8) as usize];
            for is_audited in [false, true] {
                let report = Report::decode(bytes, 3, is_audited);
                assert_eq!(Report::decode(&report.encode(3, is_audited), 3, is_audited), report);
            }
        }
    }
}
