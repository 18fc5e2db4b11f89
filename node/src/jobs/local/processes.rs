//! `local --processes`: the same run with a child process per node.

use std::net::{TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use rumormill::protocol::{EdgeRate, GradientClock};

use super::plan::LocalPlan;
use super::results::Ended;
use crate::config::run_file::RunFile;
use crate::daemon::report::summary::NodeSummary;
use crate::driver::Remote;
use crate::jobs::local::args::{config, identity, shares_of};
use crate::launch::running::run_together;
use crate::launch::save::kept_folder;
use crate::storage::checkpoint::write_base;
use crate::storage::identity::Identity;

/// Child processes. They are killed when this value is dropped.
struct Children(Vec<Child>);

impl Drop for Children {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Killing fails if the child has already ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Starts a child process per node, and collects the results.
pub(super) fn run(plan: &LocalPlan, remote: &Remote) -> Result<Ended> {
    let folder = crate::system::private_temporary_folder("rumormill-local-")
        .context("cannot make a temporary folder; set TMPDIR")?;
    let mut lines = spawn(plan, folder.path(), remote)?;
    let first = plan.honest()[0];
    lines[first].curve = crate::daemon::report::point::kept(&folder.path().join(first.to_string()));
    Ok(Ended { lines, folder: kept_folder(&folder.path().join(first.to_string())) })
}

fn spawn(plan: &LocalPlan, folder: &std::path::Path, remote: &Remote) -> Result<Vec<NodeSummary>> {
    let LocalPlan { args, topology, shares, gradients, prepared, .. } = plan;
    let identities =
        Vec::from_iter((0..topology.node_count()).map(|node| identity(args.run.seed(), node)));
    let emulations = plan.emulations(&Vec::from_iter(identities.iter().map(Identity::node_id)));
    let timeout_s = args.timeout.or(plan.default_timeout_s());
    let mut node = args.run.node_settings();
    if prepared.manifest.continues.is_some() {
        node = node.with_base(&write_base(
            &folder.join("base.safetensors"),
            &prepared.manifest,
            &prepared.task.base,
        )?);
    }
    let addresses = free_addresses(identities.len(), args.quic)?;
    let program = std::env::current_exe().context("cannot find this program")?;
    let mut children = Children(Vec::new());
    for (index, identity) in identities.iter().enumerate() {
        let directory = folder.join(index.to_string());
        identity.save(&directory)?;
        let (run, mut node) = (prepared.manifest.clone(), node.clone());
        if let Some(own) = args.own_inputs().get(index) {
            node.inputs.data.clone_from(&own.data);
        }
        let file = RunFile { faults: plan.fault(index), ..RunFile::new(run, node) };
        let run_file = folder.join(format!("{index}.toml"));
        crate::storage::file::write_atomically(&run_file, &file.render()?)?;
        let emulation = folder.join(format!("{index}.json"));
        crate::storage::file::write_atomically(
            &emulation,
            serde_json::to_vec(&emulations[index])?,
        )?;
        let mut command = Command::new(&program);
        command
            .args([
                "node",
                "--json",
                "--only-peers",
                "--sync",
                "votes",
                "--log",
                "warn",
                "--no-page",
                "--with-parent",
            ])
            .arg("--run")
            .arg(&run_file)
            .arg("--data-dir")
            .arg(&directory)
            .args(["--listen", &addresses[index], "--index", &index.to_string()])
            .arg("--emulation")
            .arg(&emulation)
            .args(timeout_s.map(|seconds| format!("--timeout={seconds}")))
            .args(["--gradient", &gradients[index].to_string()])
            .args(["--exchanges-per-round", &args.exchanges_per_round.to_string()])
            .stdout(Stdio::piped())
            .stdin(Stdio::piped());
        if let Some(reward) = &args.run.inputs.reward {
            command.args(["--reward", reward]);
        }
        if let Some(program) = &args.run.inputs.program {
            anyhow::ensure!(
                program.command() != "-",
                "--processes starts a program per node; name its command with --program"
            );
            command.args(["--program", program.command()]);
            command.args(
                args.run
                    .inputs
                    .program_timeout
                    .map(|seconds| format!("--program-timeout={seconds}")),
            );
        }
        let config = config(args, gradients, index);
        let edge_rate = match config.edge_rate {
            EdgeRate::PerSecond(rate) => Some(rate),
            EdgeRate::PerRound(_) => None,
        };
        let share = match config.clock {
            GradientClock::Share(share) => Some(share),
            _ => None,
        };
        let rates = [
            ("--edge-rate", edge_rate),
            ("--gradient-rate", args.gradient_rate),
            ("--gradient-share", share),
        ];
        for (name, rate) in rates {
            if let Some(rate) = rate {
                command.args([name, &rate.to_string()]);
            }
        }
        if plan.liars.contains_key(&index) {
            for &other in plan.liars.keys() {
                command.args(["--colluder", &identities[other].node_id().to_string()]);
            }
        }
        for (neighbor, share) in shares_of(topology, shares, index) {
            let peer = identities[neighbor].peer_id();
            command.args(["--peer", &format!("{}/p2p/{peer}", addresses[neighbor])]);
            command.args(["--edge-share", &format!("{}={share}", identities[neighbor].node_id())]);
        }
        let inputs = &args.run.inputs;
        if inputs.table().is_some() {
            command.args(inputs.call_timeout.map(|seconds| format!("--call-timeout={seconds}")));
            command.args(["--workers", &config.workers.to_string(), "--"]).args(&inputs.script);
        }
        children.0.push(command.spawn().context("cannot start a child process")?);
    }
    // A child stops when its input is closed.
    let inputs: Vec<_> = children.0.iter_mut().map(|child| child.stdin.take()).collect();
    let results = async { tokio::task::spawn_blocking(|| results(children)).await? };
    let stop = move |_| drop(inputs);
    let mut ended =
        crate::daemon::runtime()?.block_on(run_together(std::iter::once(results), stop, remote))?;
    ended.pop().context("one task has one result")
}

/// Waits for the last line of each child.
fn results(mut children: Children) -> Result<Vec<NodeSummary>> {
    let mut lines = Vec::new();
    for (index, child) in children.0.iter_mut().enumerate() {
        let mut text = String::new();
        let mut stdout = child.stdout.take().expect("stdout is piped");
        std::io::Read::read_to_string(&mut stdout, &mut text)
            .with_context(|| format!("cannot read the result of node {index}"))?;
        let status = child.wait().with_context(|| format!("cannot wait for node {index}"))?;
        if text.trim().is_empty() {
            bail!("node {index} ended without a result ({status}); its log is above");
        }
        let line = serde_json::from_str(text.trim())
            .with_context(|| format!("the result of node {index} cannot be read"))?;
        lines.push(line);
    }
    Ok(lines)
}

/// Loopback addresses with ports that are free now.
fn free_addresses(nodes: usize, quic: bool) -> Result<Vec<String>> {
    let busy = "no free port on 127.0.0.1";
    // All ports stay open until all are known, so that none is used twice.
    if quic {
        let sockets: Vec<UdpSocket> = (0..nodes)
            .map(|_| UdpSocket::bind("127.0.0.1:0").context(busy))
            .collect::<Result<_>>()?;
        return sockets
            .iter()
            .map(|socket| Ok(format!("/ip4/127.0.0.1/udp/{}/quic-v1", socket.local_addr()?.port())))
            .collect();
    }
    let sockets: Vec<TcpListener> = (0..nodes)
        .map(|_| TcpListener::bind("127.0.0.1:0").context(busy))
        .collect::<Result<_>>()?;
    sockets
        .iter()
        .map(|socket| Ok(format!("/ip4/127.0.0.1/tcp/{}", socket.local_addr()?.port())))
        .collect()
}
