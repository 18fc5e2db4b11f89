//! A user's rules in Python, and the files that an attack or a rule consists of.

mod imports;
mod rule;

pub(super) use imports::sources;
pub(super) use rule::PythonRule;
