//! Settings that stand in `run.toml`, and that flags replace.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// A field of some [`Settings`].
pub struct Field {
    pub(crate) name: &'static str,
    /// The lines of its doc comment.
    pub(super) lines: &'static [&'static str],
    /// Whether a file can have it.
    pub(super) is_key: bool,
}

impl Field {
    /// Its doc comment as one line.
    pub(super) fn help(&self) -> String {
        let lines = self.lines.iter().map(|line| line.trim()).filter(|line| !line.is_empty());
        Vec::from_iter(lines).join(" ")
    }
}

/// A struct whose fields are known by name. `settings!` implements this.
pub trait Settings {
    /// All fields.
    const FIELDS: &[Field];

    /// Takes the field with this name from `other`, if there is one.
    fn take(&mut self, other: &Self, name: &str);

    /// The doc comment of a field. It is the help of its flag, and the comment above its key.
    fn help(name: &str) -> String {
        Self::FIELDS.iter().find(|field| field.name == name).map(Field::help).unwrap_or_default()
    }
}

/// Defines a struct, and implements [`Settings`] for it.
macro_rules! settings {
    (
        $(#[$outer:meta])*
        pub struct $name:ident { $($(#[$($attribute:tt)*])* pub $field:ident: $type:ty,)* }
    ) => {
        $(#[$outer])*
        pub struct $name { $($(#[$($attribute)*])* pub $field: $type,)* }

        impl $crate::config::settings::Settings for $name {
            const FIELDS: &[$crate::config::settings::Field] = &[$($crate::config::settings::Field {
                name: stringify!($field),
                lines: &[$(settings!(@line $($attribute)*)),*],
                is_key: $(settings!(@allows_key $($attribute)*))&&*,
            }),*];

            fn take(&mut self, other: &$name, name: &str) {
                match name {
                    $(stringify!($field) => self.$field.clone_from(&other.$field),)*
                    _ => {}
                }
            }
        }
    };
    (@line doc = $line:literal) => { $line };
    (@line $($other:tt)*) => { "" };
    (@allows_key serde(skip)) => { false };
    (@allows_key $($other:tt)*) => { true };
}
pub(super) use settings;

/// Settings of which the user has named some. Those replace the settings of a file.
#[derive(Clone, Debug, Default)]
pub struct Given<T> {
    /// The named settings, and the defaults of all others.
    pub settings: T,
    /// The user's words for each named one.
    pub words: BTreeMap<String, Vec<String>>,
}

impl<T: Settings> Given<T> {
    /// Whether the user named this one.
    pub fn has(&self, setting: &str) -> bool {
        self.words.contains_key(setting)
    }

    /// All values of a setting that may be named several times.
    pub fn all(&self, setting: &str) -> Vec<String> {
        self.words.get(setting).cloned().unwrap_or_default()
    }

    /// Replaces those settings that the user named.
    pub fn put_into(&self, settings: &mut T) {
        for name in self.words.keys() {
            settings.take(&self.settings, name);
        }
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
