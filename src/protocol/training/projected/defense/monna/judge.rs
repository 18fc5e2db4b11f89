//! This node's part as a judge: its jobs, and the opinions in its reports.

use super::scoring::{circle_of, has_judges};
use super::taking_back::Proposal;
use crate::base::id::{Origin, Round};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::decided::decision::Reweighing;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::training::projected::defense::interface::Examiner;
use crate::protocol::training::projected::estimator::spsa::updates::values;
use crate::protocol::training::projected::records::Held;
use crate::run::manifest::Width;
use crate::spsa::monna::job::{Due, JudgingJob, MemberHeight, Schedule, Subject};
use crate::spsa::monna::opinion::{Opinion, Opinions};
use crate::spsa::monna::reach::Vote;
use crate::spsa::update::PageChange;

pub(super) struct Judge {
    /// No other node can foresee its draws.
    secret: KeyedRng,
    schedule: Schedule,
    opinions: Opinions,
    /// The height on whose proposal its last job has voted.
    height: u64,
}

impl Judge {
    pub(super) fn new(run: &Run) -> Judge {
        // Only this node can make this signature, and it is never sent.
        let draws = run.rules.manifest.draws();
        let signature = run.keys.sign(&blake3::derive_key("rumormill v26 judge", &draws.0));
        Judge {
            secret: KeyedRng::new("rumormill v26 judge's rows", &draws, &[&signature.0]),
            schedule: Schedule::default(),
            opinions: Opinions::default(),
            height: 0,
        }
    }
}

impl Examiner for Judge {
    fn next_job(
        &mut self,
        held: Held<'_>,
        changes_by: &dyn Fn(&Reweighing) -> Vec<PageChange>,
        now: Time,
    ) -> Option<JudgingJob> {
        let Held { run, deciding, .. } = held;
        let manifest = &run.rules.manifest;
        let settings = deciding.settings(deciding.certified())?;
        let me = deciding.chain.origin_at(&run.me, settings)?;
        if !has_judges(manifest, settings) {
            return None;
        }
        let spsa = settings.projected().spsa();
        // A costly loss has so few rows in a probe that a judge needs more.
        let rows_max = if manifest.costly().is_some() { manifest.batch } else { spsa.plan.rows };
        let Due { heights, rows } = self.schedule.next(deciding.certified(), rows_max, now)?;
        let origins: Vec<Origin> = circle_of(deciding, settings.height)?.subjects(me).collect();
        let agreed = &deciding.state().last()?.projected().defense;
        let subject = |origin: &Origin| {
            Some(Subject {
                member: *deciding.state().roster().id(*origin)?,
                weight: agreed.weight(*origin),
                score: agreed.score(*origin).opinion,
            })
        };
        let proposal = Proposal::new(&run.rules, deciding.state(), settings);
        let spans = |all: Proposal| all.spans(&changes_by(&all.reweighing(Vote::ALL)));
        self.height = settings.height;
        self.opinions.vote = Vote::NOTHING;
        Some(JudgingJob {
            judge: run.me,
            subjects: origins.iter().filter_map(subject).collect(),
            heights: heights.map(|height| records_of(held, height, &origins)).collect(),
            taken_back: proposal.map(spans).unwrap_or_default(),
            rows,
            is_two_sided: manifest.probe_width() > Width::USUAL,
            row_holders: spsa.row_holders.clone(),
            secret: self.secret.next_u64(),
        })
    }

    fn note(&mut self, opinions: Opinions, took: Time) {
        self.schedule.note_job(took);
        self.opinions = opinions;
    }

    fn report(&self, run: &Run, deciding: &Deciding, settings: &HeightSettings) -> Vec<u8> {
        let me = deciding.chain.origin_at(&run.me, settings);
        let Some((me, circle)) = me.zip(circle_of(deciding, settings.height)) else {
            return Vec::new();
        };
        let byte = |subject| {
            let opinion =
                deciding.state().roster().id(subject).and_then(|id| self.opinions.of.get(id));
            opinion.map_or(Opinion::NONE, |opinion| opinion.to_byte())
        };
        let vote = if self.height == settings.height { self.opinions.vote } else { Vote::NOTHING };
        std::iter::once(vote.to_byte()).chain(circle.subjects(me).map(byte)).collect()
    }
}

/// The values of those of the `members` that have any in a height.
fn records_of(held: Held<'_>, height: u64, members: &[Origin]) -> Vec<MemberHeight> {
    let Held { run, deciding, .. } = held;
    let decoded = |round| Some((Round(round), values(held.round(round)?, |_| true)));
    let all: Vec<_> = run.rules.rounds_of(height).filter_map(decoded).collect();
    let of_member = |origin: &Origin| {
        let rounds = all
            .iter()
            .map(|(round, values)| (*round, values.clipped(&run.rules.manifest, *origin)));
        let rounds: Vec<_> = rounds.filter(|(_, values)| !values.is_empty()).collect();
        let member = *deciding.state().roster().id(*origin)?;
        (!rounds.is_empty()).then_some(MemberHeight { member, rounds })
    };
    members.iter().filter_map(of_member).collect()
}
