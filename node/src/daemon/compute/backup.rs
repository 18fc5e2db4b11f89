//! Shows the certified model now and then, where no log would outlast a kill.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rumormill::base::id::Round;
use rumormill::model::params::State;
use rumormill::protocol::Protocol;

use super::trainer::Trainer;

/// The least time between two backups.
const PAUSE: Duration = Duration::from_secs(10);

/// Gets a model and the number of its rounds, in the trainer's thread.
pub type OnBackup = Arc<dyn Fn(&State, u64) + Send + Sync>;

pub(crate) struct Backup {
    write: OnBackup,
    /// The certified heights of the last one, and its time.
    certified: u64,
    at: Instant,
}

impl Backup {
    pub(crate) fn new(write: OnBackup) -> Backup {
        Backup { write, certified: 0, at: Instant::now() }
    }

    pub(crate) fn make_if_due(&mut self, protocol: &Protocol, trainer: &Trainer) {
        if protocol.certified() == self.certified
            || protocol.is_finished()
            || self.at.elapsed() < PAUSE
        {
            return;
        }
        self.certified = protocol.certified();
        self.at = Instant::now();
        let round = self.certified * u64::from(protocol.manifest().rounds_per_height);
        let write = Arc::clone(&self.write);
        if let Some(changes) = protocol.take_back_from(Round(round)) {
            trainer.show(changes, move |state| write(state, round));
        }
    }
}
