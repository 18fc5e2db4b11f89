//! What a neighbor is told of who is present, while the run waits for its founders. That may take days.

use std::collections::BTreeMap;

use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::consensus::genesis::Presence;

/// After news, this many frames follow at the rate of the edge. Each asks for the founders, too.
const REPEATS: u32 = 32;

/// After that, a frame is sent once in this time.
const PAUSE: Time = Time::from_millis(3_000);

/// A node's presence is told again after this time. It counts for 20 s after it was last heard.
const RENEWAL: Time = Time::from_millis(6_000);

/// What one neighbor was told last.
#[derive(Default)]
pub(super) struct Announcing {
    /// When it was told of each node.
    told: BTreeMap<NodeId, Time>,
    repeats: u32,
    due: Time,
    has_slowed: bool,
}

impl Announcing {
    /// Those of the `present` nodes that the neighbor is told, when the clock of the edge has fired.
    /// `None` if no frame is due.
    pub(super) fn news(
        &mut self,
        mut present: Vec<Presence>,
        pause_min: Time,
        now: Time,
    ) -> Option<Vec<Presence>> {
        if present.iter().any(|node| !self.told.contains_key(&node.id)) {
            self.repeats = 0;
        }
        if self.repeats > 0 && now < self.due {
            self.has_slowed = true;
            return None;
        }
        self.repeats = self.repeats.saturating_add(1);
        self.due = now + if self.repeats < REPEATS { pause_min } else { PAUSE };
        self.told.retain(|_, told| now.since(*told) < RENEWAL);
        present.retain(|node| !self.told.contains_key(&node.id));
        self.told.extend(present.iter().map(|node| (node.id, now)));
        Some(present)
    }

    /// Forgets the list, once the run has started. Returns whether the two nodes had slowed down. The neighbor would
    /// then ask for the founders only after a pause.
    pub(super) fn end(&mut self) -> bool {
        std::mem::take(self).has_slowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::keys::{Keys, Signature};

    fn present(count: u64) -> Vec<Presence> {
        let presence = |node| Presence {
            id: Keys::simulated(node).id(),
            beat: 0,
            signature: Signature([0; 64]),
        };
        (0..count).map(presence).collect()
    }

    /// The length of each frame, if the edge's clock fires ten times a second.
    fn frames(announcing: &mut Announcing, seconds: u64, pause_min: Time) -> Vec<usize> {
        let ticks = (0..10 * seconds).map(|tick| Time::from_millis(100 * tick));
        let frames = ticks.filter_map(|now| announcing.news(present(2), pause_min, now));
        frames.map(|news| news.len()).collect()
    }

    #[test]
    fn a_known_node_is_told_rarely_and_a_new_one_at_once() {
        let mut announcing = Announcing::default();
        let minute = frames(&mut announcing, 60, Time::ZERO);
        assert_eq!(minute.len(), 32 + 18);
        assert_eq!(minute.iter().sum::<usize>(), 2 * 10);
        let now = Time::from_millis(60_000);
        assert_eq!(announcing.news(present(2), Time::ZERO, now), None);
        assert_eq!(announcing.news(present(3), Time::ZERO, now), Some(present(3).split_off(2)));
        assert!(announcing.end() && !announcing.end(), "the founders are told once");
        assert_eq!(frames(&mut announcing, 3, Time::from_millis(1_000)), [2, 0, 0]);
    }
}
