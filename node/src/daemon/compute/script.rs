//! Connects a [`ScriptLearner`] to a script's session and to the log, and measures how long the node works for it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rumormill::learner::script::{News, Order, ScriptEvent, ScriptLearner, ScriptLink};
use rumormill::sparse::job::{Job, Trained};
use rumormill::sparse::own_loop::{Unfit, WeightFile};
use tracing::{info, warn};

use crate::script::Session;
use crate::script::message::Said;

/// A session, as a learner uses it.
pub struct Link(pub Arc<Session>);

pub(super) struct TimedLearner {
    pub(super) learner: ScriptLearner<Link>,
    /// The time that the node has spent on the last update and on the open round.
    pub(super) busy: Duration,
}

impl TimedLearner {
    /// See [`ScriptLearner::train`].
    pub(super) fn train(&mut self, job: Job) -> Option<Trained> {
        let began = Instant::now();
        let trained = self.learner.train(job);
        self.busy += began.elapsed();
        trained
    }

    /// See [`ScriptLearner::handle`].
    pub(super) fn handle(&mut self, event: ScriptEvent) -> Option<(Job, Trained)> {
        let began = Instant::now();
        let (job, mut trained) = self.learner.handle(event)?;
        let busy = std::mem::take(&mut self.busy) + began.elapsed();
        trained.own_loop.iter_mut().for_each(|own| own.node_s = busy.as_secs_f64());
        Some((job, trained))
    }
}

/// What a line of a script means during the run.
pub fn event_of(said: Said) -> ScriptEvent {
    match said {
        Said::Trained(cut) => ScriptEvent::Trained(cut.steps),
        Said::Agreed => ScriptEvent::Looks,
        Said::Progress(stated) => ScriptEvent::GoesOn(stated.into()),
        Said::Exits => ScriptEvent::Exits,
        Said::Model(_) | Said::Opened | Said::Waits { .. } | Said::Farewell(_) => {
            ScriptEvent::NotDue
        }
    }
}

impl WeightFile for Link {
    type Error = io::Error;

    fn read(&mut self, at: usize, values: &mut [f32]) -> io::Result<()> {
        self.0.file().read(4 * at, bytemuck::cast_slice_mut(values))
    }

    fn write(&mut self, at: usize, values: &[f32]) -> io::Result<()> {
        self.0.file().write(4 * at, bytemuck::cast_slice(values))
    }
}

impl ScriptLink for Link {
    fn can_overlap(&self) -> bool {
        self.0.description.can_overlap()
    }

    fn can_go_on_alone(&self) -> bool {
        self.0.may_go_on_alone()
    }

    fn send(&mut self, order: Order) {
        self.0.send(order);
    }

    fn tell(&mut self, news: News<io::Error>) {
        match news {
            News::StandsStill { is_paused } => {
                let why = match is_paused {
                    true => "a faster member has ended its training loop",
                    false => "members or voters are away or pause",
                };
                info!("the run stands still, because {why}; your script trains on meanwhile");
            }
            News::StartsAlone => warn!(
                "your script trains alone, because the run does not start a round for it; its steps count when the other members are back"
            ),
            News::StartsAhead { steps, is_backup } => say!(
                "note: your script goes on from {}, with {steps} steps that the run does not have yet",
                if is_backup {
                    "the weights that it has saved when it trained alone"
                } else {
                    "its own checkpoint"
                }
            ),
            News::GoesOn => info!("the run goes on, and your script takes part again"),
            News::SendsRest(steps) => info!(
                "your script has ended before the run got its last {steps} steps, and has kept its own weights; the node sends these steps \
                 now; Ctrl-C ends that"
            ),
            News::LacksLength => warn!(
                "the length of your script's loop cannot be read, so members may end at different times, and the model may forget the \
                 data of the first to end; make the run with --max-steps N, where N is the steps of the longest script"
            ),
            News::NoDivergence => say!(
                "note: your script's loss is as high with the earlier model, so its task has changed, and it has not diverged; it goes \
                 on at its own learning rate"
            ),
            News::Conflict => say!(
                "warning: your script's loss stays far higher with the agreed model than with its own weights. That is usual if members \
                 have different classes. Otherwise it may do better alone; the likely causes are classes or tokens that members number \
                 differently, or inputs that they scale differently"
            ),
            News::Unfit(unfit, rounds) => warn_of(&unfit, rounds),
            News::Outgrown(Unfit { tensor, limit }) => {
                let problem = format!(
                    "{tensor:?} of your script keeps growing beyond ±{}, which a run cannot hold",
                    limit.unwrap_or(f32::MAX)
                );
                say!("warning: {problem}; your script goes on alone, and keeps its own result");
                self.0.outgrown.get_or_init(|| problem);
            }
            News::NotDue => self.0.fail(
                "your script has sent a line that the node does not expect now; see program-protocols.md in the manual"
                    .into(),
            ),
            News::Failed(error) => self.0.fail(format!(
                "cannot exchange weights with your script through a temporary file: {error}"
            )),
        }
    }
}

fn warn_of(Unfit { tensor, limit }: &Unfit, rounds: u64) {
    let (problem, remedy) = match limit {
        None => (
            "is not finite".into(),
            "lower the learning rate, and look for inputs that are not finite",
        ),
        Some(limit) => (
            format!("has grown beyond ±{limit}"),
            "lower the learning rate, or scale inputs and targets",
        ),
    };
    warn!(
        "{tensor:?} of your script {problem}, so its round is not sent ({rounds} so far), and it gets the agreed model back; {remedy}"
    );
}
