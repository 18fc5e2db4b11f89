//! Linear probing: a new linear head on the last hidden state of a frozen model.
//!
//! The model runs once per row, and its result is kept. The head is a softmax model of these
//! features, so thousands of probes of SPSA cost less than one forward pass. It predicts
//! [`classes`], or it changes the logits of the most frequent next [`tokens`].
//!
//! Hidden states have a large mean and very unequal scales, so they are standardized. The creator
//! of a run measures their means and deviations, and they travel in its [`LanguageSpec`].

mod classes;
mod frozen;
mod goal;
mod probe;
mod standardized;
mod tokens;

pub use probe::LinearProbe;
pub use standardized::StandardizedHead;
