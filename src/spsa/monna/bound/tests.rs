use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::base::codec;
use crate::base::id::{Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::model::direction::Basis;
use crate::spsa::probe::Directions;

const PARAMETERS: usize = 2048;
const PROBES: usize = 400;
const ROUNDS: u64 = 8;
const BASIS: Basis = Basis { draws: RunId([7; 32]), pages: 1 };

/// What a member adds to the gradient, and how much it sends.
#[derive(Clone, Copy)]
struct Member {
    /// Multiples of the gradient, and of a fixed direction that is as long.
    gradient: f32,
    push: f32,
    probes: usize,
    /// The factor of all its values.
    size: f32,
}

const HONEST: Member = Member { gradient: 1.0, push: 0.0, probes: PROBES, size: 1.0 };
const AWAY: Member = Member { probes: 0, ..HONEST };

fn random(rng: &mut KeyedRng) -> Vec<f32> {
    (0..PARAMETERS).map(|_| rng.symmetric(0.04)).collect()
}

/// The weighings of some heights. The gradient stays the same, and a minibatch's noise is twice as long.
fn weighings(members: &[Member], heights: u64) -> Vec<Weighing> {
    let mut rng = KeyedRng::from_seed("rumormill test momenta", 1, 0);
    let gradient = random(&mut rng);
    let push = random(&mut rng);
    let mut all = vec![Weighing::default()];
    for height in 0..heights {
        let mut sent = HeightRecords::new(BASIS, PARAMETERS, PROBES * ROUNDS as usize);
        for round in (height * ROUNDS..(height + 1) * ROUNDS).map(Round) {
            for (origin, member) in (0..).map(Origin).zip(members) {
                let mut vector = scaled(2.0, &random(&mut rng));
                add(&mut vector, member.gradient.into(), &gradient);
                add(&mut vector, member.push.into(), &push);
                let slots = rng.permutation(PARAMETERS as u32).into_iter().map(Slot);
                let slots = Vec::from_iter(slots.take(member.probes));
                let values = Directions { basis: &BASIS, round, slots: &slots }.project(&vector);
                let values = values.into_iter().map(|value| member.size * value as f32);
                sent.add(round, origin, slots.into_iter().zip(values).collect());
            }
        }
        all.push(all[height as usize].momenta.weigh(&sent, members.len(), 2, Parts::default()));
    }
    all.split_off(1)
}

fn mean_weight(weighings: &[Weighing], member: usize) -> f32 {
    weighings.iter().map(|weighing| weighing.weights[member]).sum::<f32>() / weighings.len() as f32
}

fn with_liars(honest: [Member; 5], liar: Member) -> Vec<Member> {
    [&honest[..], &[liar; 2]].concat()
}

#[test]
fn slow_members_and_small_sites_keep_their_weight() {
    let slow = Member { probes: PROBES / 10, ..HONEST };
    let small = Member { size: 0.125, ..HONEST };
    for members in [[HONEST; 7], [HONEST, HONEST, slow, slow, slow, small, small]] {
        let all = weighings(&members, 20);
        assert!(all.iter().all(|weighing| weighing.rejected.is_empty()));
        let weights = Vec::from_iter((0..7).map(|member| mean_weight(&all, member)));
        assert!(weights.iter().all(|weight| *weight > 0.95), "{weights:?}");
    }
}

#[test]
fn the_bound_limits_a_push_whatever_its_strength_and_also_while_honest_members_are_away() {
    for honest in [[HONEST; 5], [HONEST, HONEST, HONEST, AWAY, AWAY]] {
        for push in [1.0, 2.0, 4.0] {
            // Records are scaled down to the usual length before they come here.
            let size = (5.0_f32 / (5.0 + push * push)).sqrt();
            let all = weighings(&with_liars(honest, Member { push, size, ..HONEST }), 20);
            let passed = push * size * mean_weight(&all[10..], 6);
            assert!(passed < 0.6, "{push}: {passed}");
            assert!(mean_weight(&all, 0) > 0.95);
        }
    }
}

#[test]
fn small_pushes_lose_weight_only_if_many_members_push_the_same_way() {
    // Each momentum has noise along an axis of its own. The last 13 also have a push along one of `ways` others.
    let cuts = |ways: usize| {
        let momentum = |member: usize| {
            let mut vector = vec![0.0; 53];
            vector[member] = if member < 27 { 1.0 } else { 0.9 };
            vector[40 + member % ways] = if member < 27 { 0.0 } else { 0.5 };
            Momentum { vector, noise: 1.0 }
        };
        spread::cuts(&Vec::from_iter((0..40).map(momentum)), 13)
    };
    assert_eq!(cuts(13), [0.0; 40]);
    let together = cuts(1);
    assert!(together[..27] == [0.0; 27] && together[27] > 0.5, "{together:?}");
}

#[test]
fn the_judges_find_members_that_oppose_the_others_and_name_only_them() {
    let members = with_liars([HONEST; 5], Member { gradient: -0.3, ..HONEST });
    assert_eq!(weighings(&members, 5).pop().unwrap().rejected, [Origin(5), Origin(6)]);
}

#[test]
fn a_pause_gives_a_liar_no_weight_back() {
    let members = with_liars([HONEST; 5], Member { gradient: -1.0, ..HONEST });
    let momenta = weighings(&members, 4).pop().unwrap().momenta;
    let mut sent = HeightRecords::new(BASIS, PARAMETERS, PROBES);
    for origin in (0..5).map(Origin) {
        sent.add(Round(0), origin, vec![(Slot(0), 1.0)]);
    }
    // The run may tolerate fewer liars while they are away.
    for faulty in 0..=2 {
        assert_eq!(momenta.weigh(&sent, 7, faulty, Parts::default()).weights[5..], [0.0; 2]);
    }
}

#[test]
fn small_gaps_add_up_and_weight_returns_only_well_within_the_allowed_gap() {
    let cuts = |before: f32, gap: f64| {
        panels::cuts(&[before, 0.0, 0.0], &[gap, 0.0, 0.0], &[0.0; 3], 1)[0]
    };
    assert_eq!([cuts(0.0, 7.0), cuts(0.0, 11.5), cuts(0.5, 11.5)], [0.0, 0.5, 1.0]);
    assert_eq!([cuts(1.0, 7.0), cuts(1.0, 0.0), cuts(0.1, 0.0)], [1.0, 0.75, 0.0]);
    assert_eq!(panels::cuts(&[0.0; 3], &[9.0, 0.0, 0.0], &[0.0, 20.0, 0.0], 1), [0.0, 1.0, 0.0]);
}

#[test]
fn a_new_member_inherits_nothing_of_its_place() {
    let members = with_liars([HONEST; 5], Member { gradient: -1.0, ..HONEST });
    let mut momenta = Momenta::clone(&weighings(&members, 4)[3].momenta);
    momenta.forget(Origin(6));
    let mut sent = HeightRecords::new(BASIS, PARAMETERS, PROBES);
    for origin in (0..7).map(Origin) {
        sent.add(Round(0), origin, vec![(Slot(0), 1.0)]);
    }
    assert_eq!(momenta.weigh(&sent, 7, 2, Parts::default()).rejected, [Origin(5)]);
}

#[test]
fn momenta_have_the_same_bits_on_every_machine() {
    let members = with_liars([HONEST; 5], Member { push: 1.0, ..HONEST });
    let bytes = codec::encode(&weighings(&members, 3)[2].momenta);
    assert_eq!(&blake3::hash(&bytes).to_hex()[..16], "484cc09ac2c6b377");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_records_leave_weights_from_zero_to_one_and_plausible_momenta(
        heights in prop::collection::vec(
            prop::collection::vec(prop::collection::vec((0..16_u32, -3..=3_i8), 0..6), 7), 1..6),
        parameters in 1..20_usize,
    ) {
        let mut weighing = Weighing::default();
        for (number, members) in (0..).zip(heights) {
            let mut sent = HeightRecords::new(BASIS, parameters, 6);
            for (origin, values) in (0..).map(Origin).zip(members) {
                let values = values.into_iter().map(|(slot, value)| (Slot(slot), value.into()));
                sent.add(Round(number), origin, values.collect());
            }
            weighing = weighing.momenta.weigh(&sent, 7, 2, Parts::default());
            prop_assert!(weighing.weights.iter().all(|weight| (0.0..=1.0).contains(weight)));
            prop_assert!(weighing.rejected.len() <= 2 && weighing.momenta.is_plausible(7, parameters as u64));
        }
    }
}
