//! Requests to a running node, and its answers.

use libp2p::Multiaddr;
use rumormill::base::id::Origin;
use rumormill::fault::Fault;
use rumormill::protocol::RunState;
use rumormill_supervisor::{ScriptOrder, Standing, Stop};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::amount::Bytes;
use crate::daemon::report::defense::Defense;
use crate::daemon::report::members::Contribution;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::view::{RunView, StepCount};
use crate::daemon::report::waiting::WaitLine;
use crate::net::LinkStatus;

/// What other tasks wait for. It is cheap, and stays readable while the node ends.
#[derive(Clone, Debug, Default)]
pub struct ProgressUpdate {
    /// Rounds closed.
    pub round: u64,

    /// Projected gradients measured.
    pub slots: u64,
    /// The addresses at which others reach it, the best first.
    pub addresses: Vec<Multiaddr>,

    /// The digest chain, once every round is certified.
    pub finished: Option<String>,
    /// How the node stands, once it runs.
    pub standing: Option<Standing>,
}

/// A handle to a running node.
#[derive(Clone)]
pub struct Handle {
    pub(crate) stop: mpsc::Sender<()>,
    pub(crate) commands: mpsc::Sender<Call>,
    /// The node's progress.
    pub progress: watch::Receiver<ProgressUpdate>,
}

impl Handle {
    /// Asks the node to stop.
    pub fn stop(&self) {
        // If the channel is full, an earlier request is still waiting.
        let _ = self.stop.try_send(());
    }

    /// Asks the node to stop for this reason. After `--timeout`, it says what was missing.
    pub(crate) fn stop_for(&self, reason: Stop) {
        let commands = self.commands.clone();
        match reason {
            Stop::Signal => self.stop(),
            Stop::TimeUp => drop(tokio::spawn(async move { commands.send(Call::TimeUp).await })),
        }
    }

    /// Passes on an order for the node's script. A node that has ended needs none.
    pub(crate) async fn order_script(&self, order: ScriptOrder) {
        let _ = self.commands.send(Call::Script(order)).await;
    }

    /// The run, as the node sees it; `None` if the node has ended.
    pub async fn status_report(&self) -> Option<StatusReport> {
        let (reply, status_report) = oneshot::channel();
        self.commands.send(Call::StatusReport(reply)).await.ok()?;
        status_report.await.ok()
    }

    /// Sends a request to the node; `None` if the node has ended.
    pub async fn ask(&self, request: Request) -> Option<Answer> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(Call::Ask(request, reply)).await.ok()?;
        answer.await.ok()
    }
}

/// A request to a running node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// Start to misbehave.
    FaultSet {
        /// The fault.
        fault: Fault,
    },
    /// Stop misbehaving.
    FaultClear,
    /// Report the node's status.
    Status,
    /// Report what the node knows about every member.
    Peers,
    /// Show the run: metrics history, members and links.
    View,
    /// Write a checkpoint into the data directory.
    Checkpoint,
    /// Stop, and keep the vote.
    Stop,
    /// Read the revocations in the data directory again.
    Revoke,
    /// Give up this node's vote for good, and stop.
    Leave {
        /// The member that gets the vote: its name, or the end of it.
        to: Option<String>,
    },
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "kebab-case")]
pub enum Answer {
    /// The request was carried out.
    Done,
    /// The request was refused.
    Refused {
        /// The reason.
        reason: String,
    },
    /// The node's status.
    Status(Box<Status>),
    /// The run, as the node sees it.
    View(Box<RunView>),
    /// The checkpoint is written.
    Checkpoint {
        /// Number of certified heights in it.
        height: u64,
        /// The first round that is not part of it.
        round: u64,
    },
    /// What the node knows about every member.
    Peers {
        /// One line per member, by roster position.
        members: Vec<MemberLine>,
    },
}

impl Answer {
    /// The answer, or the reason of a refusal as an error.
    pub(crate) fn accepted(self) -> anyhow::Result<Answer> {
        if let Answer::Refused { reason } = self { anyhow::bail!(reason) } else { Ok(self) }
    }
}

/// What a node knows about a member of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberLine {
    /// Its names, and what it has given.
    #[serde(flatten)]
    pub own: Contribution,
    /// Whether it is the node that tells this.
    #[serde(default)]
    pub is_here: bool,
    /// Whether it is a neighbor now.
    pub connected: bool,
    /// The weight of its records in the last rounds, relative to the mean over all members. It is zero
    /// while there is a `reason`.
    pub weight: Option<f64>,
    /// Why its records have no weight now, as the rest of a sentence after "because".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Mean trust in the rounds closed here, in [−1, 1]; `None` if the aggregation rule does not compare members.
    pub trust: Option<f64>,
    /// Correlation of its bytes with their repetitions by auditors; `None` while there are too few.
    pub audit_score: Option<f64>,
    /// Whether it is suspected after audits, which do not suffice to exclude it. Meanwhile, its records have no
    /// weight.
    pub suspected: bool,
    /// The first round in which its records do not count, if it is excluded.
    pub excluded_from_round: Option<u64>,
    /// Why it is excluded.
    pub cause: Option<Cause>,
}

/// Why a member is excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// Its bytes do not match what auditors measured for the same slots.
    Audits,
    /// It signed two statements that cannot both be honest.
    Equivocation,
}

rumormill::base::named!(Cause, "cause");

impl Cause {
    /// Why a member is excluded, if it is.
    pub(crate) fn of(state: &RunState, origin: Origin) -> Option<Cause> {
        if state.failed_audits().contains_key(&origin) {
            return Some(Cause::Audits);
        }
        state.excluded().contains_key(&origin).then_some(Cause::Equivocation)
    }

    /// The rest of a sentence after "because".
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Cause::Audits => "it is excluded for good, after audits have found false values",
            Cause::Equivocation => {
                "it is excluded for good, after it has signed contradicting messages"
            }
        }
    }
}

/// The status of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The run's identity.
    pub run: String,
    /// This node's libp2p name.
    pub node: String,
    /// Rounds closed.
    pub round: u64,
    /// Rounds of the run.
    pub rounds: u64,
    /// The steps of a member, if the run has scripts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub steps: Option<StepCount>,
    /// The last training loss of this node's script, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub training_loss: Option<f64>,
    /// Heights certified.
    pub certified: u64,
    /// Heights of the run.
    pub heights: u64,
    /// Projected gradients measured here.
    pub probes: u64,
    /// What was counted since the node was started.
    pub counts: rumormill::protocol::Stats,
    /// Members.
    pub members: usize,
    /// Members that decide which records count, by standing.
    pub voters: Vec<String>,
    /// Maximum number of these voters that may be faulty.
    pub tolerated: usize,
    /// The Byzantine members that the run withstands now.
    pub defense: Defense,
    /// The number of voters that can leave before the run waits for one of them. `None` if it waits already.
    pub spare_voters: Option<usize>,
    /// Nodes that have another history of the same run.
    pub differing: Vec<String>,
    /// libp2p names of the neighbors.
    pub peers: Vec<String>,
    /// The links to them.
    pub neighbors: Vec<LinkStatus>,
    /// Bytes that the node has sent in this calendar month, also before a restart.
    pub bytes_sent_this_month: u64,
    /// The day on which the node measures again, if its traffic of this month is used up.
    pub follows_until: Option<String>,
    /// Whether the node rests between two heights, to keep its limits.
    pub resting: bool,
    /// The addresses at which others reach this node, the best first.
    pub addresses: Vec<String>,
    /// What the node waits for, if it waits.
    pub stalled: Option<String>,
    /// What its command waits for, until when, and what follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<WaitLine>,
    /// Excluded members. Their records do not count.
    pub excluded: Vec<String>,
    /// The injected fault, if there is one.
    pub fault: Option<Fault>,
    /// How far the friends are that this node has invited to a run of scripts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub friends: Vec<crate::daemon::peers::friends::FriendLine>,
}

/// A request on its way to the node's loop, with the place for its answer.
pub(crate) enum Call {
    Ask(Request, oneshot::Sender<Answer>),
    StatusReport(oneshot::Sender<StatusReport>),
    Script(ScriptOrder),
    TimeUp,
}

impl Status {
    pub(crate) fn to_text(&self) -> String {
        let progress = match self.steps {
            Some(steps) => {
                let loss =
                    self.training_loss.map(|loss| format!(", loss {loss:.4}")).unwrap_or_default();
                format!("round     {}\ntraining  {steps}{loss}", self.round)
            }
            None => format!(
                "round     {} of {}\ncertified {} of {} heights",
                self.round, self.rounds, self.certified, self.heights
            ),
        };
        let mut text = format!(
            "run       {}\nnode      {}\n{progress}\nrecords   {} since this node started\nmembers   {}\npeers     {}\n",
            self.run,
            self.node,
            self.probes,
            self.members,
            self.peers.len()
        );
        for link in &self.neighbors {
            text += &format!(
                "          {}  {}, {}{} sent, {} received\n",
                link.node,
                if link.relayed { "relayed" } else { "direct" },
                link.round_trip_ms.map(|time| format!("{time:.1} ms, ")).unwrap_or_default(),
                Bytes(link.bytes_sent as f64),
                Bytes(link.bytes_received as f64)
            );
        }
        for (index, friend) in self.friends.iter().enumerate() {
            text +=
                &format!("{:<9} {}\n", if index == 0 { "friends" } else { "" }, friend.to_text());
        }
        text +=
            &format!("traffic   {} sent in this month\n", Bytes(self.bytes_sent_this_month as f64));
        if let Some(day) = &self.follows_until {
            text +=
                &format!("follows   until {day} (UTC), because --traffic-per-month is used up\n");
        }
        if self.resting {
            text += "rests     between two heights, to keep --writes-per-day\n";
        }
        for (index, address) in self.addresses.iter().enumerate() {
            text += &format!("{:<9} {address}\n", if index == 0 { "address" } else { "" });
        }
        let lies = match self.tolerated {
            0 => "no lying voter is tolerated".into(),
            most => format!("{most} of them may lie"),
        };
        let leaving = match self.spare_voters {
            None => String::new(),
            Some(0) if self.voters == [self.node.as_str()] => "; it decides alone".into(),
            Some(0) => "; if one more leaves, the run waits".into(),
            Some(more) => format!("; {more} more can leave before the run waits"),
        };
        text += &format!("voters    {} ({lies}{leaving})\n", self.voters.len());
        for voter in &self.voters {
            text += &format!("          {voter}\n");
        }
        text += &format!("defense   the run {}\n", self.defense);
        for node in &self.differing {
            text += &format!("DIFFERS   {node} has another history of this run\n");
        }
        if let Some(reason) = &self.stalled {
            text += &format!("waits     {reason}\n");
        }
        if let Some(wait) = &self.wait {
            text += &format!("command   {wait}\n");
        }
        for node in &self.excluded {
            text += &format!("excluded  {node}\n");
        }
        if let Some(fault) = &self.fault {
            text += &format!("fault     {fault}\n");
        }
        text
    }
}
