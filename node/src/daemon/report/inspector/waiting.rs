//! What a node waits for, in words.

use std::time::Duration;

use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::consensus::voters::quorum;

use super::parts::Inspector;
use crate::console::span;
use crate::daemon::peers::graph::{cut_text, reached, vacancies_text};

impl Inspector<'_> {
    /// Whether enough voters are reachable to certify a round.
    pub(crate) fn has_voters(&self) -> bool {
        let state = self.protocol.state();
        let me = state.roster().origin(&self.protocol.id());
        let decides_alone = state.voters().voting() == me.as_slice();
        self.spare_voters().is_some()
            && !self.protocol.awaits_company()
            && (decides_alone || !self.peers.links.is_empty())
    }

    /// Which missing hosts cut this node off from others in the run's graph.
    pub(crate) fn cut(&self) -> Option<String> {
        cut_text(self.protocol, |id| !self.is_missing(id))
    }

    /// Whether a host of a graph is known to be gone. Of a distant one, only those near it know that.
    fn is_missing(&self, id: &NodeId) -> bool {
        !self.is_alive(id) && self.peers.expects(self.protocol, id)
    }

    /// Whether a member of a graph runs. Without a connection, only the words that others pass on
    /// tell. In a run that stands still, they may be old.
    fn is_alive(&self, id: &NodeId) -> bool {
        let is_heard = self.presence.away_for(id).is_none() && self.protocol.deciding().hears(id);
        let is_moving = self.reports.moved.elapsed() < USUAL_WAIT;
        self.peers.connected.contains(id)
            || (is_heard && (is_moving || !self.peers.expects(self.protocol, id)))
    }

    /// The voters that are not there, and the number of voters that the run needs.
    pub(super) fn absent_voters(&self) -> (Vec<NodeId>, usize) {
        let state = self.protocol.state();
        let voting = state.voters().voting();
        let ids = voting.iter().filter_map(|origin| state.roster().id(*origin).copied());
        // Not every member is a neighbor. But in a run that stands still, the words that others pass on may be old.
        let is_still = self.reports.moved.elapsed() >= USUAL_WAIT && self.peers.seeks_more();
        let hears_others = !self.peers.links.is_empty() && !is_still;
        let is_heard = |id: &NodeId| {
            self.presence.away_for(id).is_none() && self.protocol.deciding().hears(id)
        };
        let graph = self.protocol.manifest().graph.as_ref();
        let reached =
            graph.map(|graph| (graph, reached(self.protocol, graph, |id| !self.is_missing(id))));
        let is_here = |id: &NodeId| match &reached {
            _ if *id == self.protocol.id() => true,
            Some((graph, places)) => places.contains(&graph.place_of(id)) && self.is_alive(id),
            None => self.peers.links.contains_key(id) || (hears_others && is_heard(id)),
        };
        let absent = ids.filter(|id| !is_here(id)).collect();
        (absent, quorum(voting.len(), self.tolerated()))
    }

    /// The number of voters that can leave before the run waits. `None` if it waits already.
    pub(crate) fn spare_voters(&self) -> Option<usize> {
        let (absent, needed) = self.absent_voters();
        let voters = self.protocol.state().voters().voting().len();
        (voters - absent.len()).checked_sub(needed)
    }

    /// What the node waits for, if people should know. In each round, members wait for each other for a moment.
    pub(crate) fn waits_long_for(&self) -> Option<String> {
        let is_usual = self.spare_voters().is_some()
            && !self.protocol.awaits_company()
            && self.sync.fetch.is_none()
            && self.reports.moved.elapsed()
                < self.throttle.usual_rest(4 * self.sync.layout.dim()).max(USUAL_WAIT);
        // The protocol's own words are about heights and views.
        let plain = |reason: String| match self.protocol.training().stalled() == Some(&reason) {
            true => {
                "the members have not agreed on a round yet; `rumormill status` has the details"
                    .into()
            }
            false => reason,
        };
        self.waits_for().filter(|_| !is_usual).map(plain)
    }

    /// Why a run with a graph does not start, unless it only lacks the node with its key.
    pub(crate) fn vacancies(&self) -> Option<String> {
        let manifest = self.protocol.manifest();
        let open =
            self.protocol.deciding().vacancies(manifest, Time(self.age.as_nanos() as u64))?;
        vacancies_text(manifest.graph.as_ref()?, &open)
    }

    /// What the node waits for, if it cannot go on.
    pub(crate) fn waits_for(&self) -> Option<String> {
        if self.compute.has_script_ended_training() {
            return None;
        }
        if let Some(fetch) = &self.sync.fetch {
            return Some(format!("the model of the run is being fetched{}", fetch.progress()));
        }
        if let Some(text) = self.vacancies() {
            return Some(text);
        }
        let awaited: Vec<String> =
            self.protocol.awaited_members().iter().map(|id| self.names.label(id)).collect();
        if !awaited.is_empty() {
            return Some(format!(
                "{} must answer first. This node decides alone, and its folder is a backup or a copy, so they may hold later \
                 heights. If they are gone for good, or the copy is the newest one, start it with --alone",
                awaited.join(", ")
            ));
        }
        if self.protocol.awaits_company() {
            return Some(
                "no other member has answered since this node was started again. It decides alone, \
                 and its folder may be an old copy. If it is not, start it with --alone"
                    .into(),
            );
        }
        let stalled = self.protocol.training().stalled()?;
        let (absent, needed) = self.absent_voters();
        let voters = self.protocol.state().voters().voting().len();
        let missing = needed.saturating_sub(voters - absent.len());
        if missing == 0 {
            return (!self.protocol.is_resting()).then(|| stalled.to_owned());
        }
        if let Some(cut) = self.cut() {
            return Some(format!(
                "{cut}. If the run has ended meanwhile, start a neighbor with --stay"
            ));
        }
        let name = |id: &NodeId| match self.presence.away_for(id) {
            Some(away) => {
                format!("{} (away for {})", self.names.label(id), span(away.as_secs_f64()))
            }
            None => self.names.label(id),
        };
        let names: Vec<String> = absent.iter().map(name).collect();
        let mut text = match (voters, missing == names.len()) {
            (1, _) => {
                format!(
                    "{}, the only member that votes on which updates count, must return",
                    names.join(", ")
                )
            }
            (_, true) => format!("{} must return", names.join(" and ")),
            (_, false) => format!("{missing} of these voters must return: {}", names.join(", ")),
        };
        if self.peers.links.is_empty() {
            text += ". No node is reachable: check the network";
        }
        text += ". If the run has ended meanwhile, start a voter with --stay. If the voters are gone for good, ";
        text += match self.protocol.certified() {
            0 => "make a new run, as with `rumormill init --force`",
            _ => "`rumormill continue` begins a new run from this model",
        };
        Some(text)
    }
}

/// Time without a closed round after which people are told what the node waits for, if nobody is missing.
const USUAL_WAIT: Duration = Duration::from_secs(10);
