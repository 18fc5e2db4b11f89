//! What a command waits for, until when, and what follows.

use std::fmt;

use rumormill_base::time::Time;

/// The wait of a command. The log, `status` and the page show this value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// What it waits for.
    pub on: Awaited,
    /// When it stops waiting.
    pub until: Limit,
    /// What it does then.
    pub then: Then,
}

/// The end of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The supervisor ends the wait at this time since the command's start.
    At(Time),
    /// The job that runs ends the wait if its peer is silent for this long.
    Silence(Time),
    /// There is none. That is so only if the wait [is asked for](Awaited::is_asked_for).
    None,
}

/// The thing that a command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// Its own work on this machine, such as reading data.
    OwnWork,
    /// The node that invites.
    Inviter,
    /// The first members of a new run.
    Founders,
    /// The user's answer to a question.
    User,
    /// The installation of a project's packages.
    Packages,
    /// The first step of the user's script.
    FirstStep,
    /// The user's script, which runs its own code.
    Script,
    /// The creator's script, to begin the same training.
    Creator,
    /// Voters that are away.
    Voters,
    /// A round, although the voters are there.
    Round,
    /// The run, to take the last steps of a script that has ended.
    LastSteps,
    /// The end of a run in which the node serves without a script that could go on alone.
    RunEnd,
    /// Any progress of a run that injected faults or lossy links can stall.
    Progress,
    /// Members that come after the run's end.
    LateMembers,
    /// The voters, to agree that this node leaves. They take over its vote, if it has one.
    Handover,
    /// A member that was cut off shortly before the end, to come for the last model.
    CutOffMember,
    /// A member that is behind at the run's end, to fetch what it lacks.
    FetchingMember,
    /// The node, to write its model and stop.
    NodeStop,
    /// Scripts that are being ended.
    ScriptExit,
    /// The pause before a crashed script starts again.
    Restart,
    /// A new project from the creator.
    NewProject,
}

/// What follows when a wait has reached its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// The wait has no limit.
    Nothing,
    /// The command ends.
    End,
    /// The node gives up, and the run counts as stalled.
    Stalled,
    /// The script trains alone.
    TrainAlone,
    /// The script ends with its own weights.
    KeepWeights,
    /// The scripts are ended by stronger means.
    Force,
    /// The command starts again.
    StartAgain,
}

impl Wait {
    pub(crate) fn endless(on: Awaited) -> Wait {
        Wait { on, until: Limit::None, then: Then::Nothing }
    }

    pub(crate) fn until(on: Awaited, deadline: Time, then: Then) -> Wait {
        Wait { on, until: Limit::At(deadline), then }
    }

    /// The time at which the supervisor ends this wait, if it does.
    pub fn deadline(&self) -> Option<Time> {
        match self.until {
            Limit::At(deadline) => Some(deadline),
            Limit::Silence(_) | Limit::None => None,
        }
    }
}

impl Awaited {
    /// Whether the user has asked for this wait, so that it needs no limit.
    pub fn is_asked_for(self) -> bool {
        use Awaited::*;
        matches!(
            self,
            OwnWork | Founders | User | FirstStep | Script | RunEnd | LateMembers | NewProject
        )
    }

    /// The time after which the log names this wait. `None` if it is plain from other lines.
    pub(crate) fn told_after(self) -> Option<Time> {
        use Awaited::*;
        let seconds = match self {
            NewProject | Progress => 0,
            Creator | Voters | FetchingMember => 2,
            LastSteps | Handover | CutOffMember => 5,
            FirstStep | Round | NodeStop => 60,
            OwnWork | Inviter | Founders | User | Packages | Script | RunEnd | LateMembers
            | ScriptExit | Restart => return None,
        };
        Some(Time::from_millis(1_000 * seconds))
    }
}

/// The words follow "waiting for".
impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Awaited::OwnWork => "this machine to prepare the run",
            Awaited::Inviter => "the node that invites",
            Awaited::Founders => "the first members of the run",
            Awaited::User => "your answer",
            Awaited::Packages => "the installation of the project's packages",
            Awaited::FirstStep => "your script to call `step` of a PyTorch optimizer",
            Awaited::Script => "your script",
            Awaited::Creator => "the creator's script to begin the same training",
            Awaited::Voters => "the members that decide which updates count",
            Awaited::Round => "the next round",
            Awaited::LastSteps => "the run to take your script's last steps",
            Awaited::RunEnd => "the members to finish the run",
            Awaited::Progress => "the nodes to close a round or to agree on one",
            Awaited::LateMembers => "members that come late",
            Awaited::Handover => "the voters to agree that this node leaves",
            Awaited::CutOffMember => "a member that was cut off, to give it the final model",
            Awaited::FetchingMember => "a member that is still fetching the final model",
            Awaited::NodeStop => "the node to write its model and stop",
            Awaited::ScriptExit => "your script to exit",
            Awaited::Restart => "the next start of your script",
            Awaited::NewProject => "the run's creator to change the project",
        })
    }
}

/// The words follow "then".
impl fmt::Display for Then {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Then::Nothing => "nothing follows",
            Then::End => "the command ends",
            Then::Stalled => "the run ends as stalled",
            Then::TrainAlone => "your script goes on alone",
            Then::KeepWeights => "your script ends with its own weights",
            Then::Force => "it is ended by force",
            Then::StartAgain => "the command starts again",
        })
    }
}
