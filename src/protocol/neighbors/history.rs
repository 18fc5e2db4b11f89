//! Asking neighbors that are ahead for what this node lacks.

use super::state::Neighbors;
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::consensus::block::MODEL_EVERY;
use crate::protocol::config::CatchUp;
use crate::protocol::deciding::{Deciding, Followed};
use crate::protocol::message::Request;
use crate::protocol::output::{Event, Output};
use crate::protocol::run::Run;

impl Neighbors {
    /// Asks a neighbor that is ahead for certified history, or for the headers that lead to the newest model.
    pub(in crate::protocol) fn ask_history(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let own_height = deciding.certified();
        let Some(link) = self.all.get_mut(&peer).filter(|_| deciding.is_started()) else { return };
        let theirs = link.certified();
        let is_ahead = theirs > own_height
            && link.is_ahead_for_long(own_height, run.rules.shape.history_patience);
        if !is_ahead || link.difference().is_some() || deciding.sync.is_fetching() {
            return;
        }
        let is_far = theirs > own_height + MODEL_EVERY;
        let wants_headers = match run.config.catch_up {
            CatchUp::History => false,
            CatchUp::Checkpoint => true,
            CatchUp::Auto => is_far || link.lacks(own_height),
        };
        let wants_headers = wants_headers && !link.has_declined(now);
        if (link.lacks(own_height) && !wants_headers) || !link.ask(now) {
            return;
        }
        if theirs > own_height + 1 {
            let event = Event::CatchingUp { certified: own_height, target: theirs, from: peer };
            out.push(Output::Event(event));
        }
        let request = match wants_headers {
            true => Request::Headers { from: own_height },
            false => Request::History { from: own_height },
        };
        out.push(Output::Request { to: peer, request });
    }

    /// Whether a neighbor needs history to reach this number of certified heights.
    pub(in crate::protocol) fn is_one_behind(&self, certified: u64) -> bool {
        self.greeted().any(|(_, theirs)| theirs.saturating_add(2) < certified)
    }

    /// Notes that the neighbor has answered a request, or will not.
    pub(in crate::protocol) fn note_response(&mut self, from: &NodeId) {
        if let Some(link) = self.all.get_mut(from) {
            link.answered();
        }
    }

    /// Notes that the neighbor keeps the history only from this height on.
    pub(in crate::protocol) fn note_history_from(&mut self, from: &NodeId, first: u64) {
        if let Some(link) = self.all.get_mut(from) {
            link.note_history_from(first);
        }
    }

    /// Whether the neighbor does not keep the history from `certified` heights on.
    pub(in crate::protocol) fn lacks(&self, peer: &NodeId, certified: u64) -> bool {
        self.all.get(peer).is_some_and(|link| link.lacks(certified))
    }

    /// Asks for more headers, or notes that the neighbor has no model to begin with.
    pub(in crate::protocol) fn go_on_following(
        &mut self,
        from: NodeId,
        followed: &Followed,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let Some(link) = self.all.get_mut(&from) else { return };
        match followed {
            Followed::More(next) if link.ask(now) => {
                out.push(Output::Request { to: from, request: Request::Headers { from: *next } });
            }
            Followed::Model => {}
            Followed::More(_) | Followed::Nothing => link.decline(now),
        }
    }

    /// Notes that a model could not be fetched from this neighbor.
    pub(in crate::protocol) fn note_declined(&mut self, from: &NodeId, now: Time) {
        if let Some(link) = self.all.get_mut(from) {
            link.decline(now);
        }
    }
}
