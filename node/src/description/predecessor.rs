//! The run from which a new one goes on.

use std::collections::BTreeSet;
use std::sync::Arc;

use rumormill::base::id::NodeId;
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::model::objective::Objective;
use rumormill::model::params::State;
use rumormill::run::successor::Past;

use crate::config::run_file::RunFile;

/// An earlier run, as far as its successor needs it.
#[derive(derive_more::Debug)]
pub struct Predecessor {
    /// Its manifest, and where its data are.
    pub(crate) file: RunFile,
    /// Its data, and how they are cut.
    #[debug(skip)]
    pub(crate) dataset: Arc<Dataset>,
    pub(crate) shards: Shards,
    /// What computes its losses, unless a script does.
    #[debug(skip)]
    pub(crate) objective: Option<Arc<dyn Objective>>,
    /// Its last certified model.
    #[debug(skip)]
    pub(crate) model: State,
    /// The number of certified heights in that model.
    pub(crate) height: u64,
    /// The training that the model has had.
    pub(crate) past: Past,
    /// The members whom the successor admits by their keys.
    pub(crate) members: Vec<NodeId>,
    /// The places in its graph whose hosts have no part in the successor.
    pub(crate) left_out: BTreeSet<usize>,
    /// The successor's key. If the predecessor has the same one, its tickets count, too.
    pub(crate) next_key: Option<NodeId>,
    /// The successor's steps per member, unless its description has a length.
    pub(crate) next_steps: u64,
}

impl Predecessor {
    /// Whether the successor has the same key, and so the same tickets.
    pub(crate) fn keeps_key(&self) -> bool {
        self.file.run.key == self.next_key
    }

    /// The number of hosts that are left of its graph, if it has one.
    pub(crate) fn hosts(&self) -> Option<u16> {
        let graph = self.file.run.graph.as_ref()?;
        Some((graph.names.len() - self.left_out.len()) as u16)
    }
}
