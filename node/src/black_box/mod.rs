//! A user's function that gives only a number. `node/docs/reference/program-protocols.md` has the
//! lines that it reads and prints.
//!
//! A `pool` of processes makes the calls, and a `tally` counts what comes of them. `objective` makes
//! the function look like any other model. `start` has its first parameters, from a table or from
//! the `parent` in Python. The `trial` has the calls before the run, and looks for a `scratch` file.
//! `result` judges the end, and writes it as a table. `calls` writes the table of all calls.

mod calls;
mod objective;
mod parent;
mod pool;
mod result;
mod scratch;
mod start;
mod tally;
mod trail;
mod trial;

use std::sync::{Arc, OnceLock};

use anyhow::{Result, anyhow};

pub use calls::{CALLS_NAME, Calls};
pub use objective::{BlackBoxObjective, Function};
pub(crate) use parent::Parent;
pub(crate) use pool::{Pool, Workers};
pub use result::{PARAMETERS_NAME, first_parameters, table};
pub use start::Start;
pub(crate) use trial::Findings;

use crate::script::Workplace;

/// The function of a command, once it is started. Clones share it, so all nodes of a process have the same processes.
#[derive(Clone, Default)]
pub struct Shared {
    /// Where the program runs, if it is not the user's own.
    pub(crate) place: Option<Workplace>,
    function: Arc<OnceLock<Result<Arc<Function>, String>>>,
}

impl Shared {
    /// The function. The first call makes it.
    pub(crate) fn get(&self, make: impl FnOnce() -> Result<Function>) -> Result<Arc<Function>> {
        let make = || make().map(Arc::new).map_err(|error| format!("{error:#}"));
        self.function.get_or_init(make).clone().map_err(|problem| anyhow!(problem))
    }
}

impl PartialEq for Shared {
    fn eq(&self, _: &Shared) -> bool {
        true
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.place.fmt(f)
    }
}
