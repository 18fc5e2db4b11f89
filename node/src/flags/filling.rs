//! How flags fill in the plain structs below the commands, which know nothing of clap.

use std::collections::BTreeMap;

use clap::{ArgMatches, Args, Command, Error, FromArgMatches};

use crate::config::settings::{Given, Settings};

/// Defines a struct of flags for some fields of a plain struct, so that a command can flatten that
/// one into its own flags. The other fields keep their defaults.
macro_rules! flags {
    (struct $flags:ident for $plain:ident { $($(#[$($attribute:tt)*])* $field:ident: $type:ty,)* }) => {
        #[derive(clap::Args)]
        #[group(skip)]
        struct $flags { $($(#[$($attribute)*])* $field: $type,)* }

        impl clap::Args for $plain {
            fn augment_args(command: clap::Command) -> clap::Command {
                $flags::augment_args(command)
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                $flags::augment_args_for_update(command)
            }
        }

        impl clap::FromArgMatches for $plain {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<$plain, clap::Error> {
                let mut plain = $plain::default();
                plain.update_from_arg_matches(matches).map(|()| plain)
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
                let mut flags = $flags { $($field: Clone::clone(&self.$field),)* };
                flags.update_from_arg_matches(matches)?;
                $(self.$field = flags.$field;)*
                Ok(())
            }
        }
    };
}
pub(super) use flags;

impl<T: Args + Settings> Args for Given<T> {
    fn augment_args(command: Command) -> Command {
        // No flag has a default value there, so a value is always one that the user gave.
        T::augment_args_for_update(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}

impl<T: Args + Settings> FromArgMatches for Given<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Given<T>, Error> {
        let mut words = BTreeMap::new();
        for id in matches.ids().filter(|id| T::FIELDS.iter().any(|field| field.name == id.as_str()))
        {
            let given = matches.get_raw(id.as_str()).into_iter().flatten();
            let given = given.map(|word| word.to_string_lossy().into_owned());
            words.insert(id.to_string(), given.collect());
        }
        Ok(Given { settings: T::from_arg_matches(matches)?, words })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Given::from_arg_matches(matches)?;
        Ok(())
    }
}
