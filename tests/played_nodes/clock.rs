//! Lets a script and the simulator take turns, so that no order depends on the machine's speed.
//!
//! Beside its usual socket, a script has one for its clock. After it has opened a session, it waits
//! there for a line with the simulated time. It then runs until it sleeps or needs an order, and
//! answers with a [`Turn`].

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use rumormill::base::time::Time;

/// How a script's turn has ended.
#[derive(serde::Deserialize)]
pub(crate) struct Turn {
    /// The number of lines that it has sent to its node.
    pub(crate) lines: usize,
    /// The seconds until it goes on by itself. `None` if it waits for an order.
    pub(crate) sleeps: Option<f64>,
}

/// The simulator's end of a script's clock.
pub(crate) struct Clock(BufReader<UnixStream>);

impl Clock {
    pub(crate) fn new(socket: UnixStream) -> Clock {
        Clock(BufReader::new(socket))
    }

    /// Gives the script a turn. Returns `None` if it leaves the run, or its process ends.
    pub(crate) fn run(&mut self, now: Time) -> Option<Turn> {
        self.0.get_mut().write_all(format!("{}\n", now.as_secs_f64()).as_bytes()).ok()?;
        let line = (&mut self.0).lines().next()?.ok()?;
        serde_json::from_str(&line).expect("a turn, or null")
    }

    /// Lets a script that gets no run go on without turns.
    pub(crate) fn release(&mut self) {
        self.0.get_mut().write_all(b"null\n").expect("the script waits for its first turn");
    }
}
