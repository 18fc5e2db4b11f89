//! What a supervisor asks for.

use rumormill_base::time::Time;

use crate::event::Signal;
use crate::wait::{Awaited, Wait};

/// Something that the driver must do. None of these blocks it.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Start a job. At most one runs at a time.
    Run(Job),
    /// Start the scripts' processes, and answer with `ScriptsStarted` or `Failed`.
    StartScripts,
    /// Pass a signal on to all scripts.
    Forward(Signal),
    /// End the script of this number, or make it end.
    EndScript(usize, Means),
    /// Let the node give an order to its script.
    Order(ScriptOrder),
    /// Ask the node to stop.
    StopNode(Stop),
    /// Tell the user something.
    Say(Line),
    /// Replace this process with the same command.
    StartAgain {
        /// The number of crashes in a row, if the script has just crashed.
        crashes: Option<u32>,
        /// What is left of `--timeout`.
        time_left: Option<Time>,
    },
    /// End the process with this exit code, even if a job still runs.
    Exit(u8),
}

/// Work that blocks, so it has a thread of its own.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Job {
    /// Read or fetch the run, and install its project.
    Prepare,
    /// Wait until the scripts begin their next training, or end.
    OpenTraining,
    /// Make or find the run of that training.
    FindRun {
        /// How long a creator waits for the other members there.
        founders_wait: Time,
    },
    /// Tell the scripts to train alone, because the creator has not come within this time.
    TrainAlone(Time),
    /// Run the node to its end.
    RunNode,
    /// Tell the creator how this member has ended.
    Report(Outcome),
    /// Wait until the creator shares another project.
    AwaitChange,
}

/// How a command's scripts and node have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The exit code.
    pub code: u8,
    /// Whether that is the code of a script that has failed by itself.
    pub has_script_failed: bool,
    /// Whether the scripts have got a signal from the user or the system.
    pub was_signalled: bool,
}

/// The ways to end a script, from the mildest one on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Means {
    /// SIGTERM.
    Terminate,
    /// Its socket is closed. It runs on until it needs a node.
    HangUp,
    /// SIGKILL.
    Kill,
}

/// The orders with which a script stops waiting for its run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptOrder {
    /// Begin from the newest weights, without a round.
    StartAlone,
    /// Go on without the next round.
    GoOnAlone,
    /// Leave the run with your own weights.
    KeepWeights,
}

/// Why a node is to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The user or the system has asked for it.
    Signal,
    /// `--timeout` has passed.
    TimeUp,
}

/// What the user is told.
#[derive(Clone, Debug, PartialEq)]
pub enum Line {
    /// A job has failed.
    Error(String),
    /// This wait has lasted long enough to be noticed.
    Waiting(Wait),
    /// `--timeout` has passed during this wait.
    TimeUp(Awaited),
    /// The command gives up, because the limit of this wait has passed.
    Overdue(Awaited),
    /// The node stops after a signal.
    Stopping,
    /// The weights with which the scripts have ended.
    Farewell,
    /// A crashed script starts again.
    Restart {
        /// Its exit code.
        code: u8,
        /// The time until then.
        pause: Time,
    },
    /// A crashed script does not start again.
    GivenUp {
        /// Its exit code.
        code: u8,
        /// The number of its crashes in a row. `None` if the reason is the run's end.
        crashes: Option<u32>,
    },
    /// The command joins the creator's new run.
    Following,
}
