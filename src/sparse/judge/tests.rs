use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::sparse::update::WHOLE_SHARE;
use Finding::{Buffers, Disagrees, Distrusted, Empty, Long, Opposed};

/// What a member does in a round.
#[derive(Clone, Copy, Debug)]
struct Member {
    steps: u16,
    /// `None` if its numbers cannot be sent.
    norm: Option<f64>,
    /// The cosine between two records is the product of these.
    along: f64,
    /// The same in the output layer's bias.
    bias: f64,
    has_far_buffers: bool,
    /// Its rating of all others, if it lies about them.
    rating: Option<f64>,
    gain: u8,
    is_harmed: bool,
    is_off_schedule: bool,
    leads: bool,
}

const USUAL: Member = Member {
    steps: 16,
    norm: Some(1.0),
    along: 0.7,
    bias: 0.5,
    has_far_buffers: false,
    rating: None,
    gain: 0,
    is_harmed: false,
    is_off_schedule: false,
    leads: false,
};
const AWAY: Member = Member { steps: 0, norm: None, ..USUAL };
const FAILS: Member = Member { norm: None, ..USUAL };
const OPPOSES: Member = Member { along: -0.7, ..USUAL };
const UNRELATED: Member = Member { along: 0.0, ..USUAL };
const FAR_BUFFERS: Member = Member { has_far_buffers: true, ..USUAL };

fn sized(norm: f64, steps: u16) -> Member {
    Member { norm: Some(norm), steps, ..USUAL }
}

/// Judges a round of members, of which the first `voters` vote.
fn verdict(members: &[Member], voters: usize, memory: &mut [Memory]) -> Verdict {
    verdict_with(&Fit::default(), members, voters, memory)
}

fn verdict_with(fit: &Fit, members: &[Member], voters: usize, memory: &mut [Memory]) -> Verdict {
    let all = || 0..members.len();
    let matrix = |cell: &dyn Fn(Member, Member, bool) -> f64| {
        all().map(|a| all().map(|b| cell(members[a], members[b], a == b)).collect()).collect()
    };
    let norms = |a: Member, b: Member| a.norm.unwrap_or(0.0) * b.norm.unwrap_or(0.0);
    let products = Products {
        all: matrix(&|a, b, is_same| norms(a, b) * if is_same { 1.0 } else { a.along * b.along }),
        bias: matrix(&|a, b, is_same| if is_same { 1.0 } else { a.bias * b.bias }),
        far_buffers: matrix(&|a, b, _| f64::from(a.has_far_buffers != b.has_far_buffers)),
    };
    let claim = |(at, own): (usize, &Member)| {
        let rating = |of: usize| match of == at {
            true => Some(1.0),
            false => members[of].norm.map(|_| own.rating.unwrap_or(own.along * members[of].along)),
        };
        Claim {
            steps: own.steps,
            is_drawn: true,
            record: own.norm.map(|_| at),
            ratings: Ratings::new(all().map(rating).filter(|_| own.steps > 0)),
            rated_at: Some(at),
            gain: own.gain,
            is_harmed: own.is_harmed,
            is_off_schedule: own.is_off_schedule,
            leads: own.leads,
        }
    };
    let mut origins = Vec::from_iter((0..members.len() as u16).map(Origin));
    let voters = origins[..voters].to_vec();
    origins.sort_by_key(|own| memory[own.index()].finding.is_some_and(Finding::leaves_out));
    let round = Round {
        fit,
        height: 100,
        duty: &Duty { members: origins, voters, tolerance: None },
        claims: &Vec::from_iter(members.iter().enumerate().map(claim)),
        products: &products,
        planned_steps: 16,
        fragment: Fragment::WHOLE,
        parameters: 10_000,
        has_output_bias: true,
    };
    judge(&round, memory)
}

/// The verdict on the last of these rounds. All members vote.
fn after(rounds: &[&[Member]]) -> Verdict {
    let mut memory = vec![Memory::default(); rounds[0].len()];
    rounds.iter().map(|own| verdict(own, own.len(), &mut memory)).collect::<Vec<_>>().pop().unwrap()
}

fn ruling(verdict: &Verdict, member: usize) -> Option<&Ruling> {
    verdict.members.iter().find(|own| own.origin.index() == member)
}

/// The factor with which a member's record is added, and its share.
fn weight(verdict: &Verdict, member: usize) -> (f32, u8) {
    let weight = ruling(verdict, member).and_then(|own| own.weight).filter(Weight::counts);
    weight.map_or((0.0, 0), |own| (own.clip, own.share))
}

fn findings(verdict: &Verdict) -> Vec<(usize, Finding)> {
    let found = verdict.members.iter().filter_map(|own| Some((own.origin.index(), own.finding?)));
    let mut found = Vec::from_iter(found);
    found.sort_by_key(|(member, _)| *member);
    found
}

#[test]
fn a_round_counts_only_with_references() {
    type Case<'a> = (&'a str, &'a [&'a [Member]], Option<&'a [u16]>);
    let (long, empty) = (sized(100.0, 16), sized(0.0, 16));
    let (dispute, all) = ([AWAY, long, USUAL], [USUAL, UNRELATED, UNRELATED]);
    let cases: [Case; 16] = [
        ("one of three computes nothing", &[&[USUAL, empty, USUAL]], Some(&[0])),
        (
            "the second recovers after both have failed",
            &[&[FAILS, FAILS], &[FAILS, USUAL], &[FAILS, USUAL]],
            Some(&[1]),
        ),
        (
            "two that have disagreed twice",
            &[&dispute, &all, &dispute, &all, &[AWAY, USUAL, USUAL]],
            None,
        ),
        ("the first of two", &[&[USUAL, AWAY]], Some(&[0])),
        ("the second of two", &[&[AWAY, USUAL]], None),
        ("the first of two computes nothing", &[&[empty, USUAL]], None),
        ("and then gives way", &[&[empty, USUAL], &[empty, USUAL]], Some(&[1])),
        ("both are empty", &[&[empty, empty]], Some(&[0])),
        ("two of three stand in", &[&[AWAY, USUAL, USUAL]], Some(&[1, 2])),
        ("unless one is long", &[&[AWAY, long, USUAL]], None),
        ("or has other buffers", &[&[AWAY, USUAL, FAR_BUFFERS]], None),
        ("or opposes the other", &[&[AWAY, USUAL, OPPOSES]], None),
        ("then they wait for the first", &[&[AWAY, long, USUAL], &[AWAY, USUAL, USUAL]], None),
        ("three of four", &[&[AWAY, USUAL, USUAL, long]], Some(&[1, 2, 3])),
        ("two of four", &[&[USUAL, AWAY, AWAY, USUAL]], None),
        ("two records of four, and a failure", &[&[USUAL, FAILS, AWAY, USUAL]], None),
    ];
    for (case, rounds, expected) in cases {
        let verdict = after(rounds);
        let found =
            verdict.references.map(|own| Vec::from_iter(own.origins.iter().map(|own| own.0)));
        assert_eq!(found.as_deref(), expected, "{case}");
        assert!(
            found.is_some() || verdict.members.iter().all(|own| own.weight.is_none()),
            "{case}"
        );
    }
}

#[test]
fn a_record_is_clipped_to_what_its_steps_lead_to_expect() {
    type Case<'a> = (&'a str, &'a [&'a [Member]], (f32, u8));
    let (slow, fast) = (sized(1.0, 1), sized(12.0, 16));
    let cases: [Case; 10] = [
        ("a little longer", &[&[USUAL, sized(1.4, 16)]], (1.0, 15)),
        ("three times as long", &[&[USUAL, sized(3.0, 16)]], (0.5, 15)),
        ("a quarter of the steps", &[&[USUAL, sized(1.5, 4)]], (0.5, 4)),
        ("tiny", &[&[USUAL, sized(0.1, 16)]], (1.0, 3)),
        ("fast, at first", &[&[slow, fast]], (0.5, 15)),
        ("fast, again", &[&[slow, fast], &[slow, fast]], (0.75, 15)),
        ("fast, for a while", &[&[slow, fast], &[slow, fast], &[slow, fast]], (1.0, 15)),
        (
            "fast, and suddenly longer",
            &[&[slow, sized(2.0, 16)], &[slow, sized(24.0, 16)]],
            (0.25, 15),
        ),
        ("twice the median of four", &[&[USUAL, USUAL, USUAL, sized(2.0, 16)]], (0.5, 15)),
        (
            "one of four claims more steps",
            &[
                &[USUAL, USUAL, USUAL, sized(4.0, 256)],
                &[USUAL, USUAL, USUAL, sized(4.0, 256)],
                &[USUAL, USUAL, USUAL, sized(4.0, 256)],
            ],
            (0.25, 15),
        ),
    ];
    for (case, rounds, expected) in cases {
        assert_eq!(weight(&after(rounds), rounds[0].len() - 1), expected, "{case}");
    }
}

#[test]
fn each_fault_has_its_finding() {
    type Case<'a> = (&'a str, &'a [&'a [Member]], &'a [(usize, Finding)]);
    let (long, triple, ending) = (sized(100.0, 16), sized(3.0, 16), sized(0.01, 16));
    let off = |own| Member { is_off_schedule: true, ..own };
    let four = |last| [USUAL, USUAL, USUAL, last];
    let slanders = Member { rating: Some(-1.0), ..USUAL };
    let [one_class, other_class] =
        [Member { bias: 0.9, ..USUAL }, Member { bias: -0.9, ..OPPOSES }];
    let [stuck, learns] = [Member { gain: 5, ..USUAL }, Member { gain: 60, ..OPPOSES }];
    let cases: [Case; 23] = [
        ("all are alike", &[&four(USUAL)], &[]),
        ("no step moves a weight", &[&[USUAL, sized(0.0, 16)]], &[(1, Empty)]),
        ("numbers are not finite", &[&four(FAILS)], &[(3, Empty)]),
        ("a friend's learning rate", &[&[USUAL, long]], &[(1, Long)]),
        ("the creator's, of three", &[&[long, USUAL, USUAL]], &[(0, Long)]),
        ("the creator's, of two", &[&[long, USUAL]], &[(1, Disagrees)]),
        ("the creator's schedule ends first", &[&[USUAL, USUAL], &[ending, sized(0.9, 16)]], &[]),
        ("the friend's schedule ends first", &[&[USUAL, USUAL], &[sized(0.9, 16), ending]], &[]),
        ("one accident", &[&[USUAL, long], &[USUAL, triple]], &[]),
        ("two accidents", &[&[USUAL, long], &[USUAL, long], &[USUAL, triple]], &[(1, Long)]),
        ("mended", &[&[USUAL, long], &[USUAL, long], &[USUAL, USUAL]], &[]),
        ("other buffers", &[&[USUAL, FAR_BUFFERS]], &[(1, Buffers)]),
        ("noise among four", &[&four(UNRELATED)], &[(3, Distrusted)]),
        ("one good round", &[&four(OPPOSES), &four(USUAL)], &[(3, Distrusted)]),
        ("slander", &[&four(slanders)], &[]),
        ("far behind", &[&four(off(UNRELATED))], &[]),
        ("the others are far behind", &[&[off(USUAL), off(USUAL), off(USUAL), UNRELATED]], &[]),
        ("far behind, and opposed", &[&four(off(OPPOSES))], &[(3, Distrusted)]),
        ("wrong labels", &[&[USUAL, OPPOSES]], &[(1, Opposed)]),
        (
            "opposed late in the run",
            &[
                &[USUAL, USUAL],
                &[USUAL, USUAL],
                &[USUAL, OPPOSES],
                &[USUAL, OPPOSES],
                &[USUAL, OPPOSES],
            ],
            &[],
        ),
        (
            "other classes",
            &[&[one_class, other_class], &[one_class, other_class], &[one_class, other_class]],
            &[],
        ),
        ("the creator's wrong labels", &[&[stuck, learns], &[stuck, learns]], &[(0, Opposed)]),
        ("both agree with nobody", &[&[USUAL, USUAL, UNRELATED, UNRELATED]], &[]),
    ];
    for (case, rounds, expected) in cases {
        let verdict = after(rounds);
        assert_eq!(findings(&verdict), expected, "{case}");
        for (member, finding) in expected {
            assert_eq!(weight(&verdict, *member).1 == 0, finding.leaves_out(), "{case}");
        }
    }
}

#[test]
fn beside_more_empty_records_than_liars_nothing_counts_and_only_these_are_named() {
    let verdict = after(&[&[USUAL, USUAL, sized(0.0, 16), sized(0.0, 16)]]);
    assert_eq!((weight(&verdict, 0).1, findings(&verdict)), (0, vec![(2, Empty), (3, Empty)]));
}

#[test]
fn an_opposed_script_has_no_weight_and_is_not_named_if_it_leads_or_sends_little() {
    let behind = Member { is_off_schedule: true, ..OPPOSES };
    for (member, expected) in [
        (Member { leads: true, ..behind }, vec![]),
        (Member { norm: Some(0.2), ..behind }, vec![]),
        (behind, vec![(3, Distrusted)]),
    ] {
        let verdict = after(&[&[USUAL, USUAL, USUAL, member]]);
        assert_eq!((weight(&verdict, 3).1, findings(&verdict)), (0, expected));
    }
}

#[test]
fn a_liar_stays_out_when_a_member_leaves() {
    let mut memory = [Memory::default(); 4];
    verdict(&[OPPOSES, USUAL, USUAL, USUAL], 4, &mut memory);
    let three = verdict(&[OPPOSES, USUAL, USUAL], 3, &mut memory);
    assert_eq!(findings(&three), [(0, Distrusted)]);
}

#[test]
fn beside_a_lone_voter_the_tolerated_liars_have_a_third_of_the_weight() {
    for (members, others, faulty) in [(4, 1, 1), (7, 1, 1), (7, 2, 2), (7, 3, 2), (16, 5, 5)] {
        let round = [vec![USUAL; 1 + others], vec![AWAY; members - 1 - others]].concat();
        let verdict = verdict(&round, 1, &mut vec![Memory::default(); members]);
        let clips = Vec::from_iter((0..=others).map(|member| weight(&verdict, member).0));
        let liars: f32 = clips[1..].iter().take(faulty).sum();
        assert!((liars / clips.iter().sum::<f32>() - 1.0 / 3.0).abs() < 1e-6, "{clips:?}");
    }
}

#[test]
fn only_a_linear_output_layer_has_a_bias() {
    let tensors: [&[u64]; 4] = [&[640, 10], &[128, 128], &[10, 640], &[10]];
    assert_eq!(tensors.map(has_output_bias), [true, false, false, false]);
}

fn honest() -> impl Strategy<Value = Member> + Clone {
    let present = (0.01..10.0, 1..40_u16, 0.0..1.0)
        .prop_map(|(norm, steps, along)| Member { along, ..sized(norm, steps) });
    prop_oneof![6 => present, 1 => Just(AWAY), 1 => Just(FAILS)]
}

fn liar() -> impl Strategy<Value = Member> + Clone {
    let steps = prop_oneof![0..40_u16, any::<u16>()];
    (-12..12, steps, -1.0..1.0, -1.0..1.0, any::<bool>()).prop_map(
        |(digits, steps, along, rating, is_off_schedule)| Member {
            along,
            rating: Some(rating),
            is_off_schedule,
            leads: is_off_schedule && steps % 2 == 0,
            ..sized(if digits < -10 { 0.0 } else { 10_f64.powi(digits) }, steps)
        },
    )
}

/// Six rounds of 4 to 16 members. The first ones lie, as many as are tolerated.
fn rounds_with_liars() -> impl Strategy<Value = Vec<Vec<Member>>> {
    (4..=16_usize).prop_flat_map(|members| {
        let faulty = (members - 1) / 3;
        let round = (vec![liar(); faulty], vec![honest(); members - faulty]);
        prop::collection::vec(round.prop_map(|(liars, honest)| [liars, honest].concat()), 6)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    /// A liar's record counts with at most the norm that an honest member reaches at its pace, in as many steps as the fastest honest one
    /// has taken. And the update stands for no more steps than these.
    #[test]
    fn liars_move_the_update_no_further_than_as_many_honest_members_could(rounds in rounds_with_liars()) {
        let (members, faulty) = (rounds[0].len(), (rounds[0].len() - 1) / 3);
        let mut memory = vec![Memory::default(); members];
        for round in &rounds {
            let (verdict, honest) = (verdict(round, members, &mut memory), &round[faulty..]);
            let most = honest.iter().map(|own| own.steps).max().unwrap();
            let reach = |own: &Member| Some(own.norm? * f64::from(most) / f64::from(own.steps));
            let bound = honest.iter().filter_map(reach).fold(0.0, f64::max);
            for (member, own) in round.iter().enumerate() {
                let (clip, share) = weight(&verdict, member);
                prop_assert!((0.0..=1.0).contains(&clip) && share <= WHOLE_SHARE);
                prop_assert!(f64::from(clip) * own.norm.unwrap_or(0.0) <= 1.0001 * bound);
            }
            prop_assert!(verdict.steps <= most);
            let numbers = |own: &Memory| [own.peak, own.allowance, own.trust.unwrap_or(0.0)];
            prop_assert!(memory.iter().flat_map(numbers).all(f32::is_finite));
        }
    }
}

#[test]
fn a_member_with_other_classes_counts_in_full_until_more_members_than_may_lie_report_harm() {
    let fit = Fit { other_classes_clip: 6.0, ..Fit::default() };
    let harmed = Member { is_harmed: true, ..USUAL };
    let other = Member { norm: Some(4.0), ..OPPOSES };
    let factor = |members: [Member; 4]| {
        weight(&verdict_with(&fit, &members, 4, &mut [Memory::default(); 4]), 3).0
    };
    assert_eq!(factor([USUAL, USUAL, USUAL, other]), 1.0);
    assert_eq!(factor([harmed, USUAL, USUAL, other]), 1.0);
    assert_eq!(factor([harmed, harmed, USUAL, other]), 0.0);
}
