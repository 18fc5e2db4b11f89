//! A user's attacks and rules. Each is a Python function, for which each run starts a process.

mod attack;
mod function;
mod imports;
mod rule;

pub(super) use attack::PythonAttack;
pub(super) use function::{Function, Role};
pub(super) use imports::sources;
pub(super) use rule::PythonRule;
