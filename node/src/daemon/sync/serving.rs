//! The members that are fetching from this node. A finished node stays for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;

/// The bytes per second of the slowest line for which a finished node stays.
const RATE_MIN: f64 = 4_000.0;

/// The time in which a member asks for more, after an answer has reached it.
const NEXT_REQUEST: Duration = Duration::from_secs(10);

/// A finished node stays at most this long, so that no member can keep it.
const STAY_MAX: Duration = Duration::from_secs(600);

/// What this node has sent to members that are behind.
#[derive(Debug, Default)]
pub(crate) struct Serving {
    /// When its answers have reached each member, at the latest.
    arrivals: BTreeMap<NodeId, Instant>,
    /// When this node first asked whether it must stay.
    finished_at: Option<Instant>,
    /// When it last had to.
    needed_at: Option<Instant>,
}

impl Serving {
    /// Notes an answer of `len` bytes to a request for history or for a model.
    pub(crate) fn note(&mut self, protocol: &Protocol, to: NodeId, len: usize, now: Instant) {
        if protocol.state().roster().origin(&to).is_some() {
            self.add(to, len, now);
        }
    }

    fn add(&mut self, to: NodeId, len: usize, now: Instant) {
        self.arrivals.retain(|_, arrival| now < *arrival + NEXT_REQUEST);
        let queued = self.arrivals.get(&to).map_or(now, |arrival| now.max(*arrival));
        let arrival = queued + Duration::from_secs_f64(len as f64 / RATE_MIN);
        self.arrivals.insert(to, arrival.min(now + STAY_MAX));
    }

    /// For how long at most this node still stays. `None` unless it is finished, and a connected member
    /// that is not may still be fetching.
    pub(crate) fn time_left(&mut self, protocol: &Protocol, now: Instant) -> Option<Duration> {
        if !protocol.is_finished() {
            return None;
        }
        let behind =
            protocol.neighbors().greeted().filter(|(_, theirs)| *theirs < protocol.certified());
        let is_one_cut_off = protocol.neighbors().cut_off().next().is_some();
        self.time_left_for(behind.map(|(member, _)| member), is_one_cut_off, now)
    }

    fn time_left_for<'a>(
        &mut self,
        behind: impl Iterator<Item = &'a NodeId>,
        is_one_cut_off: bool,
        now: Instant,
    ) -> Option<Duration> {
        let limit = *self.finished_at.get_or_insert(now) + STAY_MAX;
        let mut arrivals = behind.filter_map(|member| self.arrivals.get(member));
        let is_needed = arrivals.any(|arrival| now < *arrival + NEXT_REQUEST);
        if is_needed {
            self.needed_at = Some(now);
        }
        // A member closes its connection to stop a download, and comes back for the result.
        let may_return = is_one_cut_off && self.needed_at.is_some_and(|at| now < at + NEXT_REQUEST);
        (now < limit && (is_needed || may_return)).then(|| limit - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_node_stays_while_an_answer_can_travel_and_never_beyond_its_limit() {
        let member = NodeId([1; 32]);
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut serving = Serving::default();
        let stays = |serving: &mut Serving, seconds: u64| {
            serving.time_left_for([member].iter(), false, at(seconds)).is_some()
        };
        assert!(!stays(&mut serving, 0));
        serving.add(member, 400_000, start);
        assert!(stays(&mut serving, 109) && !stays(&mut serving, 111));
        let mut without_it = |is_cut_off: bool, seconds: u64| {
            serving.time_left_for([].iter(), is_cut_off, at(seconds)).is_some()
        };
        assert!(without_it(true, 118) && !without_it(false, 118) && !without_it(true, 120));
        serving.add(member, 400_000, at(590));
        assert!(stays(&mut serving, 599) && !stays(&mut serving, 600));
    }
}
