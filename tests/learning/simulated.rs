//! Plays the plan of `rumormill local` in the simulator.

use rumormill::base::id::Origin;
use rumormill::base::time::Time;
use rumormill::model::objective::{Scratch, Split};
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::{id, network};

use crate::support::{Home, text};

/// A run that has not ended after an hour of simulated time stands still.
const LIMIT: Time = Time::from_millis(3_600_000);

/// How a run has ended at its first node.
#[derive(Debug, PartialEq)]
pub(crate) struct Learned {
    /// Accuracy or R² on the held-out rows.
    pub(crate) accuracy: f64,
    pub(crate) loss: f64,
    pub(crate) rollbacks: u32,
    /// Whether early stopping has returned to an earlier model.
    pub(crate) has_earlier_best: bool,
    /// The nodes that audits have excluded.
    pub(crate) excluded: Vec<usize>,
    /// The places in the roster of the members that were left out in a tenth of their rounds.
    pub(crate) left_out: Vec<usize>,
}

/// Runs `local` with these flags, which may name files of `home`. The honest nodes must end with
/// one model.
pub(crate) fn simulate(home: &Home, flags: &str) -> Learned {
    let with_path = |word: &str| match home.path(word) {
        path if path.exists() => text(&path).to_owned(),
        _ => word.to_owned(),
    };
    let words = Vec::from_iter(flags.split_whitespace().map(with_path));
    let plan = LocalPlan::from_flags(&words, id, &[]).expect(flags);
    let mut network = network(&plan).expect(flags);
    assert!(network.run(LIMIT), "{flags}: {}", network.protocol(0).missing());
    let model = network.trainer.state(0);
    for node in plan.honest() {
        assert!(network.trainer.state(node) == model, "{flags}: node {node}");
    }
    let objective = plan.prepared.task.objective().unwrap();
    let quality = objective.quality(model, Split::Test, &mut Scratch::default());
    let state = network.protocol(0).state();
    let is_left_out = |origin: &Origin| {
        let attendance = state.attendance_of(*origin);
        10 * attendance.flagged > attendance.judged
    };
    let left_out = state.roster().ids().map(|(origin, _)| origin).filter(is_left_out);
    Learned {
        left_out: left_out.map(|origin| origin.index()).collect(),
        accuracy: quality.accuracy,
        loss: quality.loss,
        rollbacks: state.guard().map_or(0, |guard| guard.rollbacks()),
        has_earlier_best: state.best_round(&network.manifest).is_some(),
        excluded: state.excluded().keys().map(|origin| origin.index()).collect(),
    }
}

#[test]
fn a_seed_repeats_a_run_and_another_one_does_not() {
    for method in ["spsa", "subspace", "sparse"] {
        let flags =
            format!("--nodes 3 --data clean.csv --model mlp:4 --rounds 40 --method {method}");
        let [first, again, other] =
            [1, 1, 2].map(|seed| simulate(&Home::new(), &format!("{flags} --seed {seed}")));
        assert_eq!(first, again, "{method}");
        assert_ne!(first, other, "{method}");
    }
}

#[test]
fn the_delay_and_the_loss_of_a_files_edges_slow_a_run_down() {
    let home = Home::new();
    let seconds = |attributes: &str| {
        let graph = home.path("line.edges");
        let edges = ["a b", "b c", "c d"].map(|ends| format!("{ends} {attributes}\n"));
        std::fs::write(&graph, edges.concat()).unwrap();
        let data = home.path("clean.csv");
        let flags =
            ["--topology", text(&graph), "--data", text(&data), "--model=softmax", "--rounds=32"];
        let plan = LocalPlan::from_flags(&flags.map(String::from), id, &[]).unwrap();
        let mut network = network(&plan).unwrap();
        assert!(network.run(LIMIT), "{attributes}");
        network.now.as_secs_f64()
    };
    let [plain, slow, lossy] = ["", "{'latency_ms': 500}", "{'loss': 0.5}"].map(seconds);
    assert!(slow > 2.0 * plain && lossy > 2.0 * plain, "{plain} {slow} {lossy}");
}
