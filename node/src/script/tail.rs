//! The last lines that a project's programs have written to stderr. A friend may send them to the run's creator.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use rumormill::protocol::stage::{LINES_LEN_MAX, LINES_MAX};

/// The last bytes of some output. Its clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tail(Arc<Mutex<VecDeque<u8>>>);

impl Tail {
    /// Copies a program's output to stderr until it ends.
    pub(crate) fn pass_on(&self, mut output: impl Read) {
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = output.read(&mut buffer) {
            // The program must go on if nobody reads.
            let _ = std::io::stderr().write_all(&buffer[..len]);
            self.add(&buffer[..len]);
        }
    }

    pub(crate) fn add(&self, bytes: &[u8]) {
        let mut kept = self.0.lock();
        kept.extend(bytes);
        let surplus = kept.len().saturating_sub(LINES_LEN_MAX);
        kept.drain(..surplus);
    }

    /// Forgets all so far.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// The last lines. Of a progress bar, only its last state counts.
    pub(crate) fn lines(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(self.0.lock().make_contiguous()).into_owned();
        let shown = text.lines().filter_map(|line| line.rsplit('\r').next());
        let lines = Vec::from_iter(shown.filter(|line| !line.trim().is_empty()).map(String::from));
        lines[lines.len().saturating_sub(LINES_MAX)..].to_vec()
    }
}
