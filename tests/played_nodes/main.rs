//! Plays the nodes of `rumormill local` for real PyTorch scripts, in simulated time.
//!
//! ```text
//! played-nodes FOLDER SCRIPTS [FLAGS OF LOCAL]
//! ```
//!
//! The protocol, the node's side of a script and the run's settings are the program's own. The
//! links, the clock and the keys are the simulator's. So the same scripts always end with the same
//! model. `node/python/tests/played.py` starts this program, and connects the scripts to the
//! sockets in `FOLDER`. The last line on stdout is a [`Report`], and the last agreed model is
//! written to `FOLDER/model.safetensors`.

mod clock;
mod members;

use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::model::params::State;
use rumormill::protocol::Event;
use rumormill::run::script_loss::is_ruined;
use rumormill::sparse::own_loop::write_agreed;
use rumormill_node::LocalPlan;
use rumormill_node::driver::last_line;
use rumormill_node::script::{Connection, Session};
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Simulation;
use safetensors::Dtype;
use safetensors::tensor::TensorView;

use clock::Clock;
use members::Members;

/// A run that has not ended after this simulated time stands still.
const LIMIT: Time = Time::from_millis(300_000);

/// The simulated time between two looks at the scripts.
const SLICE: Time = Time::from_millis(100);

/// What the nodes have seen. The program tells its user the same in sentences.
#[derive(Default, serde::Serialize)]
struct Report {
    runs: usize,
    rollbacks: u32,
    is_ruined: bool,
    seeds_differ: bool,
    same_minibatches: bool,
}

fn id(node: usize) -> NodeId {
    Keys::simulated(node as u64).id()
}

fn main() -> Result<()> {
    rumormill_node::own_stderr();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).without_time().init();
    let words = Vec::from_iter(std::env::args());
    let [_, folder, count, flags @ ..] = &words[..] else {
        bail!("usage: played-nodes FOLDER SCRIPTS [FLAGS OF LOCAL]");
    };
    let folder = Path::new(folder);
    let flags = [flags, &["--nodes", count, "--", "played"].map(String::from)].concat();
    let (mut sessions, mut clocks) = accept(folder, count.parse()?)?;
    let mut report = Report::default();
    loop {
        match plan(&flags, &sessions) {
            Ok(plan) => {
                let model = play(&plan, &sessions, &mut clocks, &mut report)?;
                export(&model, &folder.join("model.safetensors"))?;
            }
            Err(reason) if report.runs == 0 => return Err(reason),
            Err(_) => dismiss(&sessions, &mut clocks),
        }
        if !open_next(&mut sessions)? {
            break;
        }
    }
    let farewells = Vec::from_iter(sessions.iter().map(|session| session.farewell()));
    eprintln!("{}", last_line(&farewells, None).unwrap_or_default());
    println!("{}", serde_json::to_string(&report)?);
    Ok(())
}

/// Waits until each script has described its first model.
fn accept(folder: &Path, count: usize) -> Result<(Vec<Arc<Session>>, Vec<Clock>)> {
    let bind = |number| UnixListener::bind(folder.join(format!("{number}.socket")));
    let listeners = (0..count).map(bind).collect::<Result<Vec<_>, _>>()?;
    println!("listening");
    let mut sessions = Vec::new();
    let mut clocks = Vec::new();
    for listener in listeners {
        clocks.push(Clock::new(listener.accept()?.0));
        let (socket, _) = listener.accept()?;
        let session = open(Connection::new(socket.try_clone()?, socket, 0))?;
        sessions.push(session.context("a script has ended without a step")?);
    }
    Ok((sessions, clocks))
}

fn open(connection: Connection) -> Result<Option<Arc<Session>>> {
    Ok(Session::open(connection, None, 1, None, |_| false)?.map(Arc::new))
}

/// Waits until each script has ended, or has begun another training. Returns whether any has.
fn open_next(sessions: &mut [Arc<Session>]) -> Result<bool> {
    let mut has_next = false;
    for session in sessions {
        if let Some(connection) = session.connection()
            && let Some(next) = open(connection)?
        {
            *session = next;
            has_next = true;
        }
    }
    Ok(has_next)
}

/// The plan for the scripts' present training. It fails unless they all train one model.
fn plan(flags: &[String], sessions: &[Arc<Session>]) -> Result<LocalPlan> {
    ensure!(!sessions.iter().any(|session| session.has_last_model()), "a script has ended");
    let plan = LocalPlan::from_flags(flags, id, sessions)?;
    ensure!(plan.liars.is_empty(), "played nodes have no faults");
    plan.members()?;
    Ok(plan)
}

/// Lets the scripts that wait for a run train alone.
fn dismiss(sessions: &[Arc<Session>], clocks: &mut [Clock]) {
    for (session, clock) in sessions.iter().zip(clocks) {
        if !session.has_last_model() {
            session.dismiss();
            clock.release();
        }
    }
}

/// Plays a run until all scripts have left it. Returns the agreed model.
fn play(
    plan: &LocalPlan,
    sessions: &[Arc<Session>],
    clocks: &mut [Clock],
    report: &mut Report,
) -> Result<State> {
    let manifest = &plan.prepared.manifest;
    let mut network = Simulation::new(
        manifest.clone(),
        plan.configs(&Vec::from_iter((0..sessions.len()).map(id))),
        plan.topology.ends(),
        LinkModel::default(),
        manifest.seed,
        Members::new(&plan.prepared, sessions, clocks),
    );
    network.start_all();
    let mut until = SLICE;
    while !network.trainer.have_left() {
        // Nodes that are done return before their scripts have taken their last steps.
        if !network.run(until) {
            until = until + SLICE;
        }
        if let Some(failure) = sessions.iter().find_map(|session| session.failure()) {
            bail!(failure);
        }
        ensure!(until < LIMIT, "the run stands still: {}", network.protocol(0).missing());
    }
    report.runs += 1;
    report.is_ruined = network.protocol(0).state().guard().is_some_and(is_ruined);
    for (_, event) in &network.nodes[0].events {
        match event {
            Event::RolledBack(_) => report.rollbacks += 1,
            Event::OtherSeeds(_) => report.seeds_differ = true,
            Event::SameMinibatches(_) => report.same_minibatches = true,
            _ => {}
        }
    }
    Ok(network.trainer.agreed().clone())
}

fn export(model: &State, path: &Path) -> Result<()> {
    let mut values = vec![0.0_f32; model.layout().dim()];
    let Ok(()) = write_agreed(model, 0, &mut values);
    let mut views = Vec::new();
    for tensor in model.layout().tensors() {
        let bytes = bytemuck::cast_slice(&values[tensor.offset..][..tensor.len]);
        views.push((
            tensor.name.as_str(),
            TensorView::new(Dtype::F32, tensor.shape.clone(), bytes)?,
        ));
    }
    Ok(std::fs::write(path, safetensors::serialize(views, None)?)?)
}
