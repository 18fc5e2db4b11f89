//! A log gives its model by its decisions alone, whichever rules have made them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumormill::base::codec;
use rumormill::base::id::Height;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::fault::FaultKind;
use rumormill::fault::value::Lie;
use rumormill::learner::{Learner, Replica, Task};
use rumormill::model::objective::Objective;
use rumormill::model::params::State;
use rumormill::protocol::decided::{Unreadable, replay};
use rumormill::protocol::{Config, Entry, Event, GradientClock, Offence, Output, Protocol};
use rumormill::run::manifest::{Manifest, MethodKind, Overrides, Subspace};
use rumormill::sparse::settings::Sparse;
use rumormill::subspace::projected_gradient::Gradient;
use serde_json::{Value, json};

use super::{Simulation, founders};
use crate::bowl::Bowl;
use crate::link::LinkModel;
use crate::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};

const NODES: usize = 7;
const TENSORS: [usize; 2] = [300, 20];

fn manifest(settings: &Value) -> Manifest {
    let template = Manifest { founders: founders(0..NODES), batch: 8, ..Manifest::template() };
    let mut all = serde_json::to_value(template).unwrap();
    let usual =
        json!({"rounds": 160, "slots_per_round": 256, "parameters": 320, "step_auto": true});
    for more in [&usual, settings] {
        all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    }
    serde_json::from_value(all).unwrap()
}

fn spsa() -> Manifest {
    let spsa = json!({"probes": 96, "rows": 2, "fixed": false});
    manifest(&json!({"method": "spsa", "spsa": spsa, "selection": "nna", "redundancy": 3}))
}

fn local_steps(more: &Value) -> Manifest {
    let mut settings = json!({
        "rounds": 80, "rounds_per_height": 2, "staleness": 1, "local_steps": 4, "local_steps_max": 8,
        "selection": "nna", "redundancy": 3,
    });
    settings.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    manifest(&settings)
}

fn sparse(settings: &Value) -> Manifest {
    let tensors = TENSORS.iter().map(|len| *len as u64).collect();
    manifest(settings).with_sparse(Sparse::new(tensors, 96, false).fixed(Some(4), Some(8)))
}

fn base(manifest: &Manifest) -> State {
    let bowl = Bowl::new(TENSORS);
    let base = State::from_base(bowl.tensors(), bowl.base(0)).unwrap();
    if manifest.sparse.is_some() { base.widened() } else { base }
}

/// A finished run, as its first node has it.
struct Finished {
    manifest: Manifest,
    log: Vec<Entry>,
    records: BTreeMap<BlobId, Blob>,
    events: Vec<Event>,
    model: State,
}

/// Runs seven nodes. One is slow and only probes, and the last one flips its signs.
fn run(manifest: Manifest) -> Finished {
    run_with(manifest, 1, FaultKind::SignFlip)
}

/// Like [`run`], with this number of `liars`.
fn run_with(manifest: Manifest, liars: usize, kind: FaultKind) -> Finished {
    let objective = Arc::new(Bowl::new(TENSORS));
    let task =
        LearningTask { objective, flipped: None, population: Bowl::ROWS, base: base(&manifest) };
    let spec = |node: usize| NodeSpec {
        id: Keys::simulated(node as u64).id(),
        rows: None,
        lie: (node >= NODES - liars).then(|| Lie::new(kind, None)),
    };
    let specs = (0..NODES).map(spec).collect();
    let trainer = ModelTrainer::new(&manifest, task, specs, Auditors::Honest, 1);
    let config = |node: usize| {
        let probes =
            manifest.method == MethodKind::Spsa || (node == 1 && manifest.sparse.is_none());
        Config {
            clock_seed: [node as u8 + 1; 32],
            gradient: if probes { Gradient::Probe } else { Gradient::Backprop },
            clock: GradientClock::of(manifest.method),
            ..Config::default()
        }
    };
    let configs = (0..NODES).map(config).collect();
    let edges = (0..NODES).flat_map(|a| (0..a).map(move |b| (b, a))).collect();
    let mut network =
        Simulation::new(manifest.clone(), configs, edges, LinkModel::default(), 1, trainer);
    network.nodes[1].pass_time = Time::from_millis(15);
    network.start_all();
    assert!(network.run(Time::from_millis(3_600_000)));
    let node = &network.nodes[0];
    let events = node.events.iter().map(|(_, event)| event.clone()).collect();
    Finished {
        manifest,
        log: node.log.clone(),
        records: network.blobs.clone(),
        events,
        model: network.trainer.state(0).clone(),
    }
}

impl Finished {
    /// Restores a log by the rules of this manifest.
    fn by_the_rules(
        &self,
        manifest: &Manifest,
        log: &[Entry],
    ) -> Result<(Protocol, State), Offence> {
        let objective = Arc::new(Bowl::new(TENSORS));
        let base = base(manifest);
        let task = Task { objective, rows: None, population: Bowl::ROWS, base, threads: 1 };
        let mut model = Learner::new(task, manifest);
        let mut node =
            Protocol::new(manifest.clone(), Keys::simulated(0), Config::default()).unwrap();
        let mut outputs = Vec::new();
        for entry in log {
            node.restore(entry.clone(), None, &|id| self.records.get(id).cloned(), &mut outputs)?;
        }
        for output in outputs {
            if let Output::Apply(changes) = output {
                model.apply(&changes);
            }
        }
        Ok((node, model.state().clone()))
    }

    fn base(&self) -> State {
        base(&self.manifest)
    }

    fn certified(&self) -> Vec<Entry> {
        self.log.iter().filter(|entry| entry.block().is_some()).cloned().collect()
    }

    fn by_decisions(&self, log: &[Entry], mut model: State) -> Result<State, Unreadable> {
        let load = |id: &BlobId| self.records.get(id).cloned();
        replay(log, &self.manifest.basis(), &load, &mut model).map(|()| model)
    }

    /// The decisions give the model from the run's base, and from a snapshot after any height.
    fn check(&self) {
        assert!(self.certified().len() > 2);
        assert!(self.by_decisions(&self.log, self.base()).unwrap() == self.model);
        let log = self.certified();
        for cut in 1..log.len() {
            let (node, model) = self.by_the_rules(&self.manifest, &log[..cut]).unwrap();
            let first = cut.saturating_sub(node.rules().looked_back() as usize);
            let last = log[first..cut].iter().filter_map(Entry::block).cloned().collect();
            let snapshot = node.deciding().chain.snapshot(node.rules(), Height(cut as u64), last);
            let first = Entry::Snapshot(Box::new(snapshot.unwrap()), Vec::new());
            let first = codec::decode::<Entry, { 1 << 26 }>(&codec::encode(&first)).unwrap();
            let rest = [&[first], &log[cut..]].concat();
            assert!(self.by_decisions(&rest, model).unwrap() == self.model, "from height {cut}");
        }
    }
}

#[test]
fn the_log_of_another_defense_gives_its_model() {
    let mut other = spsa();
    other.subspace.overrides =
        Overrides { trusts_all: true, is_unclipped: true, ..Default::default() };
    assert_eq!(other.run_id(), spsa().run_id());
    let finished = run(other);
    assert!(finished.by_the_rules(&spsa(), &finished.log).is_err());
    assert!(finished.by_decisions(&finished.log, finished.base()).unwrap() == finished.model);
}

/// Of a manifest, the reader gets only the seed of the directions.
#[test]
fn a_log_gives_its_model_where_the_learning_rates_have_become_others() {
    let finished = run(spsa());
    let subspace = Subspace { step_auto: false, ..spsa().subspace };
    let other = Manifest { step_24: 1, decay_from_permille: 0, subspace, ..spsa() };
    let mut model = finished.base();
    replay(&finished.log, &other.basis(), &|_| None, &mut model).unwrap();
    assert!(model == finished.model);
}

#[test]
fn decisions_give_the_model_of_each_rule() {
    run(spsa()).check();
    for selection in ["mean", "median", "trimmed-mean", "geometric-median"] {
        run(manifest(&json!({"rounds": 48, "selection": selection, "redundancy": 3}))).check();
    }
}

#[test]
fn decisions_give_the_model_after_judges_have_taken_records_back() {
    let spsa = json!({"probes": 12, "rows": 2, "fixed": true});
    let settings = json!({
        "method": "spsa", "spsa": spsa, "selection": "nna", "redundancy": 3, "guard": true,
        "rounds": 96,
    });
    let finished = run_with(manifest(&settings), 2, FaultKind::SignFlip);
    let takes_back = |entry: &Entry| matches!(entry, Entry::Decided(_, it) if it.reweighs());
    assert!(finished.log.iter().any(takes_back));
    finished.check();
}

#[test]
fn decisions_give_the_model_of_local_steps_with_audits() {
    let finished = run(local_steps(&json!({"audit_permille": 300})));
    assert!(finished.events.iter().any(|event| matches!(event, Event::Suspected { .. })));
    finished.check();
}

#[test]
fn decisions_give_the_model_after_rollbacks() {
    let settings = json!({"guard": true, "step_24": 1 << 27, "step_auto": false});
    let finished = run(local_steps(&settings));
    assert!(finished.events.iter().any(|event| matches!(event, Event::RolledBack(_))));
    finished.check();
}

#[test]
fn decisions_give_the_best_model_of_a_run_that_has_become_worse() {
    let settings = json!({"validation_rows": 64, "step_24": 1 << 27, "step_auto": false});
    let finished = run(local_steps(&settings));
    let (node, _) = finished.by_the_rules(&finished.manifest, &finished.log).unwrap();
    assert!(node.state().best_round(&finished.manifest).is_some());
    finished.check();
}

/// The reader gets neither the verdicts nor the settings of the judge.
#[test]
fn decisions_give_the_model_of_the_sparse_method() {
    let finished = run(sparse(&json!({})));
    finished.check();
    let mut log = finished.certified();
    for entry in &mut log {
        let Entry::Decided(stored, _) = entry else { panic!("no decision") };
        stored.verdict = Arc::default();
    }
    assert!(finished.by_decisions(&log, finished.base()).unwrap() == finished.model);
    let without_records = Finished { records: BTreeMap::new(), ..finished };
    let lacking = without_records.by_decisions(&log, without_records.base());
    assert_eq!(lacking.err(), Some(Unreadable::Forgotten(0)));
}

#[test]
fn decisions_give_the_model_of_the_sparse_method_that_takes_rounds_back() {
    let finished =
        run_with(sparse(&json!({"guard": true, "step_24": 1 << 27})), 6, FaultKind::Drift);
    assert!(finished.events.iter().any(|event| matches!(event, Event::RolledBack(_))));
    finished.check();
    let finished =
        run_with(sparse(&json!({"validation_rows": 64, "step_24": 1 << 27})), 6, FaultKind::Drift);
    let (node, _) = finished.by_the_rules(&finished.manifest, &finished.log).unwrap();
    assert!(node.state().best_round(&finished.manifest).is_some());
    finished.check();
}

#[test]
fn decisions_add_at_most_a_fifth_to_the_certified_heights() {
    for manifest in [spsa(), local_steps(&json!({}))] {
        let certified = run(manifest).certified();
        let whole: usize = certified.iter().map(|entry| codec::encode(entry).len()).sum();
        let blocks = certified.iter().filter_map(Entry::block);
        let without: usize = blocks.map(|block| codec::encode(block).len()).sum();
        assert!(5 * whole <= 6 * without, "{whole} bytes instead of {without}");
    }
}

#[test]
fn no_spoiled_decision_passes_the_rules_or_lets_the_reader_panic() {
    let short = |manifest| Manifest { rounds: 8, ..manifest };
    for manifest in [short(spsa()), short(local_steps(&json!({}))), sparse(&json!({}))] {
        let finished = run(manifest);
        let Entry::Decided(block, decision) = &finished.certified()[0] else {
            panic!("no decision")
        };
        let bytes = codec::encode(decision);
        for (at, mask) in (0..bytes.len()).flat_map(|at| [(at, 1), (at, 128)]) {
            let mut spoiled = bytes.clone();
            spoiled[at] ^= mask;
            let Ok(decision) = codec::decode::<_, 4096>(&spoiled) else { continue };
            let log = [Entry::Decided(block.clone(), decision)];
            assert!(finished.by_the_rules(&finished.manifest, &log).is_err(), "byte {at}");
            // It may give another model, or none.
            let _ = finished.by_decisions(&log, finished.base());
        }
    }
}
