//! A program of the user that reads and writes lines: a model, a black box, or a scorer of answers.
//!
//! Its command is split into words as a shell would do it, but no shell runs it. For pipes, use `sh -c '…'`. Only a node's own
//! command line names a command. No ticket, manifest or `run.toml` can start one.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::time::{Duration, Instant};

use super::message::excerpt;
use crate::system::{self, Family, Role};

/// Time between two looks at a program that says nothing.
const LOOK: Duration = Duration::from_secs(1);

/// The process. It ends when this is dropped, with all processes that it has started. If the node is killed, the process
/// sees the end of its input.
pub(crate) struct Process {
    /// `None` if the program has started this one.
    child: Option<(Child, Family)>,
    /// Texts for its input. A thread writes them, because the program may write before it has read everything.
    input: SyncSender<String>,
    lines: Receiver<String>,
}

/// The words of a command. There is at least one.
pub(crate) fn words(command: &str) -> Result<Vec<String>, String> {
    system::split(command)
        .filter(|words| !words.is_empty())
        .ok_or_else(|| format!("{command:?} is empty or has an open quote"))
}

impl Process {
    /// Starts a program. Its lines are cut after `line_len_max` bytes.
    pub(crate) fn start(command: &str, line_len_max: u64) -> Result<Process, String> {
        let words = words(command)?;
        Process::spawn(Command::new(&words[0]).args(&words[1..]), line_len_max)
    }

    /// Starts a program whose folder and variables the caller has set.
    pub(crate) fn spawn(command: &mut Command, line_len_max: u64) -> Result<Process, String> {
        // Python would otherwise hold its output back.
        command.env("PYTHONUNBUFFERED", "1").stdin(Stdio::piped()).stdout(Stdio::piped());
        let (mut child, family) = Family::spawn(command, Role::Helper)
            .map_err(|error| format!("cannot be started: {error}"))?;
        let input = writer(child.stdin.take().expect("stdin is piped"));
        let lines = reader(child.stdout.take().expect("stdout is piped"), line_len_max, || ());
        Ok(Process { child: Some((child, family)), input, lines })
    }

    /// The program that has started this one. When it ends, this one is told to stop.
    pub(crate) fn parent(line_len_max: u64) -> Result<Process, String> {
        let missing = || format!("is not there: --program - needs {}", system::PARENT_NEEDS);
        let socket = || system::parent().ok_or_else(missing);
        Ok(Process {
            child: None,
            input: writer(socket()?),
            lines: reader(socket()?, line_len_max, system::end_self),
        })
    }

    /// Writes lines to the program. It must have answered all earlier ones, and nothing else.
    pub(crate) fn send(&self, text: String) -> Result<(), String> {
        match self.lines.try_recv() {
            Err(TryRecvError::Empty) => {
                self.input.try_send(text).map_err(|_| "does not read its input".into())
            }
            Err(TryRecvError::Disconnected) => Err("has ended".into()),
            Ok(line) => Err(format!(
                "writes {:?} without being asked; other output belongs on stderr",
                excerpt(&line)
            )),
        }
    }

    /// The program's stderr, if that is piped.
    pub(crate) fn take_stderr(&mut self) -> Option<ChildStderr> {
        self.child.as_mut()?.0.stderr.take()
    }

    /// Closes the program's input, after the lines that were sent.
    pub(crate) fn end_input(&mut self) {
        self.input = sync_channel(0).0;
    }

    /// Closes the program's input, and gives it this time to end by itself. It may save its model then.
    pub(crate) fn close(mut self, wait: Duration) {
        self.end_input();
        let started = Instant::now();
        while self.child.as_mut().is_some_and(|(child, _)| matches!(child.try_wait(), Ok(None)))
            && started.elapsed() < wait
        {
            // What it writes now must not hold it up.
            self.lines.try_iter().take(1000).for_each(drop);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// The program's next line. `None` if it has written none in time.
    pub(crate) fn line(&self, wait: Duration) -> Result<Option<String>, String> {
        let started = Instant::now();
        loop {
            match self.lines.recv_timeout(wait.saturating_sub(started.elapsed()).min(LOOK)) {
                Ok(line) => return Ok(Some(line)),
                Err(RecvTimeoutError::Disconnected) => return Err("has ended".into()),
                _ if self.child.as_ref().is_some_and(|(_, family)| family.wants_terminal()) => {
                    return Err("asks at the terminal, which it does not have; give it passwords through its environment".into());
                }
                _ if started.elapsed() >= wait => return Ok(None),
                _ => {}
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some((child, family)) = &mut self.child else { return };
        // A shell's own processes would otherwise go on, and hold its input and output open. Killing fails if the program
        // has already ended.
        family.kill();
        let _ = child.kill();
        let _ = child.wait();
    }
}

fn writer(mut to: impl Write + Send + 'static) -> SyncSender<String> {
    let (input, texts) = sync_channel::<String>(1);
    std::thread::spawn(move || texts.iter().try_for_each(|text| to.write_all(text.as_bytes())));
    input
}

fn reader(from: impl Read + Send + 'static, line_len_max: u64, on_end: fn()) -> Receiver<String> {
    // If the program writes lines without end, it waits here.
    let (found, lines) = sync_channel(1);
    std::thread::spawn(move || {
        let (mut from, mut line) = (BufReader::new(from), Vec::new());
        while let Ok(1..) = from.by_ref().take(line_len_max).read_until(b'\n', &mut line) {
            if found.send(String::from_utf8_lossy(&std::mem::take(&mut line)).into_owned()).is_err()
            {
                return;
            }
        }
        on_end();
    });
    lines
}
