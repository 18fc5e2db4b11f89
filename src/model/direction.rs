//! Directions: the sign vectors along which projected gradients are measured, regenerated from shared seeds.
//!
//! The slots of a round lie on *pages* of [`PAGE_SLOTS`]. A page has one random sign for each parameter. The directions
//! of its slots are these signs times the rows of a Walsh matrix, repeated over the parameters. Page and rows together
//! are called a *frame*. With `i` the index of a parameter over all trained tensors and `w` the slot's number on its
//! page:
//!
//! ```text
//! key            = blake3::derive_key("rumormill v2 page", draws ‖ round as u64 LE ‖ page as u32 LE)
//!                  with `draws` from `Manifest::draws`
//! sign[i]        : ChaCha8 with this key and nonce 0, 64-byte block i / 512, little-endian word i % 16,
//!                  bit 31 − (i % 512) / 16; a set bit means −1
//! direction_w[i] = sign[i] · (−1)^popcount(w AND (i mod 4096))
//! ```
//!
//! Directions of one page are orthogonal over whole periods of 4,096 parameters. Work on all of them together costs one
//! pass over the parameters. This holds for adding any combination ([`crate::params`]), and for the projected gradients of a
//! gradient along all of them ([`Page::grads`]). How signs are drawn is part of the wire protocol and changes only
//! with its version.
//!
//! In runs with local steps, the pages of a round *share* the parameters: page `p` of `P` has zeros in all periods but
//! `p`, `p + P`, `p + 2P`, …. So directions of different pages are orthogonal, too, and all pages together cost one
//! pass. With one step per round, each page moves all parameters ([`Basis`]).

use multiversion::multiversion;

use crate::hadamard;
use rumormill_base::id::{Round, RunId, Slot};

/// Slots on a page, and the number of parameters after which a Walsh row repeats.
pub const PAGE_SLOTS: usize = 4096;

/// Number of slots of a page that have different directions for a model with this many parameters. Rows repeat after
/// the number of parameters, rounded up to a power of two.
pub fn different_slots(parameters: usize) -> u32 {
    parameters.next_power_of_two().min(PAGE_SLOTS) as u32
}

/// The default number of slots per round for a model with this many parameters.
///
/// More directions show more of a gradient. For a small model one page is enough, because its rounds are short.
pub fn usual_slots(parameters: usize) -> u32 {
    if parameters > 1 << 16 { 4 * PAGE_SLOTS as u32 } else { different_slots(parameters) }
}

/// The default number of slots per round with local steps. Pages share the parameters there.
///
/// Measured on MNIST with 25,450 parameters over home links: 95.0 % accuracy with 16,384 slots, 94.7 % with 12,288, and
/// 93.8 % with 8,192.
pub fn usual_shared_slots(parameters: usize) -> u32 {
    let pages = (parameters as f64 / PAGE_SLOTS as f64).round().clamp(1.0, 3.0) as u32;
    if parameters > 1 << 16 || pages == 1 {
        usual_slots(parameters)
    } else {
        pages * PAGE_SLOTS as u32
    }
}

/// Parameters whose signs one ChaCha block holds: 64 bytes, one bit each.
pub const BLOCK_PARAMETERS: usize = 512;

/// The words of one ChaCha block; bit `31 − row` of word `lane` is the sign of parameter
/// `16·row + lane` of the block.
pub type SignBlock = [u32; 16];

/// Blocks of a period of [`PAGE_SLOTS`] parameters. They are generated side by side.
pub(crate) const PERIOD_BLOCKS: usize = PAGE_SLOTS / BLOCK_PARAMETERS;

/// The signs of a period.
pub type Signs = [SignBlock; PERIOD_BLOCKS];

const CONTEXT: &str = "rumormill v2 page";

/// What the directions of a run are made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    /// The identity from which they are drawn (`rumormill::run::manifest::Manifest::draws`).
    pub draws: RunId,
    /// Number of pages that share the parameters. With 1, each page moves all of them.
    pub pages: u32,
}

impl Basis {
    /// A page of a round.
    pub fn page(&self, round: Round, page: u32) -> Page {
        Page { number: page, pages: self.pages, ..Page::new(&self.draws, round, page) }
    }

    /// The direction of a slot of a round.
    pub fn direction(&self, round: Round, slot: Slot) -> Direction {
        let (page, row) = (slot.0 / PAGE_SLOTS as u32, slot.0 % PAGE_SLOTS as u32);
        Direction { page: self.page(round, page), row }
    }

    /// Adds the directions of some slots of a round, times their values, to a vector with a number for each parameter.
    pub fn add_directions(&self, round: Round, values: &[(Slot, f32)], vector: &mut [f32]) {
        let last = values.iter().map(|(slot, _)| slot.0 as usize).max();
        let mut by_slot = vec![0.0; last.map_or(0, |last| (last + 1).next_multiple_of(PAGE_SLOTS))];
        for (slot, value) in values {
            by_slot[slot.0 as usize] += value;
        }
        for (number, folded) in (0..).zip(by_slot.chunks_mut(PAGE_SLOTS)) {
            hadamard::transform_floats(folded);
            let page = self.page(round, number);
            let periods = (0..).zip(vector.chunks_mut(PAGE_SLOTS));
            for (period, sums) in periods.filter(|(period, _)| page.moves(*period)) {
                fold(&page.signs(period), folded, sums);
            }
        }
    }
}

/// The sign pattern of a page, as the key that regenerates it, and the periods that it moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    key: [u8; 32],
    number: u32,
    pages: u32,
}

/// One shared direction: a row of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Direction {
    page: Page,
    row: u32,
}

impl Page {
    /// The page with this number of a round. It moves all parameters.
    pub fn new(run: &RunId, round: Round, page: u32) -> Page {
        let mut input = [0; 44];
        input[..32].copy_from_slice(&run.0);
        input[32..40].copy_from_slice(&round.0.to_le_bytes());
        input[40..].copy_from_slice(&page.to_le_bytes());
        Page { key: blake3::derive_key(CONTEXT, &input), number: 0, pages: 1 }
    }

    /// The direction with this number on the page.
    pub fn direction(self, row: u32) -> Direction {
        Direction { page: self, row }
    }

    /// The page's place among those that share the parameters, and their number.
    pub fn share(&self) -> [u32; 2] {
        [self.number, self.pages]
    }

    /// Whether the page moves the parameters `4096 · period ..`. Elsewhere its directions are zero.
    pub fn moves(&self, period: u64) -> bool {
        self.pages <= 1 || period % u64::from(self.pages) == u64::from(self.number)
    }

    /// The ChaCha8 key.
    pub fn key(&self) -> &[u8; 32] {
        &self.key
    }

    /// The signs of parameters `4096 · period ..`.
    pub fn signs(&self, period: u64) -> Signs {
        let first = period * PERIOD_BLOCKS as u64;
        let mut input = self.input();
        let blocks: [u64; PERIOD_BLOCKS] = std::array::from_fn(|lane| first + lane as u64);
        input[12] = blocks.map(|block| block as u32);
        input[13] = blocks.map(|block| (block >> 32) as u32);
        let mut out = [[0; PERIOD_BLOCKS]; 16];
        chacha8(&input, &mut out);
        std::array::from_fn(|block| std::array::from_fn(|word| out[word][block]))
    }

    /// The input of ChaCha, without the numbers of the blocks in words 12 and 13.
    fn input(&self) -> Lanes {
        let constants = [*b"expa", *b"nd 3", *b"2-by", *b"te k"].map(u32::from_le_bytes);
        let mut input = [[0; PERIOD_BLOCKS]; 16];
        let key = self.key.as_chunks::<4>().0.iter().map(|word| u32::from_le_bytes(*word));
        for (input, word) in input.iter_mut().zip(constants.into_iter().chain(key)) {
            *input = [word; PERIOD_BLOCKS];
        }
        input
    }

    /// The projected gradients of a loss along all directions of the page, by slot, from its gradient by all parameters:
    /// `Σ_i direction_w[i] · gradient[i]`.
    ///
    /// One pass over the gradient folds it into one period, and a Walsh transform gives the projected gradients.
    pub fn grads(&self, gradient: &[f32]) -> Vec<f32> {
        let mut folded = vec![0.0; PAGE_SLOTS];
        let periods = (0..).zip(gradient.chunks(PAGE_SLOTS));
        for (period, gradient) in periods.filter(|(period, _)| self.moves(*period)) {
            fold(&self.signs(period), gradient, &mut folded);
        }
        hadamard::transform_floats(&mut folded);
        folded
    }
}

impl Direction {
    /// The direction of a slot. Its page moves all parameters.
    pub fn new(run: &RunId, round: Round, slot: Slot) -> Direction {
        let (page, row) = (slot.0 / PAGE_SLOTS as u32, slot.0 % PAGE_SLOTS as u32);
        Direction { page: Page::new(run, round, page), row }
    }

    /// The page to which it belongs.
    pub fn page(&self) -> &Page {
        &self.page
    }

    /// Its number on the page.
    pub fn row(&self) -> u32 {
        self.row
    }

    /// The signs of parameters `4096 · period ..`: those of the page under the row's mask.
    pub fn signs(&self, period: u64) -> Signs {
        let mut signs = self.page.signs(period);
        let [low, middle, high] = [self.row & 15, self.row >> 4 & 31, self.row >> 9];
        // One bit for each of the 32 rows of sixteen parameters; all blocks and words have these or their opposites.
        let rows = (0..32).fold(0, |rows, row| rows << 1 | odd(middle & row));
        for (block, words) in (0..).zip(&mut signs) {
            for (lane, word) in (0..).zip(words) {
                *word ^= rows ^ 0u32.wrapping_sub(odd(low & lane) ^ odd(high & block));
            }
        }
        signs
    }

    /// The sign, +1 or −1, of parameter `i`, counted over all tensors: the slow form, for single parameters.
    pub fn sign(&self, i: u64) -> i8 {
        let signs = self.signs(i / PAGE_SLOTS as u64);
        let within = i as usize % PAGE_SLOTS;
        let word = signs[within / BLOCK_PARAMETERS][within % 16];
        if word >> (31 - within % BLOCK_PARAMETERS / 16) & 1 == 1 { -1 } else { 1 }
    }
}

/// 1 if an odd number of bits is set.
fn odd(bits: u32) -> u32 {
    bits.count_ones() & 1
}

/// Adds signed values to a period. The last values of the period may be missing.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn fold(signs: &Signs, values: &[f32], folded: &mut [f32]) {
    let blocks = values.chunks(BLOCK_PARAMETERS).zip(folded.chunks_mut(BLOCK_PARAMETERS));
    for ((values, folded), words) in blocks.zip(signs) {
        let mut words = *words;
        for (values, folded) in values.chunks(16).zip(folded.chunks_mut(16)) {
            for ((value, sum), word) in values.iter().zip(folded).zip(&mut words) {
                *sum += f32::from_bits(value.to_bits() ^ *word & 1 << 31);
                *word <<= 1;
            }
        }
    }
}

/// The words of the blocks of a period, word by word.
type Lanes = [[u32; PERIOD_BLOCKS]; 16];

/// Eight rounds of ChaCha in every lane. `rand_chacha` gives the same bits, one block after the other.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn chacha8(input: &Lanes, out: &mut Lanes) {
    let mut x = *input;
    for _ in 0..4 {
        for i in 0..4 {
            quarter_round(&mut x, [i, 4 + i, 8 + i, 12 + i]);
        }
        for i in 0..4 {
            quarter_round(&mut x, [i, 4 + (i + 1) % 4, 8 + (i + 2) % 4, 12 + (i + 3) % 4]);
        }
    }
    for ((out, x), input) in out.iter_mut().zip(&x).zip(input) {
        for lane in 0..PERIOD_BLOCKS {
            out[lane] = x[lane].wrapping_add(input[lane]);
        }
    }
}

#[inline(always)]
fn quarter_round(x: &mut Lanes, [a, b, c, d]: [usize; 4]) {
    mix(x, [a, b, d], 16);
    mix(x, [c, d, b], 12);
    mix(x, [a, b, d], 8);
    mix(x, [c, d, b], 7);
}

#[inline(always)]
fn mix(x: &mut Lanes, [to, from, mixed]: [usize; 3], bits: u32) {
    for lane in 0..PERIOD_BLOCKS {
        x[to][lane] = x[to][lane].wrapping_add(x[from][lane]);
        x[mixed][lane] = (x[mixed][lane] ^ x[to][lane]).rotate_left(bits);
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;
    use rumormill_base::sample::KeyedRng;

    const RUN: RunId = RunId([7; 32]);

    #[test]
    fn signs_are_those_of_the_generator() {
        let page = Page::new(&RUN, Round(3), 1);
        for period in [0, 1, 77, (1 << 29) - 1, 1 << 40] {
            let mut generator = ChaCha8Rng::from_seed(*page.key());
            generator.set_word_pos(u128::from(period) * 16 * PERIOD_BLOCKS as u128);
            let expected: Signs =
                std::array::from_fn(|_| [0; 16].map(|_: u32| generator.next_u32()));
            assert_eq!(page.signs(period), expected, "period {period}");
        }
    }

    #[test]
    fn golden_directions_are_reproduced() {
        let golden: serde_json::Value =
            serde_json::from_str(include_str!("../../tests/fixtures/frames.json")).unwrap();
        let run = RunId(std::array::from_fn(|i| i as u8));
        for case in golden["directions"].as_array().unwrap() {
            let number = |key: &str| case[key].as_u64().unwrap();
            let direction =
                Direction::new(&run, Round(number("round")), Slot(number("slot") as u32));
            let key: String =
                direction.page().key().iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(case["key"], key);
            let first = number("first");
            let signs: String = (first..first + 64)
                .map(|i| if direction.sign(i) < 0 { '-' } else { '+' })
                .collect();
            assert_eq!(case["signs"], signs, "slot {} from {first}", number("slot"));
        }
    }

    #[test]
    fn a_row_is_the_page_times_a_walsh_function() {
        let page = Direction::new(&RUN, Round(3), Slot(PAGE_SLOTS as u32));
        assert_eq!(page.signs(5), page.page().signs(5), "row 0 has no mask");
        for row in [1, 15, 16, 511, 512, 2741, 4095] {
            let direction = Direction::new(&RUN, Round(3), Slot(PAGE_SLOTS as u32 + row));
            for i in (0..3 * PAGE_SLOTS as u64).step_by(37) {
                let walsh = if (u64::from(row) & i).count_ones() % 2 == 0 { 1 } else { -1 };
                assert_eq!(direction.sign(i), walsh * page.sign(i), "row {row}, parameter {i}");
            }
        }
    }

    #[test]
    fn grads_are_those_along_each_direction() {
        let mut rng = KeyedRng::from_seed("rumormill v2 test", 2, 0);
        for len in [1, 700, 4096, 9001] {
            let gradient: Vec<f32> = (0..len).map(|_| rng.symmetric(1.0)).collect();
            let grads = Page::new(&RUN, Round(9), 0).grads(&gradient);
            for row in [0, 1, 100, 4095] {
                let direction = Direction::new(&RUN, Round(9), Slot(row));
                let signed = (0..)
                    .zip(&gradient)
                    .map(|(i, grad)| f64::from(direction.sign(i)) * f64::from(*grad));
                let exact: f64 = signed.sum();
                let found = f64::from(grads[row as usize]);
                assert!((found - exact).abs() < 1e-4, "{len}: {found} for {exact}");
            }
        }
    }

    #[test]
    fn pages_that_share_the_parameters_see_all_of_a_gradient_together() {
        let gradient = vec![1.0; 9001];
        let basis = Basis { draws: RUN, pages: 3 };
        let squares = |page: Page| -> f32 {
            page.grads(&gradient).iter().map(|grad| grad * grad / PAGE_SLOTS as f32).sum()
        };
        // Each page has one period of its own, so nothing of the gradient is lost or seen twice.
        let parts = [0, 1, 2].map(|page| squares(basis.page(Round(4), page)));
        for (found, expected) in parts.into_iter().zip([4096.0, 4096.0, 809.0]) {
            assert!((found - expected).abs() < 1.0, "{parts:?}");
        }
    }

    #[test]
    fn pages_differ_by_run_round_and_number() {
        let key = *Page::new(&RUN, Round(3), 2).key();
        for other in [
            Page::new(&RunId([8; 32]), Round(3), 2),
            Page::new(&RUN, Round(2), 2),
            Page::new(&RUN, Round(3), 3),
        ] {
            assert_ne!(key, *other.key());
        }
    }

    #[test]
    fn signs_are_balanced() {
        // 2^19 fair signs have a standard deviation of 724; five of them is one in two million.
        let page = Page::new(&RUN, Round(3), 0);
        let ones =
            |period| page.signs(period).as_flattened().iter().map(|w| w.count_ones()).sum::<u32>();
        let sum = (1 << 19) - 2 * i64::from((0..128).map(ones).sum::<u32>());
        assert!(sum.abs() < 5 * 724, "{sum}");
    }
}
