//! An agreement whose statements are on disk before any other node sees them.

use std::path::PathBuf;

use anyhow::Result;
use rumormill::run::upgrade::{Agreement, Statement};

use crate::storage::upgrade;

/// An [`Agreement`], and its file.
pub(super) struct Voting {
    agreement: Agreement,
    path: PathBuf,
    saved: Vec<Statement>,
}

impl Voting {
    /// Saves what the agreement has beyond the statements that are `saved` at this path.
    pub(super) fn new(
        agreement: Agreement,
        path: PathBuf,
        saved: Vec<Statement>,
    ) -> Result<Voting> {
        let mut voting = Voting { agreement, path, saved };
        voting.update(|_| {})?;
        Ok(voting)
    }

    pub(super) fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    /// The statements that other nodes may see.
    pub(super) fn saved(&self) -> &[Statement] {
        &self.saved
    }

    /// Changes the agreement, and saves it. Returns whether it has new statements.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut Agreement)) -> Result<bool> {
        change(&mut self.agreement);
        let statements = self.agreement.statements();
        if statements == self.saved {
            return Ok(false);
        }
        upgrade::write(&self.path, &statements)?;
        self.saved = statements;
        Ok(true)
    }
}
