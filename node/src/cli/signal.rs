//! How the user or the system ends a command that trains nothing. The others have a supervisor.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::system::{Signal, Signals, after_hangup};

static IS_AWAITED: AtomicBool = AtomicBool::new(false);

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
        if !IS_AWAITED.load(Ordering::Relaxed) {
            std::process::exit(143);
        }
    });
}

/// Waits until the user or the system wants this program to end, or its terminal is closed.
pub(crate) async fn signal() {
    IS_AWAITED.store(true, Ordering::Relaxed);
    tokio::select! {
        () = interrupt() => {}
        () = hangup() => {}
    }
}

/// Waits until the user or the system wants this program to end.
async fn interrupt() {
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
