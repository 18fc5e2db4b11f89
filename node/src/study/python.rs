//! A user's attack: a Python function in a process of its own. Each run starts a new one.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use parking_lot::Mutex;
use rumormill::base::id::Round;
use rumormill::fault::value_attack::OwnAttack;
use serde::{Deserialize, Serialize};

use super::args::StudyArgs;
use crate::program::process::Process;

const HOST: &str = include_str!("attack_host.py");

/// An answer has room for ten million numbers.
const LINE_LEN_MAX: u64 = 1 << 28;

#[derive(Serialize)]
struct Question<'a> {
    honest: &'a [Vec<f64>],
    round: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Answer {
    Values(Vec<f64>),
    Error(String),
}

/// The running attack of one file.
pub(super) struct PythonAttack {
    path: String,
    process: Mutex<Process>,
    timeout: Duration,
    /// Whether the study ends, so that no answer is needed any more.
    stop: Arc<AtomicBool>,
    failure: OnceLock<String>,
}

impl PythonAttack {
    pub(super) fn start(
        args: &StudyArgs,
        path: &str,
        seed: u64,
        liars: usize,
        stop: Arc<AtomicBool>,
    ) -> Result<PythonAttack> {
        let spawn = |python: &str| {
            let mut command = Command::new(python);
            command.args(["-B", "-c", HOST, path, &seed.to_string(), &liars.to_string()]);
            // A seed must repeat the run, and the other runs need the other cores.
            command.env("PYTHONHASHSEED", "0").env("OMP_NUM_THREADS", "1");
            Process::spawn(&mut command, LINE_LEN_MAX).map_err(|problem| {
                anyhow!(
                    "the attack {path} needs Python, but {python} {problem}; name one with --python"
                )
            })
        };
        let process = match &args.python {
            Some(python) => spawn(python)?,
            None => spawn("python3").or_else(|_| spawn("python"))?,
        };
        Ok(PythonAttack {
            path: path.into(),
            process: Mutex::new(process),
            timeout: Duration::from_secs(args.attack_timeout.into()),
            stop,
            failure: OnceLock::new(),
        })
    }

    /// Why the attack has failed, in a sentence. Its run then means nothing.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.get().map(|problem| format!("the attack {} {problem}", self.path))
    }

    /// Returns `None` if the study ends first.
    fn ask(&self, process: &Process, question: &Question<'_>) -> Result<Option<Vec<f64>>, String> {
        process.send(serde_json::to_string(question).map_err(|error| error.to_string())? + "\n")?;
        let asked = Instant::now();
        while !self.stop.load(Ordering::Relaxed) {
            let line = process.line(Duration::from_millis(100))?;
            match line.map(|line| serde_json::from_str(&line)) {
                Some(Ok(Answer::Values(values))) if values.len() == question.honest[0].len() => {
                    return Ok(Some(values));
                }
                Some(Ok(Answer::Error(problem))) => return Err(problem),
                Some(_) => {
                    return Err("has given an answer that cannot be read; check --python".into());
                }
                None if asked.elapsed() > self.timeout => {
                    return Err(format!(
                        "has not answered within {} s in round {}; if it is only slow, raise --attack-timeout",
                        self.timeout.as_secs(),
                        question.round
                    ));
                }
                None => {}
            }
        }
        Ok(None)
    }
}

impl OwnAttack for PythonAttack {
    fn forge(&self, honest: &[Vec<f64>], round: Round) -> Vec<f64> {
        let process = self.process.lock();
        let len = honest.first().map_or(0, Vec::len);
        // If the model has diverged, that is no mistake of the attack.
        let has_numbers = len > 0 && honest.iter().flatten().all(|value| value.is_finite());
        if has_numbers && self.failure.get().is_none() && !self.stop.load(Ordering::Relaxed) {
            match self.ask(&process, &Question { honest, round: round.0 }) {
                Ok(Some(values)) => return values,
                Ok(None) => {}
                Err(problem) => _ = self.failure.set(problem),
            }
        }
        vec![0.0; len]
    }
}
