//! The questions of all nodes of this process to one program, and the file through which the numbers pass.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::FairMutex;
use rumormill::model::objective::PARAMETERS_MAX;
use rumormill::model::params::{End, State, TensorSpec};
use tracing::warn;

use super::message::{self, Description, LINE_LEN_MAX, Query, Reply};
use super::process::Process;
use crate::system::shared::new_file;

/// The command that stands for the program which has started this one.
const PARENT: &str = "-";

/// How often a program is started again for one question.
const RESTARTS_MAX: u32 = 2;

/// Time after which the user is told that an answer is missing. At the end, a program has as long to exit.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running program.
pub struct Session {
    command: String,
    timeout: Duration,
    /// Its model and data.
    pub description: Description,
    /// With an ordinary lock, some nodes would wait much longer than others, and rounds would close without them.
    link: FairMutex<Option<Pipe>>,
    /// See [`Session::keep_first_parameters`].
    first: OnceLock<Vec<f32>>,
    failure: OnceLock<String>,
}

/// The parameters of a question.
#[derive(Clone, Copy)]
pub(super) struct ModelPoint<'a> {
    pub(super) state: &'a State,
    pub(super) end: Option<End<'a>>,
}

impl Session {
    pub(super) fn start(command: &str, timeout: Duration) -> Result<Session, String> {
        let (link, description) =
            Pipe::open(command, timeout).map_err(|problem| about(command, &problem))?;
        Ok(Session {
            command: command.into(),
            timeout,
            description,
            link: FairMutex::new(Some(link)),
            first: OnceLock::new(),
            failure: OnceLock::new(),
        })
    }

    /// Lets several runs begin with the program's first parameters. No question may have been asked yet.
    pub(crate) fn keep_first_parameters(&self) {
        let _ = self.first.set(self.first_parameters());
    }

    /// The parameters with which the program has started. Unless they are kept, the first question overwrites them.
    pub(super) fn first_parameters(&self) -> Vec<f32> {
        if let Some(kept) = self.first.get() {
            return kept.clone();
        }
        let mut values =
            vec![f32::NAN; self.description.tensors().iter().map(TensorSpec::len).sum()];
        if let Some(Err(error)) = self.link.lock().as_mut().map(|link| link.read(&mut values)) {
            self.fail(&file_problem(&error));
        }
        values
    }

    /// Asks the program. The file's numbers after its answer are read into `out`. After a failure, the answer has no loss.
    pub(super) fn ask(
        &self,
        question: Query<'_>,
        parameters: ModelPoint<'_>,
        out: &mut [f32],
    ) -> Reply {
        let mut held = self.link.lock();
        let mut restarts = 0;
        while let Some(mut link) = held.take() {
            let problem = match link.ask(question, parameters, out, self.timeout) {
                Ok(answer) => {
                    *held = Some(link);
                    return answer;
                }
                Err(problem) => problem,
            };
            // A program that has never worked has a mistake, which a new start does not mend.
            if self.command == PARENT
                || restarts == RESTARTS_MAX
                || (restarts == 0 && !link.has_trained)
            {
                self.fail(&problem);
                break;
            }
            warn!("{}, so it is started again", about(&self.command, &problem));
            // The new process may need the memory of the old one.
            drop(link);
            restarts += 1;
            match Pipe::open(&self.command, self.timeout) {
                Ok((link, description)) if description == self.description => *held = Some(link),
                Ok(_) => self.fail("has another model or other rows after its new start"),
                Err(problem) => self.fail(&problem),
            }
        }
        out.fill(f32::NAN);
        Reply::default()
    }

    fn fail(&self, problem: &str) {
        self.failure.get_or_init(|| about(&self.command, problem));
    }

    /// Why the program answers no more.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(link) = self.link.get_mut().take() {
            link.process.close(self.timeout.min(PATIENCE));
        }
    }
}

fn about(command: &str, problem: &str) -> String {
    match command {
        PARENT => format!("your program {problem}"),
        _ => format!("the program `{command}` {problem}"),
    }
}

/// One process of the program, and its file.
struct Pipe {
    process: Process,
    file: File,
    path: tempfile::TempPath,
    /// Whether it has answered a question of the training.
    has_trained: bool,
}

/// Number of values that are written at a time. They stay in a core's cache.
const PIECE: usize = 1 << 15;

impl Pipe {
    fn open(command: &str, timeout: Duration) -> Result<(Pipe, Description), String> {
        let process = match command {
            PARENT => Process::parent(LINE_LEN_MAX)?,
            _ => Process::start(command, LINE_LEN_MAX)?,
        };
        let (file, path) =
            new_file(4 * PARAMETERS_MAX as u64).map_err(|error| file_problem(&error))?.into_parts();
        let link = Pipe { process, file, path, has_trained: false };
        let description = Description::parse(
            &link.exchange(Query::Describe { protocol: 1, file: &link.path }, timeout)?,
        )?;
        // So no `kill -9` leaves the file behind. Windows refuses, and is asked again at the end.
        let _ = std::fs::remove_file(&link.path);
        let expected = 4 * description.tensors().iter().map(TensorSpec::len).sum::<usize>() as u64;
        match link.file.metadata().map_err(|error| file_problem(&error))?.len() {
            len if len == expected => Ok((link, description)),
            len => Err(format!(
                "has written {len} bytes to the file, but its tensors have {expected}; write 32-bit numbers, and flush them"
            )),
        }
    }

    fn ask(
        &mut self,
        question: Query<'_>,
        parameters: ModelPoint<'_>,
        out: &mut [f32],
        timeout: Duration,
    ) -> Result<Reply, String> {
        self.write(parameters).map_err(|error| file_problem(&error))?;
        let answer = message::parse(&self.exchange(question, timeout)?)?;
        self.read(out).map_err(|error| file_problem(&error))?;
        self.has_trained |= matches!(question, Query::Gradient { .. } | Query::Loss { .. });
        Ok(answer)
    }

    fn exchange(&self, question: Query<'_>, timeout: Duration) -> Result<String, String> {
        self.process.send(
            serde_json::to_string(&question)
                .map_err(|error| format!("cannot be asked: {error}"))?
                + "\n",
        )?;
        if let Some(line) = self.process.line(timeout.min(PATIENCE))? {
            return Ok(line);
        }
        if timeout > PATIENCE && self.has_trained {
            warn!(
                "the program has not answered for {} s; the node waits up to {} s",
                PATIENCE.as_secs(),
                timeout.as_secs()
            );
        }
        let line = self.process.line(timeout.saturating_sub(PATIENCE))?;
        line.ok_or_else(|| {
            format!(
                "has not answered for {} s; flush each line, or raise --program-timeout",
                timeout.as_secs()
            )
        })
    }

    fn write(&mut self, parameters: ModelPoint<'_>) -> io::Result<()> {
        self.file.rewind()?;
        let ModelPoint { state, end } = parameters;
        let mut piece = vec![0.0; PIECE];
        for (index, tensor) in state.layout().tensors().iter().enumerate() {
            for first in (0..tensor.len).step_by(PIECE) {
                let piece = &mut piece[..PIECE.min(tensor.len - first)];
                state.write_part(index, first, end, piece);
                self.file.write_all(bytemuck::cast_slice(piece))?;
            }
        }
        Ok(())
    }

    fn read(&mut self, out: &mut [f32]) -> io::Result<()> {
        self.file.rewind()?;
        self.file.read_exact(bytemuck::cast_slice_mut(out))
    }
}

fn file_problem(error: &io::Error) -> String {
    format!("cannot exchange parameters through a temporary file: {error}")
}
