//! Learning from rewards.

use std::sync::Arc;

use rumormill::spsa::probe::Directions;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill::subspace::projection::projected_gradients;
use rumormill_model::direction::{Basis, PAGE_SLOTS, Page};
use rumormill_model::objective::Minibatch;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::reward::Reward;

use super::*;

const RUN: RunId = RunId([1; 32]);
const FRAMES: Basis = Basis { draws: RUN, pages: 1 };

/// A small model that is rewarded for the word *good*.
fn rewarded(reward: &str) -> (RewardedModel, State) {
    let files = folder_files("llama", "model.");
    let folder = read(&files, "m").unwrap();
    let rows = "{\"prompt\": \"a film\"}\n{\"prompt\": \"it was\"}\n{\"text\": \"not\"}\n";
    let data = talks(rows, false);
    let spec: LanguageSpec = format!("chat;answer=4;samples=8;reward={reward}").parse().unwrap();
    let scorer = scorer(spec.reward.as_ref().unwrap(), None).unwrap();
    let model = RewardedModel::new(Device::Cpu, &folder, &spec, &data, scorer).unwrap();
    let state = State::from_base(model.tensors(), model.base(1)).unwrap();
    (model, state)
}

#[test]
fn built_in_rewards_by_hand() {
    let row = |answer: &str| rumormill_data::conversation::Example {
        messages: vec![Message::new("user", "?"), Message::new("assistant", answer)],
        ..Default::default()
    };
    for (reward, expected, completion, worth) in [
        ("exact", "four", " four\n", 1.0),
        ("exact", "four", "Four", 0.0),
        ("f1", "the cat sat", "A cat, the dog", 4.0 / 7.0),
        ("f1", "cat", "", 0.0),
        ("regex:^[0-9]+$", "", "42", 1.0),
        ("regex:^[0-9]+$", "", "42.", 0.0),
        ("length:4", "", "one two three", 0.75),
        ("length:4", "", "1 2 3 4 5 6 7 8 9", 0.0),
    ] {
        let scorer = scorer(&reward.parse().unwrap(), None).unwrap();
        let row = row(expected);
        let found = scorer.score(&[Answer { row: &row, completion }]).unwrap()[0];
        assert!((found - worth).abs() < 1e-12, "{reward}, {completion:?}: {found}");
    }
    assert!(scorer(&Reward::Regex("(".into()), None).is_err());
}

#[test]
fn a_written_minibatch_can_be_repeated_and_both_ways_measure_the_same() {
    let (model, state) = rewarded("regex:good");
    let mut scratch = Scratch::default();
    let drawn = [0, 1, 2, 0];
    let slots: Vec<Slot> = (0..20).map(|index| Slot(211 * index)).collect();
    let mut grads = |seed, gradient| {
        let minibatch = model.minibatch(&state, &drawn, seed, &mut scratch);
        let (on, rows) = minibatch.or(&model, &drawn).expect("some answers are worth more");
        let way = Directions { basis: &FRAMES, round: Round(3), slots: &slots };
        projected_gradients(on, &state, way, gradient, &rows, &mut scratch)
    };
    let exact = grads(5, Gradient::Backprop);
    assert_eq!(exact, grads(5, Gradient::Backprop));
    assert_ne!(exact, grads(6, Gradient::Backprop));
    let probed = grads(5, Gradient::Probe);
    let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
    let fit = dot(&exact, &probed) / (dot(&exact, &exact) * dot(&probed, &probed)).sqrt();
    assert!(fit > 0.99, "{fit}");
}

#[test]
fn equal_rewards_teach_nothing() {
    let (model, state) = rewarded("regex:never");
    let minibatch = model.minibatch(&state, &[0, 1], 1, &mut Scratch::default());
    assert!(matches!(minibatch, Minibatch::Missing));
}

/// Rounds as in a run of one node.
#[test]
#[ignore = "longer: takes a few seconds"]
fn what_is_rewarded_becomes_more_likely() {
    let (model, mut state) = rewarded("regex:good.*good");
    let mut scratch = Scratch::default();
    let before = model.quality(&state, Split::Test, &mut scratch).accuracy;
    let slots: Vec<Slot> = (0..PAGE_SLOTS as u32).map(Slot).collect();
    for round in (0..60).map(Round) {
        let minibatch = model.minibatch(&state, &[0, 1, 2, 0, 1, 2], round.0, &mut scratch);
        let Some((on, rows)) = minibatch.or(&model, &[]) else { continue };
        let way = Directions { basis: &FRAMES, round, slots: &slots[..] };
        let found = projected_gradients(on, &state, way, Gradient::Backprop, &rows, &mut scratch);
        let rms = (found.iter().map(|s| s * s).sum::<f64>() / found.len() as f64).sqrt();
        let to = found.iter().map(|s| coefficient(-0.5 * s / rms.max(1e-9) / found.len() as f64));
        let page = Page::new(&RUN, round, 0);
        state.apply(&[Update { page, from: Arc::new([]), to: to.collect() }]);
    }
    let after = model.quality(&state, Split::Test, &mut scratch).accuracy;
    assert!(before < 0.5 && after > 0.9, "{before} {after}");
}
