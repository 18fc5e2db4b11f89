//! Says what takes long.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use rumormill::base::progress::{Meter, PercentDone};

/// Time after which people want to know what a program does.
const PATIENCE: Duration = Duration::from_secs(2);

/// Time between two lines about the same work.
const INTERVAL: Duration = Duration::from_secs(5);

/// Does the work. If it takes long, stderr says what it is, how far it is, and for how long it has been going on.
pub fn busy<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let meter = &Meter::default();
    let (working, ended) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (started, mut wait) = (Instant::now(), PATIENCE);
            while ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                let part = meter
                    .last()
                    .map(|PercentDone { part, percent }| format!(" ({percent} % of {part})"))
                    .unwrap_or_default();
                say!("{what}{part}, for {} s so far…", started.elapsed().as_secs());
                wait = INTERVAL;
            }
        });
        // Its end closes the channel, and that ends the thread.
        let _working = working;
        meter.observe(work)
    })
}
