//! A member's place in a run, before its node starts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rumormill::data::shard::Shards;
use rumormill::protocol::message::{Request, Response};
use rumormill::run::manifest::Manifest;

use super::blocking::{blocking, typed};
use crate::config::node_settings::NodeSettings;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::description::RunDescription;
use crate::error::Error;
use crate::loss::{Cancellation, Loss};
use crate::member::builder::Creation;
use crate::member::destination::Destination;
use crate::member::directory::{check_ticket, saved_ticket};
use crate::member::plan::Launch;
use crate::prepare::loss;
use crate::prepare::prepared::cores;
use crate::storage::file::newest;
use crate::storage::identity::Identity;

/// The most nodes that a run can wait for at its start.
const FOUNDERS_MAX: u16 = 128;

/// A training job, as one member has it: its settings, its initial weights, and the right to take part.
///
/// The first member [creates](Run::spsa) it, and the others [join](Run::join). After a restart,
/// each member [opens](Run::open) it again. One value starts one node.
pub struct Run {
    /// Its directory is empty until one is chosen.
    pub(super) plan: Launch,
    pub(super) creation: Option<Creation>,
}

impl Run {
    /// Creates a run that trains with SPSA for at least this number of `rounds`.
    ///
    /// The run starts when this number of `members` is there, from 1 to 128. More can join later.
    /// With four or more, MoNNA leaves out members that send false gradients.
    ///
    /// In a round, each member probes for about 50 ms, and for longer if its loss or its links are
    /// slow. This function calls the loss up to about 6,000 times, to find the width of the probes
    /// and a first learning rate. A loss that takes more than a few milliseconds needs only some hundred calls.
    /// Dropping the future stops these calls.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::NotFinite`], [`Error::NotRepeatable`] or [`Error::Panicked`].
    pub async fn spsa(loss: impl Loss, members: usize, rounds: u64) -> Result<Run, Error> {
        Run::builder(loss, members, rounds).create().await
    }

    /// Begins the settings of a run like that of [`Run::spsa`], such as own rows or early stopping.
    pub fn builder(loss: impl Loss, members: usize, rounds: u64) -> RunBuilder {
        RunBuilder { loss: Box::new(loss), members, rounds, shards: Shards::Public, held_out: 0 }
    }

    /// Fetches a run from the node that made this [ticket](crate::Node::ticket).
    ///
    /// # Errors
    /// [`Error::Invalid`] if the ticket is incomplete, or is for a run of the `rumormill` command.
    /// [`Error::Unreachable`] if that node does not answer for 20 s, and [`Error::Refused`]
    /// if it does not accept the ticket.
    pub async fn join(ticket: &str) -> Result<Run, Error> {
        let ticket = TicketLine::parse(&TicketLine::found_in(ticket))
            .map_err(|error| typed(error, Error::Invalid))?;
        let plan = fetch(ticket).await.map_err(|error| typed(error, Error::Refused))?;
        Ok(Run { plan, creation: None })
    }

    /// Opens the run of a [data directory](crate::NodeBuilder::data_dir), or returns `None` if it has none.
    ///
    /// Its node goes on where it has stopped, also after a crash. It needs no ticket, and uses this directory.
    /// An unfinished run of an earlier release goes on in a successor, with the same members and tickets.
    ///
    /// # Errors
    /// [`Error::Storage`] if the files cannot be read, and [`Error::Invalid`] if they are those of
    /// a run of the `rumormill` command.
    pub fn open(data_dir: impl AsRef<Path>) -> Result<Option<Run>, Error> {
        let plan = read(data_dir.as_ref()).map_err(|error| typed(error, Error::Storage))?;
        Ok(plan.map(|plan| Run { plan, creation: None }))
    }

    /// Whether this member has created the run. Only its node makes tickets.
    pub fn is_creator(&self) -> bool {
        self.plan.ticket.is_none()
    }
}

/// The settings of a new run. [`Run::builder`] makes one.
///
/// ```no_run
/// # async fn create(loss: impl rumormill_node::Loss) -> Result<(), rumormill_node::Error> {
/// let run = rumormill_node::Run::builder(loss, 4, 10_000).own_rows(true).hold_out(200).create().await?;
/// # Ok(()) }
/// ```
#[must_use = "a run exists only after `create`"]
#[derive(derive_more::Debug)]
pub struct RunBuilder {
    #[debug(skip)]
    loss: Box<dyn Loss>,
    members: usize,
    rounds: u64,
    shards: Shards,
    held_out: usize,
}

impl RunBuilder {
    /// Lets each member's loss have rows of its own, which stay on its machine. Only the number of
    /// weights is then compared between members, and each member counts as much as any other.
    pub fn own_rows(mut self, own: bool) -> RunBuilder {
        self.shards = if own { Shards::Own } else { Shards::Public };
        self
    }

    /// Keeps this number of random rows out of training, and ends the run early when their loss no
    /// longer falls. The final weights are then those with the lowest loss.
    ///
    /// They are at most half of the rows. With own rows, each member holds out at most a tenth of its own.
    pub fn hold_out(mut self, rows: usize) -> RunBuilder {
        self.held_out = rows;
        self
    }

    /// Creates the run, as [`Run::spsa`] does.
    ///
    /// # Errors
    /// As [`Run::spsa`].
    pub async fn create(self) -> Result<Run, Error> {
        let RunBuilder { loss, members, rounds, shards, held_out } = self;
        let founders = u16::try_from(members).unwrap_or(u16::MAX);
        for (is_right, problem) in [
            (
                (1..=FOUNDERS_MAX).contains(&founders),
                format!("a run starts with 1 to {FOUNDERS_MAX} members, not with {members}"),
            ),
            (rounds > 0, "a run needs 1 or more rounds".into()),
        ] {
            if !is_right {
                return Err(Error::Invalid(problem));
            }
        }
        let run_key = Identity::generate();
        let key = run_key.node_id();
        let cancellation = Cancellation::default();
        let objective = cancellation.of(loss, cores());
        let prepared = blocking(move || {
            let objective = objective()?;
            if held_out > objective.rows / 2 {
                return Err(Error::Invalid(format!(
                    "the loss has {} rows, so at most half of them can be held out, not {held_out}",
                    objective.rows
                )));
            }
            let description = RunDescription {
                shards,
                validation_rows: Some(held_out as u32),
                ..RunDescription::of_loss(Arc::clone(&objective), rounds)
            };
            let prepared = description.prepare_for_hosts(founders, key);
            objective.works()?;
            prepared.map_err(|error| typed(error, Error::Invalid))
        });
        let prepared = prepared.await?;
        let creation = Some(Creation { run_key, base: prepared.task.base });
        Ok(Run { plan: plan_of(prepared.manifest), creation })
    }
}

/// The run's secrets stay out of logs.
impl std::fmt::Debug for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Run").field(&self.plan.file.run.run_id().short()).finish()
    }
}

fn plan_of(manifest: Manifest) -> Launch {
    let file = RunFile::new(manifest, NodeSettings::default());
    Launch::in_directory(file, PathBuf::new())
}

async fn fetch(ticket: TicketLine) -> anyhow::Result<Launch> {
    let addresses = ticket.addresses.clone();
    let destination = Destination::new(Some(ticket), addresses);
    let mut visit = destination.visit()?;
    let Response::Manifest(manifest) = visit.ask(&Request::Manifest).await? else {
        return Err(of_a_command().into());
    };
    manifest.check()?;
    if !loss::is_run_of_a_loss(&manifest) {
        return Err(of_a_command().into());
    }
    check_ticket(destination.ticket.as_ref(), &manifest)?;
    // Only a member's data directory can go on from a run of an earlier release, and it has the model.
    let mut base = None;
    if !manifest.is_of_earlier_release() {
        base = Some(visit.download_base().await?);
    }
    visit.leave().await;
    Ok(Launch { base, ticket: destination.ticket, ..plan_of(*manifest) })
}

/// The node in the newest run of a data directory.
pub(super) fn read(directory: &Path) -> anyhow::Result<Option<Launch>> {
    let directory = &newest(directory);
    let path = directory.join("run.toml");
    if !path.exists() {
        return Ok(None);
    }
    let file = RunFile::read(&path)?;
    if !loss::is_run_of_a_loss(&file.run) {
        return Err(of_a_command().into());
    }
    let ticket = saved_ticket(directory)?;
    Ok(Some(Launch { ticket, ..Launch::in_directory(file, directory.to_owned()) }))
}

fn of_a_command() -> Error {
    Error::Invalid(
        "this run trains no loss of a Rust program; take part with the `rumormill` command".into(),
    )
}
