//! The successor of an old run: the same members and tickets, and the length that is left.
//!
//! It follows from the certified state alone, so all nodes with the same height derive the same run.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Result;
use rumormill::base::id::{NodeId, Origin};
use rumormill::model::params::State;
use rumormill::protocol::Protocol;
use rumormill::run::manifest::{Founders, Manifest};
use rumormill::run::upgrade::Choice;

use crate::config::gradient::GradientChoice;
use crate::description::{Predecessor, RunDescription};
use crate::member::replay::Replayed;

/// The least that is left of a time limit, in seconds, and of a black box's calls.
const SECONDS_MIN: f64 = 0.001;
const CALLS_MIN: u64 = 2;

/// A successor, with its base model.
pub(super) struct Successor {
    pub(super) manifest: Manifest,
    pub(super) base: State,
}

impl Successor {
    /// The successor of a replayed log.
    pub(super) fn of(old: Replayed) -> Result<Successor> {
        let run = old.file.run.clone();
        let state = old.protocol.state();
        let seconds = run
            .time_limit_s()
            .map(|limit_s| (limit_s - state.stopping(&run).elapsed_s()).max(SECONDS_MIN));
        let evaluations = (run.black_box.as_ref())
            .filter(|black_box| black_box.evaluations > 0)
            .map(|black_box| black_box.evaluations.saturating_sub(state.calls()).max(CALLS_MIN));
        let earlier_tickets = state.voters().tickets().clone();
        let steps = old.steps_left().max(1);
        let Cast { founders, members, left_out } = Cast::of(&old.protocol);
        let predecessor = Predecessor { members, left_out, ..old.without_members(run.key, steps) };
        let description = RunDescription {
            predecessor: Some(Arc::new(predecessor)),
            seconds,
            evaluations,
            ..RunDescription::default()
        };
        let next = description.prepare(founders, 1, 1, GradientChoice::Auto)?;
        let manifest =
            Manifest { earlier_trainings: run.earlier_trainings, earlier_tickets, ..next.manifest };
        Ok(Successor { manifest, base: next.task.base })
    }

    pub(super) fn choice(&self) -> Choice {
        let height = self.manifest.continues.map_or(0, |from| from.height);
        Choice { height, run: self.manifest.run_id() }
    }
}

/// Who takes part in a successor.
struct Cast {
    founders: Founders,
    /// The members that it admits by their keys.
    members: Vec<NodeId>,
    /// The places in the old graph that it does not have.
    left_out: BTreeSet<usize>,
}

impl Cast {
    fn of(old: &Protocol) -> Cast {
        let run = old.manifest();
        if !old.is_started() {
            let members = run.earlier_members.clone();
            return Cast { founders: run.founders.clone(), members, left_out: BTreeSet::new() };
        }
        let state = old.state();
        let voters = state.voters();
        let convicted = state.excluded();
        let mut members: Vec<(Origin, NodeId)> = (state.roster().ids())
            .filter(|(origin, id)| !convicted.contains_key(origin) && !voters.is_revoked(id))
            .map(|(origin, id)| (origin, *id))
            .collect();
        let seniority = |origin: &Origin| voters.voting().iter().position(|voter| voter == origin);
        members.sort_by_key(|(origin, _)| {
            (seniority(origin).unwrap_or(usize::MAX), !voters.is_elector(*origin))
        });
        // Nobody can join such a run later.
        let is_closed = run.is_closed() || run.key.is_none();
        if is_closed {
            members
                .retain(|(origin, _)| voters.is_candidate(*origin) || voters.is_elector(*origin));
        }
        let founders = members.iter().filter(|(origin, _)| is_closed || voters.is_elector(*origin));
        let founders: Vec<NodeId> = founders.map(|(_, id)| *id).collect();
        let mut left_out = BTreeSet::new();
        if let Some(graph) = &run.graph {
            left_out.extend(graph.vacancies(&founders).free);
        }
        let members = members.into_iter().map(|(_, id)| id).collect();
        Cast { founders: Founders::Members(founders), members, left_out }
    }
}
