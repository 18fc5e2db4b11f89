//! What a height has decided, and the model that follows from that alone.
//!
//! A log keeps each height's [`Decision`] beside its records: the members' weights, the learning
//! rates, and what was taken back. [`replay`] applies these. It asks no defense, no rule for the
//! learning rate and no search, so a later release may change all of them.
//!
//! **These bytes and their meaning never change.** A new way to apply records is a new variant.

pub(super) mod coefficients;
pub(super) mod decision;
mod reader;
pub(super) mod timeline;

pub use decision::Decision;
pub use reader::{Unreadable, replay};
