//! The bounded queue between a node's loop and its trainer. The loop can ask how full it is.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};

/// Maximum number of waiting jobs. One measurement is under way at a time, and a round brings one list of changes.
const JOBS_MAX: usize = 2048;

/// The sending end.
pub(super) struct Queue<T> {
    jobs: SyncSender<T>,
    len: Arc<AtomicUsize>,
}

/// The receiving end.
pub(super) struct Inbox<T> {
    jobs: Receiver<T>,
    len: Arc<AtomicUsize>,
}

pub(super) fn queue<T>() -> (Queue<T>, Inbox<T>) {
    let (sender, receiver) = sync_channel(JOBS_MAX);
    let len = Arc::new(AtomicUsize::new(0));
    (Queue { jobs: sender, len: Arc::clone(&len) }, Inbox { jobs: receiver, len })
}

impl<T> Queue<T> {
    /// Adds a job. It blocks while the queue is full, and does nothing if the receiver is gone.
    pub(super) fn send(&self, job: T) {
        self.len.fetch_add(1, Ordering::Relaxed);
        let _ = self.jobs.send(job);
    }

    /// Whether it is half full. The other half leaves room for the jobs of one event.
    pub(super) fn is_long(&self) -> bool {
        self.len.load(Ordering::Relaxed) >= JOBS_MAX / 2
    }
}

impl<T> Inbox<T> {
    /// Waits for a job. `None` if no more can come.
    pub(super) fn recv(&self) -> Option<T> {
        self.jobs.recv().ok().inspect(|_| self.count_one())
    }

    pub(super) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.jobs.try_recv().inspect(|_| self.count_one())
    }

    fn count_one(&self) {
        self.len.fetch_sub(1, Ordering::Relaxed);
    }
}
