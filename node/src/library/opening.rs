//! The last step of a node's start: it loads its run, and opens its log and its port.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use rumormill::base::keys::Keys;
use rumormill::consensus::ticket::Terms;
use tokio::sync::oneshot;

use super::folder::UnnamedFolder;
use super::running::{Holdings, Running, outcome_of};
use crate::config::ticket::TicketSecret;
use crate::daemon::compute::OnModel;
use crate::daemon::setup::Reporting;
use crate::loss::LossObjective;
use crate::member::builder::{NodeBuilder, OpenNode};
use crate::member::tickets;
use crate::storage::identity::DirectoryLock;
use crate::storage::{revoked, run_key};

/// The number of nodes that a ticket admits.
const TICKET_USES: u16 = 128;

/// A node that holds its data directory. The fields are dropped in this order.
pub(super) struct Opening {
    pub(super) builder: NodeBuilder,
    pub(super) objective: Arc<LossObjective>,
    /// The secret of its tickets, once it has one.
    pub(super) secret: Option<TicketSecret>,
    /// The folders that it has locked. The last one is that of its run, unless an upgrade follows.
    pub(super) locks: Vec<(PathBuf, DirectoryLock)>,
    pub(super) unnamed: Option<UnnamedFolder>,
}

impl Opening {
    /// Locks the folder of the node's present run.
    pub(super) fn lock(&mut self) -> Result<()> {
        let directory = &self.builder.plan.directory;
        if self.locks.iter().all(|(locked, _)| locked != directory) {
            self.locks.push((directory.clone(), DirectoryLock::acquire(directory)?));
        }
        Ok(())
    }

    /// The secret of the node's tickets, if it has created the run.
    pub(super) fn secret(&mut self) -> Result<Option<TicketSecret>> {
        let plan = &self.builder.plan;
        let keys = match (&self.builder.embedding.creation, &plan.run_path) {
            (Some(creation), _) => Some(Keys::from_seed(creation.run_key.seed())),
            (None, Some(path)) => run_key::find(path, &plan.file.run)?,
            (None, None) => None,
        };
        let run = plan.file.run.ticket_id();
        self.secret = keys.map(|keys| tickets::draw(&run, &keys, Terms::lasting(TICKET_USES)));
        Ok(self.secret)
    }

    pub(super) fn open(mut self) -> Result<Running> {
        self.lock()?;
        let Opening { mut unnamed, mut locks, mut builder, objective, secret } = self;
        builder.embedding.lock = locks.pop().map(|(_, lock)| lock);
        let directory = builder.plan.directory.clone();
        let stays = builder.settings.stay;
        let (model_sender, model) = oneshot::channel();
        let on_model: OnModel = Box::new(move |model| drop(model_sender.send(outcome_of(&model))));

        let loaded = builder.load(Some(&objective))?;
        let peer_id = loaded.identity.peer_id();
        let reporting = Reporting { on_model: Some(on_model), ..Reporting::default() };
        let opened = loaded.open(None, reporting);
        objective.works()?;
        // The lock is named first, so that an error drops it last.
        let OpenNode { lock, run_key, daemon, handle } = opened?;
        if let Some(secret) = secret {
            revoked::note_ticket(&directory, secret.guest().ticket.key)?;
        }
        if let Some(folder) = &mut unnamed {
            folder.progress = Some(handle.progress.clone());
        }
        locks.push((directory, lock));
        let holdings = Holdings { _run_key: run_key, _locks: locks, _unnamed: unnamed };
        let daemon = Box::pin(daemon.run());
        Ok(Running { daemon, handle, peer_id, model, objective, stays, holdings })
    }
}
