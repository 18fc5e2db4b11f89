//! When a node measures, and how long it waits for others. No other node depends on these choices.

use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::neighbors::Neighbors;
use crate::protocol::run::Run;
use crate::protocol::training::projected::records::Held;
use crate::spsa::keeping_up::Lateness;
use crate::subspace::job::Assignment;

/// How far this node is.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) struct Place {
    /// The round in which it measures next, and its position in the assignment.
    pub round: u64,
    pub position: usize,
    /// Whether it measures at all.
    pub is_on: bool,
    /// Whether a piece of its own record is under way.
    pub is_probing: bool,
    /// Whether it was outside the committee in the last height that it has looked at.
    pub rests: bool,
    /// The first round that is not closed, and when the one before it was.
    pub closed: u64,
    pub closed_at: Time,
    /// Mean time between the ends of rounds, in seconds.
    pub pace_s: Option<f64>,
}

/// A moment at which this node may begin a piece of its record.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct Turn<'a> {
    pub held: Held<'a>,
    pub settings: &'a HeightSettings,
    pub me: Origin,
    pub place: Place,
    pub now: Time,
}

/// The oldest open round, once half of its quotas are here.
pub(in crate::protocol) struct HalfRound<'a> {
    pub has_nearly_all: bool,
    /// Whether it waits for two members in all.
    pub is_of_a_pair: &'a dyn Fn() -> bool,
    /// The end of the wait that has begun for it.
    pub waits_until: Option<Time>,
}

/// How long a round waits for the rest of its records.
pub(in crate::protocol) enum RoundWait {
    Over,
    Until(Time),
    /// Only the patience time ends it.
    Unbounded,
}

/// An estimator's clocks and waits at one node.
pub(in crate::protocol) trait Pacer: Send + Sync {
    /// The number of slots that this node usually fills in a round, if it probes.
    fn usual_len(&self, run: &Run, settings: &HeightSettings) -> usize;

    /// The number of slots that it fills in its present round.
    fn slots_to_fill(&self, turn: Turn<'_>) -> usize {
        self.usual_len(turn.held.run, turn.settings)
    }

    /// The number of slots in its next piece of work, of which `left` are still to be filled. It
    /// only `abstains` from them if that is set.
    ///
    /// # Errors
    /// The time at which its clock allows the piece.
    fn next_piece(&mut self, turn: Turn<'_>, left: usize, abstains: bool) -> Result<usize, Time>;

    /// Notes a finished assignment, which `is_own` or an audit. Returns when the next piece of work
    /// may begin, unless that is at once.
    fn note_piece(
        &mut self,
        run: &Run,
        assignment: &Assignment,
        is_own: bool,
        began: Time,
        now: Time,
    ) -> Option<Time>;

    /// Seconds that this node needs for its part of a round.
    fn round_s(&self, run: &Run) -> Option<f64>;

    /// Seconds that it needs for a round with the waits for its clock. Patience follows from that.
    fn paced_round_s(&self, run: &Run) -> f64;

    /// The estimator's bytes of this node's report, in which it `has_records` or none.
    fn report(&self, _: &HeightSettings, _: &Neighbors, _has_records: bool) -> Vec<u8> {
        Vec::new()
    }

    /// Looks at the members and the links, before rounds are closed.
    fn observe(&mut self, _: Context<'_>, _: Place, _now: Time) {}

    /// How long a round waits that has half of its quotas.
    fn round_wait(&self, _: Context<'_>, _: Place, _: HalfRound<'_>, _now: Time) -> RoundWait {
        RoundWait::Over
    }

    /// Notes the end of a round, for which this node may have waited.
    fn round_ended(&mut self, _round: u64, _now: Time) {}

    /// Whether a closed height has all the records that it waits for. It `lags` if some later
    /// rounds are closed, too. `is_beyond` says whether a member will send no more.
    fn is_whole(
        &self,
        _: &Deciding,
        settings: &HeightSettings,
        lags: bool,
        is_beyond: &dyn Fn(&Origin) -> bool,
    ) -> bool {
        lags || settings.active.iter().all(is_beyond)
    }

    /// How long a closed height waits for those records, unless that is the usual patience.
    fn height_wait(&self, _: &Run, _height: u64) -> Option<Time> {
        None
    }

    /// The first round in which this node may still measure.
    fn next_round(&self, _: &Run, _: &Deciding, place: Place) -> u64 {
        place.round
    }

    /// Whether this node waits for the others' last records before it begins a round. `is_narrow`
    /// says whether its probes are.
    fn awaits_others(&mut self, _: Turn<'_>, _: &Neighbors, _is_narrow: &dyn Fn() -> bool) -> bool {
        false
    }

    /// When that wait ends.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Forgets a deadline that has passed.
    fn expire(&mut self, _now: Time) {}

    /// Whether this node skips a height, because its records would come too late.
    fn sits_out(&self, _: Context<'_>, _height: u64) -> bool {
        false
    }

    /// Whether it is so slow that the audits of a height would leave it no time for a record.
    fn skips_most_rounds(&self, _: Place) -> bool {
        false
    }

    /// Notes that its records of a height have counted.
    fn note_counted(&mut self) {}

    /// Notes that its probes have come too late. Returns why, if it begins to sit out.
    fn note_lost(&mut self, _: &Run, _certified: u64, _: Place) -> Option<Lateness> {
        None
    }

    /// Notes how long a row takes whose hidden state is in no cache.
    fn note_uncached_row(&mut self, _: Time) {}
}
