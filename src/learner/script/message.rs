//! The lines between a node and its script, once the run has begun. `node/docs/reference/program-protocols.md` describes them.

use serde::{Deserialize, Serialize};

use crate::sparse::progress::Progress;

/// What a node tells a script to do.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum Order {
    /// Where the script's weights stand in the run. This comes before all other orders.
    Start {
        /// The number of values in the file before the weights to begin with. `None` if the script keeps its own.
        offset: Option<usize>,
        /// The step of the run that these weights have reached.
        step: u64,
        /// How many of their steps the run lacks.
        backlog: u64,
        /// The step of the script's own loop that the run has got.
        counted: u64,
        /// Whether its first round keeps weights that are ahead of the run. Only a run with overlap can take their steps.
        may_lead: bool,
        /// This member's number, or the one that it is likely to get.
        member: u16,
        /// See [`Stream::frozen`].
        frozen: u32,
    },
    /// Take weights from the file, and take steps.
    Train {
        /// Their number.
        steps: u16,
        /// The steps of the run so far.
        step: u64,
        /// This member's number.
        member: u16,
        /// What protocol 3 adds.
        #[serde(flatten)]
        stream: Option<Stream>,
    },
    /// The next round is late.
    Ahead {
        /// The most steps to take after the last cut.
        steps: u16,
        /// Whether the run stands still, so that the agreed model grows old.
        stands_still: bool,
        /// Whether a script that ends its loop waits for that round. Otherwise it goes on with its own weights.
        waits: bool,
        /// The most steps to take after the last cut, if `steps` has no room for that number.
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<u64>,
    },
    /// The agreed model is in the file.
    Read {
        /// The number of values before it.
        offset: usize,
        /// Whether the agreed model is far behind the script. Then the script evaluates and saves its own weights.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        is_stale: bool,
    },
    /// The script has ended its loop, and the agreed model is in the file. It may go on from there.
    Release {
        /// The number of values before it.
        offset: usize,
        /// The steps of the run.
        step: u64,
        /// Whether the other scripts get the same model.
        is_common: bool,
        /// Whether these are the script's own weights instead, because the run lacks many of its steps.
        is_own: bool,
        /// See [`Stream::frozen`].
        frozen: u32,
        /// See [`Stream::backlog`].
        backlog: u64,
        /// See [`Stream::evenness`].
        evenness: f32,
    },
    /// The run has ended for this script, and its last model is in the file.
    Finish {
        /// The number of values before it.
        offset: usize,
        /// The steps of the run.
        step: u64,
        /// As in [`Order::Release`].
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        is_own: bool,
        /// See [`Stream::frozen`].
        #[serde(skip_serializing_if = "is_zero")]
        frozen: u32,
        /// See [`Stream::backlog`].
        backlog: u64,
        /// See [`Stream::evenness`].
        evenness: f32,
        /// Whether the file has no model, and the script keeps the weights that it has.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        keeps: bool,
        /// Whether the script trains on alone with these. Otherwise its further steps are undone.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        goes_on: bool,
    },
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The parts of the file that a round of protocol 3 uses, each from its first value to its end, and how long the script trains on.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Stream {
    /// The values to merge into the weights now.
    pub merge: [usize; 2],
    /// Whether they are added. Otherwise they replace the weights.
    pub add: bool,
    /// The weights to write after the steps.
    pub cut: [usize; 2],
    /// The most steps to take after that.
    pub ahead: u16,
    /// The most steps from the last cut to the end of the run.
    pub left: u64,
    /// The number of parameters, from the first one on, that the run does not train yet.
    pub frozen: u32,
    /// Whether the script may say that its loop has ended, and get [`Order::Release`].
    pub releases: bool,
    /// The factor of its learning rate. It is below 1 after a rollback.
    pub rate: f64,
    /// Whether it drops its optimizer's state, which is that of weights that have diverged.
    pub reset: bool,
    /// The steps of its earlier cuts that the run still lacks.
    pub backlog: u64,
    /// Whether the merge takes steps out of its weights that the run has refused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
    /// The smallest [part](crate::sparse::update::Weight::part) with which a record has counted in
    /// the round that took the script's last cut. It is 1 if the members were alike. Otherwise
    /// their average may lack much of the script's steps.
    pub evenness: f32,
    /// Whether it orthogonalizes its steps.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub orthogonalize: bool,
}

/// How far a script is ([`Progress`]).
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub struct Stated {
    /// See [`Progress::phase`].
    pub phase: u64,
    /// See [`Progress::done`].
    pub done: u64,
    /// See [`Progress::left`].
    pub left: Option<u64>,
    /// See [`Progress::frozen`].
    pub frozen: u32,
}

impl From<Stated> for Progress {
    fn from(Stated { phase, done, left, frozen }: Stated) -> Progress {
        let (phase, done) =
            (phase.try_into().unwrap_or(u8::MAX), done.try_into().unwrap_or(u32::MAX));
        let left = left.and_then(|left| left.try_into().ok()).filter(|left| *left < u32::MAX);
        Progress { phase, done, left, frozen, has_exited: false }
    }
}

/// What a script has done in a round.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct Steps {
    /// The steps that it has taken.
    pub steps: u16,
    /// How long they took.
    pub seconds: Option<f64>,
    /// How long it has copied weights, in seconds.
    #[serde(default)]
    pub copying: f64,
    /// Its training loss.
    pub loss: Option<f64>,
    /// The training losses of its last steps, for the guard. Those that are not finite are `None`.
    #[serde(default)]
    pub losses: Vec<Option<f64>>,
    /// Its new losses on held-out rows, written like `losses`.
    #[serde(default)]
    pub held_out: Vec<Option<f64>>,
    /// Its first losses after a rollback, written like `losses`.
    #[serde(default)]
    pub restored: Vec<Option<f64>>,
    /// The losses of steps that have begun at the agreed model, written like `losses`.
    #[serde(default)]
    pub agreed: Vec<Option<f64>>,
    /// A hash of the seeds with which it has begun.
    #[serde(default)]
    pub seeds: u16,
    /// A hash of a minibatch.
    #[serde(default)]
    pub minibatch: u32,
    /// Whether it takes no more steps, and waits for the model of this round.
    #[serde(default)]
    pub last: bool,
    /// How far it is.
    pub progress: Option<Stated>,
    /// Whether its loop has ended. It has written all weights, and waits for [`Order::Release`].
    #[serde(default)]
    pub arrives: bool,
}
