//! Times the inner loops, compared with a plain `f32` stream over an array of the same size.
//!
//! `cargo bench --bench kernels [-- GROUP...]` runs the groups `parameters`, `replay`, `bytes`, `records` and `gradients`.
//!
//! The kernels of a group take turns: each runs once, then all run again. So a busy machine slows all of them alike,
//! and the ratio to the first kernel holds. The usual harnesses time one function after the other, which is why this is
//! a plain program. It prints three durations per kernel:
//!
//! - `median` over all repetitions;
//! - `least`, which is what an idle machine would show;
//! - `CPU`, without the time in which other threads ran. It has the resolution of a scheduler's tick and covers
//!   one thread only.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use multiversion::multiversion;
use rumormill::base::id::{NodeId, Round, RunId, Slot};
use rumormill::base::sample::{KeyedRng, minibatch};
use rumormill::consensus::blob::Blob;
use rumormill::data::{Dataset, Raw, Scaling, Values, digits};
use rumormill::learner::{Learner, Task};
use rumormill::model::direction::{Basis, Direction, PAGE_SLOTS, Page, different_slots};
use rumormill::model::objective::{ModelSpec, Objective, Scratch, Split, TableModel};
use rumormill::model::params::{End, State, TensorSpec, Update, coefficient};
use rumormill::run::manifest::{LocalSteps, Manifest, Width};
use rumormill::sparse;
use rumormill::sparse::codec::Codec;
use rumormill::sparse::update::{WHOLE_SHARE, Weight};
use rumormill::spsa::lb8;
use rumormill::spsa::probe::Directions;
use rumormill::subspace::job::{Assignment, LocalPath};
use rumormill::subspace::projected_gradient::Gradient;
use rumormill::subspace::projection::projected_gradients;

// The allocator of the programs, without huge pages.
#[cfg(feature = "language")]
#[global_allocator]
static ALLOCATOR: rumormill_language::memory::Allocator = rumormill_language::memory::Allocator;

/// Time of one repetition of one kernel: long compared with the clock's resolution, short compared with a scheduler's
/// slice.
const REPETITION: Duration = Duration::from_millis(4);

/// Repetitions of every kernel.
const REPETITIONS: usize = 61;

type Kernel<'a> = (&'static str, f64, Box<dyn FnMut() + 'a>);

/// A kernel whose result is not optimized away. One call works on this number of units.
fn kernel<'a, R>(name: &'static str, units: f64, mut call: impl FnMut() -> R + 'a) -> Kernel<'a> {
    (name, units, Box::new(move || drop(black_box(call()))))
}

fn main() {
    #[cfg(feature = "language")]
    rumormill_language::memory::huge_pages(false);
    let wanted: Vec<String> =
        std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let is_wanted = |group: &str| wanted.is_empty() || wanted.iter().any(|name| name == group);
    if is_wanted("parameters") {
        parameters(25_450);
        parameters(10_000_000);
    }
    if is_wanted("replay") {
        replay();
    }
    if is_wanted("bytes") {
        bytes();
    }
    if is_wanted("records") {
        records(1_000_000);
        records(30_000_000);
    }
    if is_wanted("gradients") {
        gradients();
    }
}

/// Times kernels in turn. Each kernel has a name and the number of units that one call works on.
fn group(title: &str, unit: &str, mut kernels: Vec<Kernel<'_>>) {
    let calls: Vec<u32> = kernels.iter_mut().map(|(_, _, kernel)| calls_needed(kernel)).collect();
    let mut times = vec![Vec::with_capacity(REPETITIONS); kernels.len()];
    let mut cpu = vec![0.0; kernels.len()];
    // Slow kernels have fewer repetitions. All kernels of a group have the same number.
    let longest = kernels.iter_mut().map(|(_, _, kernel)| seconds(kernel)).fold(0.0, f64::max);
    let repetitions = ((20.0 / longest) as usize).clamp(5, REPETITIONS);
    for _ in 0..repetitions {
        for (index, (_, units, kernel)) in kernels.iter_mut().enumerate() {
            let all = f64::from(calls[index]) * *units;
            let before = cpu_ns();
            let start = Instant::now();
            (0..calls[index]).for_each(|_| kernel());
            times[index].push(start.elapsed().as_secs_f64() * 1e9 / all);
            cpu[index] += (cpu_ns() - before) / (all * repetitions as f64);
        }
    }
    println!("\n{title}, {repetitions} repetitions");
    println!("  {:<44} {:>9} {:>9} {:>9} ns per {unit}, x the first", "", "median", "least", "CPU");
    let mut first = None;
    for (((name, _, _), times), cpu) in kernels.iter().zip(&mut times).zip(cpu) {
        times.sort_by(f64::total_cmp);
        let all = [times[times.len() / 2], times[0], cpu];
        let first = first.get_or_insert(all);
        let [median, least, cpu] = all;
        let [a, b, c] = [median / first[0], least / first[1], cpu / first[2]];
        println!("  {name:<44} {median:>9.4} {least:>9.4} {cpu:>9.4}    {a:.2} {b:.2} {c:.2}");
    }
}

fn seconds(kernel: &mut dyn FnMut()) -> f64 {
    let start = Instant::now();
    kernel();
    start.elapsed().as_secs_f64()
}

/// Time for which this thread ran.
fn cpu_ns() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    stat.split_whitespace().next().and_then(|ns| ns.parse().ok()).unwrap_or(f64::NAN)
}

fn calls_needed(kernel: &mut dyn FnMut()) -> u32 {
    kernel();
    let start = Instant::now();
    let mut calls = 0;
    while start.elapsed() < REPETITION {
        kernel();
        calls += 1;
    }
    calls
}

/// The kernels of the sparse method, with 32 parameters per byte.
fn records(dim: usize) {
    let (draws, round, mut rng) =
        (RunId([1; 32]), Round(0), KeyedRng::from_seed("rumormill v1 bench", 0, 0));
    let mut noise = || Vec::from_iter((0..dim).map(|_| rng.symmetric(0.01) + rng.symmetric(0.01)));
    let (values, mut copy, codec) = (noise(), noise(), Codec::new(&[dim as u64], 5, &draws, round));
    let weight = Weight { clip: 1.0, share: WHOLE_SHARE };
    let records: Vec<_> =
        (0..8).map(|_| (Blob::new(0, codec.encode(&noise()).expect("finite")), weight)).collect();
    let update = sparse::update::Update {
        draws,
        round,
        fragment: Default::default(),
        group_log2: 5,
        power_8: 6,
        gain: 1.0,
        block_clip: Some(3.0),
        references: records.len(),
        buffer_octaves: None,
        records,
    };
    let bytes: Vec<&[u8]> = update.records.iter().map(|(record, _)| record.bytes()).collect();
    let mut one =
        State::from_base(vec![TensorSpec::new("weight", &[dim])], noise()).expect("finite");
    let (mut two, per) = (one.clone(), dim as f64);
    let kernels = vec![
        kernel("memcpy", per, || black_box(&mut copy).copy_from_slice(&values)),
        kernel("encode a record", per, || codec.encode(&values)),
        kernel("add eight records", per, || update.apply(&mut one, false, 1)),
        kernel("add eight records, two threads", per, || update.apply(&mut two, false, 2)),
        kernel("cosines of eight records", per, || codec.gram(&bytes)),
    ];
    group(&format!("records of {dim} parameters"), "parameter", kernels);
}

fn parameters(dim: usize) {
    let run = RunId([1; 32]);
    let mut rng = KeyedRng::from_seed("rumormill v1 bench", 0, 0);
    let base: Vec<f32> = (0..dim).map(|_| rng.symmetric(0.1)).collect();
    let specs = vec![TensorSpec::new("weight", &[dim])];
    let state = State::from_base(specs, base.clone()).expect("finite");
    let [mut alone, mut together] = std::array::from_fn(|_| state.clone());
    let [mut x, mut view, mut plus] = std::array::from_fn(|_| base.clone());
    let direction = Direction::new(&run, Round(0), Slot(0));
    let end = End { direction: &direction, epsilon_log2: Width::USUAL.0.into(), plus: true };
    let update = [round(&run, 0, &mut rng)];
    let page = Page::new(&run, Round(0), 0);
    let per = dim as f64;
    let kernels = vec![
        kernel("numbers read and written in place", per, || {
            let factor = black_box(1.0 + 1e-9);
            scale(black_box(&mut x), factor);
        }),
        kernel("a round of 4,096 slots added to the model", per, || {
            alone.apply(black_box(&update))
        }),
        kernel("the same in two threads", per, || together.apply_in_threads(2, black_box(&update))),
        kernel("the model written out", per, || state.write(None, black_box(&mut view))),
        kernel("the model written out at the end of a probe", per, || {
            state.write(Some(end), black_box(&mut plus))
        }),
        kernel("projected gradients along 4,096 slots from a gradient", per, || {
            page.grads(black_box(&base))
        }),
    ];
    group(&format!("{dim} parameters"), "parameter", kernels);
}

#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
fn scale(values: &mut [f32], factor: f32) {
    values.iter_mut().for_each(|value| *value *= factor);
}

/// The update that a round of 4,096 slots adds to a model.
fn round(run: &RunId, number: u64, rng: &mut KeyedRng) -> Update {
    let value = |_| coefficient(f64::from(rng.symmetric(2.0)) * 0.2 / PAGE_SLOTS as f64);
    let to = (0..PAGE_SLOTS).map(value).collect();
    Update { page: Page::new(run, Round(number), 0), from: Default::default(), to }
}

/// Times how a node that joins late replays a long history.
fn replay() {
    let run = RunId([1; 32]);
    let mut rng = KeyedRng::from_seed("rumormill v1 bench", 3, 0);
    let specs = [("w1", &[784, 32][..]), ("b1", &[32]), ("w2", &[32, 10]), ("b2", &[10])];
    let specs: Vec<TensorSpec> =
        specs.iter().map(|(name, shape)| TensorSpec::new(*name, shape)).collect();
    let state = State::from_base(specs, vec![0.01; 25_450]).expect("finite");
    // A hundredth of the history. The cost of a round does not depend on the history's length.
    let history: Vec<Update> = (0..100).map(|number| round(&run, number, &mut rng)).collect();
    let [mut a, mut b] = std::array::from_fn(|_| state.clone());
    let kernels = vec![
        kernel("a round a call", 100.0, || history.chunks(1).for_each(|updates| a.apply(updates))),
        kernel("all in one call", 100.0, || b.apply(black_box(&history))),
    ];
    group("history of mlp:32 on MNIST, 4,096 slots a round", "round", kernels);
}

fn bytes() {
    let mut rng = KeyedRng::from_seed("rumormill v1 bench", 1, 0);
    let values: Vec<f64> = (0..4096)
        .map(|_| f64::from(rng.symmetric(1.0)) * 2f64.powi(rng.index(16) as i32 - 12))
        .collect();
    let codes: Vec<u8> = values.iter().map(|&value| lb8::encode(value, 0)).collect();
    let count = values.len() as f64;
    let kernels = vec![
        kernel("encode", count, || {
            values.iter().fold(0u8, |sum, &v| sum.wrapping_add(lb8::encode(v, 0)))
        }),
        kernel("decode", count, || {
            codes.iter().filter_map(|&code| lb8::decode(code, 0)).sum::<f32>()
        }),
    ];
    group("LB8", "byte", kernels);
}

/// Synthetic images with MNIST's share of background, because the MNIST files may be missing.
fn images_like_mnist() -> Dataset {
    let mut rng = KeyedRng::from_seed("rumormill v1 bench", 2, 0);
    let mut table = |rows: usize| {
        let mut values = ndarray::Array2::zeros((rows, 784));
        for mut row in values.rows_mut() {
            // Strokes are runs of pixels: 37 runs of 4 pixels in the middle of the image.
            for _ in 0..37 {
                let start = 110 + rng.index(560) as usize;
                (start..start + 4).for_each(|pixel| row[pixel] = rng.next_u32() as u8 | 1);
            }
        }
        let labels = (0..rows).map(|row| (row % 10).to_string()).collect();
        Raw::new(Values::Bytes(values), labels, Scaling::Global)
    };
    let (train, test) = (table(60_000), table(10_000));
    Dataset::assemble("like MNIST", train, Some(test)).expect("two tables of one kind")
}

fn gradients() {
    let mnist = Arc::new(images_like_mnist());
    let digits = Arc::new(digits::dataset(1));
    for (name, dataset) in [("784-pixel images", mnist), ("built-in digits", digits)] {
        for model in ["softmax", "mlp:32", "mlp:128"] {
            let spec: ModelSpec = model.parse().expect("a model");
            let objective = TableModel::new(&spec, dataset.clone()).expect("it fits");
            gradient(&format!("{model} on {name}"), &objective, dataset.train.rows());
            local_steps(&format!("{model} on {name}"), Arc::new(objective), dataset.train.rows());
        }
    }
}

/// Compares steps within a round's subspace with steps in all parameters.
fn local_steps(title: &str, objective: Arc<dyn Objective>, population: usize) {
    const STEPS: u16 = 20;
    let base = State::from_base(objective.tensors(), objective.base(0)).expect("finite");
    let dim = base.layout().dim();
    let choice = LocalSteps { steps: Some(STEPS), parameters: dim, ..LocalSteps::default() };
    let manifest = Manifest::template().with_local_steps(&choice);
    let (node, gradient) = (NodeId([2; 32]), Gradient::Backprop);
    let path = Some(LocalPath { steps: STEPS, rate: 1e-6 });
    let slots = (0..manifest.subspace.slots_per_round).map(Slot).collect();
    let assignment = Assignment {
        round: Round(0),
        slots,
        owner: node,
        rows: gradient,
        gradient,
        path,
        probes: None,
        spsa_rows: None,
        row_holders: None,
    };
    let (state, own) = (base.clone(), Arc::clone(&objective));
    let task = Task { objective, rows: None, population, base, threads: 1 };
    let mut learner = Learner::new(task, &manifest);
    let (mut scratch, mut weights) = (Scratch::default(), vec![0.0f32; dim]);
    let (mut batch, mut grads) = ([0; 256], vec![0.0; dim]);
    let kernels = vec![
        kernel("20 plain steps of SGD, 256 rows", 1e3, move || {
            for round in (0..STEPS.into()).map(Round) {
                minibatch(&RunId([1; 32]), &node, round, population, &mut batch);
                own.grads(&state, &batch, &mut grads, &mut scratch);
                weights.iter_mut().zip(&grads).for_each(|(to, grad)| *to -= 1e-6 * grad);
            }
            black_box(&weights);
        }),
        kernel("20 local steps, 256 rows", 1e3, move || learner.measure(&assignment)),
    ];
    group(&format!("{title} (µs per call)"), "1/1000 call", kernels);
}

fn gradient(title: &str, objective: &dyn Objective, rows: usize) {
    let (run, node) = (RunId([1; 32]), NodeId([2; 32]));
    let basis = Basis { draws: run, pages: 1 };
    let state = State::from_base(objective.tensors(), objective.base(0)).expect("finite");
    let slots: Vec<Slot> = (0..different_slots(state.layout().dim())).map(Slot).collect();
    let mut batch = [0; 256];
    minibatch(&run, &node, Round(0), rows, &mut batch);
    let quarter = Gradient::Probe.rows(&batch);
    let [mut first, mut second, mut third, mut fourth] =
        std::array::from_fn(|_| Scratch::default());
    let measure = |slots: &[Slot], gradient: Gradient, rows: &[u32], scratch: &mut Scratch| {
        let along = Directions { basis: &basis, round: Round(0), slots };
        black_box(projected_gradients(objective, &state, along, gradient, rows, scratch));
    };
    let kernels = vec![
        kernel("forward pass of 64 rows", 1e3, || {
            objective.losses(&state, &[None], quarter, &mut first)
        }),
        kernel("projected gradients of eight slots by probes, 64 rows", 1e3, || {
            measure(&slots[..8], Gradient::Probe, quarter, &mut second)
        }),
        kernel("projected gradients of all slots by a backward pass, 256 rows", 1e3, || {
            measure(&slots, Gradient::Backprop, &batch, &mut third)
        }),
        kernel("evaluation of the held-out rows", 1e3, || {
            objective.quality(&state, Split::Test, &mut fourth)
        }),
    ];
    // A thousandth of a call in nanoseconds is a call in microseconds.
    group(&format!("{title} (µs per call)"), "1/1000 call", kernels);
}
