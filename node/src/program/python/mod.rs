//! A user's Python function of a matrix, in a process of its own: an attack, or a study's rule.

mod attack;
mod function;

pub(crate) use attack::PythonAttack;
pub(crate) use function::{Function, Interpreter, Role, Space};
