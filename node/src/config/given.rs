//! Settings that stand in a file, and that flags replace.

use std::ops::{Deref, DerefMut};

use clap::{ArgMatches, Args, Command, Error, FromArgMatches};

/// Settings as the command line has them. They know which flags the user gave, so they can replace those of a file.
#[derive(Clone, Debug, Default)]
pub struct Given<T> {
    settings: T,
    flags: ArgMatches,
}

impl<T: Args> Given<T> {
    /// Whether the user gave this one.
    pub fn has(&self, setting: &str) -> bool {
        self.flags.contains_id(setting)
    }

    /// All values of a flag that may be given several times.
    pub fn all(&self, setting: &str) -> Vec<String> {
        self.flags.try_get_many(setting).ok().flatten().into_iter().flatten().cloned().collect()
    }

    /// Replaces those settings that the user gave.
    pub fn put_into(&self, settings: &mut T) {
        settings.update_from_arg_matches(&self.flags).expect("these flags were read before");
    }
}

impl<T> Deref for Given<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.settings
    }
}

impl<T> DerefMut for Given<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.settings
    }
}

impl<T: PartialEq> PartialEq for Given<T> {
    fn eq(&self, other: &Given<T>) -> bool {
        self.settings == other.settings
    }
}

impl<T: Args + Default> Args for Given<T> {
    fn augment_args(command: Command) -> Command {
        // No flag has a default value there, so a value is always one that the user gave.
        T::augment_args_for_update(command)
    }
    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}

impl<T: Args + Default> FromArgMatches for Given<T> {
    fn from_arg_matches(flags: &ArgMatches) -> Result<Given<T>, Error> {
        let mut settings = T::default();
        settings.update_from_arg_matches(flags)?;
        Ok(Given { settings, flags: flags.clone() })
    }
    fn update_from_arg_matches(&mut self, flags: &ArgMatches) -> Result<(), Error> {
        *self = Given::from_arg_matches(flags)?;
        Ok(())
    }
}
