//! A script's process, with the timing of the Python package's `_member.py`: it obeys its node only between two steps.

use std::collections::VecDeque;

use rumormill::base::time::Time;
use rumormill::learner::script::{News, Order, ScriptEvent, ScriptLink, Stated, Steps, Stream};
use rumormill::sparse::own_loop::WeightFile;
use rumormill_supervisor::DEADLINES;

/// What a node and its script share.
pub(super) struct Pipe {
    pub(super) file: Vec<f32>,
    orders: VecDeque<Order>,
}

impl Pipe {
    /// For a model of this number of values.
    pub(super) fn new(dim: usize) -> Pipe {
        Pipe { file: vec![0.0; 2 * dim], orders: VecDeque::new() }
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
        self.orders.push_back(order);
    }

    fn tell(&mut self, news: News<Self::Error>) {
        assert!(!matches!(news, News::NotDue), "a simulated script keeps to the protocol");
    }
}

/// The user's part of a script.
pub(super) trait TrainingLoop {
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
    /// It has saved its model, and waits until this time for the run to get its steps.
    Leaving(Time),
    Gone,
}

/// The part of a script that the package adds.
#[derive(Default)]
pub(super) struct Process {
    doing: Doing,
    /// The order to train, from its merge to its cut.
    order: Option<Stream>,
    /// Its steps since the last cut, and their time.
    taken: u16,
    stepping: Time,
    /// With an order, it cuts after `due` steps. Without one, it waits after `ahead` steps.
    due: u16,
    ahead: u16,
    /// The steps from the last cut to the end of the run.
    left: u64,
    /// Whether the node can release it, and whether it has said not to wait for that.
    releases: bool,
    gives_up: bool,
    /// Whether the node has released it, and whether the run has ended for it.
    has_last_model: bool,
    is_finished: bool,
    /// It does nothing before this time.
    pub(super) paused_until: Time,
}

impl Process {
    /// When it goes on by itself.
    pub(super) fn due(&self, now: Time) -> Option<Time> {
        match self.doing {
            Doing::Gone => None,
            _ if self.paused_until > now => Some(self.paused_until),
            Doing::Step(until) | Doing::Leaving(until) => Some(until),
            _ => None,
        }
    }

    /// Ends it without a word. Returns whether it was running.
    pub(super) fn kill(&mut self) -> bool {
        std::mem::replace(&mut self.doing, Doing::Gone) != Doing::Gone
    }

    /// Runs until it says something, or has to wait.
    pub(super) fn run(
        &mut self,
        own: &mut impl TrainingLoop,
        pipe: &mut Pipe,
        now: Time,
    ) -> Option<ScriptEvent> {
        while self.paused_until <= now {
            let has_ended = own.progress().1 == Some(0);
            match self.doing {
                Doing::Gone => break,
                Doing::Step(until) if until > now => break,
                Doing::Step(_) => {
                    own.step(now);
                    self.taken = self.taken.saturating_add(1);
                    let arrives = own.progress().1 == Some(0) && self.releases;
                    self.doing = if arrives && u64::from(self.taken) < self.left {
                        Doing::Arriving
                    } else {
                        Doing::Obeying
                    };
                }
                Doing::Leaving(until) if self.is_finished || until <= now => {
                    self.doing = Doing::Gone;
                    return Some(ScriptEvent::Left);
                }
                Doing::Starting | Doing::Obeying | Doing::Arriving if self.is_finished => {
                    self.leave(own, now)
                }
                Doing::Arriving if self.has_last_model => {
                    self.leave(own, now);
                    return Some(ScriptEvent::Exits);
                }
                Doing::Arriving | Doing::Leaving(_)
                    if self.order.is_some() && !self.has_last_model =>
                {
                    return Some(self.cut(own, pipe));
                }
                Doing::Arriving if self.gives_up => self.leave(own, now),
                Doing::Starting | Doing::Obeying
                    if self.order.is_some() && self.taken >= self.due =>
                {
                    return Some(self.cut(own, pipe));
                }
                _ if !pipe.orders.is_empty() => self.obey(own, pipe),
                Doing::Starting | Doing::Obeying
                    if self.order.is_none() && self.taken >= self.ahead =>
                {
                    break;
                }
                Doing::Starting => self.doing = Doing::Step(now),
                Doing::Obeying if has_ended && self.releases => self.doing = Doing::Arriving,
                Doing::Obeying if has_ended => self.leave(own, now),
                Doing::Obeying => {
                    let time = own.next_step_time();
                    (self.doing, self.stepping) = (Doing::Step(now + time), self.stepping + time);
                }
                Doing::Arriving | Doing::Leaving(_) => break,
            }
        }
        None
    }

    fn leave(&mut self, own: &mut impl TrainingLoop, now: Time) {
        own.save(now);
        self.doing = Doing::Leaving(now + DEADLINES.last_steps);
    }

    fn obey(&mut self, own: &mut impl TrainingLoop, pipe: &mut Pipe) {
        match pipe.orders.pop_front() {
            Some(Order::Train { steps, stream: Some(order), .. }) if !self.has_last_model => {
                for at in order.merge[0]..order.merge[1] {
                    let value = &mut own.values()[at];
                    *value = if order.add { *value + pipe.file[at] } else { pipe.file[at] };
                }
                let due = steps.saturating_add(if order.add { 0 } else { self.taken });
                (self.due, self.left) = (order.left.min(due.into()) as u16, order.left);
                (self.order, self.releases, self.gives_up) = (Some(order), order.releases, false);
            }
            Some(Order::Ahead { steps, waits, .. }) => {
                (self.ahead, self.gives_up) = (steps, !waits)
            }
            Some(order @ (Order::Release { offset, .. } | Order::Finish { offset, .. })) => {
                let values = own.values();
                values.copy_from_slice(&pipe.file[offset..][..values.len()]);
                (self.has_last_model, self.is_finished) =
                    (true, matches!(order, Order::Finish { .. }));
            }
            _ => {}
        }
    }

    /// Writes the round's fragment, or at its end all weights.
    fn cut(&mut self, own: &mut impl TrainingLoop, pipe: &mut Pipe) -> ScriptEvent {
        let order = self.order.take().expect("only an order lets it cut");
        let (arrives, last) =
            (self.doing == Doing::Arriving, matches!(self.doing, Doing::Leaving(_)));
        let [first, end] = if arrives || last { [0, own.values().len()] } else { order.cut };
        pipe.file[first..end].copy_from_slice(&own.values()[first..end]);
        let (steps, (done, left)) = (std::mem::take(&mut self.taken), own.progress());
        self.left = self.left.saturating_sub(steps.into());
        self.ahead = self.left.min(order.ahead.into()) as u16;
        // A loop has no step left only when the member has arrived.
        let left = left.map(|left| left.max((!arrives).into()));
        ScriptEvent::Trained(Steps {
            steps,
            seconds: Some(std::mem::take(&mut self.stepping).as_secs_f64()),
            progress: Some(Stated { phase: 0, done, left, frozen: 0 }),
            arrives,
            last,
            ..Steps::default()
        })
    }
}
