//! A task of the caller's runtime that any thread can end at once.
//!
//! Tokio drops an aborted task only at its next turn, so its port would stay in use for a moment.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::FairMutex;
use tokio::task::AbortHandle;

/// The longest time that dropping a task waits for the work's own threads.
const DROP_WAIT: Duration = Duration::from_secs(2);

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Dropping it drops its work.
pub(super) struct Task {
    /// The lock is fair, so that [`end`] gets it after the present poll, however busy the work is.
    work: Arc<FairMutex<Option<Work>>>,
    poller: AbortHandle,
}

impl Task {
    pub(super) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Task {
        let work = Arc::new(FairMutex::new(Some(Box::pin(work) as Work)));
        let polled = Polled(Arc::clone(&work));
        let poller = tokio::spawn(poll_fn(move |context| {
            let Polled(work) = &polled;
            work.lock().as_mut().map_or(Poll::Ready(()), |work| work.as_mut().poll(context))
        }));
        Task { work, poller: poller.abort_handle() }
    }
}

/// The runtime's side. If it drops the task, as at its shutdown, the work ends too.
struct Polled(Arc<FairMutex<Option<Work>>>);

impl Drop for Polled {
    fn drop(&mut self) {
        end(&self.0);
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        end(&self.work);
        self.poller.abort();
    }
}

/// A node waits for the present call of its loss when it is dropped. That call may wait for this
/// thread, so another thread drops the work.
fn end(work: &Arc<FairMutex<Option<Work>>>) {
    let work = Arc::clone(work);
    let (dropping, dropped) = std::sync::mpsc::channel::<()>();
    let thread = std::thread::Builder::new().spawn(move || {
        let taken = work.lock().take();
        drop(taken);
        drop(dropping);
    });
    if thread.is_ok() {
        let _ = dropped.recv_timeout(DROP_WAIT);
    }
}
