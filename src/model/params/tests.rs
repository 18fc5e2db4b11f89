use std::assert_matches;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::update::{THREAD_WORK_MIN, add_shifted, shift};
use super::*;
use crate::direction::{Basis, Direction, PAGE_SLOTS, Page};
use rumormill_base::id::{Round, RunId, Slot};
use rumormill_base::sample::KeyedRng;

const RUN: RunId = RunId([1; 32]);

/// Three tensors: one over several periods, one with a few parameters of another magnitude, and a single parameter.
fn some_state() -> State {
    let specs = vec![
        TensorSpec::new("a", &[173, 100]),
        TensorSpec::new("b", &[7]),
        TensorSpec::new("c", &[]),
    ];
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 0, 0);
    let mut base: Vec<f32> = (0..17_300).map(|_| rng.symmetric(0.1)).collect();
    base.extend([100.0, -3.5, 0.0, 1.0, 2.0, 3.0, 4.0, 0.001]);
    State::from_base(specs, base).unwrap()
}

/// The formula of the module's documentation, in wide integers: each parameter has a sum over all directions.
fn apply_slowly(state: &mut State, updates: &[Update]) {
    let divide = |sum: i128, lsb_log2: i32| -> i128 {
        let unit = 1i128 << (lsb_log2 - COEFFICIENT_LOG2);
        let (floor, rest) = (sum.div_euclid(unit), sum.rem_euclid(unit));
        match (2 * rest).cmp(&unit) {
            std::cmp::Ordering::Less => floor,
            std::cmp::Ordering::Equal => floor + floor.rem_euclid(2),
            std::cmp::Ordering::Greater => floor + 1,
        }
    };
    for tensor in &state.layout.tensors {
        for (i, value) in (tensor.offset..).zip(&mut state.values[tensor.offset..][..tensor.len]) {
            for update in updates {
                let sum = |coefficients: &[i64]| -> i128 {
                    let signed = coefficients.iter().enumerate().map(|(row, coefficient)| {
                        let odd = (row & (i % PAGE_SLOTS)).count_ones() % 2 == 1;
                        i128::from(if odd { -coefficient } else { *coefficient })
                    });
                    divide(signed.sum(), tensor.lsb_log2)
                };
                let period = (i / PAGE_SLOTS) as u64;
                if !update.page.moves(period) {
                    continue;
                }
                let words = update.page.signs(period);
                let within = i % PAGE_SLOTS;
                let set = words[within / 512][within % 16] >> (31 - within % 512 / 16) & 1;
                let change = sum(&update.to) - sum(&update.from);
                *value = (i128::from(*value) + if set == 1 { -change } else { change }) as i32;
            }
        }
    }
}

fn updates(rng: &mut KeyedRng, slots: &[[usize; 2]]) -> Vec<Update> {
    let mut coefficients = |count: usize| -> Arc<[i64]> {
        let bits = 20 + rng.index(30);
        (0..count).map(|_| rng.next_u64() as i64 >> bits).collect()
    };
    let update = |(round, [from, to]): (u64, &[usize; 2])| Update {
        page: Page::new(&RUN, Round(round), 0),
        from: coefficients(*from),
        to: coefficients(*to),
    };
    (0..).zip(slots).map(update).collect()
}

#[test]
fn lsb_leaves_128_times_the_largest_magnitude() {
    let lsbs: Vec<i32> = some_state().layout.tensors.iter().map(|t| t.lsb_log2).collect();
    assert_eq!(lsbs, [-27, -17, -30]);
    assert_eq!(lsb_log2(&[1.0, -0.5]), -24);
    assert_eq!(lsb_log2(&[1.0f32.next_up()]), -23);
    assert_eq!(lsb_log2(&[0.0, 1e-40]), -30);
}

#[test]
fn base_is_rounded_to_the_nearest_unit() {
    let ulps = |value: f32| (value as f64 * pow2_f64(-24)) as f32;
    let base = [1.0, ulps(0.5), ulps(1.5), ulps(-2.5), ulps(0.75)];
    let state = State::from_base(vec![TensorSpec::new("a", &[5])], base.to_vec()).unwrap();
    assert_eq!(state.values, [1 << 24, 0, 2, -2, 1]);
}

#[test]
fn wrong_bases_are_refused() {
    let specs = || vec![TensorSpec::new("a", &[2])];
    let short = State::from_base(specs(), vec![1.0]);
    assert_eq!(short, Err(StateError::Length { values: 1, parameters: 2 }));
    for value in [f32::NAN, f32::INFINITY, -1e30] {
        let error = State::from_base(specs(), vec![0.0, value]).unwrap_err();
        assert_matches!(error, StateError::Value { index: 1, .. });
    }
}

#[test]
fn updates_equal_the_slow_ones() {
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 1, 0);
    let all =
        [&[][..], &[[0, 1]], &[[3, 0]], &[[5, 300], [0, 17]], &[[0, 4096]], &[[4096, 4096]; 3]];
    for (slots, pages) in all.into_iter().flat_map(|slots| [(slots, 1), (slots, 2), (slots, 5)]) {
        let mut updates = updates(&mut rng, slots);
        for (number, update) in (0..).zip(&mut updates) {
            update.page = Basis { draws: RUN, pages }.page(Round(7), number);
        }
        let (mut fast, mut slow) = (some_state(), some_state());
        fast.apply(&updates);
        apply_slowly(&mut slow, &updates);
        assert!(fast == slow, "{slots:?}");
    }
}

/// Two tensors with a border within a period. An independent program computed the expected values.
#[test]
fn golden_updates_are_reproduced() {
    let golden: serde_json::Value =
        serde_json::from_str(include_str!("../../../tests/fixtures/frames.json")).unwrap();
    let specs = vec![TensorSpec::new("a", &[4090]), TensorSpec::new("b", &[40])];
    let mut base = vec![0.0; 4130];
    (base[0], base[4090]) = (1.0, 0.015_625);
    let mut state = State::from_base(specs, base).unwrap();
    state.values.fill(0);
    let run = RunId(std::array::from_fn(|i| i as u8));
    let coefficients = |seed: i64, count: i64| -> Arc<[i64]> {
        let value = |j: i64| (j * j * 7919 + seed * 104_729) % 2_000_003 - 1_000_001;
        (0..count).map(|j| value(j) << (seed % 5 + 8)).collect()
    };
    let page = |round, page| Page::new(&run, Round(round), page);
    let [first, second] = [1, 2].map(|seed| coefficients(seed, 4096));
    state.apply(&[Update { page: page(5, 0), from: Arc::new([]), to: Arc::clone(&first) }]);
    state.apply(&[
        Update { page: page(5, 0), from: first, to: second },
        Update { page: page(6, 1), from: Arc::new([]), to: coefficients(3, 300) },
    ]);
    for entry in golden["state"].as_array().unwrap() {
        let parameter = entry["parameter"].as_u64().unwrap() as usize;
        assert_eq!(entry["value"], state.values[parameter], "parameter {parameter}");
    }
    let sum: i64 = state.values.iter().map(|&value| i64::from(value)).sum();
    assert_eq!(golden["sum"], sum);
}

#[test]
fn a_mark_is_kept_by_copies_and_lost_with_any_change() {
    let mut state = some_state();
    let (before, copy) = (state.mark(), state.clone());
    assert!(before.is(&copy.mark()) && before.is(&state.mark()));
    assert!(!before.is(&some_state().mark()), "equal values, but they were made apart");
    let changes: [fn(&mut State); 3] = [
        |state| state.apply(&[]),
        |state| state.add(&some_state()),
        |state| state.subtract(&some_state()),
    ];
    for change in changes {
        let before = state.mark();
        change(&mut state);
        assert!(!before.is(&state.mark()));
    }
    assert!(state == copy, "marks take no part in comparisons");
}

#[test]
fn threads_change_nothing() {
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 3, 0);
    let specs = vec![TensorSpec::new("a", &[1_300_001]), TensorSpec::new("b", &[900_000])];
    let state = State::from_base(specs, vec![0.5; 2_200_001]).unwrap();
    let updates = updates(&mut rng, &[[0, 4096]; 10]);
    let (mut alone, mut shared) = (state.clone(), state);
    alone.apply(&updates);
    shared.apply_in_threads(3, &updates);
    assert!(alone == shared);
    const { assert!(10 * 2_200_001 > 2 * THREAD_WORK_MIN) };
}

#[test]
fn one_coefficient_moves_along_its_direction() {
    let mut state = some_state();
    let before = state.clone();
    let slot = 1234;
    let mut to = vec![0; slot + 1];
    to[slot] = coefficient(0.25);
    let page = Page::new(&RUN, Round(0), 0);
    state.apply(&[Update { page, from: Arc::new([]), to: to.into() }]);
    let direction = Direction::new(&RUN, Round(0), Slot(slot as u32));
    for tensor in &before.layout.tensors {
        for i in (tensor.offset..tensor.offset + tensor.len).step_by(7) {
            let change = state.values[i] - before.values[i];
            let unit = 1 << (-2 - tensor.lsb_log2);
            assert_eq!(change, i32::from(direction.sign(i as u64)) * unit);
        }
    }
}

#[test]
fn ends_are_the_view_plus_and_minus_epsilon() {
    let state = some_state();
    let direction = Direction::new(&RUN, Round(1), Slot(77));
    let end = |plus| Some(End { direction: &direction, epsilon_log2: -7, plus });
    let [mut view, mut plus, mut minus] = [0; 3].map(|_| vec![0.0; 17_308]);
    state.write(None, &mut view);
    assert_eq!(view[17_300..17_303], [100.0, -3.5, 0.0]);
    state.write(end(true), &mut plus);
    state.write(end(false), &mut minus);
    for i in 0..view.len() {
        let step = f32::from(direction.sign(i as u64)) / 128.0;
        assert_eq!((plus[i], minus[i]), (view[i] + step, view[i] - step), "parameter {i}");
    }
    for (tensor, Tensor { offset, len, .. }) in state.layout.tensors.iter().enumerate() {
        for (from, to) in [(0, 20_000), (3, 5), (100, 17_000), (511, 513), (4_096, 8_193)] {
            let (from, to) = (from.min(*len), to.min(*len));
            let mut alone = vec![0.0; to - from];
            for (end, whole) in [(end(true), &plus), (end(false), &minus), (None, &view)] {
                state.write_part(tensor, from, end, &mut alone);
                assert_eq!(alone, whole[offset + from..offset + to]);
            }
        }
    }
}

#[test]
fn hash_sees_values_names_and_shapes() {
    let state = |name: &str, shape: &[usize], first: f32| {
        State::from_base(vec![TensorSpec::new(name, shape)], vec![first, 0.5]).unwrap().hash()
    };
    let hash = state("a", &[2], 0.0);
    assert_eq!(hash, state("a", &[2], 0.0));
    assert_ne!(hash, state("b", &[2], 0.0));
    assert_ne!(hash, state("a", &[2, 1], 0.0));
    assert_ne!(hash, state("a", &[2], 0.25));
}

#[test]
fn coefficient_rounds_ties_to_even_and_saturates() {
    let unit = pow2_f64(COEFFICIENT_LOG2);
    for (units, expected) in [(0.5, 0), (1.5, 2), (-2.5, -2), (2.75, 3), (-7.0, -7)] {
        assert_eq!(coefficient(units * unit), expected);
    }
    assert_eq!(coefficient(1e300), i64::MAX);
    assert_eq!(coefficient(f64::NEG_INFINITY), i64::MIN);
    assert_eq!(coefficient(f64::NAN), 0);
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 4, 0);
    let mut values: Vec<f64> = (0..99).map(|_| f64::from(rng.symmetric(1e-9))).collect();
    for last in [2.5 * unit, 1e300, f64::NAN] {
        values.push(last);
        let one_by_one: Vec<i64> = values.iter().map(|value| coefficient(value * -3.0)).collect();
        assert_eq!(coefficients(&values, -3.0)[..], one_by_one);
    }
}

#[test]
fn shifts_of_many_are_those_of_each() {
    let coefficients = [0, 1, -1, 3, 5, -7, 12, 1 << 40, -(3 << 39), i64::MAX, i64::MIN];
    for bits in [-3, 0, 1, 2, 40, 62, 63, 70] {
        let lsb_log2 = bits + COEFFICIENT_LOG2;
        let mut all = [5; 11];
        add_shifted(&coefficients, lsb_log2, -1, &mut all);
        let each =
            coefficients.map(|coefficient| 5i32.wrapping_sub(shift(coefficient, lsb_log2) as i32));
        assert_eq!(all, each, "{bits} bits");
    }
}

#[test]
fn large_numbers_round_like_small_ones() {
    let limit = (1_u64 << 51) as f64;
    for value in [0.5, 1.5, -2.5, -0.4, limit - 0.5, limit - 1.5, 1.5 - limit, limit, 4.0 * limit] {
        assert_eq!(kernel::round(value), value.round_ties_even() as i64, "{value}");
    }
}

#[test]
fn shift_rounds_ties_to_even_at_any_distance() {
    assert_eq!([5, 6, 7, -5, -6, -7, 2, -2].map(|c| shift(c, -38)), [1, 2, 2, -1, -2, -2, 0, 0]);
    assert_eq!(shift(i64::MAX, 22), 2);
    assert_eq!((shift(i64::MAX, 23), shift(i64::MIN, 23)), (1, -1));
    assert_eq!((shift(1 << 62, 23), shift(i64::MIN, 24), shift(i64::MAX, 60)), (0, 0, 0));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(16)
    })]
    /// Late records replace coefficients in any order. A replay applies only the last ones.
    #[test]
    fn only_the_last_coefficients_count(seed: u64, slots in 1usize..4097) {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", seed, 1);
        let mut all = updates(&mut rng, &[[0, slots], [0, 33], [0, slots]]);
        let mut replayed = some_state();
        replayed.apply(&all);
        let mut on_the_way = some_state();
        for update in &mut all {
            let last = Arc::clone(&update.to);
            for to in [slots.div_ceil(2), slots] {
                let to: Arc<[i64]> = (0..to).map(|_| rng.next_u64() as i64 >> 30).collect();
                let from = std::mem::replace(&mut update.from, Arc::clone(&to));
                on_the_way.apply(&[Update { page: update.page, from, to }]);
            }
            update.to = last;
        }
        rng.shuffle(&mut all);
        on_the_way.apply(&all);
        prop_assert!(replayed == on_the_way);
    }
}
