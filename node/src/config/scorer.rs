//! A program of the user that scores a language model's answers.
//!
//! It reads an answer per line as JSON, and writes a number per line. It stays open for the whole run.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use rumormill::data::conversation::Example;
use rumormill::model::objective::ModelSpec;
use rumormill::model::objective::language::LanguageSpec;
use rumormill::model::objective::reward::Reward;
use rumormill::run::manifest::Manifest;
use rumormill_language::{Answer, Scorer};

use crate::program::message::excerpt;
use crate::program::process::{self, Process};

/// Maximum time for the answers of a minibatch.
const BATCH_TIME: Duration = Duration::from_secs(60);

/// Pause after the first failure. It doubles with every further one.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Maximum length of a line from the program, in bytes.
const LINE_LEN_MAX: u64 = 1024;

/// A program that scores. It is started when it is first needed, and again after a failure.
pub struct RewardProgram {
    command: String,
    batch_time: Duration,
    state: Mutex<ScorerState>,
}

#[derive(Default)]
struct ScorerState {
    running: Option<Process>,
    /// Failures since the last success.
    failures: u32,
    /// The program is not started before this time.
    not_before: Option<Instant>,
}

/// No program. It scores nothing.
pub struct Absent;

impl Scorer for Absent {
    fn score(&self, _: &[Answer<'_>]) -> Option<Vec<f64>> {
        None
    }
}

/// Checks that a node has the program that its run needs.
///
/// # Errors
/// There is no command, or it is another program.
pub fn check(run: &Manifest, command: &str) -> Result<()> {
    match run.model.parse()? {
        ModelSpec::Language(LanguageSpec {
            reward: Some(Reward::Command { hash, text }), ..
        }) => RewardProgram::new(command, &hash, &text).map(|_| ()),
        _ => Ok(()),
    }
}

/// The reward of a user's `--reward`: a built-in one, or a command with its hash.
///
/// # Errors
/// If the text has an open quote.
pub fn reward(text: &str) -> Result<Reward> {
    match text.parse() {
        Ok(Reward::Command { .. }) | Err(_) => {
            let hash = hash(&words(text)?);
            // These separate settings in a manifest. The text there is only for people.
            Ok(Reward::Command { hash, text: text.replace([';', '\n'], " ") })
        }
        Ok(built_in) => Ok(built_in),
    }
}

fn words(command: &str) -> Result<Vec<String>> {
    process::words(command).map_err(|problem| anyhow!("--reward {problem}"))
}

/// The hash of what the program does, as far as files tell: the contents of all files among its arguments, and the other
/// arguments. If there are no arguments, the program itself.
fn hash(words: &[String]) -> String {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 scorer");
    let arguments = if words.len() > 1 { &words[1..] } else { words };
    for word in arguments {
        let path = Path::new(word);
        let content = path.is_file().then(|| std::fs::read(path).ok()).flatten();
        let content = content.unwrap_or_else(|| word.clone().into_bytes());
        hasher.update(&(content.len() as u64).to_le_bytes()).update(&content);
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

impl RewardProgram {
    /// The program of this node's user for a run that was made with a program of this hash and text.
    ///
    /// # Errors
    /// There is no command, or it is another program.
    pub fn new(command: &str, hash_of_run: &str, text: &str) -> Result<RewardProgram> {
        if command.is_empty() {
            bail!(
                "this run scores answers with a program, which every member starts itself. The run's author uses `{text}`: \
                 get it, read it, and name it with --reward 'COMMAND'"
            );
        }
        let words = words(command)?;
        let found = hash(&words);
        if found != hash_of_run {
            bail!(
                "--reward {command:?} has hash {found}, but the run was made with {hash_of_run} (`{text}`): use the same \
                 files and arguments"
            );
        }
        let state = Mutex::default();
        Ok(RewardProgram { command: command.to_owned(), batch_time: BATCH_TIME, state })
    }

    /// Lets the program score one answer, so that a program that does not work is noticed before the run.
    ///
    /// # Errors
    /// It gives no number.
    pub fn check(&self, row: &Example) -> Result<()> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let scored = self.ask(&mut state, &[Answer { row, completion: "" }]);
        scored.map(|_| ()).map_err(|problem| {
            anyhow!(
                "--reward: `{}` {problem}; it must write a number for every line that it reads",
                self.command
            )
        })
    }

    fn ask(&self, state: &mut ScorerState, answers: &[Answer<'_>]) -> Result<Vec<f64>, String> {
        let process = match &mut state.running {
            Some(process) => process,
            none => none.insert(Process::start(&self.command, LINE_LEN_MAX)?),
        };
        process.send(answers.iter().map(|answer| format!("{}\n", answer.to_json())).collect())?;
        let deadline = Instant::now() + self.batch_time;
        let score = |index: usize| {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = process.line(left)?.ok_or_else(|| {
                format!(
                    "has scored {index} of {} answers after {} s",
                    answers.len(),
                    self.batch_time.as_secs()
                )
            })?;
            let number = line.trim().parse().ok().filter(|number: &f64| number.is_finite());
            number.ok_or_else(|| format!("writes {:?} instead of a number", excerpt(&line)))
        };
        (0..answers.len()).map(score).collect()
    }
}

impl Scorer for RewardProgram {
    fn score(&self, answers: &[Answer<'_>]) -> Option<Vec<f64>> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.not_before.is_some_and(|time| Instant::now() < time) {
            return None;
        }
        match self.ask(&mut state, answers) {
            Ok(scores) => {
                state.failures = 0;
                Some(scores)
            }
            Err(problem) => {
                let pause = (PAUSE * 2u32.saturating_pow(state.failures.min(16))).min(PAUSE_MAX);
                tracing::warn!(
                    "the scorer `{}` {problem}; this minibatch is left out, and the scorer is started again after {} s",
                    self.command,
                    pause.as_secs()
                );
                *state = ScorerState {
                    running: None,
                    failures: state.failures + 1,
                    not_before: Some(Instant::now() + pause),
                };
                None
            }
        }
    }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use super::*;

    fn program(command: &str) -> RewardProgram {
        let Reward::Command { hash, text } = reward(command).unwrap() else { panic!("a command") };
        let program = RewardProgram::new(command, &hash, &text).unwrap();
        // Only a program that never answers may meet its limit.
        let limit_ms = if command == "sleep 100" { 100 } else { 60_000 };
        RewardProgram { batch_time: Duration::from_millis(limit_ms), ..program }
    }

    fn score(program: &RewardProgram, count: usize) -> Option<Vec<f64>> {
        let row = Example { text: "a".into(), ..Example::default() };
        program.score(&vec![Answer { row: &row, completion: "b" }; count])
    }

    #[test]
    fn a_program_stays_open_and_scores_every_answer() {
        let counting = "sh -c 'n=0; while read -r line; do n=$((n+1)); echo $n; done'";
        let program = program(counting);
        assert_eq!(score(&program, 2), Some(vec![1.0, 2.0]));
        program.check(&Example::default()).unwrap();
        assert_eq!(score(&program, 1), Some(vec![4.0]));
        let reading = "sh -c 'while read -r l; do case $l in *completion*b*prompt*a*) echo 1;; *) echo 0;; esac; done'";
        assert_eq!(score(&self::program(reading), 1), Some(vec![1.0]));
    }

    #[test]
    fn programs_that_hang_end_or_write_rubbish_give_nothing_and_are_started_again_later() {
        for command in ["sleep 100", "true", "sh -c 'echo hello; cat'", "/no/such/program", "yes 1"]
        {
            let program = program(command);
            if command != "yes 1" {
                let error = program.check(&Example::default()).unwrap_err().to_string();
                assert!(error.contains(command) && error.contains("--reward"), "{error}");
            }
            let program = self::program(command);
            // `yes` answers questions until it is found out that it writes without being asked.
            assert!((0..10_000).any(|_| score(&program, 1).is_none()), "{command}");
            let state = program.state.lock().unwrap();
            assert!(state.running.is_none() && state.failures == 1 && state.not_before.is_some());
        }
    }

    #[test]
    fn a_program_that_does_not_read_does_not_hold_up_its_node() {
        // The shell's own process keeps the pipe open, and the text is longer than the pipe.
        let program = program("sh -c 'head -c 1 > /dev/null; echo 1; echo 2; sleep 100; true'");
        let row = Example { text: "a".repeat(1 << 20), ..Example::default() };
        let answers = |count| vec![Answer { row: &row, completion: "b" }; count];
        assert_eq!(program.score(&answers(2)), Some(vec![1.0, 2.0]));
        let program = RewardProgram { batch_time: Duration::from_millis(100), ..program };
        assert_eq!(program.score(&answers(1)), None);
        assert!(program.state.lock().unwrap().running.is_none());
    }

    #[test]
    fn only_the_run_s_program_is_accepted() {
        let error = RewardProgram::new("", "0", "python3 score.py").err().unwrap().to_string();
        assert!(error.contains("python3 score.py") && error.contains("--reward"), "{error}");
        assert!(
            RewardProgram::new("cat other", "0", "cat").err().unwrap().to_string().contains("hash")
        );
        let folder = tempfile::tempdir().unwrap();
        let script = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            reward(&format!("python3 {}", path.display())).unwrap()
        };
        let hash = |reward: Reward| match reward {
            Reward::Command { hash, .. } => hash,
            other => panic!("{other}"),
        };
        assert_eq!(hash(script("a.py", "print(1)")), hash(script("b.py", "print(1)")));
        assert_ne!(hash(script("a.py", "print(1)")), hash(script("b.py", "print(2)")));
        assert_eq!(reward("length:5").unwrap(), Reward::Length(5));
    }
}
