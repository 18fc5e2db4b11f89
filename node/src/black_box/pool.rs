//! The processes that compute a black box. Each gets a line, and prints a number.
//!
//! A call that takes far longer than usual is ended, so that it holds nobody up. It still counts among the usual times. So if all
//! calls become slower, as the episodes of a better policy do, the limit follows.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{FairMutex, Mutex};

use crate::program::message::excerpt;
use crate::program::process::Process;
use crate::script::Workplace;
use crate::system;

/// A call may take this many times the median of the last [`TIMES`] calls, and at least [`PATIENCE`].
const SLOWNESS_MAX: u32 = 10;
const TIMES: usize = 15;
const PATIENCE: Duration = Duration::from_secs(1);

/// Time between two looks at the limit of a call.
const LOOK: Duration = Duration::from_millis(100);

/// Maximum length of an answer.
const LINE_LEN_MAX: u64 = 4096;

/// Why a call has given no number.
#[derive(Clone, Debug)]
pub(super) struct Dropped {
    pub(super) why: String,
    /// Whether it has had all the time that the user allows.
    pub(super) is_stuck: bool,
    /// Whether it has printed further numbers, so that no answer can be believed.
    pub(super) is_ambiguous: bool,
}

impl Dropped {
    /// That of a program which has printed this further `line`, if that is a number.
    fn by_further_line(line: &str) -> Option<Dropped> {
        line.trim().parse::<f64>().ok()?;
        let why = format!(
            "prints further numbers, such as {:?}, so it is unclear which one is its answer (other output belongs on stderr)",
            excerpt(line.trim())
        );
        Some(Dropped { is_ambiguous: true, ..why.into() })
    }
}

impl From<String> for Dropped {
    fn from(why: String) -> Dropped {
        Dropped { why, is_stuck: false, is_ambiguous: false }
    }
}

/// How many calls run at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workers {
    /// Their number in a node.
    pub(crate) count: usize,
    /// Whether the user has named it.
    pub(crate) is_given: bool,
    /// The number of nodes that share this machine.
    pub(crate) nodes: usize,
}

/// The processes of a command. They start when they are needed.
pub(crate) struct Pool {
    words: Vec<String>,
    place: Option<Workplace>,
    /// Number of calls that a node makes at once.
    pub(super) workers: usize,
    /// Whether the user has named that number.
    pub(super) has_given_workers: bool,
    /// Whether this machine makes several calls at once, in one node or in several.
    pub(super) is_parallel: bool,
    /// Whether calls would disturb each other. Each then holds the `turn`.
    is_kept_apart: AtomicBool,
    /// It is fair, so that one node cannot make all its calls while the others wait.
    turn: FairMutex<()>,
    /// The longest time of a call.
    pub(super) timeout: Duration,
    /// Whether a process answers many lines. Otherwise each gets one, and then the end of its input.
    pub(super) is_persistent: AtomicBool,
    idle: Mutex<Vec<Process>>,
    /// The times of the last calls: of those that a running process has made, and of those that have started one.
    times: Mutex<[VecDeque<Duration>; 2]>,
}

impl Pool {
    /// The pool of a command, which is not empty. No process starts yet.
    pub(crate) fn new(
        words: &[String],
        place: Option<Workplace>,
        Workers { count: workers, is_given, nodes }: Workers,
        timeout: Duration,
    ) -> Pool {
        Pool {
            words: words.to_vec(),
            place,
            workers,
            has_given_workers: is_given,
            is_parallel: workers * nodes > 1,
            is_kept_apart: AtomicBool::new(false),
            turn: FairMutex::default(),
            timeout,
            is_persistent: AtomicBool::new(false),
            idle: Mutex::default(),
            times: Mutex::default(),
        }
    }

    /// The folder in which the program runs.
    pub(super) fn folder(&self) -> &Path {
        self.place.as_ref().map_or(".".as_ref(), |place| place.folder.as_path())
    }

    /// Lets only one call run at a time from now on.
    pub(super) fn keep_apart(&self) {
        self.is_kept_apart.store(true, Ordering::Relaxed);
    }

    /// Makes a call for each seed, and so many `at_once`. `line` has the parameters of the call with this index.
    pub(super) fn call_all(
        &self,
        seeds: &[u32],
        at_once: usize,
        line: &(dyn Fn(usize) -> String + Sync),
    ) -> Vec<Result<f64, Dropped>> {
        let (next, failed) = (AtomicUsize::new(0), Mutex::new(BTreeSet::new()));
        let answers = Mutex::new(vec![Ok(f64::NAN); seeds.len()]);
        let work = || {
            let indices = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            for index in indices.take_while(|index| *index < seeds.len()) {
                // Half of a pair is of no use.
                if !failed.lock().contains(&seeds[index]) {
                    let answer = self.call(format!("{}{}\n", seeds[index], line(index)));
                    failed.lock().extend(answer.is_err().then_some(seeds[index]));
                    answers.lock()[index] = answer;
                }
            }
        };
        std::thread::scope(|scope| {
            (1..at_once.min(seeds.len())).for_each(|_| drop(scope.spawn(work)));
            work();
        });
        answers.into_inner()
    }

    fn call(&self, line: String) -> Result<f64, Dropped> {
        let _turn = self.is_kept_apart.load(Ordering::Relaxed).then(|| self.turn.lock());
        let (began, running) = (Instant::now(), self.idle.lock().pop());
        let (is_new, is_persistent) =
            (running.is_none(), self.is_persistent.load(Ordering::Relaxed));
        let mut process = running.map_or_else(|| self.start(), Ok)?;
        if let Ok(Some(line)) = process.line(Duration::ZERO) {
            let why = format!(
                "writes {:?} without being asked; other output belongs on stderr",
                excerpt(&line)
            );
            return Err(Dropped::by_further_line(&line).unwrap_or(why.into()));
        }
        process.send(line)?;
        if !is_persistent {
            process.end_input();
        }
        let answer = loop {
            let answer = process.line(LOOK).map_err(|problem| problem + " without a number")?;
            let limit = self.median(is_new).map(|usual| PATIENCE.max(SLOWNESS_MAX * usual));
            if answer.is_some()
                || began.elapsed() > limit.unwrap_or(Duration::MAX).min(self.timeout)
            {
                break answer;
            }
        };
        let (took, mut all) = (began.elapsed(), self.times.lock());
        all[usize::from(is_new)].push_front(took);
        all[usize::from(is_new)].truncate(TIMES);
        drop(all);
        let Some(answer) = answer else {
            let is_stuck = took > self.timeout;
            let how = if is_stuck {
                "which --call-timeout and --seconds allow"
            } else {
                "far more than usual"
            };
            return Err(Dropped {
                why: format!("has not answered for {:.1} s, {how}", took.as_secs_f64()),
                is_stuck,
                is_ambiguous: false,
            });
        };
        let number = match (answer.trim().parse::<f64>(), answer.strip_prefix("error: ")) {
            (Ok(value), _) if !value.is_nan() => Ok(value),
            (Ok(value), _) => Err(format!("returns {value}")),
            (_, Some(error)) => Err(format!("has failed: {:.300}", error.trim())),
            // Its further lines would pass for the answers of other calls.
            _ => Err(format!(
                "prints {:?} instead of a number (other output belongs on stderr)",
                excerpt(&answer)
            ))?,
        };
        if is_persistent {
            self.idle.lock().push(process);
            return Ok(number?);
        }
        // The program has no more input, so it usually ends at once.
        let end = Instant::now() + PATIENCE.max(2 * took);
        while let Ok(Some(line)) = process.line(end.saturating_duration_since(Instant::now()))
            && Instant::now() < end
        {
            Dropped::by_further_line(&line).map_or(Ok(()), Err)?;
        }
        process.close(end.saturating_duration_since(Instant::now()));
        Ok(number?)
    }

    /// The usual time of a call, if any has ended.
    pub(super) fn median(&self, is_new: bool) -> Option<Duration> {
        let all = self.times.lock();
        let own = [&all[usize::from(is_new)], &all[1]].into_iter().find(|own| !own.is_empty())?;
        let mut times = Vec::from_iter(own.iter().copied());
        times.sort_unstable();
        Some(times[(times.len() - 1) / 2])
    }

    /// Finds out whether a process answers this line twice without the end of its input. Then processes are kept from now on.
    pub(super) fn try_persistence(&self, line: &str) {
        let wait = PATIENCE + 2 * self.median(true).unwrap_or_default();
        let answers = |process: &Process| {
            let answer = process.send(line.into()).and_then(|()| process.line(wait));
            answer.is_ok_and(|line| line.is_some_and(|line| line.trim().parse::<f64>().is_ok()))
        };
        if let Some(process) = self.start().ok().filter(|own| answers(own) && answers(own)) {
            self.is_persistent.store(true, Ordering::Relaxed);
            self.idle.lock().push(process);
        }
    }

    fn start(&self) -> Result<Process, String> {
        let place = self.place.as_ref();
        let mut path = Vec::from_iter(place.and_then(|place| place.programs.clone()));
        path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
        let folder = self.folder();
        let mut command = Command::new(system::find_program(&self.words[0], folder, &path));
        command.args(&self.words[1..]).env_remove("RUMORMILL_TICKET");
        if std::env::var_os("OMP_NUM_THREADS").is_none() {
            command.env("OMP_NUM_THREADS", "1");
        }
        if let Some(Workplace { environment, .. }) = place {
            command.current_dir(folder).env("PWD", folder).stderr(Stdio::piped());
            command.envs(std::env::join_paths(&path).map(|path| ("PATH", path)));
            command.envs(environment.iter().map(|environment| ("VIRTUAL_ENV", environment)));
        }
        let mut process = Process::spawn(&mut command, LINE_LEN_MAX)?;
        if let Some((output, tail)) = process.take_stderr().zip(place.map(|own| own.tail.clone())) {
            std::thread::spawn(move || tail.pass_on(output));
        }
        Ok(process)
    }
}
