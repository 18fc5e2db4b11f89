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
    /// Gets a message for each line with which the parent lets the run go on. `None` if it has no callback.
    answers: Option<Receiver<()>>,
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
            while from.skip_until(b'\n').is_ok_and(|len| len > 0) {
                let _ = answered.send(());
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

    /// Gives the callback the point of a round that it has not seen, and waits until it returns.
    pub(super) fn call_back(&mut self, round: u64, point: &[f64], recent: f64) {
        if self.answers.is_none() || round < self.next_round {
            return;
        }
        self.next_round = round + 1;
        self.send(&json!({"round": round, "x": point, "fun": recent}));
        let _ = self.answers.as_ref().map(Receiver::recv);
    }
}
