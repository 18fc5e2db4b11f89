//! The flags that several commands share. They only fill in a run's description and a node's settings.

mod filling;
mod node;
mod run;
