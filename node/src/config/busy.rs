//! Says what takes long.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Time after which people want to know what a program does.
const PATIENCE: Duration = Duration::from_secs(2);

/// Time between two lines about the same work.
const INTERVAL: Duration = Duration::from_secs(5);

/// Does the work. If it takes long, stderr says what it is, and for how long it has been going on.
pub fn busy<T>(what: &str, work: impl FnOnce() -> T) -> T {
    busy_in_parts(what, 0, |_| work())
}

/// The same for work with at most this number of parts. The work names each part that it begins, from 1 on.
pub fn busy_in_parts<T>(what: &str, parts: u64, work: impl FnOnce(&dyn Fn(u64)) -> T) -> T {
    let begun = &AtomicU64::new(0);
    let (working, ended) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (started, mut wait) = (Instant::now(), PATIENCE);
            while ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                let part = match begun.load(Ordering::Relaxed) {
                    0 => String::new(),
                    part => format!(" ({part} of at most {parts})"),
                };
                eprintln!("{what}{part}, for {} s so far…", started.elapsed().as_secs());
                wait = INTERVAL;
            }
        });
        // Its end closes the channel, and that ends the thread.
        let _working = working;
        work(&|part| begun.store(part, Ordering::Relaxed))
    })
}
