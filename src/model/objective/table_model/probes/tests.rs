use std::sync::Arc;

use ndarray::Array2;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rumormill_base::id::{Round, RunId};
use rumormill_base::sample::KeyedRng;
use rumormill_data::Features;

use super::super::tests::{some_digits, three_classes};
use super::*;
use crate::direction::{PAGE_SLOTS, Page};
use crate::objective::Objective;

const ROWS: usize = 40;

/// A model with these widths on random rows. `kind` chooses its loss.
fn model(kind: usize, widths: &[usize], has_bytes: bool, rng: &mut KeyedRng) -> TableModel {
    let shape = (ROWS, widths[0]);
    let features = if has_bytes {
        let values =
            Array2::from_shape_simple_fn(shape, || rng.index(900).saturating_sub(700) as u8);
        Features::U8 { values, scale: 0.01, offset: -0.2 }
    } else {
        Features::F32(Array2::from_shape_simple_fn(shape, || rng.symmetric(2.0)))
    };
    let labels = (0..ROWS as u16).map(|row| row % 2).collect();
    let mut data = Arc::unwrap_or_clone(three_classes(features, labels));
    let named = |name: &str, data| TableModel::new(&name.parse().unwrap(), Arc::new(data)).unwrap();
    match kind {
        0 => return named("linear:0.1", data),
        1 => return named("logistic", Dataset { classes: 2, ..data }),
        2 => return named("logistic:0.1:no-bias", Dataset { classes: 2, ..data }),
        3 => {
            data.classes = 1;
            data.train.targets = (0..ROWS).map(|_| rng.symmetric(1.0)).collect();
        }
        4 => data.logit_offsets = vec![0.5, -1.0, 0.0],
        classes => data.classes = classes + 4,
    }
    TableModel::mlp(Arc::new(data), &widths[1..], if kind == 6 { 0.0 } else { 0.05 })
}

/// Asserts that these are the changes of the loss at weights that are written out for each probe.
fn assert_plain(model: &TableModel, state: &State, probes: PageProbes<'_>, changes: &[f64]) {
    let PageProbes { page, slots, batch, epsilon_log2 } = probes;
    assert_eq!(changes.len(), slots.len());
    let mut scratch = Scratch::default();
    for (&slot, change) in slots.iter().zip(changes) {
        let end = End { direction: &page.direction(slot as u32), epsilon_log2, plus: true };
        let losses = model.losses(state, &[None, Some(end)], batch, &mut scratch);
        let plain = losses[1] - losses[0];
        let rounding = 5e-6 * (1.0 + losses[0] + losses[1]);
        assert!((change - plain).abs() < rounding, "slot {slot}: {change} is not {plain}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(200)
    })]

    /// Wide probes are far from linear, so a derivative in place of a loss would fail.
    #[test]
    fn shared_probes_equal_plain_ones(
        kind in 0..8_usize,
        inputs in 1..200_usize,
        hidden in prop::collection::vec(prop_oneof![1..50_usize, Just(32), Just(64)], 0..3),
        has_bytes: bool,
        rows in prop_oneof![9 => 1..40_u32, 1 => 250..300_u32],
        stride in prop_oneof![Just(1), 1..200_usize],
        epsilon_log2 in -11..-3,
        seed: u64,
    ) {
        let mut rng = KeyedRng::from_seed("test", seed, 0);
        let model = model(kind, &[&[inputs], &hidden[..]].concat(), has_bytes, &mut rng);
        let weights = (0..model.dim()).map(|_| rng.symmetric(0.3)).collect();
        let mut state = State::from_base(model.tensors(), weights).unwrap();
        state.set_scales(&"102101"[..model.tensors().len()]).unwrap();
        let first = rng.index(PAGE_SLOTS as u32) as usize;
        let probes = PageProbes {
            page: Page::new(&RunId([1; 32]), Round(seed), 0),
            slots: &Vec::from_iter((first..PAGE_SLOTS).step_by(stride).take(70)),
            batch: &Vec::from_iter((0..rows).map(|_| rng.index(ROWS as u32))),
            epsilon_log2,
        };
        let changes = model.shared_changes(Arch::new(), &state, probes, 1);
        assert_plain(&model, &state, probes, &changes);
        assert_plain(&model, &state, probes, &model.shared_changes(Arch::Scalar, &state, probes, 1));
        assert_eq!(changes, model.shared_changes(Arch::new(), &state, probes, 3));
        #[cfg(target_arch = "x86_64")]
        if let Some(avx2) = pulp::x86::V3::try_new() {
            assert_eq!(changes, model.shared_changes(Arch::V3(avx2), &state, probes, 1));
        }
    }
}

#[test]
fn probes_of_convolutions_equal_plain_ones_in_any_number_of_threads() {
    let model = TableModel::new(&"cnn".parse().unwrap(), some_digits()).unwrap();
    let state = State::from_base(model.tensors(), model.base(1)).unwrap();
    let page = Page::new(&RunId([1; 32]), Round(0), 0);
    let probes = PageProbes { page, slots: &[0, 7, 8, 4095], batch: &[1, 2, 3], epsilon_log2: -7 };
    let changes = model.loss_changes(&state, probes, 1);
    assert_plain(&model, &state, probes, &changes);
    assert_eq!(changes, model.plain_changes(&state, probes, 3));
}
