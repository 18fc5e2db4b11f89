//! Names of enums, as the command line, files and messages use them. They are the names that serde derives.

use serde::Deserialize;
use serde::de::IntoDeserializer;
use thiserror::Error;

/// The error for a text that is none of an enum's names.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("unknown {what} '{name}' (known: {known})", known = .known.join(", "))]
pub struct UnknownName {
    /// What was to be named.
    pub what: &'static str,
    /// The beginning of the text.
    pub name: String,
    /// All names.
    pub known: &'static [&'static str],
}

/// What serde found out about a name.
#[derive(Debug, Error)]
#[error("the name is unknown")]
pub struct Unknown(&'static [&'static str]);

impl serde::de::Error for Unknown {
    fn custom<T: std::fmt::Display>(_: T) -> Unknown {
        Unknown(&[])
    }

    fn unknown_variant(_: &str, known: &'static [&'static str]) -> Unknown {
        Unknown(known)
    }
}

/// Finds the variant with a name.
///
/// # Errors
/// If there is none.
pub fn find<'a, T: Deserialize<'a>>(what: &'static str, name: &'a str) -> Result<T, UnknownName> {
    T::deserialize(name.into_deserializer()).map_err(|Unknown(known)| UnknownName {
        what,
        name: name.chars().take(64).collect(),
        known,
    })
}

/// All names of an enum without data, in the order of its variants.
pub fn known<'a, T: Deserialize<'a>>() -> &'static [&'static str] {
    let found: Result<T, Unknown> = T::deserialize("".into_deserializer());
    found.err().map_or(&[], |Unknown(known)| known)
}

/// Gives an enum without data `all`, `name`, `Display` and `FromStr`. It must derive `Copy` and `Deserialize`.
#[macro_export]
macro_rules! named {
    ($type:ty, $what:literal) => {
        #[allow(dead_code, unreachable_pub, reason = "the type may be private")]
        impl $type {
            /// All variants, in the order of their declaration.
            pub fn all() -> impl Iterator<Item = $type> {
                let known = $crate::names::known::<$type>().iter();
                known.map(|name| name.parse().expect("a known name"))
            }

            /// The name on the command line and in files.
            pub fn name(self) -> &'static str {
                $crate::names::known::<$type>()[self as usize]
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }

        impl std::str::FromStr for $type {
            type Err = $crate::names::UnknownName;

            fn from_str(name: &str) -> Result<$type, $crate::names::UnknownName> {
                $crate::names::find($what, name)
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Fruit {
        Apple,
        BloodOrange,
    }

    crate::named!(Fruit, "fruit");

    #[test]
    fn names_are_read_and_written() {
        assert_eq!(Fruit::all().collect::<Vec<_>>(), [Fruit::Apple, Fruit::BloodOrange]);
        assert_eq!("blood-orange".parse(), Ok(Fruit::BloodOrange));
        assert_eq!(format!("{:>13}", Fruit::BloodOrange), " blood-orange");
        for wrong in ["pear", "", "Apple", "0"] {
            let error = wrong.parse::<Fruit>().unwrap_err().to_string();
            assert_eq!(error, format!("unknown fruit '{wrong}' (known: apple, blood-orange)"));
        }
    }
}
