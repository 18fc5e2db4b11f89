//! The connection to one script: a socket for lines, and a file for weights.
//!
//! The file has room for the model twice. Rounds use the first half. The second one takes memory only if the script looks at the
//! agreed model.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, anyhow, bail, ensure};
use parking_lot::Mutex;
use rumormill::learner::script::Order;
use rumormill_supervisor::ScriptPhase;
use tokio::sync::mpsc;

use super::columns::Columns;
use super::message::{Cut, Description, Farewell, LINE_LEN_MAX, Need, Opening, Said};
use crate::system::shared::Shared;

/// Bytes that a node needs per parameter: the agreed model, the residual and each half of the file take four, and records the others.
const BYTES_PER_PARAMETER: usize = 18;

/// Bytes of shared memory that are left to the workers of data loaders.
const SHARED_MEMORY_SPARED: u64 = 1 << 30;

/// The lines from a script and to it. They outlast a training.
pub struct Connection {
    from: BufReader<Box<dyn Read + Send>>,
    to: Box<dyn Write + Send>,
    /// The number of its trainings so far.
    trainings: u32,
}

impl Connection {
    /// A script that counts as having had this number of `trainings`.
    pub fn new(
        from: impl Read + Send + 'static,
        to: impl Write + Send + 'static,
        trainings: u32,
    ) -> Connection {
        Connection { from: BufReader::new(Box::new(from)), to: Box::new(to), trainings }
    }
}

/// One training of a script. It has described its model, and written its first weights.
pub struct Session {
    /// The number of the script's earlier trainings.
    pub training: u32,
    /// Its model.
    pub description: Description,
    /// The file of the tensors that only exports need, if the script has written it.
    pub fixed: Option<PathBuf>,
    file: Shared,
    /// `None` after its last line.
    orders: Arc<Mutex<Option<Box<dyn Write + Send>>>>,
    /// The connection, from then on.
    rest: Arc<Mutex<Option<Connection>>>,
    said: Mutex<Option<mpsc::Receiver<Said>>>,
    failure: Arc<OnceLock<String>>,
    /// Whether it needs the node no more: it has the last model, or has left.
    has_last_model: Arc<AtomicBool>,
    /// Whether it takes part in a run, as soon as it has been told.
    is_member: OnceLock<bool>,
    /// Set when its last line has come, or none will.
    farewell: Arc<OnceLock<Option<Farewell>>>,
    /// What it has said to be blocked for.
    need: Arc<Mutex<Option<Need>>>,
    observed: Arc<Mutex<Observed>>,
    /// The path with which the files of its backups begin, if it is to write some.
    backups: OnceLock<PathBuf>,
    /// Whether it is started again after a crash.
    pub(crate) is_restarted: bool,
    /// Whether it is to orthogonalize its steps even if its rows are not fresh.
    pub(crate) is_forced: bool,
    /// Why the run cannot hold its weights, if it has had to go on alone.
    pub(crate) outgrown: OnceLock<String>,
}

/// What a script has said beside its steps.
#[derive(Default)]
struct Observed {
    evaluation: Option<f64>,
    columns: Option<Arc<Columns>>,
}

impl Observed {
    fn note(&mut self, cut: &mut Cut) {
        self.evaluation = cut.evaluation.or(self.evaluation);
        if let Some(columns) = cut.columns.take() {
            self.columns = Some(Arc::new(columns));
        }
    }
}

fn next_line(lines: &mut impl BufRead) -> Option<Result<Said, String>> {
    let mut line = Vec::new();
    let len = lines.take(LINE_LEN_MAX).read_until(b'\n', &mut line).ok()?;
    // A script that is killed may leave half a line.
    (line.ends_with(b"\n") || len as u64 == LINE_LEN_MAX)
        .then(|| Said::parse(&String::from_utf8_lossy(&line)))
}

fn send(to: &mut dyn Write, order: impl serde::Serialize) -> io::Result<()> {
    to.write_all((serde_json::to_string(&order)? + "\n").as_bytes())
}

impl Session {
    /// Hears the description of a script, and lets it write its weights. With this one, so many `nodes` must yet share
    /// the `free` bytes of memory. If it `needs_old_tensors`, it describes those of release 0.3.0 instead.
    /// `None` if the script ends before that.
    ///
    /// # Errors
    /// It does not follow the protocol, or its model is too large.
    pub fn open(
        Connection { from: mut lines, mut to, trainings }: Connection,
        fixed: Option<&Path>,
        nodes: usize,
        free: Option<usize>,
        needs_old_tensors: impl Fn(&Description) -> bool,
    ) -> Result<Option<Session>> {
        let mut hear =
            || next_line(&mut lines).transpose().map_err(|wrong| anyhow!("your script {wrong}"));
        let mut first = hear()?;
        if matches!(&first, Some(Said::Model(own)) if own.can_overlap() && needs_old_tensors(own)) {
            let _ = send(&mut to, Opening::Describe);
            first = hear()?;
        }
        let description = match first {
            Some(Said::Model(description)) => description,
            Some(_) => bail!("your script must describe its model first"),
            None => return Ok(None),
        };
        let (dim, gib) = (description.dim(), |bytes: usize| bytes as f64 / f64::from(1 << 30));
        let needed = (BYTES_PER_PARAMETER * dim).saturating_add(description.memory as usize);
        if let Some(free) = free.map(|free| free / nodes).filter(|free| *free < needed) {
            bail!(
                "a member needs about {:.1} GiB more memory for the {dim} parameters of your script, but has {:.1} GiB; train fewer \
                 parameters, or start fewer nodes",
                gib(needed),
                gib(free)
            );
        }
        let room = (8 * dim * nodes) as u64 + SHARED_MEMORY_SPARED;
        let memory = description.can_overlap().then(|| Shared::instead_of_file(8 * dim)).flatten();
        let file = memory.map_or_else(|| Shared::file(8 * dim, 4 * dim, room), Ok).context(
            "cannot make a temporary file for the weights; set TMPDIR to a folder with more room",
        )?;
        let (name, is_memory) = file.name();
        let memory = is_memory.then_some(8 * dim);
        // If the script has ended, its answer is missing.
        let _ = send(&mut to, Opening::Open { file: name, memory, fixed });
        let Some(answer) = hear()? else { return Ok(None) };
        ensure!(answer == Said::Opened, "your script must answer `open` with `opened`");
        file.remove_name();
        let (heard, said) = mpsc::channel(1);
        let training = trainings.saturating_add(description.skipped.unwrap_or(0));
        let session = Session {
            training,
            fixed: fixed.filter(|path| path.exists()).map(Path::to_owned),
            orders: Arc::new(Mutex::new(Some(to))),
            said: Mutex::new(Some(said)),
            ..Session::unconnected(description, file)
        };
        let need = Arc::clone(&session.need);
        let observed = Arc::clone(&session.observed);
        let (failure, has_last_model) =
            (Arc::clone(&session.failure), Arc::clone(&session.has_last_model));
        let farewell = Arc::clone(&session.farewell);
        let (orders, rest) = (Arc::clone(&session.orders), Arc::clone(&session.rest));
        std::thread::spawn(move || {
            while let Some(said) = next_line(&mut lines) {
                match said {
                    Ok(Said::Farewell(own)) => {
                        let (to, trainings) = (orders.lock().take(), training.saturating_add(1));
                        *rest.lock() = to.map(|to| Connection { from: lines, to, trainings });
                        let _ = farewell.set(Some(own));
                        break;
                    }
                    Ok(Said::Waits { need: own }) => *need.lock() = own,
                    // After the node's end, nobody listens.
                    Ok(mut said) => {
                        if let Said::Trained(cut) = &mut said {
                            observed.lock().note(cut);
                        }
                        let _ = heard.blocking_send(said);
                    }
                    Err(wrong) => {
                        failure.get_or_init(|| format!("your script {wrong}"));
                        farewell.get_or_init(|| None);
                        return;
                    }
                }
            }
            has_last_model.store(true, Ordering::Relaxed);
            farewell.get_or_init(|| None);
        });
        Ok(Some(session))
    }

    fn unconnected(description: Description, file: Shared) -> Session {
        Session {
            training: 0,
            description,
            fixed: None,
            file,
            orders: Arc::default(),
            rest: Arc::default(),
            is_member: OnceLock::new(),
            said: Mutex::default(),
            failure: Arc::default(),
            has_last_model: Arc::default(),
            farewell: Arc::default(),
            need: Arc::default(),
            backups: OnceLock::new(),
            observed: Arc::default(),
            is_restarted: false,
            is_forced: false,
            outgrown: OnceLock::new(),
        }
    }

    /// Stands for the script of a node that only serves its run.
    pub(crate) fn absent() -> Result<Session> {
        let file = Shared::file(4, 0, 0).context("cannot make a temporary file; set TMPDIR")?;
        file.remove_name();
        Ok(Session::unconnected(Description::default(), file))
    }

    /// Whether there is no script. A real one has at least one parameter.
    pub(crate) fn is_absent(&self) -> bool {
        self.description.dim() == 0
    }

    /// Lets the script keep weights whose steps the run lacks, in files that begin with this path.
    pub(crate) fn keep_backups(&self, prefix: PathBuf) {
        if self.description.may_start_alone {
            self.backups.get_or_init(|| prefix);
        }
    }

    /// The path with which the script's backups begin, if it writes some.
    pub(crate) fn backups(&self) -> Option<&Path> {
        self.backups.get().map(PathBuf::as_path)
    }

    /// The last held-out loss that the script has printed or named.
    pub(crate) fn evaluation(&self) -> Option<f64> {
        self.observed.lock().evaluation
    }

    /// The summary of the script's input features, once it has taken enough steps.
    pub(crate) fn columns(&self) -> Option<Arc<Columns>> {
        self.observed.lock().columns.clone()
    }

    /// Whether the script can leave a run in the middle of a training, and go on alone.
    pub(crate) fn may_go_on_alone(&self) -> bool {
        self.description.may_start_alone
    }

    /// What the script does, as far as a supervisor can end its waits.
    pub(crate) fn phase(&self) -> ScriptPhase {
        match *self.need.lock() {
            _ if !self.description.may_start_alone || self.has_last_model() => ScriptPhase::None,
            _ if self.farewell.get().is_some() => ScriptPhase::None,
            _ if self.is_member().is_none() => ScriptPhase::Starting,
            None => ScriptPhase::Training,
            Some(Need::Round) => ScriptPhase::AwaitsRound,
            Some(Need::End) => ScriptPhase::AwaitsEnd,
            Some(Need::Exit) => ScriptPhase::Exiting,
        }
    }

    /// What the script says from now on. The channel is closed when the script leaves. Only the first caller gets it.
    pub fn take_lines(&self) -> Option<mpsc::Receiver<Said>> {
        self.said.lock().take()
    }

    /// Sends an order. A script that has ended misses it.
    pub fn send(&self, order: Order) {
        if !self.is_member.get_or_init(|| true) {
            return;
        }
        self.has_last_model.fetch_or(matches!(order, Order::Finish { .. }), Ordering::Relaxed);
        let mut line = serde_json::json!(order);
        if let Some(keys) = line.as_object_mut() {
            keys.retain(|key, _| self.description.knows(key));
            if self.is_forced && keys.contains_key("orthogonalize") {
                keys.insert("is_forced".into(), true.into());
            }
            if matches!(order, Order::Start { .. }) {
                keys.insert("backups".into(), self.backups().and_then(Path::to_str).into());
            }
        }
        let _ = self.orders.lock().as_mut().map(|to| send(to, line));
    }

    /// Tells the script and its user that this training has no run, for this reason.
    ///
    /// # Errors
    /// That reason, if the script cannot train alone.
    pub(crate) fn leave_alone(&self, reason: &anyhow::Error) -> Result<()> {
        ensure!(self.description.skipped.is_some(), "your script cannot take part: {reason:#}");
        if self.is_member().is_none() {
            say!("warning: training {} of your script trains alone: {reason:#}", self.training + 1);
            self.dismiss();
        }
        Ok(())
    }

    /// Lets the script train alone, unless it has had an order.
    pub fn dismiss(&self) {
        if self.is_member.set(false).is_ok() {
            self.has_last_model.store(true, Ordering::Relaxed);
            let _ = self.orders.lock().as_mut().map(|to| send(to, Opening::Alone));
        }
    }

    /// Whether it takes part in a run. `None` while it waits to be told.
    pub(crate) fn is_member(&self) -> Option<bool> {
        self.is_member.get().copied()
    }

    /// Waits for the end of this training. Returns the connection, if another one may follow.
    pub fn connection(&self) -> Option<Connection> {
        self.farewell();
        self.rest.lock().take()
    }

    /// Whether the script has said that another training follows.
    pub(crate) fn has_next(&self) -> bool {
        self.farewell.get().is_some_and(|own| own.as_ref().is_some_and(|own| own.next))
    }

    /// The values with which the script has started. The first round overwrites them.
    ///
    /// # Errors
    /// The system refused.
    pub fn first_values(&self) -> io::Result<Vec<f32>> {
        let mut values = vec![0.0; self.description.dim()];
        self.file.read(0, bytemuck::cast_slice_mut(&mut values))?;
        Ok(values)
    }

    /// The file through which weights pass.
    pub(crate) fn file(&self) -> &Shared {
        &self.file
    }

    /// Waits for the end of the script's lines, and returns its last one. The node must have ended.
    pub fn farewell(&self) -> Option<Farewell> {
        self.take_lines();
        self.farewell.wait().clone()
    }

    /// Whether it has ended without a last line, and is started again.
    pub(crate) fn will_return(&self) -> bool {
        self.is_restarted && self.farewell.get() == Some(&None)
    }

    /// Whether it has ended without the last line that it would have said otherwise.
    pub(crate) fn has_crashed(&self) -> bool {
        self.description.may_start_alone && self.farewell.get() == Some(&None)
    }

    /// Notes why the session cannot go on.
    pub fn fail(&self, problem: String) {
        self.failure.get_or_init(|| problem);
    }

    /// Why the session cannot go on, if that is so.
    pub fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    /// Whether the script needs the node no more: it has the last model, or has left.
    pub fn has_last_model(&self) -> bool {
        self.has_last_model.load(Ordering::Relaxed)
    }
}

impl PartialEq for Session {
    fn eq(&self, other: &Session) -> bool {
        std::ptr::eq(self, other)
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.description.name.fmt(f)
    }
}
