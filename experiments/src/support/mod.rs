//! Files and statistics, for all experiments.

pub mod data;
pub(crate) mod program;
pub(crate) mod results;
pub(crate) mod statistics;

/// The arguments of a command, from its flags as a user types them.
#[cfg(test)]
pub(crate) fn arguments<T: clap::Args>(flags: &str) -> T {
    let command = T::augment_args(clap::Command::new("test").no_binary_name(true));
    T::from_arg_matches(&command.get_matches_from(flags.split_whitespace())).unwrap()
}
