//! How often a neighbor is told who is present, while the run waits for its founders. That may take days.

use crate::base::id::NodeId;
use crate::base::time::Time;

/// A new list is sent this many times at the rate of the edge, because frames may be lost.
const REPEATS: u32 = 32;

/// After that, it is sent once in this time. A node counts as present for 20 s after it was last heard.
const PAUSE: Time = Time::from_millis(3_000);

/// What one neighbor was told last.
#[derive(Default)]
pub(super) struct Announcing {
    present: Vec<NodeId>,
    repeats: u32,
    due: Time,
    has_slowed: bool,
}

impl Announcing {
    /// Whether this list is to be sent now, when the clock of the edge has fired.
    pub(super) fn sends(&mut self, present: Vec<NodeId>, pause_min: Time, now: Time) -> bool {
        if present != self.present {
            (self.present, self.repeats) = (present, 0);
        }
        if self.repeats > 0 && now < self.due {
            self.has_slowed = true;
            return false;
        }
        self.repeats = self.repeats.saturating_add(1);
        self.due = now + if self.repeats < REPEATS { pause_min } else { PAUSE };
        true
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
    use crate::base::keys::Keys;

    #[test]
    fn an_old_list_is_sent_rarely_and_a_new_one_at_once() {
        let present = |count| (0..count).map(|node| Keys::simulated(node).id()).collect();
        let mut announcing = Announcing::default();
        let minute = (0..600).map(|tick| Time::from_millis(100 * tick));
        assert_eq!(
            minute.filter(|now| announcing.sends(present(2), Time::ZERO, *now)).count(),
            32 + 18
        );
        let now = Time::from_millis(60_000);
        assert!(
            !announcing.sends(present(2), Time::ZERO, now)
                && announcing.sends(present(3), Time::ZERO, now)
        );
        assert!(announcing.end() && !announcing.end(), "the founders are told once");
        let pause = Time::from_millis(1_000);
        let seconds = (0..30).map(|tick| Time::from_millis(100 * tick));
        assert_eq!(seconds.filter(|now| announcing.sends(present(2), pause, *now)).count(), 3);
    }
}
