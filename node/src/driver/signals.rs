//! Passes the user's and the system's signals to the supervisor.
//!
//! Until something runs that must be ended in order, nobody listens, and a signal ends the process.
//! So a script inherits the signals that the user's shell ignores.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rumormill_supervisor::{Event, Signal};

use crate::system::{self, after_hangup};

/// Where the signals go. It is empty once a thread listens.
#[derive(Clone)]
pub(super) struct Signals(Arc<Mutex<Option<Sender<Event>>>>);

impl Signals {
    pub(super) fn new(events: Sender<Event>) -> Signals {
        Signals(Arc::new(Mutex::new(Some(events))))
    }

    /// Listens from now on.
    pub(super) fn listen(&self) -> Result<()> {
        let Some(events) = self.0.lock().take() else { return Ok(()) };
        let mut forget_terminal = after_hangup();
        let mut kinds = vec![Signal::Interrupt, Signal::Terminate];
        // Under `nohup`, a closed terminal ends nothing.
        if forget_terminal.is_some() {
            kinds.push(Signal::Hangup);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let within = runtime.enter();
        let signals = system::Signals::new(&kinds).context("cannot listen for signals");
        drop(within);
        let mut signals = signals?;
        let pass_on = async move {
            loop {
                let signal = signals.next().await;
                if let Some(forget) = forget_terminal.take_if(|_| signal == Signal::Hangup) {
                    forget();
                }
                let _ = events.send(Event::Signal(signal));
            }
        };
        std::thread::spawn(move || runtime.block_on(pass_on));
        Ok(())
    }
}
