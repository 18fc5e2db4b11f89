//! The names by which users choose a family, a format or a rate scheme.

/// The error for a text that is none of an enum's names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NameError(String);

/// Finds the variant with a name. `kind` says what was to be named.
pub(crate) fn find<T: Copy + ToString>(all: &[T], kind: &str, name: &str) -> Result<T, NameError> {
    all.iter().copied().find(|variant| variant.to_string() == name).ok_or_else(|| {
        let mut names: Vec<String> = all.iter().map(T::to_string).collect();
        let (last, others) = (names.pop().unwrap_or_default(), names.join(", "));
        NameError(format!("no {kind} is called {name:?}; expected {others} or {last}"))
    })
}

/// Gives an enum `ALL` and `FromStr`. It must derive strum's `Display` and `VariantArray`.
macro_rules! named {
    ($type:ty, $kind:literal) => {
        impl $type {
            /// All variants, in the order of their declaration.
            pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;
        }

        impl std::str::FromStr for $type {
            type Err = crate::name::NameError;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                crate::name::find(Self::ALL, $kind, name)
            }
        }
    };
}
pub(crate) use named;
