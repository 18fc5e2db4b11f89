//! This node's part as a judge: when it has a job, and what it reports.

use super::auditor::Auditor;
use super::jobs::{self, Jobs};
use super::report::{Report, is_audited};
use super::scoring::{circle_of, has_judges, opinions_in_order};
use crate::base::id::NodeId;
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::training::projected::defense::interface::{Changes, Examiner};
use crate::protocol::training::projected::records::Held;
use crate::protocol::training::projected::report::ReportLayout;
use crate::spsa::monna::job::{JudgingJob, Schedule, TIME_SHARE};
use crate::spsa::monna::opinion::Opinions;
use crate::spsa::monna::reach::Vote;

pub(super) struct Judge {
    me: NodeId,
    /// No other node can foresee its draws.
    secret: KeyedRng,
    schedule: Schedule,
    /// The height of the job that it has asked for last.
    asked: u64,
    /// What its last finished job has found, and the height of that.
    opinions: Opinions,
    job: Option<u64>,
    auditor: Option<Auditor>,
}

impl Judge {
    pub(super) fn new(run: &Run) -> Judge {
        let manifest = &run.rules.manifest;
        // Only this node can make this signature, and it is never sent.
        let draws = manifest.draws();
        let signature = run.keys.sign(&blake3::derive_key("rumormill v26 judge", &draws.0));
        Judge {
            me: run.me,
            secret: KeyedRng::new("rumormill v26 judge's rows", &draws, &[&signature.0]),
            schedule: Schedule::new(TIME_SHARE),
            asked: 0,
            opinions: Opinions::default(),
            job: None,
            auditor: is_audited(manifest).then(|| Auditor::new(manifest)),
        }
    }
}

impl Examiner for Judge {
    fn next_job(&mut self, held: Held<'_>, changes: &dyn Changes, now: Time) -> Option<JudgingJob> {
        let Held { run, deciding, .. } = held;
        let manifest = &run.rules.manifest;
        let settings = deciding.settings(deciding.certified())?;
        let me = deciding.chain.origin_at(&run.me, settings)?;
        if !has_judges(manifest, settings) {
            return None;
        }
        let jobs = Jobs { held, settings, changes };
        let Some(due) = self.schedule.next(settings.height, jobs::rows(manifest, settings), now)
        else {
            return self.auditor.as_mut()?.next_job(jobs, me, &mut self.secret, now);
        };
        self.asked = settings.height;
        if is_audited(manifest) {
            jobs.repeatable(me, due.rows)
        } else {
            jobs.private(me, due, self.secret.next_u64())
        }
    }

    fn note(&mut self, job: &JudgingJob, opinions: Opinions, took: Time) {
        if job.judge == self.me {
            self.schedule.note_job(took);
            self.opinions = opinions;
            self.job = Some(self.asked);
        } else if let Some(auditor) = &mut self.auditor {
            auditor.note(opinions, took);
        }
    }

    fn follow(&mut self, run: &Run, deciding: &Deciding, layout: &dyn Fn(usize) -> ReportLayout) {
        if let Some(auditor) = &mut self.auditor {
            auditor.compare(&run.rules.manifest, deciding, layout);
        }
    }

    fn report(&self, run: &Run, deciding: &Deciding, settings: &HeightSettings) -> Vec<u8> {
        let me = deciding.chain.origin_at(&run.me, settings);
        let Some((me, circle)) = me.zip(circle_of(deciding, settings.height)) else {
            return Vec::new();
        };
        let is_new = self.job == Some(settings.height);
        let report = Report {
            vote: if is_new { self.opinions.vote } else { Vote::NOTHING },
            job: self.job,
            accused: self.auditor.as_ref().and_then(|auditor| auditor.accusation(deciding, me)),
            opinions: opinions_in_order(deciding, &circle, me, &self.opinions),
        };
        report.encode(settings.height, is_audited(&run.rules.manifest))
    }
}
