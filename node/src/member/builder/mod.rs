//! Starts a node, for the commands and for the library: `load` comes first, and `open` second.

mod folder;
mod graph_name;
mod load;
mod open;

pub(crate) use folder::{keep_fixed, repair_log};
pub(crate) use graph_name::identity_as;
pub use load::NodeBuilder;
pub(crate) use load::{Creation, Embedding};
pub(crate) use open::OpenNode;
