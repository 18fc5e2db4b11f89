//! What simulated nodes do for those that are behind: they name models, and answer requests for history.

use rumormill::base::id::{Height, NodeId, Round};
use rumormill::consensus::block::{ModelDigest, model_digest};
use rumormill::protocol::message::{Request, Response};
use rumormill::protocol::{Entry, Input, Snapshot};

use super::{Happening, Simulation, Skip, Trainer};

/// A constant instead of the model's hash in what voters sign. The simulation compares the models at the end.
const STATE_HASH: [u8; 32] = [0; 32];

impl<T: Trainer> Simulation<T> {
    /// Lets a node name the model after `certified` heights.
    pub(super) fn name_model(&mut self, node: usize, certified: Height) {
        let host = &mut self.nodes[node];
        let Some(protocol) = &mut host.protocol else { return };
        let first = certified.0.saturating_sub(protocol.rules().looked_back());
        let heights =
            self.history.range(first..certified.0).map(|(_, height)| height.block.clone());
        let Some(snapshot) =
            protocol.deciding().chain.snapshot(protocol.rules(), certified, heights.collect())
        else {
            return;
        };
        let Some(chain) = protocol.deciding().chain.digest_after(certified) else { return };
        let bytes = snapshot.encode();
        protocol.tell_model(certified, chain, model_digest(&bytes, &STATE_HASH));
        if let Some(first) = self.snapshots.get(&certified.0) {
            if *first != bytes {
                host.complaints.push(format!("the snapshot of height {} differs", certified.0));
            }
            return;
        }
        let round = certified.0 * u64::from(self.manifest.rounds_per_height);
        if let Some(taken_back) = protocol.take_back_from(Round(round)) {
            self.trainer.keep(certified, node, &taken_back);
            self.snapshots.insert(certified.0, bytes);
        }
    }

    /// Lets a node that has finished sign the run's result.
    pub(super) fn name_result(&mut self, node: usize) {
        let Some(protocol) = &self.nodes[node].protocol else { return };
        let certified = Height(protocol.certified());
        let bytes = Snapshot::of_end(protocol.state()).encode();
        let digest = model_digest(&bytes, &STATE_HASH);
        match self.snapshots.get(&certified.0) {
            Some(first) if *first != bytes => {
                self.nodes[node].complaints.push("the snapshot of the end differs".into());
            }
            Some(_) => {}
            None => {
                self.trainer.keep(certified, node, &[]);
                self.snapshots.insert(certified.0, bytes);
            }
        }
        self.handle(node, Input::Result(digest));
    }

    /// Restarts a node with another node's model, as the daemon does.
    pub(super) fn skip(&mut self, node: usize, skip: Skip) {
        let Skip { from, certified, model, handovers } = skip;
        match self.snapshot_of(node, from, certified, &model) {
            Some(snapshot) => {
                self.nodes[node].log = vec![Entry::Snapshot(Box::new(snapshot), handovers)];
                self.boot(node);
                for other in self.neighbors(node) {
                    if self.nodes[other].protocol.is_some() && self.links.carries(node, other) {
                        let id = self.nodes[other].keys.id();
                        self.handle(node, Input::Connected(id));
                    }
                }
            }
            None => self.handle(node, Input::SyncFailed { from }),
        }
    }

    /// Fetches the snapshot with which a node restarts.
    pub(super) fn snapshot_of(
        &mut self,
        node: usize,
        from: NodeId,
        certified: Height,
        model: &ModelDigest,
    ) -> Option<Snapshot> {
        let other = *self.index.get(&from)?;
        let protocol =
            self.nodes[other].protocol.as_ref().filter(|_| self.links.carries(node, other))?;
        protocol.is_started().then_some(())?;
        let bytes = self.snapshots.get(&certified.0)?.clone();
        let bytes = match &mut self.nodes[other].saboteur {
            Some(saboteur) => saboteur.checkpoint(bytes),
            None => bytes,
        };
        if model_digest(&bytes, &STATE_HASH) != *model {
            return None;
        }
        let snapshot = Snapshot::decode(&bytes).expect("voters have signed it");
        self.trainer.begin(node, certified).then_some(snapshot)
    }

    /// The first height whose history a node can send. It has no large records of the heights that it has skipped.
    pub(super) fn first_retained(&self, node: usize) -> u64 {
        let Some(protocol) = &self.nodes[node].protocol else { return 0 };
        let skipped =
            if self.manifest.sparse.is_some() { protocol.deciding().chain.built_on().0 } else { 0 };
        self.retained
            .map_or(0, |retained| protocol.certified().saturating_sub(retained))
            .max(skipped)
    }

    /// Answers a request from the other node's history. The daemon does this from its disk.
    pub(super) fn answer(&mut self, node: usize, to: NodeId, request: Request) {
        let Some(&other) = self.index.get(&to) else { return };
        let up = self.nodes[other].protocol.is_some();
        let link = self.links.between(node, other).clone();
        let lost = !up || !self.links.carries(node, other) || self.links.chance(link.loss);
        let response = (!lost).then(|| match request {
            Request::Manifest => Response::Manifest(Box::new(self.manifest.clone())),
            Request::Checkpoint { .. }
            | Request::Here { .. }
            | Request::Pass(_)
            | Request::Summary(_)
            | Request::Unfit(_)
            | Request::Names(_)
            | Request::Stage(_)
            | Request::Revoked(_)
            | Request::Upgrade
            | Request::Finished(_)
            | Request::Listing { .. }
            | Request::Project { .. }
            | Request::Addresses => Response::Nothing,
            Request::Founders => {
                Response::Founders(self.protocol(other).state().founding().cloned())
            }
            Request::Headers { from } => {
                Response::Headers(self.protocol(other).deciding().sync.headers(Height(from)))
            }
            Request::History { from } => {
                let certified = self.protocol(other).certified();
                let first = self.first_retained(other);
                if from < first {
                    return Response::HistoryFrom(first);
                }
                let held = self.history.range(from..certified.max(from));
                let heights = held.take(16).map(|(_, height)| height.clone()).collect();
                Response::of_heights(match &mut self.nodes[other].saboteur {
                    Some(saboteur) => saboteur.history(heights),
                    None => heights,
                })
            }
        });
        let due = self.now + self.links.stretched(link.round_trip());
        let input = Input::Response { from: to, response };
        self.agenda.push(due, Happening::Deliver { to: node, input });
    }
}
