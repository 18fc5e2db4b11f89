//! A script's process, with the timing of the Python package's `_member.py`: it obeys its node only between two steps.

use std::collections::VecDeque;

use rumormill::base::time::Time;
use rumormill::learner::script::{News, Order, ScriptEvent, ScriptLink, Stated, Steps, Stream};
use rumormill::sparse::own_loop::WeightFile;
use rumormill_supervisor::DEADLINES;
#[cfg(test)]
use rumormill_supervisor::ScriptPhase;

use super::backups::Backups;

/// What a node and its script share.
pub(crate) struct Pipe {
    pub(crate) file: Vec<f32>,
    orders: VecDeque<Order>,
    has_sent: bool,
    /// Whether the script has been sent its last model, so that it needs the node no more.
    pub(crate) has_finished: bool,
}

impl Pipe {
    /// For a model of this number of values.
    pub(crate) fn new(dim: usize) -> Pipe {
        Pipe {
            file: vec![0.0; 2 * dim],
            orders: VecDeque::new(),
            has_sent: false,
            has_finished: false,
        }
    }
}

impl WeightFile for Pipe {
    type Error = std::convert::Infallible;

    fn read(&mut self, at: usize, values: &mut [f32]) -> Result<(), Self::Error> {
        self.file.read(at, values)
    }

    fn write(&mut self, at: usize, values: &[f32]) -> Result<(), Self::Error> {
        self.file.write(at, values)
    }
}

impl ScriptLink for Pipe {
    fn can_overlap(&self) -> bool {
        true
    }

    fn send(&mut self, order: Order) {
        self.has_sent = true;
        self.has_finished |= matches!(order, Order::Finish { .. });
        self.orders.push_back(order);
    }

    fn tell(&mut self, news: News<Self::Error>) {
        assert!(!matches!(news, News::NotDue), "a simulated script keeps to the protocol");
    }
}

/// The user's part of a script.
pub(crate) trait TrainingLoop {
    /// Its weights and buffers.
    fn values(&mut self) -> &mut [f32];
    /// How long its next step takes, with an evaluation before it.
    fn next_step_time(&mut self) -> Time;
    /// Takes a step, which ends now.
    fn step(&mut self, now: Time);
    /// Its steps so far, and those that it has left, if it knows them.
    fn progress(&self) -> (u64, Option<u64>);
    /// Keeps its model, after the end of its loop.
    fn save(&mut self, now: Time);
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Doing {
    /// It has computed its first gradient, and waits for its first order.
    #[default]
    Starting,
    /// It is in a step, until this time.
    Step(Time),
    /// It merges and cuts what is due, and waits if it may take no step.
    Obeying,
    /// Its loop has ended. It cuts, and waits for a model.
    Arriving,
    /// It has saved its model, and waits for the run to get its steps. Without a supervisor, it does so until this time.
    Leaving(Option<Time>),
    Gone,
}

/// A script's steps since its last cut.
#[derive(Default)]
struct Round {
    /// The order to train, from its merge to its cut, and the number of such orders so far.
    order: Option<Stream>,
    number: u64,
    /// The steps, and their time. An earlier start of the script has taken the `untimed` ones.
    taken: u16,
    untimed: u16,
    stepping: Time,
    /// With an order, it cuts after `due` steps. Without one, it waits after `ahead` steps.
    due: u16,
    ahead: u16,
    /// The steps from the last cut to the end of the run, once the node has told them.
    left: Option<u64>,
    /// Whether the node can release it, and whether it has said not to wait for that.
    releases: bool,
    gives_up: bool,
    /// Whether the agreed model lacks the steps since the last order.
    is_stale: bool,
}

impl Round {
    fn has_steps_left(&self) -> bool {
        self.left.is_none_or(|left| u64::from(self.taken) < left)
    }
}

/// The part of a script that the package adds.
#[derive(Default)]
pub(crate) struct Process {
    doing: Doing,
    round: Round,
    /// Whether its first round keeps weights that are ahead of the run.
    may_lead: bool,
    /// Whether the node has released it, and whether the run has ended for it.
    has_last_model: bool,
    is_finished: bool,
    /// Whether a supervisor ends its waits.
    is_supervised: bool,
    pub(crate) backups: Backups,
    /// It does nothing before this time.
    pub(crate) paused_until: Time,
}

impl Process {
    /// When it goes on by itself.
    pub(crate) fn due(&self, now: Time) -> Option<Time> {
        match self.doing {
            Doing::Gone => None,
            _ if self.paused_until > now => Some(self.paused_until),
            Doing::Step(until) => Some(until),
            Doing::Leaving(until) => until,
            _ => None,
        }
    }

    /// Ends it without a word. Returns whether it was running.
    pub(crate) fn kill(&mut self) -> bool {
        std::mem::replace(&mut self.doing, Doing::Gone) != Doing::Gone
    }

    /// Runs until it says something, or has to wait.
    pub(crate) fn run(
        &mut self,
        script: &mut impl TrainingLoop,
        pipe: &mut Pipe,
        now: Time,
    ) -> Option<ScriptEvent> {
        while self.paused_until <= now {
            let has_ended = script.progress().1 == Some(0);
            let Round { order, taken, due, ahead, releases, gives_up, .. } = self.round;
            match self.doing {
                Doing::Gone => break,
                Doing::Step(until) if until > now => break,
                Doing::Step(_) => self.step(script, now),
                Doing::Leaving(until)
                    if self.is_finished || until.is_some_and(|until| until <= now) =>
                {
                    self.backups.at_end(script.values());
                    self.doing = Doing::Gone;
                    return Some(ScriptEvent::Left);
                }
                Doing::Starting | Doing::Obeying | Doing::Arriving if self.is_finished => {
                    self.leave(script, now)
                }
                Doing::Arriving if self.has_last_model => {
                    self.leave(script, now);
                    return Some(ScriptEvent::Exits);
                }
                Doing::Arriving | Doing::Leaving(_) if order.is_some() && !self.has_last_model => {
                    return Some(self.cut(script, pipe));
                }
                Doing::Arriving if gives_up => self.leave(script, now),
                Doing::Starting | Doing::Obeying if order.is_some() && taken >= due => {
                    return Some(self.cut(script, pipe));
                }
                _ if !pipe.orders.is_empty() => self.obey(script, pipe),
                Doing::Starting | Doing::Obeying if order.is_none() && taken >= ahead => break,
                Doing::Starting => self.doing = Doing::Step(now),
                Doing::Obeying if has_ended && releases => self.doing = Doing::Arriving,
                Doing::Obeying if has_ended => self.leave(script, now),
                Doing::Obeying => {
                    let time = script.next_step_time();
                    self.doing = Doing::Step(now + time);
                    self.round.stepping = self.round.stepping + time;
                }
                Doing::Arriving | Doing::Leaving(_) => break,
            }
        }
        None
    }

    fn step(&mut self, script: &mut impl TrainingLoop, now: Time) {
        script.step(now);
        self.round.taken = self.round.taken.saturating_add(1);
        let is_last = script.progress().1 == Some(0);
        self.backups.note_step(script.values(), is_last, now);
        let arrives = is_last && self.round.releases && self.round.has_steps_left();
        self.doing = if arrives { Doing::Arriving } else { Doing::Obeying };
    }

    fn leave(&mut self, script: &mut impl TrainingLoop, now: Time) {
        script.save(now);
        self.doing = Doing::Leaving((!self.is_supervised).then(|| now + DEADLINES.last_steps));
    }

    fn obey(&mut self, script: &mut impl TrainingLoop, pipe: &mut Pipe) {
        let Some(order) = pipe.orders.pop_front() else { return };
        let resumed_at = script.progress().0;
        let values = script.values();
        match order {
            Order::Start { offset, step, backlog, counted, may_lead, .. } => {
                if backlog == 0 {
                    self.backups.note_checkpoint(resumed_at.saturating_sub(counted));
                }
                if let Some(offset) = offset {
                    self.backups.before_replacing(values);
                    values.copy_from_slice(&pipe.file[offset..][..values.len()]);
                }
                if backlog > 0 || offset.is_some() {
                    self.may_lead = may_lead;
                    self.backups.note_start(step, backlog);
                }
            }
            Order::Train { steps, step, stream: Some(stream), .. } if !self.has_last_model => {
                self.merge(steps, step, stream, values, &pipe.file);
            }
            Order::Ahead { steps, stands_still, waits, limit } => {
                let round = &mut self.round;
                round.ahead = steps;
                round.is_stale = stands_still;
                round.gives_up = !waits;
                if let Some(limit) = limit {
                    let left = round.left.map_or(limit, |left| left.min(limit));
                    round.left = Some(left);
                    round.ahead = u16::try_from(left).unwrap_or(u16::MAX);
                }
                if stands_still {
                    self.backups.note_standstill();
                }
            }
            Order::Finish { keeps: true, .. } => {
                self.has_last_model = true;
                self.is_finished = true;
            }
            Order::Release { offset, step, is_own, backlog, evenness, .. }
            | Order::Finish { offset, step, is_own, backlog, evenness, .. } => {
                if self.round.number > 0 {
                    self.backups.note_order(step, backlog + u64::from(self.round.taken), None);
                }
                if !is_own {
                    self.backups.before_replacing(values);
                    self.backups.before_merging(values, evenness);
                }
                values.copy_from_slice(&pipe.file[offset..][..values.len()]);
                self.has_last_model = true;
                self.is_finished = matches!(order, Order::Finish { .. });
            }
            Order::Train { .. } | Order::Read { .. } => {}
        }
    }

    /// Begins a round of these `steps`, while the run is at `step`.
    fn merge(&mut self, steps: u16, step: u64, order: Stream, values: &mut [f32], file: &[f32]) {
        let round = &mut self.round;
        let lead = self.backups.step.saturating_sub(step);
        let leads = std::mem::take(&mut self.may_lead) && lead > 0;
        let replaces = !order.add && !leads;
        if leads {
            let lead = u16::try_from(lead).unwrap_or(u16::MAX);
            round.untimed = lead.saturating_sub(round.taken);
            round.taken = lead;
        } else if replaces && round.is_stale {
            round.taken = 0;
            round.stepping = Time::ZERO;
        }
        let due = steps.saturating_add(if order.add { 0 } else { round.taken });
        *round = Round {
            order: Some(order),
            number: round.number + 1,
            due: order.left.min(due.into()) as u16,
            left: Some(order.left),
            releases: order.releases,
            gives_up: false,
            is_stale: false,
            ..*round
        };
        let usual = u64::from(steps) + 2 * u64::from(order.ahead);
        if order.drops || (replaces && (round.number == 1 || !order.reset)) {
            self.backups.before_replacing(values);
        }
        if !order.reset {
            self.backups.before_merging(values, order.evenness);
        }
        let unsent = order.backlog + if replaces { 0 } else { u64::from(round.taken) };
        self.backups.note_order(step, unsent, Some(usual));
        if !leads {
            for at in order.merge[0]..order.merge[1] {
                values[at] = if order.add { values[at] + file[at] } else { file[at] };
            }
        }
    }

    /// Writes the round's fragment, or at its end all weights.
    fn cut(&mut self, script: &mut impl TrainingLoop, pipe: &mut Pipe) -> ScriptEvent {
        let round = &mut self.round;
        let order = round.order.take().expect("only an order lets it cut");
        let arrives = self.doing == Doing::Arriving;
        let last = matches!(self.doing, Doing::Leaving(_));
        let [first, end] = if arrives || last { [0, script.values().len()] } else { order.cut };
        pipe.file[first..end].copy_from_slice(&script.values()[first..end]);
        let steps = std::mem::take(&mut round.taken);
        let run_left = round.left.unwrap_or(0).saturating_sub(steps.into());
        round.left = Some(run_left);
        round.ahead = run_left.min(order.ahead.into()) as u16;
        let mut seconds = std::mem::take(&mut round.stepping).as_secs_f64();
        if let untimed @ 1.. = std::mem::take(&mut round.untimed) {
            // The first step has begun before the run.
            let timed = steps.saturating_sub(untimed.saturating_add(1)).max(1);
            seconds *= f64::from(steps.max(2) - 1) / f64::from(timed);
        }
        let (done, left) = script.progress();
        // A loop has no step left only when the member has arrived.
        let left = left.map(|left| left.max((!arrives).into()));
        ScriptEvent::Trained(Steps {
            steps,
            seconds: Some(seconds),
            progress: Some(Stated { phase: 0, done, left, frozen: 0 }),
            arrives,
            last,
            ..Steps::default()
        })
    }
}

/// What a command needs of its script.
#[cfg(test)]
impl Process {
    /// A script that a command has started.
    pub(crate) fn supervised(backups: Backups) -> Process {
        Process { is_supervised: true, backups, ..Process::default() }
    }

    /// What it tells its node that it is blocked for.
    pub(crate) fn phase(&self, pipe: &Pipe) -> ScriptPhase {
        match self.doing {
            _ if pipe.has_finished => ScriptPhase::None,
            Doing::Gone => ScriptPhase::None,
            Doing::Starting if !pipe.has_sent => ScriptPhase::Starting,
            Doing::Step(_) => ScriptPhase::Training,
            Doing::Leaving(_) => ScriptPhase::Exiting,
            _ if self.round.has_steps_left() => ScriptPhase::AwaitsRound,
            _ => ScriptPhase::AwaitsEnd,
        }
    }

    /// Whether it has ended.
    pub(crate) fn is_gone(&self) -> bool {
        self.doing == Doing::Gone
    }
}
