//! DADAO, A2CiD2 and the constants of graphs.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use rumormill::base::time::Time;
use rumormill::baselines::acid;
use rumormill::baselines::dadao::{self, Chi, Constants, Flow, Rates};
use rumormill::baselines::model::Curvature;
use rumormill::baselines::monna::distance;
use rumormill_topology::family::Family;
use serde::Deserialize;

use super::{Cases, Check, SPECTRAL, STATE};
use crate::theory::graph::Graph;
use crate::theory::network::{Agent, Gossiper};
use crate::theory::problem::{LeastSquares, Logistic, Problem};

#[derive(Deserialize)]
pub(super) struct DadaoFile {
    linear_cycle4: DadaoRun,
    linear_cycle4_long: DadaoLong,
    logistic_path4: DadaoRun,
    acid_cycle4: AcidRun,
    acid_constants: BTreeMap<String, BTreeMap<String, f64>>,
    graphs: Vec<GraphEntry>,
}

#[derive(Deserialize)]
struct DadaoRun {
    problem: ProblemEntry,
    graph: BTreeMap<String, f64>,
    constants: BTreeMap<String, f64>,
    ode_matrix: Vec<Vec<f64>>,
    expm_dt_0_375: Option<Vec<Vec<f64>>>,
    x0: Vec<Vec<f64>>,
    events: Vec<(f64, String, usize, i64)>,
    after_event_f64: Vec<BTreeMap<String, Vec<Vec<f64>>>>,
}

#[derive(Deserialize)]
#[allow(non_snake_case, reason = "the file's names")]
struct ProblemEntry {
    n: usize,
    dim: usize,
    m: usize,
    A: Vec<Vec<Vec<f64>>>,
    b: Vec<Vec<f64>>,
    mu: f64,
    L: f64,
    x_star: Option<Vec<f64>>,
    edges: Vec<(usize, usize)>,
}

#[derive(Deserialize)]
struct DadaoLong {
    checkpoints: Vec<Waypoint>,
}

#[derive(Deserialize)]
struct Waypoint {
    events_done: usize,
    mean_dist2_to_x_star: f64,
    x: Vec<Vec<f64>>,
}

#[derive(Deserialize)]
struct AcidRun {
    chi1: f64,
    chi2: f64,
    eta: f64,
    alpha: f64,
    alpha_tilde: f64,
    lr: f64,
    x0: Vec<Vec<f64>>,
    after_event: Vec<BTreeMap<String, Vec<Vec<f64>>>>,
}

#[derive(Deserialize)]
struct GraphEntry {
    graph: String,
    n: usize,
    edges: Vec<(usize, usize)>,
    uniform: Numbers,
    sdp: Option<Numbers>,
    eg: Option<Numbers>,
    lambda2_only: Option<Numbers>,
}

#[derive(Deserialize)]
struct Numbers {
    p: Option<Vec<f64>>,
    chi1: f64,
    chi2: f64,
    rate: f64,
}

pub(super) fn dadao_file(file: &DadaoFile, tally: &mut Cases) -> Result<()> {
    let linear = &file.linear_cycle4;
    linear.problem.check().context("linear_cycle4")?;
    let squares = LeastSquares::new(&linear.problem.A, &linear.problem.b);
    let minimizer = squares.minimizer();
    tally.beside(|check| match (&minimizer, &linear.problem.x_star) {
        (Some(ours), Some(theirs)) => check.all_near(ours, theirs, STATE),
        _ => check.right = false,
    });
    dadao_run(linear, &squares, squares.curvature(), tally).context("linear_cycle4")?;
    dadao_long(&file.linear_cycle4_long, linear, &squares, tally)?;

    let logistic = &file.logistic_path4;
    logistic.problem.check().context("logistic_path4")?;
    let problem = Logistic {
        rows: logistic.problem.A.clone(),
        labels: logistic.problem.b.clone(),
        mu: logistic.problem.mu,
    };
    dadao_run(logistic, &problem, problem.curvature(), tally).context("logistic_path4")?;

    acid_run(&file.acid_cycle4, linear, &squares, tally).context("acid_cycle4")?;
    acid_constants(&file.acid_constants, tally)?;
    file.graphs.iter().try_for_each(|entry| graph_entry(entry, tally))
}

impl ProblemEntry {
    fn check(&self) -> Result<()> {
        let rows =
            self.A.iter().all(|a| a.len() == self.m && a.iter().all(|r| r.len() == self.dim));
        let targets = self.b.iter().all(|b| b.len() == self.m);
        let edges = self.edges.iter().all(|&(i, j)| i < self.n && j < self.n && i != j);
        if self.A.len() != self.n || self.b.len() != self.n || !rows || !targets || !edges {
            bail!("n, dim, m, A, b and edges of the problem do not fit");
        }
        if self.n < 2 || self.dim == 0 || self.m == 0 || self.edges.is_empty() {
            bail!("the problem is empty");
        }
        Ok(())
    }
}

fn named(constants: &Constants) -> [(&'static str, f64); 12] {
    [
        ("nu", constants.nu),
        ("alpha", constants.alpha),
        ("alpha_tilde", constants.alpha_tilde),
        ("eta", constants.eta),
        ("eta_tilde", constants.eta),
        ("theta", constants.theta),
        ("beta", constants.beta),
        ("beta_tilde", constants.beta_tilde),
        ("delta", constants.delta),
        ("delta_tilde", constants.delta_tilde),
        ("gamma", constants.gamma),
        ("gamma_tilde", constants.gamma_tilde),
    ]
}

/// Compares a table of named numbers with ours. Each number is a case, or none is.
fn numbers(
    theirs: &BTreeMap<String, f64>,
    ours: &[(&str, f64)],
    each_a_case: bool,
    tally: &mut Cases,
) -> Result<()> {
    for (name, theirs) in theirs {
        let Some((_, ours)) = ours.iter().find(|(known, _)| known == name) else {
            bail!("unknown constant {name:?}");
        };
        let compare = |check: &mut Check<'_>| check.relative(*ours, *theirs, SPECTRAL);
        if each_a_case { tally.case(compare) } else { tally.beside(compare) }
    }
    Ok(())
}

/// The constants of a run, from its problem and the χ's of its graph at the lowest rate.
fn run_constants(run: &DadaoRun) -> Result<(Constants, Vec<(&'static str, f64)>)> {
    let problem = &run.problem;
    let weights = vec![1.0 / problem.edges.len() as f64; problem.edges.len()];
    let graph = Graph { nodes: problem.n, edges: problem.edges.clone(), weights };
    let uniform = graph.chi();
    let rate = uniform.rate_min();
    let rated = uniform.scaled(rate);
    let constants = Constants::new(problem.mu, problem.L, Rates { chi: rated, margin: 1.0 })?;
    let graph_numbers = vec![
        ("chi1_uniform_probability_laplacian", uniform.chi_1),
        ("chi2_uniform_probability_laplacian", uniform.chi_2),
        ("total_edge_rate", rate),
        ("grad_rate_total", problem.n as f64),
        ("chi1_of_rated_laplacian", rated.chi_1),
        ("chi2_of_rated_laplacian", rated.chi_2),
    ];
    Ok((constants, graph_numbers))
}

fn dadao_run(
    run: &DadaoRun,
    problem: &impl Problem,
    Curvature { mu, smoothness }: Curvature,
    tally: &mut Cases,
) -> Result<()> {
    let (constants, graph_numbers) = run_constants(run)?;
    numbers(&run.constants, &named(&constants), true, tally)?;
    numbers(&run.graph, &graph_numbers, false, tally)?;
    tally.beside(|check| {
        check.relative(mu, run.problem.mu, SPECTRAL);
        check.relative(smoothness, run.problem.L, SPECTRAL);
    });
    let flow = Flow::new(&constants);
    let matrices = [
        (Some(&run.ode_matrix), flow.generator()),
        (run.expm_dt_0_375.as_ref(), flow.matrix(0.375)),
    ];
    for (theirs, ours) in matrices {
        let Some(theirs) = theirs else { continue };
        tally.beside(|check| {
            check.same(&theirs.len(), &6);
            ours.iter().zip(theirs).for_each(|(ours, theirs)| check.all_near(ours, theirs, STATE));
        });
    }
    if run.events.len() != run.after_event_f64.len() {
        bail!("{} events but {} states", run.events.len(), run.after_event_f64.len());
    }
    let mut nodes = start(&run.x0, &run.problem, |x| dadao::Node::new(&constants, x))?;
    for (event, after) in run.events.iter().zip(&run.after_event_f64) {
        let (time, kind) = parse(event, nodes.len())?;
        happen(&mut nodes, problem, time, kind);
        let field = |pick: fn(&dadao::State) -> &Vec<f64>| -> Vec<f64> {
            nodes.iter().flat_map(|node| pick(node.state()).iter().copied()).collect()
        };
        let ours = [
            ("x", field(|s| &s.x)),
            ("x_tilde", field(|s| &s.x_tilde)),
            ("y", field(|s| &s.y)),
            ("y_tilde", field(|s| &s.y_tilde)),
            ("z", field(|s| &s.z)),
            ("z_tilde", field(|s| &s.z_tilde)),
        ];
        tally.case(|check| states(check, &ours, after));
    }
    Ok(())
}

/// Compares named arrays of states with ours, which are flattened. Every array must be there.
fn states(
    check: &mut Check<'_>,
    ours: &[(&str, Vec<f64>)],
    theirs: &BTreeMap<String, Vec<Vec<f64>>>,
) {
    check.same(&ours.len(), &theirs.len());
    for (name, ours) in ours {
        match theirs.get(*name) {
            Some(theirs) => check.all_near(ours, &theirs.concat(), STATE),
            None => check.right = false,
        }
    }
}

fn start<T>(
    x0: &[Vec<f64>],
    problem: &ProblemEntry,
    node: impl Fn(Vec<f64>) -> T,
) -> Result<Vec<T>> {
    if x0.len() != problem.n || x0.iter().any(|x| x.len() != problem.dim) {
        bail!("x0 does not fit the problem");
    }
    Ok(x0.iter().cloned().map(node).collect())
}

#[derive(Clone, Copy)]
enum EventKind {
    Gradient(usize),
    Edge(usize, usize),
}

fn parse(event: &(f64, String, usize, i64), nodes: usize) -> Result<(Time, EventKind)> {
    let (time, kind, i, j) = event;
    let time = Time::from_secs_f64(*time);
    let other = usize::try_from(*j).ok().filter(|&j| j < nodes && j != *i);
    match (kind.as_str(), other) {
        _ if *i >= nodes => bail!("event of node {i}, but there are {nodes}"),
        ("grad", _) => Ok((time, EventKind::Gradient(*i))),
        ("edge", Some(j)) => Ok((time, EventKind::Edge(*i, j))),
        (kind, _) => bail!("unknown event {kind:?} of {i} and {j}"),
    }
}

fn happen(nodes: &mut [impl Agent], problem: &impl Problem, time: Time, kind: EventKind) {
    let scratch = &mut vec![0.0; problem.dim()];
    match kind {
        EventKind::Gradient(i) => {
            nodes[i].step(time, scratch, |x, out| problem.gradient(i, x, out))
        }
        EventKind::Edge(i, j) => {
            let [a, b] = nodes.get_disjoint_mut([i, j]).expect("an edge joins two nodes");
            a.exchange(b, time, scratch);
        }
    }
}

/// Event k = 0, 1, … happens at (k + 1)/8. Even events are gradients, odd events are exchanges, each in turn around the
/// cycle.
fn dadao_long(
    long: &DadaoLong,
    run: &DadaoRun,
    problem: &impl Problem,
    tally: &mut Cases,
) -> Result<()> {
    let (constants, _) = run_constants(run)?;
    let mut nodes = start(&run.x0, &run.problem, |x| dadao::Node::new(&constants, x))?;
    let x_star = run.problem.x_star.as_ref().context("linear_cycle4 has no x_star")?;
    let n = nodes.len();
    let mut done = 0;
    for checkpoint in &long.checkpoints {
        if checkpoint.events_done > 1_000_000 || checkpoint.events_done < done {
            bail!("checkpoints must rise and stay below a million events");
        }
        while done < checkpoint.events_done {
            let turn = (done / 2) % n;
            let kind = if done.is_multiple_of(2) {
                EventKind::Gradient(turn)
            } else {
                EventKind::Edge(turn, (turn + 1) % n)
            };
            done += 1;
            let time = Time::from_millis(125 * done as u64);
            happen(&mut nodes, problem, time, kind);
        }
        let x: Vec<f64> = nodes.iter().flat_map(|node| node.state().x.iter().copied()).collect();
        let squared: f64 = nodes.iter().map(|node| distance(&node.state().x, x_star).powi(2)).sum();
        tally.case(|check| {
            check.all_near(&x, &checkpoint.x.concat(), STATE);
            check.near(squared / n as f64, checkpoint.mean_dist2_to_x_star, STATE);
        });
    }
    Ok(())
}

fn acid_run(
    run: &AcidRun,
    linear: &DadaoRun,
    problem: &impl Problem,
    tally: &mut Cases,
) -> Result<()> {
    let chi = Graph::neighborly(Family::Ring, linear.problem.n, 1.0).chi();
    let constants = acid::Constants::new(chi)?;
    let pairs = [
        (chi.chi_1, run.chi1),
        (chi.chi_2, run.chi2),
        (constants.eta, run.eta),
        (constants.alpha, run.alpha),
        (constants.alpha_tilde, run.alpha_tilde),
    ];
    for (ours, theirs) in pairs {
        tally.case(|check| check.relative(ours, theirs, SPECTRAL));
    }
    if linear.events.len() != run.after_event.len() {
        bail!("{} events but {} states", linear.events.len(), run.after_event.len());
    }
    let step = |_| run.lr;
    let mut nodes =
        start(&run.x0, &linear.problem, |x| Gossiper(acid::Node::new(constants, x), &step))?;
    for (event, after) in linear.events.iter().zip(&run.after_event) {
        let (time, kind) = parse(event, nodes.len())?;
        happen(&mut nodes, problem, time, kind);
        let x = nodes.iter().flat_map(|node| node.x().iter().copied()).collect();
        let x_tilde = nodes.iter().flat_map(|node| node.0.x_tilde().iter().copied()).collect();
        tally.case(|check| states(check, &[("x", x), ("x_tilde", x_tilde)], after));
    }
    Ok(())
}

fn acid_constants(
    entries: &BTreeMap<String, BTreeMap<String, f64>>,
    tally: &mut Cases,
) -> Result<()> {
    for (name, theirs) in entries {
        let parts: Vec<&str> = name.split('_').collect();
        let &[family, nodes, rate] = &parts[..] else { bail!("unknown A2CiD2 entry {name:?}") };
        let family = match family {
            "cycle" => Family::Ring,
            "exponential" => Family::Exponential,
            other => bail!("unknown family {other:?} in {name:?}"),
        };
        let nodes: usize = nodes.parse().with_context(|| format!("nodes of {name:?}"))?;
        let rate: f64 =
            rate.trim_start_matches("rate").parse().with_context(|| format!("rate of {name:?}"))?;
        if !(3..=512).contains(&nodes) {
            bail!("{name:?} has {nodes} nodes, not 3 to 512");
        }
        let chi = Graph::neighborly(family, nodes, rate).chi();
        let constants = acid::Constants::new(chi)?;
        let ours = [
            ("chi1", chi.chi_1),
            ("chi2", chi.chi_2),
            ("eta", constants.eta),
            ("alpha_tilde", constants.alpha_tilde),
        ];
        numbers(theirs, &ours, true, tally).with_context(|| name.clone())?;
    }
    Ok(())
}

fn graph_entry(entry: &GraphEntry, tally: &mut Cases) -> Result<()> {
    let edges = &entry.edges;
    let inside = edges.iter().all(|&(i, j)| i < entry.n && j < entry.n && i != j);
    if !inside || edges.is_empty() || entry.n > 512 {
        bail!("graph {}: edges and n do not fit", entry.graph);
    }
    let chi_of = |weights: Vec<f64>| Graph { nodes: entry.n, edges: edges.clone(), weights }.chi();
    let compare = |check: &mut Check<'_>, chi: Chi, theirs: &Numbers| {
        check.relative(chi.chi_1, theirs.chi1, SPECTRAL);
        check.relative(chi.chi_2, theirs.chi2, SPECTRAL);
        check.relative(chi.rate_min(), theirs.rate, SPECTRAL);
    };
    let uniform = chi_of(vec![1.0 / edges.len() as f64; edges.len()]);
    tally.case(|check| compare(check, uniform, &entry.uniform));
    for theirs in [&entry.sdp, &entry.eg, &entry.lambda2_only].into_iter().flatten() {
        let Some(p) = &theirs.p else { continue };
        if p.len() != edges.len() {
            bail!("graph {}: {} probabilities for {} edges", entry.graph, p.len(), edges.len());
        }
        let chi = chi_of(p.clone());
        tally.beside(|check| {
            compare(check, chi, theirs);
            check.right &= (p.iter().sum::<f64>() - 1.0).abs() <= SPECTRAL;
        });
    }
    Ok(())
}
