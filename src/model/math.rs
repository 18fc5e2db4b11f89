//! Exponentials and logarithms. Their last bits differ between systems, and an auditor repeats what a member has computed.

/// Where these functions come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Math {
    /// The system's library, as in runs of protocol 20 and older.
    System,
    /// The crate `libm`, which gives the same bits everywhere.
    Portable,
}

macro_rules! functions {
    ($($name:ident: $number:ident::$system:ident or $portable:ident),*) => {
        impl Math {
            $(pub(crate) fn $name(self, x: $number) -> $number {
                match self {
                    Math::System => x.$system(),
                    Math::Portable => libm::$portable(x),
                }
            })*
        }
    };
}

functions!(
    exp: f32::exp or expf,
    ln: f32::ln or logf,
    ln_1p: f32::ln_1p or log1pf,
    exp_f64: f64::exp or exp,
    ln_1p_f64: f64::ln_1p or log1p
);
