//! Probes per second, batched and one by one: `cargo bench --bench probes [-- MODEL...]`.
//!
//! The rows have the shape of MNIST's, and as many zeros. Each probe has 16 of them. The last column
//! is the rate of a core that did nothing but the model's arithmetic, at its peak.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use ndarray::Array2;
use pulp::{Arch, Simd, WithSimd};
use rumormill::base::id::{Round, RunId, Slot};
use rumormill::base::sample::KeyedRng;
use rumormill::data::{Dataset, Raw, Scaling, Values};
use rumormill::model::direction::Basis;
use rumormill::model::objective::{BatchedProbes, Objective, Scratch, TableModel};
use rumormill::model::params::State;
use rumormill::run::manifest::Width;
use rumormill::spsa::probe::{self, Directions};

const MODELS: [&str; 8] =
    ["mlp:32", "mlp:33", "mlp:128", "mlp:128,64", "mlp:256,256", "softmax", "linear", "cnn"];

const ROWS: u32 = 16;

fn main() {
    let mut names = Vec::from_iter(std::env::args().skip(1).filter(|arg| !arg.starts_with('-')));
    if names.is_empty() {
        names = MODELS.map(String::from).into();
    }
    let dataset = Arc::new(images());
    let basis = Basis { draws: RunId([1; 32]), pages: 1 };
    let rows = Vec::from_iter(0..ROWS);
    let peak = per_second(|| Arch::new().dispatch(MultiplyAdds));
    println!(
        "{:12} {:>12} {:>12} {:>12} {:>12}",
        "model", "one by one", "batched", "two threads", "limit"
    );
    for name in names {
        let model = TableModel::new(&name.parse().expect("a model"), Arc::clone(&dataset))
            .expect("it fits");
        let state = State::from_base(model.tensors(), model.base(1)).expect("it is finite");
        let slots = Vec::from_iter((0..if name == "cnn" { 24 } else { 4096 }).map(Slot));
        let along = Directions { basis: &basis, round: Round(0), slots: &slots };
        let few = Directions { slots: &slots[..24], ..along };
        let scratch = &mut Scratch::default();
        let plain = per_second(|| {
            black_box(probe::one_by_one(&model, &state, few, Width::USUAL, &rows, scratch)).len()
        });
        let [one, two] = [1, 2].map(|threads| {
            per_second(|| {
                black_box(probe::measure(
                    &model,
                    &state,
                    along,
                    Width::USUAL,
                    &rows,
                    threads,
                    scratch,
                ))
                .len()
            })
        });
        let limit = peak / (model.operations() as f64 * f64::from(ROWS));
        println!("{name:12} {plain:12.0} {one:12.0} {two:12.0} {limit:12.0}");
    }
}

/// The mean rate of some work that returns how much it has done.
fn per_second(mut work: impl FnMut() -> usize) -> f64 {
    work();
    let began = Instant::now();
    let mut done = 0;
    while began.elapsed().as_secs_f64() < 0.5 {
        done += work();
    }
    done as f64 / began.elapsed().as_secs_f64()
}

fn images() -> Dataset {
    let mut rng = KeyedRng::from_seed("bench", 1, 0);
    let is_ink = |column: usize| (168..588).contains(&column) && (9..19).contains(&(column % 28));
    let pixels =
        Array2::from_shape_fn(
            (100, 784),
            |(_, column)| if is_ink(column) { rng.index(256) as u8 } else { 0 },
        );
    let labels = (0..100).map(|row| (row % 10).to_string()).collect();
    let table = Raw::new(Values::Bytes(pixels), labels, Scaling::Global);
    Dataset::assemble("images", table, None).expect("it has ten classes")
}

/// Independent multiply-adds in registers. The result is their number.
struct MultiplyAdds;

impl WithSimd for MultiplyAdds {
    type Output = usize;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> usize {
        const REPEATS: usize = 100_000;
        let half = black_box(simd.splat_f32s(0.5));
        let mut sums = black_box([half; 12]);
        for _ in 0..REPEATS {
            for sum in &mut sums {
                *sum = simd.mul_add_e_f32s(*sum, half, half);
            }
        }
        black_box(sums).len() * REPEATS * S::F32_LANES
    }
}
