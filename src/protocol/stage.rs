//! How far a friend is on its way into a run. It tells the node that has invited it, since only the creator can mend a project.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// Maximum number of lines in a report, and of their bytes.
pub const LINES_MAX: usize = 20;
/// See [`LINES_MAX`].
pub const LINES_LEN_MAX: usize = 4096;

/// What a friend does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It downloads the project.
    Fetching,
    /// Its user is asked whether to run the project.
    Deciding,
    /// It installs the project's packages.
    Installing,
    /// Its script runs, and has not taken a step yet.
    Starting,
    /// Its script has taken a step.
    Training,
    /// Its user has declined, or has stopped it.
    Stopped,
}

/// What a friend tells.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StageReport {
    /// A random number that is the same in all of its reports. Its node has no identity yet.
    pub friend: u64,
    /// The name that its user has given it.
    pub name: Option<String>,
    /// What it does, or what it did when it failed.
    pub stage: Stage,
    /// Its exit code, if it has failed.
    pub exit_code: Option<u8>,
    /// Its last lines, if its user has agreed to send them.
    pub lines: Vec<String>,
}
