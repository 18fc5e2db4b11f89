//! Which run a node is started in, and with which data directory.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill::run::manifest::Manifest;

use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::member::directory::directory_or_default;
use crate::storage::file::{newest, oldest};

/// A node that is to be started.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    /// The run, and the node's settings.
    pub file: RunFile,
    /// Where the run file is, if the run's key may be next to it.
    pub run_path: Option<PathBuf>,
    /// The data directory.
    pub directory: PathBuf,
    /// The file of the base model, if it was fetched.
    pub base: Option<Vec<u8>>,
    /// The ticket with which the node joins.
    pub ticket: Option<TicketLine>,
    /// Whether other nodes may fetch the data files.
    pub shares_data: bool,
    /// Whether this process has just made the data directory, so that the node cannot have signed anything in the run.
    pub is_new: bool,
    /// Whether the node has come to a creator that was there. Then it does not wait for founders while that is away.
    pub is_guest: bool,
    /// See [`Config::awaited`](rumormill::protocol::Config::awaited).
    pub awaited: Option<(usize, Time)>,
}

impl Launch {
    /// A node of this run. If the node has followed another run, it continues there.
    pub(crate) fn new(
        file: RunFile,
        run_path: Option<PathBuf>,
        data_dir: Option<&Path>,
    ) -> Result<Launch> {
        let run = file.run.ticket_id().short();
        let directory = directory_or_default(data_dir, &run)?;
        match Launch::followed(&directory)? {
            // After `--train-on`, the run has the same key.
            Some(followed) => Ok(Launch {
                run_path: run_path.filter(|_| followed.file.run.key == file.run.key),
                ..followed
            }),
            None => Ok(Launch { run_path, ..Launch::in_directory(file, directory) }),
        }
    }

    /// The run that the node of a data directory has followed, if there is one.
    pub(crate) fn followed(directory: &Path) -> Result<Option<Launch>> {
        let newest = newest(directory);
        if newest == *directory {
            return Ok(None);
        }
        let file = RunFile::read(&newest.join("run.toml"))?;
        Ok(Some(Launch::in_directory(file, newest)))
    }

    /// The run as its creator has asked for it. An upgrade has only the length that was left, and
    /// other founders, so this is its predecessor if the data directory has that.
    pub(crate) fn run_as_made(&self) -> Result<Manifest> {
        if !self.file.run.is_upgrade() || oldest(&self.directory) == self.directory {
            return Ok(self.file.run.clone());
        }
        Ok(RunFile::read(&self.directory.with_file_name("run.toml"))?.run)
    }

    /// The run file beside which the signed list of founders is. That beside the key at `run_path`
    /// is the list of the first run that had the key.
    pub(crate) fn founded_at(&self, run_path: &Path) -> PathBuf {
        match self.file.run.tickets_of {
            Some(_) => self.directory.join("run.toml"),
            None => run_path.to_owned(),
        }
    }

    /// Whether a node that `stays` has no script in a run of scripts. It only votes and relays then.
    pub(crate) fn only_serves(&self, stays: bool) -> bool {
        stays && self.file.run.has_scripts() && self.file.node.inputs.session.is_none()
    }

    /// A node of this run with this data directory.
    pub(crate) fn in_directory(file: RunFile, directory: PathBuf) -> Launch {
        Launch {
            file,
            run_path: None,
            directory,
            base: None,
            ticket: None,
            shares_data: false,
            is_new: false,
            is_guest: false,
            awaited: None,
        }
    }
}
