//! Runs a GPU's kernels on the CPU.
//!
//! The tests compile the same files as for a GPU, with a few of CUDA's names defined in `device/host.cpp`. Kernels
//! that make weights and updates must give exactly the library's bits. Kernels of a forward pass must match their
//! definitions, computed in 64 bits. So their arithmetic is tested on machines without a GPU. Tests next to the
//! launches check that kernels are launched correctly; they need a GPU.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rumormill::base::id::{Round, RunId, Slot};
use rumormill::base::sample::KeyedRng;
use rumormill::model::direction::{Basis, Direction, PAGE_SLOTS, Page};
use rumormill::model::hadamard;
use rumormill::model::params::{COEFFICIENT_LOG2, End, State, TensorSpec, Update};
use tempfile::TempDir;

/// Threads per block, in all kernels except attention.
const THREADS: usize = 256;

/// The kernels, compiled as a program for the CPU.
struct Host {
    program: PathBuf,
    _folder: TempDir,
}

impl Host {
    /// Compiles the kernels.
    fn compiled() -> Host {
        Host::with_heads(8, 1)
    }

    /// As `compiled`, with attention for heads of `head` values that `lanes` threads share.
    fn with_heads(head: usize, lanes: usize) -> Host {
        let folder = crate::support::folder();
        let program = folder.path().join("host");
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let named = std::env::var("CXX").ok();
        for compiler in named.iter().map(String::as_str).chain(["c++", "g++", "clang++"]) {
            let output = Command::new(compiler)
                .args([
                    "-std=c++11",
                    "-O1",
                    "-ffp-contract=off",
                    "-Wno-unknown-pragmas",
                    "-pthread",
                ])
                .args([format!("-DHEAD={head}"), format!("-DLANES={lanes}"), "-I".into()])
                .arg(root.join("node/language/src/cuda"))
                .arg(root.join("tests/models/device/host.cpp"))
                .arg("-o")
                .arg(&program)
                .output();
            let Ok(output) = output else { continue };
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{compiler} refuses the kernels: {said}");
            return Host { program, _folder: folder };
        }
        panic!("this test needs the package g++, or another compiler in CXX")
    }

    /// Runs the kernels. Returns the first array of each request afterwards, in words.
    fn run(&self, requests: &[Request]) -> Vec<Vec<u32>> {
        let mut child = Command::new(&self.program)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a program that was just made");
        let mut input = child.stdin.take().expect("a pipe");
        let bytes: Vec<u8> = requests.iter().flat_map(Request::bytes).collect();
        let writer = std::thread::spawn(move || input.write_all(&bytes));
        let output = child.wait_with_output().expect("a program that ends");
        writer.join().unwrap().expect("a program that reads all");
        assert!(output.status.success(), "the kernels on the CPU: {}", output.status);
        let mut words =
            output.stdout.as_chunks::<4>().0.iter().map(|word| u32::from_ne_bytes(*word));
        let results: Vec<Vec<u32>> = requests
            .iter()
            .map(|request| words.by_ref().take(request.arrays[0].len() / 4).collect())
            .collect();
        let last = requests.last().map(|last| last.arrays[0].len() / 4);
        assert_eq!(results.last().map(Vec::len), last);
        assert_eq!(words.next(), None);
        results
    }

    /// Runs one request and returns its first array in floats.
    fn floats(&self, request: Request) -> Vec<f32> {
        self.run(&[request]).swap_remove(0).into_iter().map(f32::from_bits).collect()
    }
}

/// A request to `host.cpp`.
#[derive(Default)]
struct Request {
    kind: u32,
    blocks: usize,
    rows: usize,
    numbers: [u32; 4],
    reals: [f32; 2],
    key: [u32; 10],
    arrays: Vec<Vec<u8>>,
}

impl Request {
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let sizes = [self.arrays.len() as u32, self.blocks as u32, self.rows as u32];
        for word in [self.kind].iter().chain(&sizes).chain(&self.numbers) {
            bytes.extend(word.to_ne_bytes());
        }
        bytes.extend(self.reals.iter().flat_map(|real| real.to_ne_bytes()));
        bytes.extend(self.key.iter().flat_map(|word| word.to_ne_bytes()));
        for array in &self.arrays {
            bytes.extend((array.len() as u64).to_ne_bytes());
            bytes.extend(array);
        }
        bytes
    }
}

fn of_floats(values: &[f32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

fn of_ints(values: &[i32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

fn of_words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

/// A tensor in the format of the kernels: its first parameter, its end, its place in the view, and the number and size
/// of its unit.
struct Part {
    begin: usize,
    end: usize,
    out: usize,
    unit: usize,
    lsb: f32,
    scale: f32,
}

impl Part {
    fn bytes(&self) -> Vec<u8> {
        let places = [self.begin, self.end, self.out].map(|place| (place as u64).to_ne_bytes());
        let sizes = [self.lsb.to_ne_bytes(), self.scale.to_ne_bytes()].concat();
        [&places.concat()[..], &(self.unit as u32).to_ne_bytes(), &sizes, &[0; 4]].concat()
    }
}

/// The tensors of a state, with gaps between them in the view.
fn parts_of(state: &State) -> Vec<Part> {
    let units = units_of(state);
    let tensors = state.layout().tensors().iter().enumerate();
    let part = |(index, tensor): (usize, &rumormill::model::params::Tensor)| Part {
        begin: tensor.offset,
        end: tensor.offset + tensor.len,
        out: tensor.offset + 7 * index,
        unit: units.iter().position(|unit| *unit == tensor.unit_log2()).unwrap(),
        lsb: power(tensor.lsb_log2),
        scale: power(tensor.scale_log2),
    };
    tensors.map(part).collect()
}

/// Binary logarithms of the tensors' units, without duplicates.
fn units_of(state: &State) -> Vec<i32> {
    let units = state.layout().tensors().iter().map(|tensor| tensor.unit_log2());
    units.collect::<BTreeSet<i32>>().into_iter().collect()
}

/// A page as the kernels' `Key`.
fn key_of(page: &Page) -> [u32; 10] {
    let words = page.key().as_chunks::<4>().0.iter().map(|word| u32::from_le_bytes(*word));
    words.chain(page.share()).collect::<Vec<u32>>().try_into().unwrap()
}

/// A request for a kernel that processes the parameters of several tensors.
fn over(parts: &[Part], kind: u32, page: &Page, arrays: Vec<Vec<u8>>) -> Request {
    let dim = parts.last().map_or(0, |last| last.end);
    Request {
        kind,
        blocks: (16 * dim.div_ceil(512)).div_ceil(THREADS),
        numbers: [parts.len() as u32, 0, 0, 0],
        key: key_of(page),
        arrays,
        ..Request::default()
    }
}

const RUN: RunId = RunId([7; 32]);

fn power(log2: i32) -> f32 {
    2f64.powi(log2) as f32
}

/// Tensors with different units and with values anywhere in their range. Most have borders within a ChaCha block. Some
/// are shorter than the distance between a thread's parameters.
fn some_state() -> State {
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 9, 0);
    let tensors = [
        (1, 1e-3),
        (0, 1.0),
        (511, 0.1),
        (512, 1e19),
        (513, 1.0),
        (3, 100.0),
        (20, 1e-3),
        (8191, 1e6),
        (8193, 1e-2),
        (20_011, 100.0),
        (5, 0.1),
        (0, 1.0),
    ];
    let specs = tensors.iter().enumerate();
    let specs = specs.map(|(index, (len, _))| TensorSpec::new(index.to_string(), &[*len]));
    let base: Vec<f32> = tensors.iter().flat_map(|&(len, scale)| vec![scale; len]).collect();
    let state = State::from_base(specs.collect(), base).unwrap();
    let mut values: Vec<i32> = (0..state.layout().dim()).map(|_| rng.next_u32() as i32).collect();
    // Includes small values, where the sum is a tie or a cancellation, and the ends of the range.
    values.iter_mut().step_by(3).for_each(|value| *value >>= 20);
    values[513..520].copy_from_slice(&[0, 1, -1, i32::MAX, i32::MIN, 1 << 24, (1 << 24) + 1]);
    let mut state = State::from_values(state.layout().clone(), values).unwrap();
    state.set_scales("010032001500").unwrap();
    state
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_make_the_signs_of_the_pages() {
    let host = Host::compiled();
    // Adding a page with coefficients of 1 to zeros gives the page's signs.
    let zeros = vec![0; 70_000];
    let whole = [Part { begin: 0, end: zeros.len(), out: 0, unit: 0, lsb: 1.0, scale: 1.0 }];
    let pages = [0, 1, u32::MAX].map(|page| Page::new(&RUN, Round(3), page));
    let requests = pages.each_ref().map(|page| {
        let arrays = vec![of_ints(&zeros), whole[0].bytes(), of_ints(&[1; PAGE_SLOTS])];
        over(&whole, 2, page, arrays)
    });
    for (page, found) in pages.iter().zip(host.run(&requests)) {
        for (period, found) in (0..).zip(found.chunks(PAGE_SLOTS)) {
            let signs = page.signs(period);
            for (i, found) in found.iter().enumerate() {
                let set = signs[i / 512][i % 16] >> (31 - i % 512 / 16) & 1;
                assert_eq!(*found as i32, 1 - 2 * set as i32, "period {period} parameter {i}");
            }
        }
    }
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_write_the_weights_bit_for_bit() {
    let host = Host::compiled();
    let state = some_state();
    let parts = parts_of(&state);
    let untouched = 123.0f32;
    let written_to = parts.iter().map(|part| part.out + part.end - part.begin).max().unwrap();
    let room = vec![untouched; written_to + 3];
    let written = |kind, page: &Page| {
        let parts_bytes = parts.iter().flat_map(Part::bytes).collect();
        over(&parts, kind, page, vec![of_floats(&room), of_ints(state.values()), parts_bytes])
    };
    let assert_written = |end: Option<End<'_>>, found: &[u32]| {
        let mut expected = room.clone();
        for (tensor, Part { begin, end: to, out, .. }) in parts.iter().enumerate() {
            state.write_part(tensor, 0, end, &mut expected[*out..out + to - begin]);
        }
        let wrong = expected.iter().zip(found).position(|(a, b)| a.to_bits() != *b);
        assert_eq!(wrong, None, "{end:?}");
    };
    let page = Page::new(&RUN, Round(3), 0);
    assert_written(None, &host.run(&[written(0, &page)])[0]);
    // The first and the last row of a page, rows that use one part of the row number alone, and a row of another page.
    // Its pages share the parameters.
    let shared = Basis { draws: RUN, pages: 3 };
    let slots = [0, 1, 8, 16, 256, 512, 2048, 2741, 4095, 4096 + 77];
    let steps = [(-8, true), (-8, false), (-30, true), (-126, false), (7, true)];
    for (slot, (epsilon_log2, plus)) in slots.into_iter().zip(steps.into_iter().cycle()) {
        let direction = match slot % 2 {
            0 => Direction::new(&RUN, Round(3), Slot(slot)),
            _ => shared.direction(Round(3), Slot(slot)),
        };
        let mut request = written(1, direction.page());
        request.numbers[1] = slot % PAGE_SLOTS as u32;
        request.reals[0] = if plus { power(epsilon_log2) } else { -power(epsilon_log2) };
        let end = End { direction: &direction, epsilon_log2, plus };
        assert_written(Some(end), &host.run(&[request])[0]);
    }
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_apply_updates_bit_for_bit() {
    let host = Host::compiled();
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 10, 0);
    let mut state = some_state();
    let (parts, units) = (parts_of(&state), units_of(&state));
    // Many sums are ties in the finest unit, which is 2^10 units of a coefficient. With 41 bits, changes exceed the
    // range of a parameter.
    let cases = [(0, 1, 15), (1, 0, 5), (3, 300, 11), (4096, 17, 41), (4096, 4096, 25)];
    for (page, (from, to, bits)) in (0..).zip(cases) {
        let mut coefficients = |count: usize| -> Arc<[i64]> {
            (0..count).map(|_| rng.next_u64() as i64 >> (64 - bits) << 9).collect()
        };
        let pages = if page > 2 { 1 } else { 3 };
        let page = Basis { draws: RUN, pages }.page(Round(4), page);
        let update = Update { page, from: coefficients(from), to: coefficients(to) };
        let arrays = vec![
            of_ints(state.values()),
            parts.iter().flat_map(Part::bytes).collect(),
            of_ints(&changes(&update, &units)),
        ];
        let found = host.run(&[over(&parts, 2, &page, arrays)]);
        state.apply(&[update]);
        let wrong = found[0].iter().zip(state.values()).position(|(a, b)| *a as i32 != *b);
        assert_eq!(wrong, None, "from {from} to {to} coefficients of {bits} bits");
    }
}

/// What an update adds to the parameters of a period where the page's sign is plus, for one unit after the other.
///
/// It follows the rule of `rumormill::model::params`, in wide integers.
fn changes(update: &Update, units: &[i32]) -> Vec<i32> {
    let [from, to] = [&update.from, &update.to].map(|coefficients| {
        let mut sums = coefficients.to_vec();
        sums.resize(PAGE_SLOTS, 0);
        hadamard::transform_integers(&mut sums);
        sums
    });
    let change = |&unit: &i32| {
        let sums = from.iter().zip(&to);
        sums.map(move |(from, to)| (in_unit(*to, unit) - in_unit(*from, unit)) as i32)
    };
    units.iter().flat_map(change).collect()
}

/// A sum of coefficients in units of `2^lsb_log2`, rounded to the nearest integer, ties to even.
fn in_unit(sum: i64, lsb_log2: i32) -> i128 {
    let unit = 1i128 << (lsb_log2 - COEFFICIENT_LOG2);
    let (floor, rest) = (i128::from(sum).div_euclid(unit), i128::from(sum).rem_euclid(unit));
    match (2 * rest).cmp(&unit) {
        Ordering::Less => floor,
        Ordering::Equal => floor + floor.rem_euclid(2),
        Ordering::Greater => floor + 1,
    }
}

/// Random values around zero.
fn random(rng: &mut KeyedRng, len: usize) -> Vec<f32> {
    (0..len).map(|_| rng.next_u32() as i32 as f32 / (1u32 << 30) as f32).collect()
}

/// Compares results with values computed in 64 bits.
fn near(found: &[f32], expected: &[f64], what: &str) {
    assert_eq!(found.len(), expected.len(), "{what}");
    for (index, (found, expected)) in found.iter().zip(expected).enumerate() {
        let far = (f64::from(*found) - expected).abs();
        let same = far <= 2e-6 * (1.0 + expected.abs());
        assert!(same || found.is_nan() && expected.is_nan(), "{what} {index}: {found} {expected}");
    }
}

fn wide(values: &[f32]) -> Vec<f64> {
    values.iter().map(|value| f64::from(*value)).collect()
}

/// The error function, by its Taylor series.
fn erf(x: f64) -> f64 {
    let (mut term, mut sum) = (x, 0.0);
    for n in 0..200 {
        sum += term / f64::from(2 * n + 1);
        term *= -x * x / f64::from(n + 1);
    }
    sum * 2.0 / std::f64::consts::PI.sqrt()
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_compute_values_and_rows_as_defined() {
    let host = Host::compiled();
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 11, 0);
    // Widths below a warp, not a multiple of a warp, and above a block.
    for (rows, width) in [(1, 5), (11, 70), (3, 300)] {
        let (x, other) = (random(&mut rng, rows * width), random(&mut rng, rows * width));
        let (weight, bias) = (random(&mut rng, width), random(&mut rng, width));
        let size = [rows as u32, width as u32, 0, 0];
        let by_block = |kind, second: &[f32], third: &[f32], last| Request {
            kind,
            blocks: rows,
            numbers: [width as u32, last, 0, 0],
            arrays: vec![of_floats(&x), of_floats(second), of_floats(third)],
            ..Request::default()
        };
        let each = |f: &dyn Fn(f64, f64, f64) -> f64| -> Vec<f64> {
            let (x, other, bias) = (wide(&x), wide(&other), wide(&bias));
            (0..rows * width).map(|index| f(x[index], bias[index % width], other[index])).collect()
        };
        let what = format!("{rows} rows of {width}");
        let found = host.floats(by_block(3, &bias, &[], 0));
        near(&found, &each(&|x, bias, _| x + bias), &format!("bias, {what}"));
        let found = host.floats(by_block(4, &bias, &other, 0));
        near(&found, &each(&|x, bias, other| x + bias + other), &format!("both, {what}"));
        let found = host.floats(by_block(5, &other, &[], 0));
        near(&found, &each(&|x, _, other| x + other), &format!("other, {what}"));
        let silu = |x: f64| x / (1.0 + (-x).exp());
        let found = host.floats(by_block(7, &other, &[], 0));
        near(&found, &each(&|x, _, other| silu(x) * other), &format!("silu, {what}"));
        let gelu = |x: f64| 0.5 * x * (1.0 + erf(x / 2f64.sqrt()));
        let found = host.floats(by_block(14, &other, &[], 0));
        near(&found, &each(&|x, _, other| gelu(x) * other), &format!("gelu, {what}"));
        let gelu_tanh = |x: f64| {
            let inner = (2.0 / std::f64::consts::PI).sqrt() * (x + 0.044715 * x.powi(3));
            0.5 * x * (1.0 + inner.tanh())
        };
        let relu = |x: f64| x.max(0.0);
        let all: [&dyn Fn(f64) -> f64; 3] = [&gelu, &gelu_tanh, &relu];
        for (number, activation) in all.into_iter().enumerate() {
            let found = host.floats(by_block(6, &bias, &[], number as u32));
            let expected = each(&|x, bias, _| activation(x + bias));
            near(&found, &expected, &format!("activation {number}, {what}"));
        }

        let epsilon = 1e-5;
        let by_row = |f: &dyn Fn(&[f64]) -> Vec<f64>| -> Vec<f64> {
            wide(&x).chunks(width).flat_map(f).collect()
        };
        let (wide_weight, wide_bias) = (wide(&weight), wide(&bias));
        let mean = |row: &[f64]| row.iter().sum::<f64>() / width as f64;
        let squares = |row: &[f64], from: f64| {
            row.iter().map(|value| (value - from).powi(2)).sum::<f64>() / width as f64
        };
        let layer_norm = by_row(&|row| {
            let from = mean(row);
            let scale = 1.0 / (squares(row, from) + f64::from(epsilon)).sqrt();
            let each =
                |index: usize| (row[index] - from) * scale * wide_weight[index] + wide_bias[index];
            (0..width).map(each).collect()
        });
        let rms_norm = by_row(&|row| {
            let scale = 1.0 / (squares(row, 0.0) + f64::from(epsilon)).sqrt();
            (0..width).map(|index| row[index] * scale * wide_weight[index]).collect()
        });
        let by_warp = |kind, arrays: [&[f32]; 3]| Request {
            kind,
            blocks: rows.div_ceil(THREADS / 32),
            numbers: size,
            reals: [epsilon, 0.0],
            arrays: arrays.map(of_floats).into(),
            ..Request::default()
        };
        let found = host.floats(by_warp(8, [&x, &weight, &bias]));
        near(&found, &layer_norm, &format!("layer norm, {what}"));
        let found = host.floats(by_warp(9, [&vec![0.0; x.len()], &x, &weight]));
        near(&found, &rms_norm, &format!("rms norm, {what}"));

        let ranges = [0..1, 0..rows, rows - 1..rows];
        let pooled: Vec<f64> = ranges
            .iter()
            .flat_map(|rows| {
                let x = wide(&x);
                let own = &x[rows.start * width..rows.end * width];
                let sums: Vec<f64> =
                    (0..width).map(|index| own.iter().skip(index).step_by(width).sum()).collect();
                let length = sums.iter().map(|sum| sum * sum).sum::<f64>().sqrt();
                let scale = (width as f64).sqrt() / length;
                sums.into_iter().map(move |sum| sum * scale).collect::<Vec<f64>>()
            })
            .collect();
        let ends: Vec<u32> =
            ranges.iter().flat_map(|rows| [rows.start as u32, rows.end as u32]).collect();
        let found = host.floats(Request {
            kind: 12,
            blocks: 1,
            numbers: [ranges.len() as u32, width as u32, 0, 0],
            arrays: vec![vec![0; 4 * pooled.len()], of_floats(&x), of_words(&ends)],
            ..Request::default()
        });
        near(&found, &pooled, &format!("pool, {what}"));
    }
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_find_losses_and_those_that_are_none() {
    let host = Host::compiled();
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 12, 0);
    let width = 70;
    let mut logits = random(&mut rng, 9 * width);
    let mut targets: Vec<u32> = (0..9).map(|row| row * 7).collect();
    // The largest logit occurs twice. The first one counts as the most likely.
    logits[3 * width + 20] = 9.0;
    logits[3 * width + 40] = 9.0;
    targets[3] = 20;
    logits[4 * width + 20] = 9.0;
    logits[4 * width + 40] = 9.0;
    targets[4] = 40;
    logits[5 * width + 3] = f32::NAN;
    logits[6 * width + 3] = f32::INFINITY;
    logits[7 * width + 3] = f32::NEG_INFINITY;
    // This target is beyond the row.
    targets[8] = width as u32;
    let mut expected = Vec::new();
    for (row, &target) in wide(&logits).chunks(width).zip(&targets) {
        let sum: f64 = row.iter().map(|logit| logit.exp()).sum();
        let top = row.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let first = row.iter().position(|logit| *logit == top).unwrap();
        let is_there = row.iter().all(|logit| logit.is_finite()) && (target as usize) < width;
        let loss = if is_there { sum.ln() - row[target as usize] } else { f64::NAN };
        expected.push((loss, first == target as usize));
    }
    let found = host.floats(Request {
        kind: 11,
        blocks: 2,
        numbers: [9, width as u32, 0, 0],
        arrays: vec![vec![0; 4 * 2 * 9], of_floats(&logits), of_words(&targets)],
        ..Request::default()
    });
    let losses: Vec<f32> = found.iter().copied().step_by(2).collect();
    near(&losses, &expected.iter().map(|(loss, _)| *loss).collect::<Vec<f64>>(), "losses");
    assert_eq!(losses.iter().filter(|loss| loss.is_nan()).count(), 4);
    for (row, (found, (_, right))) in found.chunks(2).zip(&expected).enumerate().take(5) {
        assert_eq!(found[1] == 1.0, *right, "row {row}");
    }
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_turn_heads_and_attend_within_sequences() {
    for (head, lanes) in [(8, 1), (6, 2), (64, 2)] {
        let host = Host::with_heads(head, lanes);
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 13, head as u64);
        let (heads, key_heads) = (4, 2);
        // One sequence is longer than a block's queries. Threads that share a query and threads that do not are both
        // tested.
        let lengths = [1, 37, 3];
        let tokens: usize = lengths.iter().sum();
        let (width, key_width) = (heads * head, key_heads * head);
        let x = random(&mut rng, tokens * width);

        let positions: Vec<u32> = lengths.iter().flat_map(|len| 0..*len as u32).collect();
        let half = head / 2;
        let angles = random(&mut rng, 37 * half);
        let [cosines, sines] = [f32::cos, f32::sin]
            .map(|f| -> Vec<f32> { angles.iter().map(|angle| f(*angle)).collect() });
        let mut turned = wide(&x);
        for (row, &position) in turned.chunks_mut(width).zip(&positions) {
            for own in row.chunks_mut(head) {
                for index in 0..half {
                    let (a, b) = (own[index], own[index + half]);
                    let cosine = f64::from(cosines[position as usize * half + index]);
                    let sine = f64::from(sines[position as usize * half + index]);
                    own[index] = a * cosine - b * sine;
                    own[index + half] = b * cosine + a * sine;
                }
            }
        }
        let found = host.floats(Request {
            kind: 10,
            blocks: tokens,
            numbers: [width as u32, half as u32, 0, 0],
            arrays: vec![
                of_floats(&x),
                of_words(&positions),
                of_floats(&cosines),
                of_floats(&sines),
            ],
            ..Request::default()
        });
        near(&found, &turned, &format!("turned heads of {head}"));

        let [k, v] = [0, 1].map(|_| random(&mut rng, tokens * key_width));
        let queries = 32 / lanes;
        let mut tiles = Vec::new();
        let mut first = 0;
        for len in lengths {
            for query in (0..len).step_by(queries) {
                tiles.extend([first as u32, len as u32, query as u32]);
            }
            first += len;
        }
        let all = 1 << 30;
        for reach in [[all, all], [0, 0], [4, 0], [all, 0], [2, 3]] {
            let expected = attended([&x, &k, &v], &lengths, [head, heads, key_heads], reach);
            let found = host.floats(Request {
                kind: 13,
                blocks: tiles.len() / 3,
                rows: heads,
                numbers: [heads as u32, key_heads as u32, reach[0], reach[1]],
                reals: [1.0 / (head as f32).sqrt(), 0.0],
                arrays: vec![
                    vec![0; 4 * x.len()],
                    of_floats(&x),
                    of_floats(&k),
                    of_floats(&v),
                    of_words(&tiles),
                ],
                ..Request::default()
            });
            near(&found, &expected, &format!("heads of {head}, reach {reach:?}"));
        }
    }
}

#[test]
#[ignore = "tools: needs a C++ compiler"]
fn kernels_of_a_gpu_give_no_weight_to_a_score_that_has_overflowed() {
    let host = Host::compiled();
    // The score of the first key is minus infinity for both queries.
    let q = [1e30f32; 16];
    let k: Vec<f32> = [-1e30f32; 8].into_iter().chain([1.0; 8]).collect();
    let v: Vec<f32> = (0..16).map(|index| index as f32).collect();
    let found = host.floats(Request {
        kind: 13,
        blocks: 1,
        rows: 1,
        numbers: [1, 1, 1, 1],
        reals: [1.0, 0.0],
        arrays: vec![
            vec![0; 64],
            of_floats(&q),
            of_floats(&k),
            of_floats(&v),
            of_words(&[0, 2, 0]),
        ],
        ..Request::default()
    });
    assert_eq!(found, [&v[8..], &v[8..]].concat());
}

/// Attention by its definition: `softmax(q kᵀ / √head) v` within each sequence. A token attends to `before` earlier
/// tokens and to `after` later ones.
fn attended(
    [q, k, v]: [&[f32]; 3],
    lengths: &[usize],
    [head, heads, key_heads]: [usize; 3],
    [before, after]: [u32; 2],
) -> Vec<f64> {
    let [q, k, v] = [q, k, v].map(wide);
    let (width, key_width) = (heads * head, key_heads * head);
    let mut out = vec![0.0; q.len()];
    let mut first = 0;
    for &len in lengths {
        for position in 0..len {
            for own in 0..heads {
                let query = &q[(first + position) * width + own * head..][..head];
                let shared = own / (heads / key_heads) * head;
                let seen: Vec<usize> = (0..len)
                    .filter(|other| {
                        *other <= position + after as usize && other + before as usize >= position
                    })
                    .map(|other| (first + other) * key_width + shared)
                    .collect();
                let score = |key: &usize| {
                    let product: f64 = query.iter().zip(&k[*key..]).map(|(a, b)| a * b).sum();
                    (product / (head as f64).sqrt()).exp()
                };
                let weights: Vec<f64> = seen.iter().map(score).collect();
                let total: f64 = weights.iter().sum();
                for i in 0..head {
                    let sum: f64 = seen.iter().zip(&weights).map(|(key, w)| w * v[key + i]).sum();
                    out[(first + position) * width + own * head + i] = sum / total;
                }
            }
        }
        first += len;
    }
    out
}
