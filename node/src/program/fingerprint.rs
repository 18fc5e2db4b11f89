//! What the programs of all members must have in common. A node cannot hash their data, so it compares losses.

use anyhow::{Context, Result, ensure};
use rumormill::model::params::State;
use serde::{Deserialize, Serialize};

use super::ProgramObjective;
use super::message::Description;

/// Number of rows per compared loss.
const ROWS: u32 = 64;

/// Losses may differ by this part, because members compute with different precision. A guess.
const TOLERANCE: f64 = 0.002;

/// A program's data and frozen parameters. The manifest has this as JSON, instead of a hash of the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fingerprint {
    rows: u32,
    frozen: String,
    /// The losses of the base model on the first and on the last training rows.
    losses: Vec<f64>,
}

impl Fingerprint {
    /// Asks a program.
    ///
    /// # Errors
    /// It fails, or a loss is not finite.
    pub fn take(
        description: &Description,
        program: &ProgramObjective,
        base: &State,
    ) -> Result<Fingerprint> {
        let losses = compared(description.rows)
            .map(|rows| program.mean_at(base, &rows.collect::<Vec<_>>()).loss);
        program.works()?;
        let losses = losses.into_iter().collect::<Option<_>>().context(
            "your program finds no finite loss before any training; look for NaN in its data",
        )?;
        let frozen = blake3::hash(description.frozen.as_bytes()).to_hex()[..32].to_owned();
        Ok(Fingerprint { rows: description.rows, frozen, losses })
    }

    /// This fingerprint for a run with another base model.
    pub fn without_losses(self) -> Fingerprint {
        Fingerprint { losses: Vec::new(), ..self }
    }

    /// This fingerprint for a run in which each member has rows of its own.
    pub fn without_rows(self) -> Fingerprint {
        Fingerprint { rows: 0, ..self.without_losses() }
    }

    /// Compares this member's program with that of the run.
    ///
    /// # Errors
    /// The first difference.
    pub fn check(&self, run: &Fingerprint) -> Result<()> {
        ensure!(
            self.rows == run.rows,
            "your program has {} training rows, the run {}: same data? same held-out rows? In a run with --shards own, each member has its own",
            self.rows,
            run.rows
        );
        ensure!(
            self.frozen == run.frozen,
            "your program's frozen parameters are not those of the run: same pretrained weights and precision? same seed for random ones?"
        );
        for ((own, run), rows) in self.losses.iter().zip(&run.losses).zip(compared(self.rows)) {
            ensure!(
                (own - run).abs() <= TOLERANCE * run.abs(),
                "your program finds a loss of {own:.4} on rows {} to {}, the run {run:.4}: same data? same preprocessing?",
                rows.start,
                rows.end - 1
            );
        }
        Ok(())
    }
}

fn compared(rows: u32) -> [std::ops::Range<u32>; 2] {
    [0..rows.min(ROWS), rows.saturating_sub(ROWS)..rows]
}
