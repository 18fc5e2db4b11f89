//! When a node of the subspace method measures, and how long a round of local steps waits.

use crate::base::clock::PoissonClock;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::method::Context;
use crate::protocol::neighbors::Neighbors;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::pacer::{
    HalfRound, Pacer, Place, RoundWait, Turn,
};
use crate::subspace::job::Assignment;
use crate::subspace::pace;
use crate::subspace::projected_gradient::Gradient;

/// Number of slots that a probing node measures at one state. One loss at the state itself serves them all.
const PIECE: usize = 8;

/// The part of a round in which members take local steps. The rest is for exchanges.
const STEPPING: f64 = 0.75;

/// The grace time, as a part of the time between the ends of rounds.
const GRACE: f64 = 0.125;

/// Of two members, each has half of the quotas by itself. Its grace time lasts at least this number of round trips. Members that
/// train on without each other's records drift apart, and the late corrections make the model oscillate.
const PAIR_ROUND_TRIPS: f64 = 2.0;

/// Measures a round in pieces, each of which waits for the gradient clock.
pub(in crate::protocol) struct Pieces {
    /// The slots that a probing node fills in a round, if its assignment is long enough.
    probes: usize,
    /// The slots that it measures at one state.
    piece: usize,
    /// Mean time of a piece, in seconds.
    piece_s: Option<f64>,
    clock: PoissonClock,
}

impl Pieces {
    pub(crate) fn new(run: &Run, probes: usize, piece: usize) -> Pieces {
        Pieces { probes, piece, piece_s: None, clock: PoissonClock::new(&run.config.clock_seed, 0) }
    }

    pub(crate) fn usual_len(&self, settings: &HeightSettings) -> usize {
        settings.projected().assignment_len.min(self.probes)
    }

    /// The length of the next piece, if `left` slots are still to be filled.
    pub(crate) fn next(&self, run: &Run, left: usize) -> usize {
        match run.config.gradient {
            Gradient::Backprop => left,
            Gradient::Probe => self.piece.min(left),
        }
    }

    /// Notes a piece. Returns when the clock allows the next one.
    pub(crate) fn note(&mut self, run: &Run, began: Time, now: Time) -> Option<Time> {
        let took = now.since(began).as_secs_f64();
        self.piece_s = Some(self.piece_s.map_or(took, |mean| mean + (took - mean) / 16.0));
        Some(now + self.clock.wait(run.config.clock.rate(took)?))
    }

    /// The number of pieces in which this node usually measures a round.
    fn per_round(&self, run: &Run) -> usize {
        self.probes.div_ceil(self.next(run, self.probes))
    }

    pub(crate) fn round_s(&self, run: &Run) -> Option<f64> {
        Some(self.piece_s? * self.per_round(run) as f64)
    }

    pub(crate) fn paced_round_s(&self, run: &Run) -> f64 {
        let rate = self.piece_s.and_then(|piece_s| run.config.clock.rate(piece_s));
        let waits_s = rate.map_or(0.0, |rate| (self.per_round(run) - 1) as f64 / rate);
        self.round_s(run).unwrap_or(0.0) + waits_s
    }
}

pub(in crate::protocol) struct SubspacePacer {
    pieces: Pieces,
    /// `None` with single steps.
    paths: Option<PathTimes>,
}

/// The times of a node that may take local steps.
#[derive(Default)]
struct PathTimes {
    /// Mean time of a local step, and from the end of a path to the end of its round, in seconds.
    step_s: Option<f64>,
    exchange_s: Option<f64>,
    /// The round in which this node has ended its path, and when.
    ended: Option<(u64, Time)>,
}

/// Moves a mean towards a new value. It follows within a few rounds.
fn follow(mean: &mut Option<f64>, value: f64) {
    *mean = Some(mean.map_or(value, |mean| mean + (value - mean) / 4.0));
}

impl SubspacePacer {
    pub(crate) fn new(run: &Run) -> SubspacePacer {
        let manifest = &run.rules.manifest;
        SubspacePacer {
            pieces: Pieces::new(run, manifest.probes(), PIECE * manifest.probe_factor()),
            paths: manifest.has_local_steps().then(PathTimes::default),
        }
    }

    /// Whether the usual member still takes local steps in the oldest open round. Meanwhile, a
    /// probing node fills more slots.
    fn others_take_steps(&self, place: Place, now: Time) -> bool {
        let passed = now.since(place.closed_at).as_secs_f64();
        self.paths.is_some()
            && place.round == place.closed
            && place.pace_s.is_some_and(|pace_s| passed < STEPPING * pace_s)
    }
}

impl Pacer for SubspacePacer {
    fn usual_len(&self, _: &Run, settings: &HeightSettings) -> usize {
        self.pieces.usual_len(settings)
    }

    fn slots_to_fill(&self, Turn { held, settings, place, now, .. }: Turn<'_>) -> usize {
        let config = &held.run.config;
        let fills_more = !config.measures_whole_records && self.others_take_steps(place, now);
        if config.gradient == Gradient::Backprop || fills_more {
            settings.projected().assignment_len
        } else {
            self.pieces.usual_len(settings)
        }
    }

    fn next_piece(&mut self, turn: Turn<'_>, left: usize, _: bool) -> Result<usize, Time> {
        Ok(self.pieces.next(turn.held.run, left))
    }

    fn note_piece(
        &mut self,
        run: &Run,
        assignment: &Assignment,
        is_own: bool,
        began: Time,
        now: Time,
    ) -> Option<Time> {
        if is_own && let Some((times, path)) = self.paths.as_mut().zip(assignment.path) {
            follow(&mut times.step_s, now.since(began).as_secs_f64() / f64::from(path.steps));
            times.ended = Some((assignment.round.0, now));
        }
        self.pieces.note(run, began, now)
    }

    fn round_s(&self, run: &Run) -> Option<f64> {
        self.pieces.round_s(run)
    }

    fn paced_round_s(&self, run: &Run) -> f64 {
        self.pieces.paced_round_s(run)
    }

    fn report(&self, _: &HeightSettings, _: &Neighbors, has_records: bool) -> Vec<u8> {
        match &self.paths {
            Some(times) if has_records => [times.step_s, times.exchange_s].map(pace::encode).into(),
            Some(_) => vec![0; pace::REPORT_LEN],
            None => Vec::new(),
        }
    }

    /// A round of local steps waits for nearly all quotas, but only for a *grace time*.
    fn round_wait(
        &self,
        node: Context<'_>,
        place: Place,
        round: HalfRound<'_>,
        now: Time,
    ) -> RoundWait {
        if self.paths.is_none() || round.has_nearly_all {
            return RoundWait::Over;
        }
        RoundWait::Until(round.waits_until.unwrap_or_else(|| {
            let round_trips = if (round.is_of_a_pair)() { PAIR_ROUND_TRIPS } else { 0.0 };
            let least_s = round_trips * node.neighbors.round_trip_s();
            now + Time::from_secs_f64(least_s.max(GRACE * place.pace_s.unwrap_or(0.0)))
        }))
    }

    fn round_ended(&mut self, round: u64, now: Time) {
        if let Some(times) = &mut self.paths
            && let Some((_, ended)) = times.ended.take_if(|(ended_round, _)| *ended_round == round)
        {
            follow(&mut times.exchange_s, now.since(ended).as_secs_f64());
        }
    }
}
