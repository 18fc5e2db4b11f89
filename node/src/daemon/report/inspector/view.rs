//! Makes the view of a run.

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::id::Origin;
use rumormill::sparse::settings::ENDLESS_STEPS;

use super::parts::Inspector;
use crate::daemon::report::findings;
use crate::daemon::report::history::History;
use crate::daemon::report::members::MemberLine;
use crate::daemon::report::status::Status;
use crate::daemon::report::steps::{StepCount, gradients};
use crate::daemon::report::view::{MemberState, MemberView, RunView};

impl Inspector<'_> {
    /// Seconds from this round to the end, at the present speed.
    fn seconds_left(&self, round: u64, rounds: u64) -> Option<f64> {
        let manifest = self.protocol.manifest();
        let running_s = self.protocol.stats().running.as_secs_f64();
        let (done, all) = match StepCount::of(self.protocol) {
            Some(steps) => (steps.done as f64, steps.all.map(|all| all as f64)),
            None => (gradients(manifest, round), Some(gradients(manifest, rounds))),
        };
        let pace_s = self.reports.speed.pace_s(running_s, done);
        let by_rounds = pace_s.zip(all).map(|(pace_s, all)| pace_s * (all - done).max(0.0));
        let stopping = self.protocol.state().stopping(manifest);
        let by_time = manifest
            .time_limit_s()
            .map(|limit_s| (limit_s - running_s.max(stopping.elapsed_s())).max(0.0));
        let ends_by_time =
            by_time.is_some() && rounds < manifest.rounds_total() && !stopping.is_flat();
        by_rounds.filter(|_| !ends_by_time).into_iter().chain(by_time).reduce(f64::min)
    }

    pub(crate) fn view(&self, status: &Status, members: &[MemberLine]) -> RunView {
        let (manifest, roster) = (self.protocol.manifest(), self.protocol.state().roster());
        let Status { round, rounds, certified, counts, .. } = *status;
        let seconds = self.age.as_secs_f64();
        let is_endless = manifest.time_limit_ms == 0
            && manifest.sparse.as_ref().is_some_and(|sparse| sparse.steps >= ENDLESS_STEPS);
        let left = self.seconds_left(round, rounds);
        // Before the first height, only the time says how long such a run is.
        let is_known = (manifest.time_limit_ms == 0 && !manifest.is_black_box()) || certified > 0;
        let rounds = if is_known && !is_endless { rounds } else { 0 };
        let here = members.iter().position(|line| line.is_here);
        let places: Vec<Origin> = roster.ids().map(|(origin, _)| origin).collect();

        let active = self.protocol.state().active(self.protocol.manifest());
        let members = members.iter().zip(&places).map(|(line, origin)| {
            let attendance = self.protocol.state().attendance_of(*origin);
            let finding = findings::short(attendance);
            let (state, why) = match (line.excluded_from_round, line.cause) {
                (Some(round), Some(cause)) => {
                    (MemberState::Excluded, Some(format!("from round {round} on, by {cause}")))
                }
                _ if line.suspected && manifest.sparse.is_some() => {
                    (MemberState::Suspected, finding.or(Some("by MoNNA".into())))
                }
                _ if line.suspected => (MemberState::Suspected, Some("after audits".into())),
                _ if !active.contains(origin) => (MemberState::Away, None),
                _ if finding.is_some() && attendance.is_left_out() => {
                    (MemberState::Suspected, finding)
                }
                _ => (MemberState::Working, finding),
            };
            let MemberLine { weight, trust, is_here, .. } = *line;
            let fault = if is_here { status.fault.as_ref().map(ToString::to_string) } else { None };
            let place = manifest
                .graph
                .as_ref()
                .zip(roster.id(*origin))
                .map(|(graph, id)| graph.place_of(id));
            let member =
                self.protocol.state().search().and_then(|it| it.members().get(origin.index()));
            let audits = member.map(|member| [member.true_values, member.false_values]);
            MemberView {
                own: line.own.clone(),
                weight,
                trust,
                audits,
                is_here,
                state,
                why,
                fault,
                place,
            }
        });

        let neighbors = self.peers.links.keys().filter_map(|node| roster.origin(node));
        let links = neighbors.filter_map(|other| {
            let (here, other) = (here?, places.binary_search(&other).ok()?);
            Some((here.min(other), here.max(other)))
        });
        let mut links = BTreeSet::from_iter(links);
        if let Some(graph) = &manifest.graph {
            let of_place =
                roster.ids().enumerate().map(|(member, (_, id))| (graph.place_of(id), member));
            let of_place = BTreeMap::from_iter(of_place);
            links.extend(graph.edges.iter().filter_map(|&(a, b, _)| {
                let [a, b] = [of_place.get(&a.into())?, of_place.get(&b.into())?];
                Some((*a.min(b), *a.max(b)))
            }));
        }
        let waits = self.waits_long_for();
        // With own rows, members agree only on a ratio of losses.
        let has_loss = manifest.validates() && !manifest.has_own_rows() && !manifest.is_black_box();
        let guard = self.protocol.state().guard().filter(|_| has_loss);
        let agreed_loss = guard.and_then(|guard| guard.last_loss());
        RunView {
            name: crate::console::inline(&manifest.name),
            model: manifest.model.clone(),
            data: manifest.data.clone(),
            round,
            rounds,
            steps: status.steps,
            seconds,
            seconds_left: left.filter(|_| !self.protocol.is_finished()),
            points: self
                .reports
                .history
                .as_ref()
                .map(|history| history.points.clone())
                .unwrap_or_default(),
            agreed_loss: agreed_loss.map(f64::from),
            per_class: self.reports.history.as_ref().and_then(|history| history.classes.clone()),
            rmse: self.reports.history.as_ref().and_then(History::rmse),
            parameters: self
                .reports
                .history
                .as_ref()
                .map(|it| it.parameters.clone())
                .unwrap_or_default(),
            is_search: manifest.surrogate().is_some(),
            bytes_sent: counts.bytes_sent,
            links,
            members: members.collect(),
            wait_limit: status
                .wait
                .as_ref()
                .filter(|wait| waits.is_some() && wait.seconds_left.is_some())
                .map(ToString::to_string),
            waits,
            defense: match &self.reports.graph_tolerance {
                Some(graph) => format!("The run {}. {graph}", status.defense),
                None => format!("The run {}.", status.defense),
            },
            is_finished: self.protocol.is_finished(),
        }
    }
}
