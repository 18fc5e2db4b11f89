//! The flags of `predict`.

use std::path::PathBuf;

use rumormill::data::cells::Columns;
use rumormill::data::kind::DecimalMark;

use crate::cli::model::hints::HintFlags;
use crate::config::inputs::YesOrNo;
use crate::output::{Kind, Output, files_of_node};

/// Predict classes, numbers or texts with a trained model. The result is a line per row, as CSV.
///
/// A language model that was trained as a classifier gives classes. Any other one answers or continues each text.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PredictArgs {
    /// The model: a folder of --export, its file, a name that `rumormill models` lists, a data directory, or the folder of a language model
    /// (default: the last run that was started in this folder)
    #[arg(long, value_name = "PATH")]
    pub(super) model: Option<PathBuf>,
    /// Rows in a table or a .libsvm file, with or without labels, or - for standard input; or a folder of idx files, of which the held-out rows are used.
    /// A language model reads texts from a table, or from the lines of a .txt file
    #[arg(long)]
    pub(super) data: String,
    /// Sheet of a workbook, by name or by number from 1 (default: the first visible one that has a table)
    #[arg(long)]
    pub(super) sheet: Option<String>,
    /// Whether the first line of the file names the columns (default: the file decides)
    #[arg(long, value_name = "YES|NO")]
    pub(super) header: Option<YesOrNo>,
    /// What separates the decimals of numbers: point (1,234.5) or comma (1.234,5) (default: the file decides)
    #[arg(long, value_name = "MARK")]
    pub(super) decimal: Option<DecimalMark>,
    /// Columns to leave out, by name or by number from 1, separated by commas. Needed if the file does not name them
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub(super) ignore_columns: Vec<String>,
    #[command(flatten)]
    pub(super) hints: HintFlags,
    /// Columns to copy into the result, such as an id, by name or by number from 1, separated by commas
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub(super) keep: Vec<String>,
    /// The column with the texts for a language model: its name, or its number from 1 (default: those of its training)
    #[arg(long, value_name = "COLUMN")]
    pub(super) text_column: Option<String>,
    /// Adapters for a language model that writes texts: the folder `adapter` of an export, or a LoRA folder of PEFT
    #[arg(long, value_name = "DIR")]
    pub(super) adapter: Option<PathBuf>,
    /// Maximum number of tokens that a language model writes per text
    #[arg(long, value_name = "N", default_value_t = 128)]
    pub(super) max_tokens: usize,
    /// File to write, instead of stdout
    #[arg(long, value_name = "FILE")]
    pub(super) out: Option<PathBuf>,
    /// Let --out replace a file that does not hold earlier predictions. An input is never replaced
    #[arg(long, requires = "out")]
    pub(super) force: bool,
}

impl PredictArgs {
    /// The file of `--out`.
    pub(super) fn output(&self) -> Option<Output> {
        let output = Output::new(self.out.as_ref()?, Kind::Predictions).forced(self.force);
        let model = self.model.iter().flat_map(|model| files_of_node(model));
        Some(output.reading([&self.data]).reading(model).reading(&self.adapter))
    }

    /// How the file is read. An empty cell stands for the mean of the training rows, as the model knows it.
    pub(super) fn columns(&self) -> Columns {
        let (sheet, text, ignored) =
            (self.sheet.clone(), self.text_column.clone(), self.ignore_columns.clone());
        Columns {
            sheet,
            text,
            ignored,
            decimal: self.decimal,
            hints: self.hints.hints(),
            header: self.header.map(|answer| answer == YesOrNo::Yes),
            ..Columns::default()
        }
    }
}
