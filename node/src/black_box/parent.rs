//! The line to the Python that has started this program with `rumormill.minimize`.

use std::io::{BufRead, BufReader, Read, Write};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::start::{LEN_MAX, Start};
use crate::system::{self, Stream};

/// The program that waits for the result.
pub(crate) struct Parent {
    socket: Stream,
    /// Whether the callback has accepted each point that it was shown. `None` if there is no callback.
    answers: Option<Receiver<bool>>,
    /// The first round that the callback has not seen.
    next_round: u64,
}

impl Parent {
    /// Reads the parent's line. This program stops when the parent ends.
    pub(crate) fn connect() -> Result<(Start, Parent)> {
        let socket = system::parent()
            .with_context(|| format!("--minimize - needs {}", system::PARENT_NEEDS))?;
        let mut from = BufReader::new(socket.try_clone()?);
        let mut line = String::new();
        from.by_ref().take(LEN_MAX).read_line(&mut line)?;
        let start: Start = serde_json::from_str(&line)?;
        let (answered, answers) = channel();
        std::thread::spawn(move || {
            for line in from.lines().map_while(Result::ok) {
                let _ = answered.send(line == "accepted");
            }
            system::end_self();
        });
        let answers = start.has_callback.then_some(answers);
        Ok((start.checked()?, Parent { socket, answers, next_round: 1 }))
    }

    /// Sends a line. If Python has ended, the model is still kept.
    pub(super) fn send(&mut self, line: &Value) {
        let _ = self.socket.write_all(format!("{line}\n").as_bytes());
    }

    /// Gives the callback the point of a round that it has not seen, and returns whether it ends the run with that point.
    pub(super) fn is_accepted(
        &mut self,
        round: u64,
        point: impl FnOnce() -> Vec<String>,
        recent: f64,
    ) -> bool {
        if self.answers.is_none() || round < self.next_round {
            return false;
        }
        self.next_round = round + 1;
        self.send(&json!({"round": round, "x": point(), "fun": recent}));
        self.answers.as_ref().is_some_and(|answers| answers.recv() == Ok(true))
    }
}
