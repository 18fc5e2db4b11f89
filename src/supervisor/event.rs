//! What a supervisor is told.

use rumormill_base::time::Time;

/// Something that has happened to a command.
///
/// Each [`Job`](crate::Job) ends with one event: its own result, or [`Event::Failed`].
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// Time has passed.
    Wake,
    /// The user or the system wants the command to end.
    Signal(Signal),
    /// The preparation has reached another step.
    Reached(Step),
    /// The preparation is done.
    Prepared(Scripts),
    /// The preparation has found that there is nothing to train. This is the exit code.
    NothingToTrain(u8),
    /// The scripts' processes exist.
    ScriptsStarted,
    /// The scripts have begun a training, and wait for its run.
    TrainingBegan,
    /// A script has ended instead of beginning a training.
    NoTraining {
        /// The numbers of the scripts that still wait for a node.
        stuck: Vec<usize>,
    },
    /// The result of the search for a training's run.
    Found(Found),
    /// The node runs. This comes several times per second.
    Node(Standing),
    /// The node has ended.
    NodeEnded {
        /// Its exit code.
        code: u8,
        /// The numbers of the scripts that still wait for it.
        stuck: Vec<usize>,
    },
    /// A job has failed.
    Failed(Failure),
    /// The process of a script has ended.
    ScriptExited {
        /// The script's number on this machine, from 0.
        number: usize,
        /// Its exit code, as a shell reports it.
        code: u8,
    },
    /// The creator knows how this member has ended.
    Reported(Aftermath),
    /// The creator shares another project.
    ProjectChanged,
}

/// A request to end. Its value is the signal's number on Unix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// The terminal was closed.
    Hangup = 1,
    /// Ctrl-C.
    Interrupt = 2,
    /// The system or another program asks.
    Terminate = 15,
}

/// A step of the preparation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The command reads or writes its own files.
    Reading,
    /// It fetches the run or its project from the node that invites.
    Fetching,
    /// The creator waits for its founders, and has made no run yet.
    Founding,
    /// The run is of an earlier release, and its voters have not agreed on its successor yet.
    Upgrading,
    /// The user is asked whether to run the project.
    Asking,
    /// The project's packages are being installed.
    Installing,
}

/// The training scripts of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scripts {
    /// The node computes by itself, or only serves its run.
    None,
    /// The script has started this command, so the command cannot end or restart it.
    Parent,
    /// The command starts this number of scripts.
    Children(usize),
}

/// Whether a training has a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// It has one.
    Run,
    /// It has none, and its scripts were told to train alone.
    Alone,
    /// The creator's script has not begun this training yet.
    NotYet,
}

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// One sentence for the user.
    pub message: String,
    /// The exit code.
    pub code: u8,
    /// Whether the run goes on in a new one, which the same command would join.
    pub is_superseded: bool,
    /// The numbers of the scripts that still wait for a node.
    pub stuck: Vec<usize>,
}

/// How a running node stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Whether the run has not started, and its creator is this node or may still come.
    pub awaits_founders: bool,
    /// Whether enough voters are reachable to certify a round.
    pub has_voters: bool,
    /// Whether any other node is connected.
    pub has_neighbor: bool,
    /// The number of certified heights.
    pub certified: u64,
    /// The bytes that have arrived of a checkpoint which is being fetched.
    pub fetched: u64,
    /// Whether the node hands its vote over, and stops afterwards.
    pub is_leaving: bool,
    /// Whether it still waits for a member that was cut off, and lacks the last model.
    pub owes_model: bool,
    /// Whether the run has ended, and the node stays for late members.
    pub is_staying: bool,
    /// For how long at most a finished node still stays, if a member is fetching from it.
    pub serving_limit: Option<Time>,
    /// The time after which the node gives up, if it has such a limit and has made no progress for
    /// a while.
    pub stall_limit: Option<Time>,
    /// What its script does.
    pub script: ScriptPhase,
}

/// What a node's script does. Later phases are nearer to the script's end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScriptPhase {
    /// There is no script any more, or none that could go on without the run.
    #[default]
    None,
    /// It waits for its first order.
    Starting,
    /// It runs its own code.
    Training,
    /// It waits within a step, for the next round or for the last model of its loop.
    AwaitsRound,
    /// It has taken all steps of a run with `--max-steps`, and waits for the run's end.
    AwaitsEnd,
    /// It has ended, and waits until the run has its last steps.
    Exiting,
}

/// What may follow the end of a command's scripts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Aftermath {
    /// Whether the run has ended, so that a restart would train nothing.
    pub has_run_ended: bool,
    /// Whether the creator's project has failed here, and a user is there to accept a new one.
    pub awaits_change: bool,
}
