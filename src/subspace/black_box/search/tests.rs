//! The search alone, without a network. Each member has one pair in a round.

use super::*;
use crate::run::manifest::{Adaptive, BlackBox};
use crate::subspace::black_box::normalized;

/// What the first member sends instead of its slope, given the agreement of its direction with the path.
type Lie = fn(f64) -> f64;

fn minimize(f: impl Fn(&[f64]) -> f64, lie: Option<Lie>, faulty: usize, seed: u64) -> Search {
    let adaptive = Adaptive { start: vec![0.0; 10], noise: 0.0, surrogate: None };
    let settings = BlackBox::new(&[1.0; 10], 4000, 4).adapting(adaptive, 4000, 4);
    let manifest = Manifest { seed, ..Manifest::template() }.with_black_box(settings);
    let (draws, members) = (manifest.draws(), [0, 1, 2, 3].map(Origin));
    let mut search = Search::first(&manifest).unwrap();
    for round in (0..800).map(Round) {
        let mut slopes = [0, 1, 2, 3].map(|slot| {
            let [plus, minus] = search.ends(&draws, round, Slot(slot));
            Some(f(&plus) - f(&minus))
        });
        if let Some(lie) = lie {
            let loudest =
                slopes[1..].iter().flatten().fold(0.0, |most, slope| slope.abs().max(most));
            let agreement = dot(&direction(&signs(&draws, round, 10), Slot(0)), &search.path);
            slopes[0] = Some(loudest * lie(agreement));
        }
        let pair = |(slot, unit): (u16, f64)| Pair {
            slot: Slot(slot.into()),
            member: Origin(slot),
            descent: -unit,
        };
        let pairs = &Vec::from_iter((0..).zip(normalized(&slopes)).map(pair));
        let (measured, members) = (slopes.len(), &members[..]);
        let found = Findings {
            round,
            start: Start::FIRST,
            pairs,
            measured,
            noise: None,
            schedule: 1.0,
            members,
            faulty,
        };
        search = search.next(&draws, &found);
        assert!(search.is_plausible(10, 4), "{search:?}");
    }
    search
}

fn bowl(x: &[f64]) -> f64 {
    x.iter().map(|value| (value - 3.0) * (value - 3.0)).sum()
}

/// Its curvatures differ by a factor of ten thousand, and its axes are not those of the parameters.
fn valley(x: &[f64]) -> f64 {
    let sum: f64 = x.iter().map(|value| value - 3.0).sum();
    bowl(x) + 1e3 * sum * sum + 1e2 * (x[0] - x[1]) * (x[0] - x[1])
}

#[test]
fn the_shape_finds_a_narrow_valley() {
    for seed in 0..5 {
        let end = minimize(valley, None, 1, seed);
        assert!(valley(&end.offset) < 1e-12, "{}", valley(&end.offset));
    }
}

/// Changing these bits needs a new protocol.
#[test]
fn a_search_has_the_same_bits_on_every_system() {
    let end = minimize(|x| valley(x) + x[0].abs(), None, 1, 1);
    let hash = blake3::hash(&crate::base::codec::encode(&end));
    assert_eq!(&hash.to_hex()[..16], "48e03601a7786a97");
}

#[test]
fn a_liar_cannot_blow_the_probes_up_or_let_them_collapse() {
    let lies: [Lie; 2] = [|agreement| -agreement.signum(), f64::signum];
    for lie in lies {
        let worst = |faulty| {
            let ends = (0..5).map(|seed| bowl(&minimize(bowl, Some(lie), faulty, seed).offset));
            ends.fold(0.0, f64::max)
        };
        let (defended, open) = (worst(1), worst(0));
        assert!(defended < 1e-20 && open > 1e3 * defended, "{defended} {open}");
    }
}
