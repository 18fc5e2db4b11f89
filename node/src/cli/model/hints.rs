//! The flags that say how to read a file whose columns differ from a model's training data.

use rumormill::data::cells::Hints;

/// What the user says about columns that seem to differ from the model's.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct HintFlags {
    /// Columns that are right as they are, although their unit, their values or their words differ
    /// from the training rows; by name or by number from 1, separated by commas
    #[arg(long, value_name = "COLUMNS", requires = "data")]
    trust_columns: Option<String>,
    /// Cells that stand for a missing value, in addition to those of the training rows, separated
    /// by commas: VALUE in all columns, or COLUMN=VALUE
    #[arg(long, value_name = "VALUES", allow_hyphen_values = true, requires = "data")]
    missing_values: Option<String>,
}

impl HintFlags {
    pub(super) fn hints(&self) -> Hints {
        Hints::new(self.trust_columns.as_deref(), self.missing_values.as_deref())
    }
}
