//! How long a node of SPSA waits for members that are slow or far away.
//!
//! A member's speed should not decide whether its work counts, and no member may hold up the run. So
//! there are two waits, and both are bounded by this node's own time for a round:
//!
//! * A height stays open for records that are under way. The node works on the next height meanwhile.
//! * With private rows, a round also waits for each member. Otherwise, the fastest members would choose
//!   what the model learns.
//!
//! With private rows, that time is the one without a cache. A member with few rows soon has all their hidden states, and
//! is then a hundred times as fast as an equal machine with many rows.

use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::config::EDGE_RATE_MAX;
use crate::protocol::deciding::Deciding;
use crate::protocol::limits::{LAG_ROUNDS, OPEN_HEIGHTS};
use crate::protocol::method::Context;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::pacer::Place;
use crate::protocol::training::projected::records::weightless;
use crate::run::manifest::DataMode;
use crate::spsa::worker::Prober;

/// With private rows, a round lasts at most this many times as long as this node needs for it.
const SLOWDOWN_MAX: f64 = 3.0;

/// The longest round trip that counts, in seconds. It reaches any continent.
const DISTANCE_MAX_S: f64 = 0.4;

/// A height waits for this number of round trips. A distant member hears of a round late, its record travels
/// back, and an exchange may be under way when it is ready.
const ROUND_TRIPS: f64 = 3.0;

/// The first heights wait for this number of round trips, because new connections begin slowly. A distant member
/// that misses them needs many more to catch up.
const START_ROUND_TRIPS: f64 = 6.0;

/// For whom this node waits, and the times that bound its waits.
#[derive(Debug, Default)]
pub(in crate::protocol) struct Awaiting {
    /// The number of certified heights at which the members were listed.
    certified: Option<u64>,
    /// The members that work and have weight, in order. This node may be among them.
    members: Vec<Origin>,
    /// The seconds that this node needs for a round, once it has timed a record.
    pub round_s: Option<f64>,
    /// The round trip to the most distant neighbor among the members, in seconds.
    pub farthest_s: f64,
    /// Whether one of them is a neighbor whose round trip is not known yet.
    has_new_link: bool,
    /// The round trip of this node's usual link, in seconds.
    own_distance_s: f64,
}

impl Awaiting {
    /// How long a round may wait for members after the one before it has closed.
    pub(crate) fn round_wait(&self) -> Option<Time> {
        Some(Time::from_secs_f64(SLOWDOWN_MAX * self.round_s?))
    }

    /// How long a closed height waits for records. The next height hides this wait, and leaves some
    /// rounds for the decision.
    pub(crate) fn height_wait(&self, run: &Run, height: u64) -> Option<Time> {
        let rounds = u64::from(run.rules.manifest.rounds_per_height);
        let rounds = rounds.saturating_sub(LAG_ROUNDS).max(LAG_ROUNDS);
        let link_s = match height < OPEN_HEIGHTS {
            true if self.has_new_link => START_ROUND_TRIPS * DISTANCE_MAX_S,
            true => START_ROUND_TRIPS * self.farthest_s,
            false => ROUND_TRIPS * self.farthest_s,
        };
        Some(Time::from_secs_f64(rounds as f64 * self.round_s? + link_s))
    }

    /// The awaited members of a height.
    pub(crate) fn members<'a>(
        &'a self,
        deciding: &'a Deciding,
        height: u64,
    ) -> impl Iterator<Item = Origin> + 'a {
        let settings = deciding.settings(height);
        let is_member = move |origin: &Origin| {
            settings.is_some_and(|it| {
                deciding.state().has_member(*origin, it) && it.projected().is_sender(*origin)
            })
        };
        self.members.iter().copied().filter(is_member)
    }

    /// Lists the members that have worked lately or are about to. A neighbor that has fallen out of a
    /// fast run gets back in only if the run waits for it, so it is listed while it answers.
    fn list(&mut self, Context { run, deciding, neighbors, .. }: Context<'_>, now: Time) {
        let state = deciding.state();
        let open: Vec<_> = deciding.chain.open().filter_map(|it| deciding.settings(it)).collect();
        let Some(newest) = open.last() else { return };
        let has_worked = |origin: &Origin| state.has_worked_lately(*origin);
        let answering = neighbors.keeping_up(run, deciding.certified(), now);
        let mut members: Vec<Origin> =
            (0..newest.roster_len as u16).map(Origin).filter(has_worked).collect();
        members.extend(open.iter().flat_map(|settings| &settings.active));
        members.extend(answering.chain([&run.me]).filter_map(|id| deciding.origin(id)));
        members.sort_unstable();
        members.dedup();
        let weightless = weightless(state, newest);
        let rejected = state.last().map_or(&[][..], |last| &last.projected().defense.rejected);
        members.retain(|origin| !weightless.contains(origin) && !rejected.contains(origin));
        members.retain(|origin| open.iter().any(|it| it.projected().is_sender(*origin)));
        self.members = members;
        self.certified = Some(deciding.certified());
    }

    /// Follows the members and the times. This node waits `clock_wait_s` for its clock in a round.
    pub(crate) fn observe(
        &mut self,
        node: Context<'_>,
        prober: &Prober,
        clock_wait_s: f64,
        place: Place,
        now: Time,
    ) {
        let Context { run, deciding, neighbors, .. } = node;
        if self.certified != Some(deciding.certified()) {
            self.list(node, now);
        }
        let links = neighbors.link_times();
        // The rounds of a tiny model last as long as their exchanges.
        let exchange_s = links.mean_s + 1.0 / EDGE_RATE_MAX;
        let record_s = match run.rules.manifest.data_mode {
            DataMode::Private => prober.uncached_record_s(),
            DataMode::Public => prober.mean_record_s(),
        };
        let own_s = record_s.map(|record_s| record_s + clock_wait_s);
        // A follower times nothing, and neither does a member before its first turn.
        let is_untimed = run.follows || place.rests;
        let round_s = own_s.or(is_untimed.then_some(place.pace_s).flatten());
        self.round_s = round_s.map(|round_s| round_s.max(exchange_s));
        self.own_distance_s = links.shortest_s.min(DISTANCE_MAX_S);
        let is_awaited = |origin: Origin| self.members.binary_search(&origin).is_ok();
        let distances = neighbors.distances_s();
        let distances = distances.filter(|(id, _)| deciding.origin(id).is_some_and(is_awaited));
        let distances: Vec<_> = distances.map(|(_, distance_s)| distance_s).collect();
        self.has_new_link = distances.contains(&None);
        self.farthest_s = distances.into_iter().flatten().fold(0.0, f64::max).min(DISTANCE_MAX_S);
    }

    /// Whether the oldest open round lacks a record for which it may wait.
    ///
    /// A distant node gets rounds in bursts. It still measures in each of them, as long as it would need
    /// less than a round trip to catch up. So it waits for itself, also with public rows.
    pub(crate) fn awaits_record(
        &self,
        Context { run, deciding, .. }: Context<'_>,
        prober: &Prober,
        place: Place,
    ) -> bool {
        let manifest = &run.rules.manifest;
        let round = place.closed;
        let is_private = manifest.data_mode == DataMode::Private;
        let record_s = prober.mean_record_s();
        let mut lead = record_s.map_or(0, |record_s| (self.own_distance_s / record_s) as u64);
        if is_private {
            lead = lead.saturating_add(manifest.subspace.staleness.into());
        }
        if lead == 0 {
            return false;
        }
        let me = deciding.origin(&run.me);
        let mut is_lacking = false;
        let mut others = 0;
        let mut far_ahead = 0;
        for member in self.members(deciding, run.rules.height_of(round)) {
            if Some(member) == me {
                is_lacking |= place.is_on && own_next_round(run, deciding, place) <= round;
                continue;
            }
            let next = next_round(run, deciding, member);
            is_lacking |= is_private && next <= round;
            others += 1;
            far_ahead += usize::from(next > round.saturating_add(lead));
        }
        // If most members have stopped waiting, this node would only fall behind.
        is_lacking && 2 * far_ahead <= others
    }
}

/// The first round in which another member may still measure, by its segments of the open heights.
fn next_round(run: &Run, deciding: &Deciding, member: Origin) -> u64 {
    let in_height = |height: u64| {
        let segment = deciding.ledger(height)?.segment(member)?;
        let rounds = run.rules.rounds_of(height);
        let begun = rounds.start + segment.counts.len() as u64;
        Some(if segment.closed { rounds.end } else { begun.min(rounds.end) })
    };
    deciding.chain.open().rev().find_map(in_height).unwrap_or(0)
}

/// The first round in which this node may still measure.
pub(in crate::protocol) fn own_next_round(run: &Run, deciding: &Deciding, place: Place) -> u64 {
    let settings = deciding.settings(run.rules.height_of(place.round));
    let probes = settings.map_or(usize::MAX, |settings| settings.projected().assignment_len);
    place.round + u64::from(place.position >= probes && !place.is_probing)
}
