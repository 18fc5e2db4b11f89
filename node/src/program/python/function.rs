//! A Python function of a matrix, which returns a number for each column. `host.py` calls it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rumormill::model::params::State;
use rumormill::spsa::probe::Directions;
use serde_json::Value;

use crate::program::process::Process;

const HOST: &str = include_str!("host.py");

/// An answer has room for sixteen million numbers.
const LINE_LEN_MAX: u64 = 1 << 28;

/// What runs a user's function.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interpreter {
    /// The program, unless it is `python3` or `python`.
    pub python: Option<String>,
    /// The seconds in which a call must be answered.
    pub attack_timeout: u32,
}

/// What a function is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Role {
    #[display("attack")]
    Attack,
    #[display("rule")]
    Rule,
}

/// The weights' space, about which a function may ask while it is called.
#[derive(Clone, Copy)]
pub(crate) struct Space<'a> {
    pub(crate) model: &'a State,
    /// The directions of the call's columns.
    pub(crate) directions: Directions<'a>,
}

impl Space<'_> {
    /// Answers a line of the host, if that is a question. The host has checked the length of its array.
    fn answer(&self, line: &str) -> Option<Vec<f64>> {
        let (question, digits) = line.split_once(' ')?;
        let parameters = self.model.layout().dim();
        match question {
            "weights" => Some(self.model.to_vec().into_iter().map(f64::from).collect()),
            "project" => {
                let vector = numbers_in(digits, parameters)?;
                let mut vector = Vec::from_iter(vector.into_iter().map(|value| value as f32));
                self.model.scale(&mut vector);
                Some(self.directions.project(&vector))
            }
            "lift" => {
                let columns = self.directions.slots.len();
                let mut sum = self.directions.lift(&numbers_in(digits, columns)?, parameters);
                self.model.scale(&mut sum);
                Some(sum.into_iter().map(|value| f64::from(value) / columns as f64).collect())
            }
            _ => None,
        }
    }
}

/// The function of one file in one run. Its process starts with the first call.
pub(crate) struct Function {
    role: Role,
    /// What the user calls the file, and where it is.
    pub(crate) name: String,
    path: PathBuf,
    seed: u64,
    python: Option<String>,
    timeout: Duration,
    /// Whether the command ends, so that no answer is needed any more.
    stop: Arc<AtomicBool>,
    process: Mutex<Option<Process>>,
    failure: OnceLock<String>,
    /// Whether the user knows that it was given zeros for numbers that are not finite.
    has_warned: AtomicBool,
}

impl Function {
    pub(crate) fn new(
        interpreter: &Interpreter,
        role: Role,
        name: &str,
        path: PathBuf,
        seed: u64,
        stop: &Arc<AtomicBool>,
    ) -> Arc<Function> {
        Arc::new(Function {
            role,
            name: name.into(),
            path,
            seed,
            python: interpreter.python.clone(),
            timeout: Duration::from_secs(interpreter.attack_timeout.into()),
            stop: Arc::clone(stop),
            process: Mutex::default(),
            failure: OnceLock::new(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Why the function has failed, in a sentence. Its run then means nothing.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.get().map(|problem| format!("the {} {} {problem}", self.role, self.name))
    }

    /// Its result for these equally long `rows`. It gets those of the `keywords` that it takes.
    /// `None` after a failure, and if the command ends first.
    pub(crate) fn call(
        &self,
        rows: &[Vec<f64>],
        mut keywords: Value,
        space: Option<Space<'_>>,
    ) -> Option<Vec<f64>> {
        let columns = rows.first().map_or(0, Vec::len);
        let mut process = self.process.lock();
        if columns == 0 || self.failure.get().is_some() || self.stop.load(Ordering::Relaxed) {
            return None;
        }
        keywords["rows"] = rows.len().into();
        keywords["parameters"] = space.map(|space| space.model.layout().dim()).into();
        let question = format!("{keywords} {}", line_of(&self.finite(rows)));
        let ask = |process: &Process| self.ask(process, question, columns, space);
        let answer = match &*process {
            Some(process) => ask(process),
            None => self.start().and_then(|new| ask(process.insert(new))),
        };
        answer.map_err(|problem| self.failure.set(problem)).ok()?
    }

    /// The numbers of all rows. An honest member abstains where its loss is not finite, which adds zero.
    fn finite(&self, rows: &[Vec<f64>]) -> Vec<f64> {
        let mut numbers = rows.concat();
        for number in numbers.iter_mut().filter(|number| !number.is_finite()) {
            *number = 0.0;
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                say!(
                    "warning: with seed {}, some honest values are not finite; the {} {} gets zeros in their places",
                    self.seed,
                    self.role,
                    self.name
                );
            }
        }
        numbers
    }

    fn start(&self) -> Result<Process, String> {
        let function = if self.role == Role::Attack { "attack" } else { "aggregate" };
        let spawn = |python: &str| {
            let mut command = Command::new(python);
            command.args(["-B", "-c", HOST, function]).arg(&self.path).arg(self.seed.to_string());
            // A seed must repeat the run, and the other runs need the other cores.
            command.env("PYTHONHASHSEED", "0").env("OMP_NUM_THREADS", "1");
            Process::spawn(&mut command, LINE_LEN_MAX).map_err(|problem| {
                format!("needs Python, but {python} {problem}; name one with --python")
            })
        };
        match &self.python {
            Some(python) => spawn(python),
            None => spawn("python3").or_else(|_| spawn("python")),
        }
    }

    /// Returns `None` if the command ends first.
    fn ask(
        &self,
        process: &Process,
        question: String,
        columns: usize,
        space: Option<Space<'_>>,
    ) -> Result<Option<Vec<f64>>, String> {
        process.send(question)?;
        let asked = Instant::now();
        while !self.stop.load(Ordering::Relaxed) {
            if let Some(line) = process.line(Duration::from_millis(100))? {
                match space.and_then(|space| space.answer(&line)) {
                    Some(numbers) => process.send(line_of(&numbers))?,
                    None => return values_in(&line, columns).map(Some),
                }
            }
            if asked.elapsed() > self.timeout {
                return Err(format!(
                    "has not answered within {} s; if it is only slow, raise --attack-timeout",
                    self.timeout.as_secs()
                ));
            }
        }
        Ok(None)
    }
}

/// Several times as fast as `hex::encode`, which pushes each letter.
pub(super) fn hexadecimal(bytes: &[u8]) -> String {
    let mut digits = vec![0; 2 * bytes.len()];
    hex::encode_to_slice(bytes, &mut digits).expect("two digits per byte");
    String::from_utf8(digits).expect("digits")
}

fn line_of(numbers: &[f64]) -> String {
    let bytes = Vec::from_iter(numbers.iter().map(|number| number.to_le_bytes()));
    hexadecimal(bytes.as_flattened()) + "\n"
}

/// Reads exactly `count` numbers.
fn numbers_in(digits: &str, count: usize) -> Option<Vec<f64>> {
    let mut numbers = vec![[0; 8]; count];
    hex::decode_to_slice(digits.trim_end(), numbers.as_flattened_mut()).ok()?;
    Some(numbers.into_iter().map(f64::from_le_bytes).collect())
}

fn values_in(answer: &str, columns: usize) -> Result<Vec<f64>, String> {
    let values = match answer.trim_end().split_once(' ') {
        Some(("error", problem)) => return Err(problem.into()),
        Some(("values", digits)) => numbers_in(digits, columns),
        _ => None,
    };
    values.ok_or_else(|| "has given an answer that cannot be read; check --python".into())
}
