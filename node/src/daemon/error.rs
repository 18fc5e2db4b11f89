//! Why a node cannot start or go on.

use rumormill::run::manifest::ManifestError;

use crate::net::NetworkError;
use crate::storage::log::StoreError;
use crate::storage::resume::ResumeError;

/// Why a node could not start or go on.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// A value of the manifest is out of range.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// A socket cannot be opened.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The log cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node cannot be restored from its log.
    #[error(transparent)]
    Log(#[from] ResumeError),
    /// The run is an unfinished one of an earlier release.
    #[error(
        "this run is of an earlier release, so only its successor can train; `rumormill node` goes on there"
    )]
    EarlierRelease,
    /// The training rows cannot be cut into private shards.
    #[error("cannot cut the training rows into shards: {0}")]
    Shards(String),
    /// The trainer's thread has ended. For example, a GPU has run out of memory or has failed.
    #[error(
        "the model can no longer be evaluated: {0}; start the node again, and it continues from \
         the last certified height (with --device cpu, if the GPU has too little memory)"
    )]
    Compute(String),
    /// Another machine works with this node's key.
    #[error(
        "another machine works with a copy of this node's key and folder; keep one of them, and give the other \
         an empty folder with --data-dir"
    )]
    Twin,
    /// The run has started with another node in this one's place in its graph.
    #[error(
        "the name {0} is taken: the run has started with another node of that name, and only that node's data directory can take part as {0}"
    )]
    NameTaken(String),
    /// A user's attack has failed.
    #[error("{0}; this node has stopped, and goes on if it is started again")]
    Attack(String),
    /// The fault cannot be injected. The node behaves.
    #[error("cannot inject the fault: {0}")]
    Fault(String),
}

/// Why members have different histories, and what helps.
pub(crate) const TWO_HISTORIES: &str = "Most likely, the node that decides was restored from a backup, and has decided some heights again; \
     otherwise more voters were faulty than the run tolerates. On each member that differs from the node that decides, add --rejoin to \
     the node's command once";
