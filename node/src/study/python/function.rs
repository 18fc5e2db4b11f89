//! A Python function of a matrix, which returns a number for each column. `host.py` calls it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use crate::program::process::Process;
use crate::study::args::StudyArgs;

const HOST: &str = include_str!("host.py");

/// An answer has room for sixteen million numbers.
const LINE_LEN_MAX: u64 = 1 << 28;

/// What a function is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Role {
    #[display("attack")]
    Attack,
    #[display("rule")]
    Rule,
}

/// The function of one file in one run. Its process starts with the first call.
pub(crate) struct Function {
    role: Role,
    /// What the user calls the file, and where it is.
    name: String,
    path: PathBuf,
    seed: u64,
    python: Option<String>,
    timeout: Duration,
    /// Whether the study ends, so that no answer is needed any more.
    stop: Arc<AtomicBool>,
    process: Mutex<Option<Process>>,
    failure: OnceLock<String>,
}

impl Function {
    pub(crate) fn new(
        args: &StudyArgs,
        role: Role,
        name: &str,
        seed: u64,
        stop: &Arc<AtomicBool>,
    ) -> Arc<Function> {
        Arc::new(Function {
            role,
            name: name.into(),
            path: args.path_of(name),
            seed,
            python: args.python.clone(),
            timeout: Duration::from_secs(args.attack_timeout.into()),
            stop: Arc::clone(stop),
            process: Mutex::default(),
            failure: OnceLock::new(),
        })
    }

    /// Why the function has failed, in a sentence. Its run then means nothing.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.get().map(|problem| format!("the {} {} {problem}", self.role, self.name))
    }

    /// Its result for these equally long `rows`. It gets those of the `keywords` that it takes.
    /// `None` after a failure, and if the study ends first.
    pub(super) fn call(&self, rows: &[Vec<f64>], mut keywords: Value) -> Option<Vec<f64>> {
        let columns = rows.first().map_or(0, Vec::len);
        // If the model has diverged, that is no mistake of the function.
        let has_numbers = columns > 0 && rows.iter().flatten().all(|value| value.is_finite());
        let mut process = self.process.lock();
        if !has_numbers || self.failure.get().is_some() || self.stop.load(Ordering::Relaxed) {
            return None;
        }
        keywords["rows"] = rows.len().into();
        let numbers = Vec::from_iter(rows.iter().flatten().map(|value| value.to_le_bytes()));
        let question = format!("{keywords} {}\n", hexadecimal(numbers.as_flattened()));
        let answer = match &*process {
            Some(process) => self.ask(process, question, columns),
            None => self.start().and_then(|new| self.ask(process.insert(new), question, columns)),
        };
        answer.map_err(|problem| self.failure.set(problem)).ok()?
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

    /// Returns `None` if the study ends first.
    fn ask(
        &self,
        process: &Process,
        question: String,
        columns: usize,
    ) -> Result<Option<Vec<f64>>, String> {
        process.send(question)?;
        let asked = Instant::now();
        while !self.stop.load(Ordering::Relaxed) {
            if let Some(line) = process.line(Duration::from_millis(100))? {
                return values_in(&line, columns).map(Some);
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

fn values_in(answer: &str, columns: usize) -> Result<Vec<f64>, String> {
    let mut values = vec![[0; 8]; columns];
    match answer.trim_end().split_once(' ') {
        Some(("error", problem)) => Err(problem.into()),
        Some(("values", digits))
            if hex::decode_to_slice(digits, values.as_flattened_mut()).is_ok() =>
        {
            Ok(values.into_iter().map(f64::from_le_bytes).collect())
        }
        _ => Err("has given an answer that cannot be read; check --python".into()),
    }
}
