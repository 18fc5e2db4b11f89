//! This node's part as an [auditor of judges](crate::spsa::monna::audit).

use super::jobs::{self, Jobs};
use super::report::{AGE_MAX, Report};
use super::scoring::{circle_of, opinions_in_order};
use crate::base::id::{NodeId, Origin};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::training::projected::records::{Records, weightless};
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::spsa::monna::audit::fits;
use crate::spsa::monna::job::{JudgingJob, Schedule};
use crate::spsa::monna::opinion::Opinions;
use crate::spsa::monna::reach::Vote;

pub(super) struct Auditor {
    schedule: Schedule,
    /// The judge and the height of the job that it is repeating.
    under_way: Option<(NodeId, u64)>,
    /// The repetitions whose reports may still come.
    awaiting: Vec<Repetition>,
    /// The judges of which it has found a false report.
    accused: Vec<NodeId>,
}

/// What a judge should report of its job of a height.
struct Repetition {
    judge: NodeId,
    job: u64,
    found: Opinions,
}

impl Auditor {
    pub(super) fn new(manifest: &Manifest) -> Auditor {
        let share = f64::from(manifest.subspace.audit_permille) / 1000.0;
        Auditor {
            schedule: Schedule::new(share),
            under_way: None,
            awaiting: Vec::new(),
            accused: Vec::new(),
        }
    }

    /// The job of another judge, if there is time for it. No other node may foresee the `secret`.
    pub(super) fn next_job(
        &mut self,
        jobs: Jobs<'_>,
        me: Origin,
        secret: &mut KeyedRng,
        now: Time,
    ) -> Option<JudgingJob> {
        let rows = jobs::rows(&jobs.held.run.rules.manifest, jobs.settings);
        let due = self.schedule.next(jobs.settings.height, rows, now)?;
        let job = jobs.repeatable(self.draw(jobs, me, secret)?, due.rows)?;
        self.under_way = Some((job.judge, jobs.settings.height));
        Some(job)
    }

    /// Draws one of the judges that have a say, and that this node has not accused.
    fn draw(&self, jobs: Jobs<'_>, me: Origin, secret: &mut KeyedRng) -> Option<Origin> {
        let state = jobs.held.deciding.state();
        let agreed = &state.last()?.projected().defense;
        let weightless = weightless(state, jobs.settings);
        let mut sum = 0.0;
        let mut sums = Vec::new();
        for judge in jobs.settings.working() {
            let Some(dossier) = agreed.dossiers.get(judge.index()) else { continue };
            let is_known = dossier.accusers().contains(&me)
                || state.roster().id(*judge).is_some_and(|id| self.accused.contains(id));
            let has_say = !weightless.contains(judge) && !agreed.discredited.contains(judge);
            if *judge != me && has_say && !is_known {
                sum += dossier.priority(|subject| agreed.score(subject).opinion);
                sums.push((*judge, sum));
            }
        }
        let drawn = sum * secret.unit_f64();
        sums.into_iter().find(|(_, sum)| drawn < *sum).map(|(judge, _)| judge)
    }

    /// Takes the result of that job.
    pub(super) fn note(&mut self, found: Opinions, took: Time) {
        self.schedule.note_job(took);
        if let Some((judge, job)) = self.under_way.take() {
            self.awaiting.push(Repetition { judge, job, found });
        }
    }

    /// Compares its repetitions with the reports, once all heights that can have these are certified.
    /// `layout` gives that of the reports in a roster of some length.
    pub(super) fn compare(
        &mut self,
        manifest: &Manifest,
        deciding: &Deciding,
        layout: &dyn Fn(usize) -> ReportLayout,
    ) {
        let is_ready = |it: &mut Repetition| it.job + AGE_MAX < deciding.certified();
        for repetition in self.awaiting.extract_if(.., is_ready) {
            let is_false = |height| {
                let records = Records::of(deciding, height, None)?;
                let judge = deciding.chain.origin_at(&repetition.judge, records.settings)?;
                let layout = layout(records.settings.roster_len);
                let report = Report::of(manifest, records, layout, judge);
                let circle = circle_of(deciding, height)?;
                let found = opinions_in_order(deciding, &circle, judge, &repetition.found);
                let slopes_fit = (0..).zip(found).all(|(at, it)| fits(report.opinion(at), it));
                let vote_fits = [Vote::NOTHING, repetition.found.vote].contains(&report.vote);
                Some(report.job == Some(repetition.job) && !(slopes_fit && vote_fits))
            };
            let mut heights = repetition.job..=repetition.job + AGE_MAX;
            if heights.any(|height| is_false(height) == Some(true))
                && !self.accused.contains(&repetition.judge)
            {
                self.accused.push(repetition.judge);
            }
        }
    }

    /// A judge that it has found, and of which the run has not heard that from it.
    pub(super) fn accusation(&self, deciding: &Deciding, me: Origin) -> Option<Origin> {
        let dossiers = &deciding.state().last()?.projected().defense.dossiers;
        let is_new = |judge: &Origin| {
            dossiers.get(judge.index()).is_some_and(|dossier| !dossier.accusers().contains(&me))
        };
        self.accused.iter().filter_map(|judge| deciding.origin(judge)).find(is_new)
    }
}
