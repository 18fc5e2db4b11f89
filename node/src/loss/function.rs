//! The trait that users of the library implement.

use std::sync::Arc;

/// What a run minimizes: a number for some weights and some training rows. No gradient is needed.
///
/// Each node has its own value of this trait. All must compute the same function, and on the same
/// rows unless the run has [own rows](crate::RunBuilder::own_rows). Rounding may differ between machines.
///
/// A node calls it from [several threads](crate::NodeBuilder::threads) at once, but never on a worker
/// of the runtime. So it may block.
///
/// SPSA works best if all weights have a similar effect, and sizes around 1 or below. Weights can
/// grow to 64 times the largest initial one, and to at least ±64.
///
/// ```
/// use rumormill_node::Loss;
///
/// /// Fits a line to points.
/// struct Line(Vec<(f32, f32)>);
///
/// impl Loss for Line {
///     fn initial_weights(&self) -> Vec<f32> {
///         vec![0.0; 2]
///     }
///
///     fn rows(&self) -> usize {
///         self.0.len()
///     }
///
///     fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
///         let points = rows.iter().map(|&row| self.0[row]);
///         let squares = points.map(|(x, y)| (weights[0] * x + weights[1] - y).powi(2));
///         f64::from(squares.sum::<f32>()) / rows.len() as f64
///     }
/// }
///
/// let line = Line(vec![(0.0, 1.0), (1.0, 3.0)]);
/// assert_eq!(line.loss(&[2.0, 1.0], &[0, 1]), 0.0);
/// ```
pub trait Loss: Send + Sync + 'static {
    /// The weights with which a new run begins. They may be random: all members get those of the
    /// run's creator, and only their number must be the same.
    fn initial_weights(&self) -> Vec<f32>;

    /// The number of training rows, from 1 to `u32::MAX`.
    ///
    /// A row is whatever a minibatch is drawn from: an example, or the seed of a game. A function
    /// without data or randomness has one.
    fn rows(&self) -> usize;

    /// The mean loss of `weights` over `rows`. These are 1 to 64, usually 16, and a row may occur twice.
    ///
    /// The same arguments must give the same value, so seed all random numbers with the rows. A
    /// probe whose loss is not finite is ignored. A panic ends the node with
    /// [`Error::Panicked`](crate::Error::Panicked).
    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64;
}

/// Lets a run and several nodes share one loss.
impl<L: Loss + ?Sized> Loss for Arc<L> {
    fn initial_weights(&self) -> Vec<f32> {
        (**self).initial_weights()
    }

    fn rows(&self) -> usize {
        (**self).rows()
    }

    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
        (**self).loss(weights, rows)
    }
}
