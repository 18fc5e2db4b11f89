//! Training scripts that keep their own loop, optimizer and data. `node/docs/reference/program-protocols.md` has what node and script say to each other.
//!
//! `process` starts the scripts of this machine. It gives them the Python `package` that hooks into
//! their optimizers, and all but the first a `mirror` of the working directory. A `shell` script
//! keeps the hooks. A `session` exchanges `message`s and weights with one script. A `sketch` stands
//! for a tensor that it does not train, and `columns` for its input features. A `tail` keeps its
//! last lines.

pub(crate) mod columns;
pub mod message;
pub(crate) mod mirror;
mod package;
pub(crate) mod process;
mod session;
mod shell;
pub(crate) mod sketch;
pub(crate) mod tail;

pub use message::Description;
pub use session::{Connection, Session};

/// Where a script runs that is not the user's own.
#[derive(Clone, Debug)]
pub(crate) struct Workplace {
    /// Its working directory.
    pub(crate) folder: std::path::PathBuf,
    /// The virtual environment of its Python, if it has one.
    pub(crate) environment: Option<std::path::PathBuf>,
    /// A folder for the front of its `PATH`.
    pub(crate) programs: Option<std::path::PathBuf>,
    /// What gets a copy of its stderr.
    pub(crate) tail: tail::Tail,
}

/// The variable with the number of a script's first training, from 1. A script that resumes may skip earlier ones.
pub(crate) const TRAINING: &str = "RUMORMILL_TRAINING";

/// Why a script cannot join a run that has had this number of earlier trainings.
pub(crate) fn run_is_ahead(earlier_trainings: u32) -> anyhow::Error {
    let number = u64::from(earlier_trainings) + 1;
    anyhow::anyhow!(
        "the run is at training {number} already; if your script skips the earlier ones, start it with {TRAINING}={number}"
    )
}

/// The variable with the file to which a script reports its trial by `doctor`.
pub(crate) const TRIAL: &str = "RUMORMILL_TRIAL";

/// The variable with the Unix time at which a run of `doctor --compare` has begun. The script then
/// notes its held-out loss, and changes no older file outside its mirror.
pub(crate) const COMPARISON: &str = "RUMORMILL_COMPARISON";

/// Whether this node only serves a trial or a comparison. Then it leaves nothing behind.
pub(crate) fn is_trial() -> bool {
    [TRIAL, COMPARISON].iter().any(|name| std::env::var_os(name).is_some())
}
