//! What `rumormill status` shows.

use rumormill::fault::Fault;
use serde::{Deserialize, Serialize};

use crate::config::amount::Bytes;
use crate::daemon::report::defense::Defense;
use crate::daemon::report::steps::StepCount;
use crate::daemon::report::wait::WaitLine;
use crate::net::LinkStatus;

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
    /// The number of these voters that this node hears, directly or through others. It counts
    /// itself.
    pub voters_heard: usize,
    /// The number of voters that a decision needs.
    pub voters_needed: usize,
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
        if !self.voters.is_empty() {
            let Status { voters_heard, voters_needed, voters, .. } = self;
            text += &format!(
                "heard     {voters_heard} of {} voters; a decision needs {voters_needed}\n",
                voters.len()
            );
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
