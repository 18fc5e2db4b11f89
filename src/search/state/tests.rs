use super::*;
use crate::base::codec;
use crate::run::manifest::{Adaptive, BlackBox, Bounds, Choices};
use crate::search::plan::Coded;
use crate::search::record::Place;
use crate::search::surprise::EXACT;

const MEMBERS: usize = 4;

/// A free parameter, one between bounds, a whole number, a choice, and a fixed one.
fn problem(seed: u64) -> Problem {
    let choices = Choices { parameter: 3, names: ["a", "b", "c"].map(String::from).into() };
    let between = |min, max| Bounds { min: Some(min), max: Some(max), ..Bounds::default() };
    let whole = Bounds { whole: true, ..Bounds::default() };
    let bounds =
        [Bounds::default(), between(-1.0, 1.0), whole, choices.bounds(), between(0.0, 0.0)];
    let adaptive = Adaptive { start: vec![0.0; 5], noise: 0.0, surrogate: Some(Surrogate::Full) };
    let settings = BlackBox::new(&[0.3; 5], 0, MEMBERS).with_bounds(&bounds);
    let settings = BlackBox { choices: vec![choices], ..settings }.adapting(adaptive, 0, MEMBERS);
    let mut manifest = Manifest { seed, ..Manifest::template() }.with_black_box(settings);
    manifest.subspace.audit_permille = if seed.is_multiple_of(2) { 50 } else { 0 };
    Problem::new(&manifest).unwrap()
}

fn any_record(search: &Search, rng: &mut KeyedRng) -> Record {
    let value = |rng: &mut KeyedRng| {
        let extreme = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::MAX, f64::MIN, 5e-324, 0.0];
        extreme.get(rng.index(20) as usize).copied().unwrap_or_else(|| rng.unit_f64())
    };
    let mut record = Record::default();
    record.status = [Status::Working, Status::Working, Status::Resting][rng.index(3) as usize];
    record.repeats = search.cases().iter().map(|case| (case.serial(), value(rng))).collect();
    for _ in 0..rng.index(6) {
        let plan = (search.plan().number as u8).wrapping_sub(rng.index(3) as u8);
        let byte = if rng.index(2) == 0 { EXACT } else { rng.next_u32() as u8 };
        let exact = (byte == EXACT).then(|| value(rng));
        record.add(Place { plan, index: rng.index(3) as u16 }, Coded { byte, exact });
    }
    record
}

#[test]
fn no_records_make_a_state_that_a_late_node_would_refuse() {
    for seed in 0..40 {
        let problem = problem(seed);
        let mut search = Search::first(&problem);
        let mut rng = KeyedRng::from_seed("rumormill test search", seed, 0);
        for height in 0..300 {
            let record = |origin| (Origin(origin), any_record(&search, &mut rng));
            let records: Vec<_> = (0..MEMBERS as u16).map(record).collect();
            search.advance(&problem, height, MEMBERS, &records);
            assert!(search.is_plausible(&problem, MEMBERS), "seed {seed}, height {height}");
            let candidate = search.plan().candidate(&problem.space, Origin(0), 0);
            let point = problem.space.parameters(&candidate.point);
            assert!(point.iter().all(|it| it.is_finite()) && point[1].abs() <= 1.0, "{point:?}");
            assert!([0.0, 1.0, 2.0].contains(&point[3]) && point[4] == 0.0, "{point:?}");
        }
        let decoded = codec::decode::<Search, { 1 << 24 }>(&codec::encode(&search)).unwrap();
        assert!(decoded == search, "seed {seed}");
    }
}
