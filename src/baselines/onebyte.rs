//! One-byte DADAO: every jump follows a shared direction, and each end sends one symbol per exchange.
//!
//! Each jump of [DADAO](super::dadao) is linear in one vector: the residual `g` or the edge difference `m`. Let `u` be
//! a Rademacher direction (signs ±1, so `|u|² = d`). Then the jump may be replaced by
//!
//! ```text
//! g → (u·g / d) u        gradient clocks d times faster
//! m → (u·m / d) u        edge clocks d times faster
//! ```
//!
//! Over time, the first and second moments are those of the dense jump, so the constants do not change. The scalar must
//! be that of the *residual* `∇f(x) − νx − y~`, whose noise vanishes at the optimum. Projecting `∇f` alone does not
//! converge.
//!
//! On an edge, the difference of two *quantized* `u·w` would leave an error, because `w` does not vanish at the
//! optimum. So each end of a [`Track`] keeps an estimate `ŵ` of what the neighbor can know of its `w`. The estimate is
//! built from the symbols sent so far. Each end sends only the *innovation*
//!
//! ```text
//! symbol = code(u·(w − ŵ));   ŵ += decode(symbol)/d · u   at both ends
//! m = (u·(ŵ_i − ŵ_j) / d) u                                equal at both ends, bit for bit
//! ```
//!
//! The innovation vanishes together with the error. So the run converges linearly with one byte per exchange in each
//! direction. The sums of `z` and `z~` are kept exactly as in DADAO. Both ends must apply the same symbols in the same
//! order. So a lost exchange is retried or undone, never applied at one end only.
//!
//! Both ends draw the same directions: ChaCha8, keyed by BLAKE3 of (run, stream, counter). The code is a
//! [`ScalarCodec`]: [`TrackedLb8`], one byte with a scale that follows the stream, or [`Exact`] for comparison.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::dadao;
use crate::base::id::{Origin, RunId};
use crate::base::time::Time;
use crate::spsa::lb8;

/// A code for a stream of scalars. Both ends of a link hold one copy per stream. Decoding the same symbols keeps the
/// copies equal, so the scale can follow the stream without being sent.
pub trait ScalarCodec {
    /// The symbol that is sent.
    type Symbol: Copy;

    /// The symbol for a scalar. A scalar that is not finite gets the symbol for "no value".
    fn encode(&self, scalar: f64) -> Self::Symbol;

    /// The value of a symbol; `None` for "no value". Also adapts the scale.
    fn decode(&mut self, symbol: Self::Symbol) -> Option<f64>;
}

/// The code that loses nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exact;

impl ScalarCodec for Exact {
    type Symbol = f64;

    fn encode(&self, scalar: f64) -> f64 {
        scalar
    }

    fn decode(&mut self, symbol: f64) -> Option<f64> {
        symbol.is_finite().then_some(symbol)
    }
}

/// LB8 with an exponent that follows the stream, for links between two nodes. Sender and receiver see the same bytes,
/// so they keep the same exponent.
///
/// The codec tracks a mean of the log magnitudes in fixed point. After each byte, the mean moves an eighth of the way
/// to the byte's log magnitude. The exponent puts the mean two octaves below the scale's unit. A saturated byte raises
/// the exponent by four octaves at once, and a zero lowers it by one. (These gains are a guess.)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackedLb8 {
    /// The mean of log₂ of the magnitudes, in 64ths of an octave. It is bounded so that [`lb8`] allows the exponent.
    mean: i32,
}

impl TrackedLb8 {
    /// A codec for a stream whose first values are expected near `2^exponent`.
    pub fn new(exponent: i32) -> TrackedLb8 {
        TrackedLb8 { mean: exponent.clamp(lb8::EXPONENT_MIN, lb8::EXPONENT_MAX) * OCTAVE }
    }

    fn exponent(self) -> i32 {
        // A byte covers 12 octaves below the unit and 3.9 above. The mean is kept well inside.
        let exponent = (self.mean + OCTAVE / 2).div_euclid(OCTAVE) + 2;
        exponent.clamp(lb8::EXPONENT_MIN, lb8::EXPONENT_MAX)
    }
}

impl ScalarCodec for TrackedLb8 {
    type Symbol = u8;

    fn encode(&self, scalar: f64) -> u8 {
        lb8::encode(scalar, self.exponent())
    }

    fn decode(&mut self, byte: u8) -> Option<f64> {
        let exponent = self.exponent();
        let value = f64::from(lb8::decode(byte, exponent)?);
        match byte & 0x7f {
            0 => self.mean -= OCTAVE,
            127 => self.mean += 4 * OCTAVE,
            code => {
                let log = 8 * (8 * exponent + i32::from(code) - 96);
                self.mean += (log - self.mean) / 8;
            }
        }
        self.mean = self.mean.clamp(lb8::EXPONENT_MIN * OCTAVE, lb8::EXPONENT_MAX * OCTAVE);
        Some(value)
    }
}

/// One octave in the units of a tracked mean.
const OCTAVE: i32 = 64;

/// A sequence of directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// The directions of a node's gradient events.
    Gradient(Origin),
    /// The directions of an edge. The order of its ends does not matter.
    Edge(Origin, Origin),
}

/// Writes the `counter`-th direction of a stream: ±1 in each coordinate.
pub fn direction(run: RunId, stream: Stream, counter: u64, out: &mut [f64]) {
    let (tag, a, b) = match stream {
        Stream::Gradient(node) => (0u8, node, node),
        Stream::Edge(i, j) => (1u8, i.min(j), i.max(j)),
    };
    let mut hasher = blake3::Hasher::new_derive_key("rumormill 2026 one-byte DADAO direction");
    hasher.update(&run.0).update(&[tag]);
    hasher.update(&a.0.to_le_bytes()).update(&b.0.to_le_bytes()).update(&counter.to_le_bytes());
    let mut rng = ChaCha8Rng::from_seed(*hasher.finalize().as_bytes());
    for block in out.chunks_mut(64) {
        let mut bits = rng.next_u64();
        for sign in block {
            *sign = if bits & 1 == 1 { 1.0 } else { -1.0 };
            bits >>= 1;
        }
    }
}

/// One node of one-byte DADAO, with the code of its own gradient scalars.
#[derive(Clone, Debug)]
pub struct Node<C> {
    dadao: dadao::Node,
    codec: C,
    jump: Vec<f64>,
}

impl<C: ScalarCodec> Node<C> {
    /// A node at time zero that starts from `x`.
    pub fn new(constants: &dadao::Constants, x: Vec<f64>, codec: C) -> Node<C> {
        let jump = vec![0.0; x.len()];
        Node { dadao: dadao::Node::new(constants, x), codec, jump }
    }

    /// The underlying dense state machine.
    pub fn dadao(&self) -> &dadao::Node {
        &self.dadao
    }

    /// Advances the node along the flow. A `time` before the last event changes nothing.
    pub fn advance(&mut self, time: Time) {
        self.dadao.advance(time);
    }

    /// A gradient event along `direction`. `derivative` gets `x` at `time` and the direction. It returns `u·∇f(x)`,
    /// exactly or from two loss probes. The function returns the symbol that was applied. A derivative that is not
    /// finite changes nothing.
    ///
    /// # Panics
    /// If the lengths of `direction` and `x` differ.
    pub fn on_gradient(
        &mut self,
        time: Time,
        direction: &[f64],
        derivative: impl FnOnce(&[f64], &[f64]) -> f64,
    ) -> C::Symbol {
        self.dadao.advance(time);
        let state = self.dadao.state();
        let nu = self.dadao.constants().nu;
        let coupling: f64 = direction
            .iter()
            .zip(state.x.iter().zip(&state.y_tilde))
            .map(|(u, (x, y_tilde))| u * (nu * x + y_tilde))
            .sum();
        let symbol = self.codec.encode(derivative(&state.x, direction) - coupling);
        if let Some(scalar) = self.codec.decode(symbol) {
            scale(direction, scalar, &mut self.jump);
            self.dadao.jump_gradient(&self.jump);
        }
        symbol
    }

    /// First half of an edge event: the edge clock fired. Returns the symbol to send over this link.
    pub fn on_edge(&mut self, time: Time, direction: &[f64], link: &Track<C>) -> C::Symbol {
        self.dadao.message(time, &mut self.jump);
        link.own.encode(direction, &self.jump)
    }

    /// Second half of an edge event, at the same `time`: both ends know both symbols. Both ends jump by the same amount
    /// with opposite signs. If a symbol means "no value", nothing changes.
    pub fn on_symbols(
        &mut self,
        time: Time,
        direction: &[f64],
        link: &mut Track<C>,
        sent: C::Symbol,
        received: C::Symbol,
    ) {
        let known = link.own.learn(direction, sent) & link.peer.learn(direction, received);
        if known {
            let difference: f64 = direction
                .iter()
                .zip(link.own.estimate.iter().zip(&link.peer.estimate))
                .map(|(u, (own, peer))| u * (own - peer))
                .sum();
            scale(direction, difference, &mut self.jump);
            self.dadao.on_edge(time, &self.jump);
        }
    }
}

/// `out = (scalar / d) · direction`.
fn scale(direction: &[f64], scalar: f64, out: &mut [f64]) {
    let factor = scalar / direction.len() as f64;
    for (out, u) in out.iter_mut().zip(direction) {
        *out = factor * u;
    }
}

/// One end of an edge: what each side knows of the other's `w`, as two vectors of length `dim`.
#[derive(Clone, Debug)]
pub struct Track<C> {
    own: Estimator<C>,
    peer: Estimator<C>,
}

/// What one side's symbols have conveyed so far.
#[derive(Clone, Debug)]
struct Estimator<C> {
    codec: C,
    /// Equal at both ends of the edge, bit for bit.
    estimate: Vec<f64>,
}

impl<C: ScalarCodec + Clone> Track<C> {
    /// A link that has carried nothing yet. Both ends start from the same `codec`.
    pub fn new(dim: usize, codec: C) -> Track<C> {
        let track = Estimator { codec, estimate: vec![0.0; dim] };
        Track { own: track.clone(), peer: track }
    }
}

impl<C: ScalarCodec> Estimator<C> {
    fn encode(&self, direction: &[f64], message: &[f64]) -> C::Symbol {
        let innovation = direction
            .iter()
            .zip(message.iter().zip(&self.estimate))
            .map(|(u, (w, known))| u * (w - known))
            .sum();
        self.codec.encode(innovation)
    }

    fn learn(&mut self, direction: &[f64], symbol: C::Symbol) -> bool {
        let Some(innovation) = self.codec.decode(symbol) else { return false };
        let factor = innovation / direction.len() as f64;
        for (known, u) in self.estimate.iter_mut().zip(direction) {
            *known += factor * u;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baselines::dadao::{Chi, Constants, Rates};

    fn constants() -> Constants {
        let rates = Rates { chi: Chi { chi_1: 0.5, chi_2: 0.5 }, margin: 1.0 };
        Constants::new(1.0, 2.0, rates).unwrap()
    }

    #[test]
    fn directions_repeat_differ_and_are_signs() {
        let run = RunId([7; 32]);
        let draw = |stream, counter| {
            let mut out = vec![0.0; 130];
            direction(run, stream, counter, &mut out);
            out
        };
        let edge = draw(Stream::Edge(Origin(1), Origin(2)), 5);
        assert_eq!(edge, draw(Stream::Edge(Origin(2), Origin(1)), 5));
        assert_ne!(edge, draw(Stream::Edge(Origin(1), Origin(2)), 6));
        assert_ne!(edge, draw(Stream::Gradient(Origin(1)), 5));
        assert!(edge.iter().all(|u| u.abs() == 1.0));
        assert!(edge.iter().sum::<f64>().abs() < 60.0, "balanced within five deviations");
    }

    #[test]
    fn in_one_dimension_exact_symbols_are_dense_dadao() {
        let mut dense = dadao::Node::new(&constants(), vec![3.0]);
        let mut byte = Node::new(&constants(), vec![3.0], Exact);
        for k in 1..50u64 {
            let time = Time::from_millis(100 * k);
            let sign = if k % 2 == 0 { 1.0 } else { -1.0 };
            dense.on_gradient(time, &mut [0.0], |x, out| out[0] = 1.5 * x[0] - 1.0);
            byte.on_gradient(time, &[sign], |x, u| u[0] * (1.5 * x[0] - 1.0));
        }
        let (dense, byte) = (dense.state(), byte.dadao().state());
        assert!((dense.x[0] - byte.x[0]).abs() < 1e-13);
        assert!((dense.y_tilde[0] - byte.y_tilde[0]).abs() < 1e-13);
    }

    #[test]
    fn both_ends_of_a_link_jump_by_opposite_amounts() {
        let run = RunId([1; 32]);
        let mut a = Node::new(&constants(), vec![1.0, -2.0, 0.5], Exact);
        let mut b = Node::new(&constants(), vec![0.0, 4.0, 2.5], Exact);
        let (mut at_a, mut at_b) = (Track::new(3, Exact), Track::new(3, Exact));
        let mut u = [0.0; 3];
        for k in 1..40u64 {
            let time = Time::from_millis(50 * k);
            direction(run, Stream::Edge(Origin(0), Origin(1)), k, &mut u);
            a.on_gradient(time, &u, |x, u| x.iter().zip(u).map(|(x, u)| u * 2.0 * x).sum());
            let from_a = a.on_edge(time, &u, &at_a);
            let from_b = b.on_edge(time, &u, &at_b);
            a.on_symbols(time, &u, &mut at_a, from_a, from_b);
            b.on_symbols(time, &u, &mut at_b, from_b, from_a);
            assert_eq!(at_a.own.estimate, at_b.peer.estimate);
        }
        for (z_a, z_b) in a.dadao().state().z.iter().zip(&b.dadao().state().z) {
            assert!((z_a + z_b).abs() < 1e-12 && z_a.abs() > 1e-3, "{z_a} {z_b}");
        }
    }

    #[test]
    fn a_derivative_that_is_not_finite_moves_nothing() {
        let mut node = Node::new(&constants(), vec![3.0], Exact);
        let before = node.dadao().state().clone();
        node.on_gradient(Time::ZERO, &[1.0], |_, _| f64::NAN);
        assert_eq!(node.dadao().state(), &before);
    }

    #[test]
    fn a_tracked_scale_follows_a_stream_down_thirty_octaves() {
        let mut codec = TrackedLb8::new(10);
        let mut worst: f64 = 0.0;
        for k in 0..3000 {
            let value =
                1e3 * 2f64.powf(-f64::from(k) / 100.0) * if k % 2 == 0 { 1.0 } else { -0.3 };
            let decoded = codec.decode(codec.encode(value)).unwrap();
            worst = worst.max(((decoded - value) / value).abs());
        }
        assert!(worst < 0.0434, "{worst}");
    }

    #[test]
    fn a_tracked_scale_recovers_from_zeros_and_from_saturation() {
        let mut codec = TrackedLb8::new(0);
        for _ in 0..500 {
            codec.decode(codec.encode(0.0));
        }
        let errors: Vec<f64> =
            (0..60).map(|_| (codec.decode(codec.encode(1e6)).unwrap() - 1e6).abs() / 1e6).collect();
        assert!(errors[0] > 0.9 && errors[59] < 0.0434, "{errors:?}");
    }
}
