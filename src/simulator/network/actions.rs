//! What a scenario does to the network: partitions, crashes, starts and copies.

use std::collections::BTreeSet;

use rumormill::base::time::Time;
use rumormill::protocol::{Input, Protocol};

use super::{ScriptCall, SimNode, Simulation, Trainer};

/// An action on the network at a given time.
#[derive(Clone, Debug)]
pub enum Action {
    /// Links between this group and the others carry nothing from now on.
    Partition(BTreeSet<usize>),
    /// The oldest partition ends.
    Heal,
    /// A node stops without warning. Its log survives, except for the last `lost_tail` entries.
    Crash {
        /// The node.
        node: usize,
        /// Number of entries lost at the end of its log. A node writes an entry before it sends anything that depends
        /// on it. So only a disk that reports writes too early loses any.
        lost_tail: usize,
    },
    /// A crashed or absent node starts.
    Start(usize),
    /// A node's training stands still, as during an evaluation. It still votes.
    Pause {
        /// The node.
        node: usize,
        /// For how long.
        length: Time,
    },
    /// A node stops measuring.
    StopMeasuring(usize),
    /// A node's folder is copied to another machine.
    Copy(usize),
    /// From now on, the other one of both folders is used. The node must be down.
    UseCopy(usize),
    /// A node gives up its vote for good and stops. With `gone` it starts again after that time.
    Leave {
        /// The node.
        node: usize,
        /// How long the node is away.
        gone: Option<Time>,
    },
    /// A node's script is killed, and the node withdraws. With `gone`, both start again after that time.
    KillScript {
        /// The node.
        node: usize,
        /// How long it is away.
        gone: Option<Time>,
    },
    /// A node that has withdrawn stops as soon as it may.
    Go {
        /// The node.
        node: usize,
        /// How long it is away.
        gone: Option<Time>,
        /// When it stops all the same.
        at_latest: Time,
    },
}

impl<T: Trainer> Simulation<T> {
    /// Carries out an action now.
    pub(crate) fn act(&mut self, action: Action) {
        match action {
            Action::Partition(group) => {
                for (a, b) in self.edges.clone() {
                    if group.contains(&a) != group.contains(&b) && self.links.carries(a, b) {
                        self.disconnect(a, b);
                    }
                }
                self.links.cuts.push(group);
            }
            Action::Heal => {
                if self.links.cuts.is_empty() {
                    return;
                }
                let cut = self.links.cuts.remove(0);
                for (a, b) in self.edges.clone() {
                    if cut.contains(&a) != cut.contains(&b) {
                        self.connect(a, b);
                    }
                }
            }
            Action::Crash { node, lost_tail } => {
                if self.nodes[node].protocol.take().is_some() {
                    let kept = self.nodes[node].log.len().saturating_sub(lost_tail);
                    self.nodes[node].log.truncate(kept);
                    let id = self.nodes[node].keys.id();
                    for other in self.neighbors(node) {
                        self.handle(other, Input::Disconnected(id));
                    }
                }
            }
            Action::Start(node) => self.start(node),
            Action::Pause { node, length } if self.manifest.has_scripts() => {
                self.call_script(node, ScriptCall::Pause(length))
            }
            Action::Pause { node, length } => {
                self.train_ahead(node);
                self.nodes[node].paused_until = self.now + length;
            }
            Action::StopMeasuring(node) => self.handle(node, Input::StopMeasuring),
            Action::Copy(node) => self.nodes[node].copied_log = self.nodes[node].log.clone(),
            Action::UseCopy(node) => {
                let SimNode { log, copied_log, .. } = &mut self.nodes[node];
                std::mem::swap(log, copied_log);
            }
            Action::Leave { node, gone } => {
                self.handle(node, Input::Leave(None));
                self.act(Action::Go { node, gone, at_latest: Time(u64::MAX) });
            }
            Action::KillScript { node, gone } => {
                self.nodes[node].gone = gone;
                self.call_script(node, ScriptCall::Kill);
            }
            Action::Go { node, gone, at_latest } => {
                if self.nodes[node].protocol.as_ref().is_none_or(Protocol::may_go)
                    || at_latest <= self.now
                {
                    self.plan(self.now, Action::Crash { node, lost_tail: 0 });
                    if let Some(gone) = gone {
                        self.plan(self.now + gone, Action::Start(node));
                    }
                } else {
                    self.plan(
                        self.now + Time::from_millis(100),
                        Action::Go { node, gone, at_latest },
                    );
                }
            }
        }
    }
}
