//! What a seed draws: a table, nodes, their speeds and links, and Byzantine members. It runs in the simulator, or over real sockets.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use rumormill::base::id::Origin;
use rumormill::base::sample::KeyedRng;
use rumormill::fault::FaultKind;
use rumormill::model::objective::{Scratch, Split};
use rumormill::run::manifest::PROBES;
use rumormill::sparse::finding::Finding;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_node::config::gradient::GradientChoice;
use rumormill_node::daemon::report::findings::FindingLine;
use rumormill_node::daemon::report::summary::{NodeSummary, Passes};
use rumormill_node::description::RunDescription;
use rumormill_node::prepare::prepared::Prepared;
use rumormill_node::study::simulated::Course;
use rumormill_simulator::network::founders;
use rumormill_topology::family::Family;

use super::table::Table;
use super::{chance, log_uniform};
use crate::scenario::file::{FaultKeys, Gradients, Latency, LinkKeys, Scenario, name_of};
use crate::scenario::plan::{Plan, Workload};
use crate::scenario::records;

/// The lies that are drawn. A number to predict has no labels to flip, so the last one is for classes only.
const LIES: [FaultKind; 9] = {
    use FaultKind::*;
    [SignFlip, ScaledSignFlip, Zero, Random, LargestOpposing, Foe, Alie, Mimic, LabelFlip]
};

/// A run to be tried.
pub(super) struct Case {
    pub(super) table: Table,
    pub(super) nodes: usize,
    pub(super) gradient: Gradients,
    pub(super) attackers: Option<(usize, FaultKind)>,
    /// Whether the run has the defenses of `share`. Otherwise it has the defaults of `local`.
    pub(super) is_defended: bool,
    scenario: Scenario,
    /// Flags of the run.
    flags: Vec<String>,
    seed: u64,
    /// Holds the table's files.
    folder: tempfile::TempDir,
}

/// How a run has ended.
pub(super) struct Ended {
    /// Accuracy or R² on the fresh rows.
    pub(super) score: f64,
    /// Whether the run says that it has failed.
    pub(super) has_failed: bool,
    pub(super) rollbacks: u32,
    pub(super) honest_excluded: usize,
    /// Passes and filled slots of each honest node.
    work: Vec<(Passes, u64)>,
}

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    run: RunDescription,
}

/// The settings that these flags of `rumormill local` give.
pub(super) fn run_args(flags: &[String]) -> Result<RunDescription> {
    Ok(Flags::try_parse_from(["rumormill".to_owned()].iter().chain(flags))?.run)
}

impl Case {
    /// Draws a case, and writes its table into a temporary folder. `more` are further flags of the run.
    pub(super) fn draw(seed: u64, more: &[String]) -> Result<Case> {
        let rng = &mut KeyedRng::from_seed("rumormill v20 learn", seed, 0);
        let table = Table::draw(rng);
        let nodes = log_uniform(rng, 1.0, 17.0) as usize;
        let gradient =
            [Gradients::Backprop, Gradients::Backprop, Gradients::Mixed, Gradients::Probe]
                [rng.index(4) as usize];
        let gradient = if more.iter().any(|flag| flag.ends_with("sparse")) {
            Gradients::Backprop
        } else {
            gradient
        };
        let lies = LIES.len() - usize::from(table.classes().is_none());
        let attackers = (nodes >= 4 && chance(rng, 0.6)).then(|| {
            (1 + rng.index((nodes as u32 - 1) / 3) as usize, LIES[rng.index(lies as u32) as usize])
        });
        let mut scenario = Scenario { nodes: Some(nodes), ..Scenario::default() };
        scenario.graph.family =
            Some(if chance(rng, 0.5) { Family::Ring } else { Family::Complete });
        let (min, loss) = [(0.2, 0.0), (20.0, 0.0), (100.0, 0.05)][rng.index(3) as usize];
        scenario.link = LinkKeys {
            latency_ms: Latency::Uniform { min, max: 2.0 * min },
            loss,
            ..LinkKeys::default()
        };
        scenario.compute.pass_ms = log_uniform(rng, 0.1, 10.0);
        scenario.compute.spread = [1.0, 3.0, 30.0][rng.index(3) as usize];
        (scenario.run.gradient, scenario.run.exchanges_per_round) = (gradient, 2.0);
        scenario.fault.extend(attackers.map(|(count, kind)| FaultKeys {
            nodes: Vec::new(),
            count: Some(count),
            kind,
            factor: None,
        }));
        let is_defended = chance(rng, 0.5) || attackers.is_some();
        let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
        let mut flags = vec!["--seed".into(), seed.to_string()];
        for (name, text) in ["data", "test"].into_iter().zip(table.files(rng)) {
            let path = folder.path().join(format!("{name}.csv"));
            std::fs::write(&path, text)
                .with_context(|| format!("cannot write {}", path.display()))?;
            flags.extend([format!("--{name}"), path.to_string_lossy().into_owned()]);
        }
        if table.classes().is_none() {
            flags.extend(["--task".into(), "regression".into()]);
        }
        flags.extend_from_slice(more);
        Ok(Case { table, nodes, gradient, attackers, is_defended, scenario, flags, seed, folder })
    }

    /// Makes the run, with the daemon's own code and defaults.
    pub(super) fn prepare(&self) -> Result<Prepared> {
        let args = run_args(&self.flags)?;
        let args = if self.is_defended { args.defended() } else { args };
        let choice = if self.gradient == Gradients::Probe {
            GradientChoice::Probe
        } else {
            GradientChoice::Auto
        };
        let mut run = args.prepare(founders(0..self.nodes), self.nodes, 0, choice)?;
        run.set_baseline(&run.evaluate_base(Split::Test)?);
        Ok(run)
    }

    /// Runs it in the simulator.
    pub(super) fn simulate(&self, run: &Prepared) -> Result<Ended> {
        let workload = Workload::new(run.spec.clone(), (*run.dataset).clone());
        let plan = Plan::on(&workload, self.scenario.clone(), Path::new("learn"))?;
        let mut network =
            records::network_of(&plan, self.seed, run.manifest.clone(), run.task.base.clone())?;
        (network.passes_frames, network.keeps_logs) = (true, false);
        let honest: Vec<usize> = plan.honest().collect();
        Course::new(&honest).finish(&mut network)?;
        let mut work = Vec::new();
        for node in honest {
            let stats = network.protocol(node).stats();
            work.push((
                Passes {
                    forward: stats.forward,
                    backward: stats.backward,
                    audits: stats.audit_passes,
                },
                stats.slots,
            ));
        }
        let state = network.protocol(0).state();
        let quality =
            plan.objective.quality(network.trainer.state(0), Split::Test, &mut Scratch::default());
        let members = state.roster().ids().map(|(origin, _)| origin);
        let honest = members.filter(|origin| plan.lies[origin.index()].is_none());
        // The sparse method excludes nobody for its values. It leaves records out, and names the member.
        let is_excluded = |origin: &Origin| {
            let is_left_out =
                || state.attendance_of(*origin).named().is_some_and(Finding::leaves_out);
            state.excluded().contains_key(origin)
                || (run.manifest.sparse.is_some() && is_left_out())
        };
        Ok(Ended {
            score: quality.accuracy,
            has_failed: run
                .manifest
                .baseline
                .and_then(|baseline| baseline.failure(&quality))
                .is_some(),
            rollbacks: state.guard().map_or(0, |guard| guard.rollbacks()),
            honest_excluded: honest.filter(is_excluded).count(),
            work,
        })
    }

    /// Runs it with `rumormill local`. The machine decides speeds and links.
    pub(super) fn run_locally(&self, program: &Path, run: &Prepared) -> Result<Ended> {
        let mut command = Command::new(program);
        command.args(["local", "--json", "--no-page", "--log", "error"]).args(&self.flags);
        command.args(["--nodes", &self.nodes.to_string(), "--gradient", &name_of(self.gradient)]);
        command.args(self.scenario.graph.family.map(|family| format!("--family={family}")));
        command.args(self.attackers.map(|(count, kind)| format!("--faulty={count}:{kind}")));
        if self.is_defended
            && run.manifest.sparse.is_none()
            && self.attackers.is_none()
            && !self.flags.iter().any(|flag| flag.starts_with("--selection"))
        {
            command.args([
                format!("--selection={}", run.manifest.subspace.selection),
                format!("--audits={}", run.manifest.subspace.audit_permille),
            ]);
        }
        // The model is not to be kept among the user's.
        let output =
            command.env("XDG_DATA_HOME", self.folder.path()).stdin(Stdio::null()).output()?;
        let said = || {
            String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default().to_owned()
        };
        let summary: serde_json::Value =
            serde_json::from_slice(&output.stdout).with_context(said)?;
        ensure!(summary["agreement"]["identical"] == true, "the models differ: {}", said());
        let nodes: Vec<NodeSummary> = serde_json::from_value(summary["per_node"].clone())?;
        let honest = || nodes.iter().filter(|node| !node.faulty);
        let first = honest().next().context("no node is honest")?;
        let is_excluded = |node: &&NodeSummary| {
            let is_left_out = |line: &FindingLine| line.left_out && line.node == node.peer_id;
            first.excluded.iter().any(|(index, _)| *index == node.index)
                || (run.manifest.sparse.is_some() && first.findings.iter().any(is_left_out))
        };
        Ok(Ended {
            score: first.accuracy,
            has_failed: !output.status.success(),
            rollbacks: first.rollbacks,
            honest_excluded: honest().filter(is_excluded).count(),
            work: honest().map(|node| (node.passes.unwrap_or_default(), node.probes)).collect(),
        })
    }
}

impl Ended {
    /// The kind and the number of gradients that the honest nodes have computed together, without audits. Beside backward passes,
    /// probes are not counted.
    pub(super) fn gradients(&self, run: &Prepared) -> (Gradient, u64) {
        let backward =
            self.work.iter().map(|(passes, _)| passes.backward.saturating_sub(passes.audits / 2));
        let per_gradient = (PROBES * run.manifest.probe_factor())
            .min(run.manifest.subspace.slots_per_round as usize);
        match backward.sum() {
            0 => (
                Gradient::Probe,
                self.work.iter().map(|(_, slots)| slots).sum::<u64>() / per_gradient as u64,
            ),
            count => (Gradient::Backprop, count),
        }
    }
}
