//! How the user or the system ends this program.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::system::{Signal, Signals, after_hangup};

static IS_AWAITED: AtomicBool = AtomicBool::new(false);
static WAS_SIGNALLED: AtomicBool = AtomicBool::new(false);
static SCRIPTS_RUN: OnceLock<Box<dyn Fn() -> bool + Send + Sync>> = OnceLock::new();

/// Lets signals end the first process of a container before its command waits for them. The system would ignore them.
pub(crate) fn obey_as_first_process() {
    if std::process::id() != 1 {
        return;
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return;
    };
    std::thread::spawn(move || {
        runtime.block_on(interrupt());
        if !is_awaited() && SCRIPTS_RUN.get().is_none() {
            std::process::exit(143);
        }
    });
}

/// Waits until the user or the system wants this program to end, or its terminal is closed.
pub(crate) async fn signal() {
    IS_AWAITED.store(true, Ordering::Relaxed);
    loop {
        tokio::select! {
            () = interrupt() => {}
            () = hangup() => {}
        }
        if !SCRIPTS_RUN.get().is_some_and(|run| run()) {
            return;
        }
    }
}

/// Whether a command waits for signals, to end in its own way.
pub(crate) fn is_awaited() -> bool {
    IS_AWAITED.load(Ordering::Relaxed)
}

/// Notes that a signal was passed on to the user's scripts.
pub(crate) fn note_signal() {
    WAS_SIGNALLED.store(true, Ordering::Relaxed);
}

/// Whether a signal was passed on to the user's scripts. Then their end is no crash.
pub(crate) fn was_signalled() -> bool {
    WAS_SIGNALLED.load(Ordering::Relaxed)
}

/// While the user's scripts `run`, they decide what a signal means.
pub(crate) fn leave_to_scripts(run: impl Fn() -> bool + Send + Sync + 'static) {
    SCRIPTS_RUN.get_or_init(|| Box::new(run));
}

/// Waits until the user or the system wants this program to end.
pub(crate) async fn interrupt() {
    any_of(&[Signal::Interrupt, Signal::Terminate]).await;
}

/// Waits until the terminal is closed. `nohup` wants the program to go on then.
async fn hangup() {
    let Some(forget_terminal) = after_hangup() else { return std::future::pending().await };
    any_of(&[Signal::Hangup]).await;
    forget_terminal();
}

async fn any_of(kinds: &[Signal]) {
    match Signals::new(kinds) {
        Ok(mut signals) => _ = signals.next().await,
        Err(_) => std::future::pending().await,
    }
}
