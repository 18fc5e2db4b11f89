//! What a node knows of its own work.

use std::collections::BTreeMap;

use super::tally::Closing;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::output::Stats;
use crate::protocol::run::Run;
use crate::protocol::training::projected::defense::interface::Examiner;
use crate::protocol::training::projected::estimator::pacer::{Pacer, Place};
use crate::protocol::training::projected::own::OwnHeights;
use crate::protocol::training::projected::records::Held;
use crate::protocol::training::projected::rounds::Rounds;
use crate::protocol::training::projected::rules::ProjectedRules;
use crate::spsa::monna::job::JudgingJob;
use crate::spsa::update::PageChange;
use crate::subspace::job::Assignment;

/// This node's work, and the rounds in which it takes part.
pub(in crate::protocol) struct ProjectedTraining {
    pub(super) rules: ProjectedRules,
    pub(super) rounds: Rounds,
    pub(super) closing: Closing,
    pub(super) worker: Worker,
    pub(super) pacer: Box<dyn Pacer>,
    pub(super) examiner: Option<Box<dyn Examiner>>,
    pub(super) stopwatch: Stopwatch,
    pub(super) own: OwnHeights,
    /// The first round that the auditors' trailing model does not include, if there is such a model.
    pub(super) trailing: Option<u64>,
    /// The scores of members that failed the audits, as far as this node has derived them.
    pub(super) convicted: BTreeMap<Origin, f64>,
    pub(super) stats: Stats,
}

impl ProjectedTraining {
    pub(crate) fn new(run: &Run, rules: ProjectedRules) -> ProjectedTraining {
        ProjectedTraining {
            rules,
            rounds: Rounds::new(rules, &run.rules.manifest),
            closing: Closing::default(),
            worker: Worker { is_on: true, ..Worker::default() },
            pacer: rules.estimator.pacer(run),
            examiner: rules.defense.examiner(run),
            stopwatch: Stopwatch::default(),
            own: OwnHeights::new(),
            trailing: None,
            convicted: BTreeMap::new(),
            stats: Stats::default(),
        }
    }

    pub(super) fn held<'a>(&'a self, run: &'a Run, deciding: &'a Deciding) -> Held<'a> {
        Held { run, deciding, own: &self.own }
    }

    pub(super) fn place(&self) -> Place {
        let Worker { round, position, is_on, rests, ref task, .. } = self.worker;
        Place {
            round,
            position,
            is_on,
            is_probing: matches!(task, Some(Job::Measure(_))),
            rests,
            closed: self.rounds.closed(),
            closed_at: self.closing.since,
            pace_s: self.closing.pace_s,
        }
    }

    /// Whether this node has nothing to do, although it wants to measure.
    pub(super) fn is_idle(&self, run: &Run, deciding: &Deciding) -> bool {
        self.worker.task.is_none()
            && self.worker.due.is_none()
            && self.worker.is_on
            && self.worker.round < deciding.state().rounds(&run.rules.manifest)
    }
}

/// A piece of work that was asked for.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Job {
    Measure(Assignment),
    Repeat(Assignment),
    Judge(JudgingJob),
    Distance,
    Validate(Vec<PageChange>),
}

/// What this node measures.
#[derive(Default)]
pub(super) struct Worker {
    /// The round in which it measures next, and its position in the assignment.
    pub round: u64,
    pub position: usize,
    /// What is under way, since when, and the height that it belongs to.
    pub task: Option<Job>,
    pub since: Time,
    pub height: u64,
    /// When the gradient clock fires next.
    pub due: Option<Time>,
    /// Whether it measures at all.
    pub is_on: bool,
    /// Whether it was outside the committee in the last height that it has looked at.
    pub rests: bool,
    /// What it waits for.
    pub stalled: Option<String>,
}

impl Worker {
    /// Goes to the beginning of a round.
    pub(super) fn enter(&mut self, round: u64) {
        (self.round, self.position) = (round, 0);
    }

    /// Whether it is measuring something for a height before round `end`: records, or a part of its
    /// report.
    pub(super) fn is_measuring_before(&self, run: &Run, end: u64) -> bool {
        self.task.is_some() && run.rules.first_round(self.height) < end
    }
}

/// How long the run has lasted. A node that starts late goes on from the certified time.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    pub elapsed_s: f64,
    pub read_at: Option<Time>,
}
