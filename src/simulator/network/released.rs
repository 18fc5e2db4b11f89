//! Pins the rules of protocols 20 to 24 by whole simulated runs. The digests are the ones that
//! releases 0.3.0 to 0.8.0 compute.
//!
//! A soak compares nodes of one build, so it cannot notice a changed rule. Here, any change of a plan, a weight, a verdict or an
//! encoding gives another digest. Such a change needs a new protocol version, or a setting in the manifest.

use std::sync::Arc;

use rumormill::base::id::Height;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::fault::FaultKind;
use rumormill::fault::value::Lie;
use rumormill::model::objective::Objective;
use rumormill::model::params::State;
use rumormill::protocol::{Config, Event, GradientClock};
use rumormill::run::manifest::{Manifest, MethodKind};
use rumormill::subspace::projected_gradient::Gradient;
use serde_json::{Value, json};

use super::{Action, Simulation, founders};
use crate::bowl::Bowl;
use crate::link::LinkModel;
use crate::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};

/// A simulated run on a complete graph.
struct Case {
    nodes: usize,
    /// How many of the nodes are founders. The others join.
    founders: usize,
    /// The sizes of the model's tensors.
    tensors: [usize; 2],
    /// The lies of the last nodes.
    lies: &'static [FaultKind],
    /// Bytes per second that a node can send.
    upload: f64,
    /// What the manifest has besides the settings of [`Case::manifest`].
    settings: Value,
}

impl Case {
    fn new(nodes: usize, tensors: [usize; 2], settings: Value) -> Case {
        Case { nodes, founders: nodes, tensors, lies: &[], upload: f64::INFINITY, settings }
    }

    /// A case of the sparse method with this number of steps.
    fn sparse(nodes: usize, tensors: [usize; 2], steps: u64, more: Value) -> Case {
        let sparse = json!({
            "tensors": tensors, "steps": steps, "local_steps": 2, "local_steps_max": 1024, "monna": true,
        });
        let settings = json!({
            "method": "sparse", "rounds": steps / 2, "rounds_per_height": 1, "step_24": 1 << 16, "sparse": sparse,
        });
        Case::new(nodes, tensors, merged(settings, &more))
    }

    /// The manifest, as 0.3.0 writes it. No default of this build is in it.
    fn manifest(&self) -> Manifest {
        let common = json!({
            "version": 20, "name": "pinned", "seed": 3, "model": "softmax", "data": "bowl", "data_hash": "", "base_hash": "",
            "data_mode": "public", "shards": "public", "batch": 8, "step_24": 1 << 22, "decay_from_permille": 700,
            "founders": founders(0..self.founders), "admission": "open", "trial_s": 3600, "lapse_s": 86400, "lab": false,
        });
        serde_json::from_value(merged(common, &self.settings)).unwrap()
    }

    /// Runs the case. One member is three times as slow as the others, and one crashes and comes back.
    fn run(&self) -> Simulation<ModelTrainer> {
        let (manifest, objective) = (self.manifest(), Arc::new(Bowl::new(self.tensors)));
        let base = State::from_base(objective.tensors(), objective.base(0)).unwrap();
        let base = if manifest.method == MethodKind::Sparse { base.widened() } else { base };
        let task = LearningTask { objective, flipped: None, population: Bowl::ROWS, base };
        let spec = |node: usize| NodeSpec {
            id: Keys::simulated(node as u64).id(),
            rows: None,
            lie: self.lies.get(self.nodes - 1 - node).map(|kind| Lie::new(*kind, None)),
        };
        let specs = (0..self.nodes).map(spec).collect();
        let trainer = ModelTrainer::new(&manifest, task, specs, Auditors::Honest, 1);
        let probes = manifest.method == MethodKind::Spsa;
        let config = |node: usize| Config {
            clock_seed: [node as u8 + 1; 32],
            gradient: if probes { Gradient::Probe } else { Gradient::Backprop },
            clock: GradientClock::of(manifest.method),
            keeps_late_steps: false,
            ..Config::default()
        };
        let configs = (0..self.nodes).map(config).collect();
        let edges = (0..self.nodes).flat_map(|a| (0..a).map(move |b| (b, a))).collect();
        let link = LinkModel { upload: self.upload, ..LinkModel::default() };
        let mut network = Simulation::new(manifest, configs, edges, link, 1, trainer);
        network.nodes[1].pass_time = Time::from_millis(15);
        network.start_all();
        network.plan(Time::from_millis(1_500), Action::Crash { node: 2, lost_tail: 0 });
        network.plan(Time::from_millis(2_500), Action::Start(2));
        assert!(network.run(Time::from_millis(3_600_000)));
        network
    }

    /// The number of heights, and the beginnings of the chain digest, of the model's hash and of the last snapshot's hash.
    /// One of the first node's events must be what the case `is_about`.
    fn digests(&self, is_about: fn(&Event) -> bool) -> String {
        let network = self.run();
        assert!(network.nodes[0].events.iter().any(|(_, event)| is_about(event)));
        let protocol = network.protocol(0);
        let (rules, heights) = (protocol.rules(), protocol.certified());
        let last = network.history.range(heights.saturating_sub(rules.looked_back())..);
        let last = last.map(|(_, height)| height.block.clone()).collect();
        let snapshot =
            protocol.deciding().chain.snapshot(rules, Height(heights), last).unwrap().encode();
        let digests =
            [protocol.digest().0, network.trainer.state(0).hash(), blake3::hash(&snapshot).into()];
        format!("{heights} {}", digests.map(|digest| hex::encode(&digest[..8])).join(" "))
    }
}

/// The digests that a release has computed for a case.
fn pinned(case: &str) -> &'static str {
    let lines = concat!(
        include_str!("../../../tests/fixtures/released/4d73954/simulated.txt"),
        include_str!("../../../tests/fixtures/released/0.5.0/simulated.txt"),
        include_str!("../../../tests/fixtures/released/0.6.0/simulated.txt"),
        include_str!("../../../tests/fixtures/released/037d562/simulated.txt"),
        include_str!("../../../tests/fixtures/released/0.7.0/simulated.txt"),
        include_str!("../../../tests/fixtures/released/25a68e1/simulated.txt"),
        include_str!("../../../tests/fixtures/released/0.8.0/simulated.txt")
    )
    .lines();
    lines.filter_map(|line| line.split_once(' ')).find(|line| line.0 == case).expect(case).1
}

/// The settings of a run in which each member has a file of its own.
fn own_rows() -> Value {
    let outline = json!({"content": "classes", "features": 1, "head": {"names": []}, "scaling": "per-column"});
    let schema = json!({
        "outline": outline, "rows": 400, "full_rows": 100, "classes": [["a", 200], ["b", 200]], "smoothing": 0.01,
        "scales": [[0.0, 1.0]],
    });
    json!({
        "shards": "own", "data_mode": "private", "schema": schema, "guard": true, "validation_rows": 6,
    })
}

fn merged(mut table: Value, more: &Value) -> Value {
    table.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    table
}

/// The chain would differ anyway, because it begins with the run's identity. So this compares the models.
#[test]
fn a_run_follows_the_fit_in_its_manifest() {
    let model = |fit: Value| {
        let mut case =
            Case { lies: &[FaultKind::SignFlip], ..Case::sparse(4, [3000, 40], 40, json!({})) };
        case.settings["sparse"]["fit"] = fit;
        case.run().trainer.state(0).hash()
    };
    let usual = model(json!({}));
    assert_eq!(model(json!({"trust_rate": 0.3})), usual);
    for fit in [
        json!({"work_per_wait": 50.0}),
        json!({"trust_margin": 10.0}),
        json!({"block_clip": 1.0}),
        json!({"gain_records_max": 1.0}),
        json!({"residual_decay": 0.5}),
    ] {
        assert_ne!(model(fit.clone()), usual, "{fit}");
    }
}

#[test]
fn sparse_on_fast_links() {
    assert_eq!(
        Case::sparse(4, [3000, 40], 120, json!({}))
            .digests(|event| matches!(event, Event::Finished { .. })),
        pinned("sparse_on_fast_links")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn sparse_on_thin_links_with_two_liars_and_a_newcomer() {
    let case = Case {
        founders: 7,
        lies: &[FaultKind::Borderline, FaultKind::SignFlip],
        upload: 150e3,
        ..Case::sparse(8, [140_000, 300], 160, json!({}))
    };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Suspected { .. })),
        pinned("sparse_on_thin_links_with_two_liars_and_a_newcomer")
    );
}

#[test]
fn sparse_with_a_time_limit_on_links_that_are_too_slow() {
    let limited = json!({"time_limit_ms": 40_000});
    let case = Case { upload: 10e3, ..Case::sparse(3, [140_000, 300], 1000, limited) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::TooSlow(_))),
        pinned("sparse_with_a_time_limit_on_links_that_are_too_slow")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn sparse_with_more_members_than_senders() {
    let lies = &[FaultKind::LargestOpposing, FaultKind::Alie, FaultKind::Mimic, FaultKind::Apart];
    assert_eq!(
        Case { lies, ..Case::sparse(18, [70_000, 40], 30, json!({})) }
            .digests(|event| matches!(event, Event::Suspected { .. })),
        pinned("sparse_with_more_members_than_senders")
    );
}

#[test]
fn sparse_with_own_rows_and_a_liar() {
    let case = Case::sparse(4, [3000, 40], 600, own_rows());
    assert_eq!(
        Case { lies: &[FaultKind::Foe], upload: 30e3, ..case }
            .digests(|event| matches!(event, Event::Suspected { .. })),
        pinned("sparse_with_own_rows_and_a_liar")
    );
}

#[test]
fn sparse_with_rollbacks() {
    let diverging = json!({"guard": true, "step_24": 1 << 23});
    assert_eq!(
        Case::sparse(3, [3000, 40], 120, diverging)
            .digests(|event| matches!(event, Event::RolledBack(_))),
        pinned("sparse_with_rollbacks")
    );
}

#[test]
fn subspace_with_local_steps_audits_and_a_liar() {
    let settings = json!({
        "rounds": 48, "rounds_per_height": 2, "slots_per_round": 256, "redundancy": 3, "selection": "nnm", "local_steps": 4,
        "local_steps_max": 12, "audit_permille": 500, "step_auto": true, "guard": true, "validation_rows": 6,
    });
    let case = Case { lies: &[FaultKind::SignFlip], ..Case::new(6, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Convicted { .. })),
        pinned("subspace_with_local_steps_audits_and_a_liar")
    );
}

#[test]
fn spsa_with_a_liar_and_a_newcomer() {
    let settings = json!({
        "method": "spsa", "rounds": 48, "rounds_per_height": 4, "slots_per_round": 48, "redundancy": 3, "selection": "stack",
        "staleness": 2,
    });
    let case = Case { founders: 4, lies: &[FaultKind::Alie], ..Case::new(5, [30, 4], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("spsa_with_a_liar_and_a_newcomer")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn protocol_21_with_overlap_early_votes_and_liars() {
    let settings = json!({"version": 21, "early_s": 1, "guard": true});
    let mut case = Case {
        founders: 2,
        lies: &[FaultKind::Borderline, FaultKind::SignFlip],
        upload: 150e3,
        ..Case::sparse(8, [140_000, 300], 400, settings)
    };
    case.settings["sparse"]["overlap"] = true.into();
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_21_with_overlap_early_votes_and_liars")
    );
}

#[test]
fn protocol_21_with_three_members_and_an_accident() {
    let case = Case::sparse(3, [3000, 40], 120, json!({"version": 21}));
    assert_eq!(
        Case { lies: &[FaultKind::Zero], ..case }
            .digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_21_with_three_members_and_an_accident")
    );
}

#[test]
fn protocol_21_with_the_subspace_method() {
    let settings = json!({
        "version": 21, "rounds": 48, "rounds_per_height": 2, "slots_per_round": 256, "redundancy": 3, "selection": "nnm",
        "local_steps": 4, "local_steps_max": 12, "audit_permille": 500, "step_auto": true, "guard": true,
    });
    let case = Case { lies: &[FaultKind::SignFlip], ..Case::new(6, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Convicted { .. })),
        pinned("protocol_21_with_the_subspace_method")
    );
}

#[test]
fn protocol_21_with_own_rows_an_outer_step_and_a_liar() {
    let settings = merged(own_rows(), &json!({"version": 21, "anneals": true}));
    let mut case = Case {
        lies: &[FaultKind::Foe],
        upload: 30e3,
        ..Case::sparse(4, [3000, 40], 600, settings)
    };
    case.settings["sparse"]["fit"] =
        json!({"outer_gain_max": 30.0, "own_part": 0.0, "median_clip": 1.5, "exact_shares": 1});
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_21_with_own_rows_an_outer_step_and_a_liar")
    );
}

#[test]
fn protocol_21_with_rollbacks() {
    let diverging = json!({"version": 21, "guard": true, "step_24": 1 << 23});
    let case = Case::sparse(3, [3000, 40], 120, diverging);
    assert_eq!(
        case.digests(|event| matches!(event, Event::RolledBack(_))),
        pinned("protocol_21_with_rollbacks")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn protocol_22_with_overlap_orthogonalized_steps_and_liars() {
    let settings = json!({"version": 22, "early_s": 1, "guard": true});
    let mut case = Case {
        founders: 2,
        lies: &[FaultKind::Borderline, FaultKind::SignFlip],
        upload: 150e3,
        ..Case::sparse(8, [140_000, 300], 400, settings)
    };
    case.settings["sparse"]["overlap"] = true.into();
    case.settings["sparse"]["orthogonalize"] = true.into();
    assert_eq!(
        case.digests(|event| matches!(event, Event::Suspected { .. })),
        pinned("protocol_22_with_overlap_orthogonalized_steps_and_liars")
    );
}

#[test]
fn protocol_22_with_three_members_and_an_accident() {
    let case = Case::sparse(3, [3000, 40], 120, json!({"version": 22}));
    assert_eq!(
        Case { lies: &[FaultKind::Zero], ..case }
            .digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_22_with_three_members_and_an_accident")
    );
}

#[test]
fn protocol_22_with_the_subspace_method() {
    let settings = json!({
        "version": 22, "rounds": 48, "rounds_per_height": 2, "slots_per_round": 256, "redundancy": 3, "selection": "nnm",
        "local_steps": 4, "local_steps_max": 12, "audit_permille": 500, "step_auto": true, "guard": true,
    });
    let case = Case { lies: &[FaultKind::SignFlip], ..Case::new(6, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Convicted { .. })),
        pinned("protocol_22_with_the_subspace_method")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn protocol_23_with_short_rounds_direct_delivery_and_a_liar() {
    let mut case = Case {
        lies: &[FaultKind::SignFlip],
        upload: 3e6,
        ..Case::sparse(4, [140_000, 300], 400, json!({"version": 23, "rounds": 80}))
    };
    let sparse = &mut case.settings["sparse"];
    sparse["overlap"] = true.into();
    sparse["local_steps"] = 5.into();
    sparse["fit"] = json!({
        "period_min": 4, "direct_neighbors_max": 16, "delay_staleness": 0.0,
        "paying_stalenesses": 9.0, "dense_power_8_max": 0,
    });
    assert_eq!(
        case.digests(|event| matches!(event, Event::Suspected { .. })),
        pinned("protocol_23_with_short_rounds_direct_delivery_and_a_liar")
    );
}

#[test]
fn protocol_23_with_spsa_audits_and_a_liar() {
    let settings = json!({
        "version": 23, "method": "spsa", "rounds": 160, "rounds_per_height": 4, "staleness": 2,
        "slots_per_round": 512, "redundancy": 3, "selection": "nna", "audit_permille": 50,
        "step_auto": true, "guard": true, "validation_rows": 6,
    });
    let case = Case { lies: &[FaultKind::SignFlip], ..Case::new(5, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_23_with_spsa_audits_and_a_liar")
    );
}

#[test]
fn protocol_24_with_sized_rounds_ratings_and_a_liar() {
    let settings = json!({
        "version": 24, "method": "spsa", "rounds": 160, "rounds_per_height": 8, "staleness": 2,
        "slots_per_round": 512, "redundancy": 3, "selection": "nna", "step_auto": true, "guard": true,
        "validation_rows": 6, "spsa": {"probes": 192, "rows": 2, "fixed": false, "width": -11},
    });
    let case = Case { lies: &[FaultKind::SignFlip], ..Case::new(5, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_24_with_sized_rounds_ratings_and_a_liar")
    );
}

#[test]
fn protocol_24_with_the_sparse_method_and_a_liar() {
    let settings = json!({"version": 24, "guard": true, "validation_rows": 6});
    let case = Case { lies: &[FaultKind::SignFlip], ..Case::sparse(4, [3000, 40], 80, settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_24_with_the_sparse_method_and_a_liar")
    );
}

#[test]
fn protocol_24_with_spsa_on_own_rows() {
    let spsa = json!({
        "version": 24, "method": "spsa", "rounds": 160, "rounds_per_height": 8, "staleness": 2,
        "slots_per_round": 512, "redundancy": 3, "selection": "nna", "step_auto": true,
        "spsa": {"probes": 64, "rows": 2, "fixed": true, "width": -11},
    });
    let case = Case::new(4, [300, 40], merged(own_rows(), &spsa));
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_24_with_spsa_on_own_rows")
    );
}

#[test]
fn protocol_24_with_spsa_and_audits_on_thin_links() {
    let settings = json!({
        "version": 24, "method": "spsa", "rounds": 160, "rounds_per_height": 8, "staleness": 2,
        "slots_per_round": 512, "redundancy": 3, "selection": "nna", "audit_permille": 50,
        "guard": true, "spsa": {"probes": 192, "rows": 2, "fixed": false, "width": -11},
    });
    let case = Case { founders: 4, upload: 8e3, ..Case::new(5, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_24_with_spsa_and_audits_on_thin_links")
    );
}

/// The settings of a run of SPSA in protocol 25. `spsa` adds to the method's own.
fn spsa_25(spsa: &Value) -> Value {
    let size = json!({"probes": 192, "rows": 2, "fixed": false, "width": -11});
    json!({
        "version": 25, "method": "spsa", "rounds": 160, "rounds_per_height": 8, "staleness": 2,
        "slots_per_round": 512, "redundancy": 3, "selection": "nna", "step_auto": true, "guard": true,
        "validation_rows": 6, "spsa": merged(size, spsa),
    })
}

#[test]
fn protocol_25_with_momenta_and_two_liars() {
    let lies = &[FaultKind::SignFlip, FaultKind::Alie];
    let case = Case { lies, ..Case::new(7, [300, 40], spsa_25(&json!({}))) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_25_with_momenta_and_two_liars")
    );
}

#[test]
fn protocol_25_with_spsa_on_own_rows_and_thin_links() {
    let settings = merged(own_rows(), &spsa_25(&json!({})));
    let case = Case { founders: 4, upload: 8e3, ..Case::new(5, [300, 40], settings) };
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_25_with_spsa_on_own_rows_and_thin_links")
    );
}

#[test]
fn protocol_25_with_a_costly_loss_and_dealt_rows() {
    let spsa = json!({"row_parts": true, "costly": {"rounds": 160, "watched_rows": 6}});
    let case = Case::new(4, [300, 40], merged(spsa_25(&spsa), &json!({"validation_rows": 0})));
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_25_with_a_costly_loss_and_dealt_rows")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn protocol_25_with_a_committee() {
    let settings = spsa_25(&json!({"committee": true, "probes": 32}));
    let case = Case::new(44, [30, 4], merged(settings, &json!({"rounds": 32})));
    assert_eq!(
        case.digests(|event| matches!(event, Event::Finished { .. })),
        pinned("protocol_25_with_a_committee")
    );
}
