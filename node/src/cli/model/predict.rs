//! `rumormill predict`: what a trained model says about other rows.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rumormill::data::cells::{Columns, canonical};
use rumormill::data::file::{DataFile, Found, Look};
use rumormill::data::kind::DecimalMark;
use rumormill::data::source::{Content, DIGITS, DataFormat, DataSource, is_idx_folder};
use rumormill::data::{Features, ModelInput, Purpose, Values, excerpt, listed, printable, tabular};
use tempfile::TempDir;

use crate::cli::common::directory::home;
use crate::cli::common::which_run::existing_directory;
use crate::cli::model::export::export_folder;
use crate::cli::model::models::{description, named};
use crate::cli::model::replay::{self, ModelSource};
use crate::config::inputs::YesOrNo;
use crate::config::language::look;
use crate::daemon::report::classes::ClassReport;
use crate::storage::exported::{Exported, Prediction};
use crate::storage::file::write_atomically;
use crate::storage::log::LOG_NAME;
use crate::storage::models;

#[cfg(feature = "language")]
mod texts;

/// Predict classes, numbers or texts with a trained model. The result is a line per row, as CSV.
///
/// A language model that was trained as a classifier gives classes. Any other one answers or continues each text.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PredictArgs {
    /// The model: a folder of --export, its file, a name that `rumormill models` lists, a data directory, or the folder of a language model
    /// (default: the model of the last run that has not failed)
    #[arg(long, value_name = "PATH")]
    model: Option<PathBuf>,
    /// Rows in a table or a .libsvm file, with or without labels, or - for standard input; or a folder of idx files, of which the held-out rows are used.
    /// A language model reads texts from a table, or from the lines of a .txt file
    #[arg(long)]
    data: String,
    /// Sheet of a workbook, by name or by number from 1 (default: the first visible one that has a table)
    #[arg(long)]
    sheet: Option<String>,
    /// Whether the first line of the file names the columns (default: the file decides)
    #[arg(long, value_name = "YES|NO")]
    header: Option<YesOrNo>,
    /// What separates the decimals of numbers: point (1,234.5) or comma (1.234,5) (default: the file decides)
    #[arg(long, value_name = "MARK")]
    decimal: Option<DecimalMark>,
    /// Columns to leave out, by name or by number from 1, separated by commas. Needed if the file does not name them
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    ignore_columns: Vec<String>,
    /// Columns to copy into the result, such as an id, by name or by number from 1, separated by commas
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    keep: Vec<String>,
    /// The column with the texts for a language model: its name, or its number from 1
    #[arg(long, value_name = "COLUMN")]
    text_column: Option<String>,
    /// Adapters for a language model that writes texts: the folder `adapter` of an export, or a LoRA folder of PEFT
    #[arg(long, value_name = "DIR")]
    adapter: Option<PathBuf>,
    /// Maximum number of tokens that a language model writes per text
    #[arg(long, value_name = "N", default_value_t = 128)]
    max_tokens: usize,
    /// File to write, instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Runs the command.
pub(crate) fn run(args: &PredictArgs) -> Result<u8> {
    let path = match &args.model {
        Some(model) => named(model),
        None => last()?,
    };
    let of_node = path.join(LOG_NAME).is_file().then(|| exported(&path)).transpose()?;
    let path = of_node.as_ref().map_or(path, |folder| folder.path().join(EXPORT_NAME));
    if is_language_model(&path) {
        #[cfg(feature = "language")]
        return texts::run(&path, args);
        #[cfg(not(feature = "language"))]
        bail!(crate::config::language::ABSENT);
    }
    let model = Exported::read(&path).context("--model")?;
    // Standard input can be read only once.
    let input = match args.data.as_str() {
        "-" => {
            let mut bytes = Vec::new();
            std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
            Some(bytes)
        }
        _ => None,
    };
    let look = |path: &Path| match &input {
        Some(bytes) => Ok(Found::bytes(bytes.clone())),
        None => look(path),
    };
    let (predictions, mut labels) = predictions(&model, args, &look)?;
    let respelled =
        (!model.classes.is_empty()).then(|| rumormill::data::respell(&mut labels, &model.classes));
    respelled.flatten().inspect(|note| say!("{note}"));
    let kept = kept(args, predictions.len(), &look)?;
    let mut lines = Lines::default();
    let names = ["prediction", "probability"].into_iter();
    lines.push(
        args.keep
            .iter()
            .map(String::as_str)
            .chain(names.take(1 + usize::from(!model.classes.is_empty()))),
    )?;
    for (row, prediction) in predictions.iter().enumerate() {
        let cells = match prediction {
            // The model computes in f32, so more digits would be noise.
            Prediction::Number(number) => vec![(*number as f32).to_string()],
            Prediction::Class(class, probability) => {
                vec![
                    model.classes[*class].clone(),
                    probability.map(|share| format!("{share:.4}")).unwrap_or_default(),
                ]
            }
        };
        lines.push(kept.get(row).into_iter().flatten().chain(&cells).map(String::as_str))?;
    }
    lines.write(args)?;
    warn_of_unknown(&model.classes, &labels);
    if let Some(score) = score(&model, &predictions, &labels) {
        say!("{} rows, {score}", predictions.len());
        let classes = predictions.iter().map(|prediction| match prediction {
            Prediction::Class(class, _) => *class,
            Prediction::Number(_) => 0,
        });
        if let Some(report) = ClassReport::compare(&model.classes, classes, &labels) {
            crate::console::write_stderr(&report.to_text());
        }
    }
    Ok(0)
}

/// The name of the export in the folder of [`exported`].
const EXPORT_NAME: &str = "model";

/// A temporary folder with an export of a node's certified model. The node may be running.
fn exported(directory: &Path) -> Result<TempDir> {
    let source = ModelSource { data_dir: Some(directory.to_owned()), checkpoint: None };
    let (file, prepared, id, state) = replay::model(&source)?;
    let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
    export_folder(
        &folder.path().join(EXPORT_NAME),
        &file,
        &prepared.dataset,
        id.round,
        &state,
        None,
    )?;
    say!("using the model of {} after round {}", directory.display(), id.round);
    Ok(folder)
}

/// The model of the last run, or else the data directory of a node that has kept none yet. Says which one that is.
fn last() -> Result<PathBuf> {
    if let Some(name) = models::last_without_model(&home()?) {
        bail!(
            "the last run, {name:?}, left no model; name another one with --model (`rumormill models` lists them)"
        );
    }
    let kept = models::kept(&home()?);
    let last = match (kept.iter().find(|model| !model.about.has_failed), kept.first()) {
        (Some(last), _) => last.clone(),
        (None, Some(failed)) => bail!(
            "the training of {:?} has failed; train again, or name it with --model",
            failed.name()
        ),
        (None, None) => {
            let node = existing_directory(None).ok();
            return node.context("no model was trained here yet; name one with --model");
        }
    };
    if kept[0].about.has_failed {
        say!("the training of the last model, {:?}, has failed", kept[0].name());
    }
    say!("using the model {:?} ({})", last.name(), description(&last));
    Ok(last.path)
}

/// Whether the model at this path reads texts. Models for tables and images have no configuration.
fn is_language_model(path: &Path) -> bool {
    let named = path.to_string_lossy();
    path.join("config.json").is_file()
        || [".bin", ".gguf"].iter().any(|end| named.ends_with(end))
        || named.starts_with("hub:")
}

/// The columns that are copied into the result.
fn kept(args: &PredictArgs, rows: usize, look: Look<'_>) -> Result<Vec<Vec<String>>> {
    if args.keep.is_empty() {
        return Ok(Vec::new());
    }
    let file = DataFile::open(Path::new(&args.data), look).context("--keep needs a table")?;
    tabular::cells(&file, &args.columns(), &args.keep, rows).with_context(|| args.data.clone())
}

impl PredictArgs {
    /// How the file is read. An empty cell stands for the mean of the training rows, as the model knows it.
    fn columns(&self) -> Columns {
        let (sheet, text, ignored) =
            (self.sheet.clone(), self.text_column.clone(), self.ignore_columns.clone());
        Columns {
            sheet,
            text,
            ignored,
            decimal: self.decimal,
            header: self.header.map(|answer| answer == YesOrNo::Yes),
            ..Columns::default()
        }
    }
}

/// The result, as CSV.
struct Lines(csv::Writer<Vec<u8>>);

impl Default for Lines {
    fn default() -> Lines {
        Lines(csv::Writer::from_writer(Vec::new()))
    }
}

impl Lines {
    /// Adds a line. An apostrophe stands before a cell that a spreadsheet would compute, and no cell controls a terminal.
    fn push<'a>(&mut self, cells: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let harmless = |cell: &str| {
            let rest = cell.trim_start().strip_prefix(['=', '+', '-', '@']);
            let is_formula = rest.is_some_and(|rest| rest.contains(char::is_alphanumeric))
                && cell.trim().parse::<f64>().is_err();
            format!("{}{}", if is_formula { "'" } else { "" }, printable(cell))
        };
        Ok(self.0.write_record(cells.into_iter().map(harmless))?)
    }

    /// Writes it to where the user wants it.
    fn write(self, args: &PredictArgs) -> Result<()> {
        let text = String::from_utf8(self.0.into_inner()?)?;
        match &args.out {
            Some(path) => write_atomically(path, text),
            None => crate::console::print(&text),
        }
    }
}

/// Names the labels that are none of a model's classes.
fn warn_of_unknown(classes: &[String], labels: &[String]) {
    let known = BTreeSet::from_iter(classes.iter().map(|class| canonical(class)));
    let unknown = Vec::from_iter(
        labels.iter().filter(|label| !label.is_empty() && !known.contains(&canonical(label))),
    );
    if !unknown.is_empty() && !classes.is_empty() {
        let names = |labels: BTreeSet<&String>| {
            listed(labels.into_iter().map(|label| format!("{:?}", excerpt(label))))
        };
        say!(
            "warning: {} rows count as wrong, because the model does not know their labels: {}; its classes are {}",
            unknown.len(),
            names(unknown.iter().copied().collect()),
            names(classes.iter().collect())
        );
    }
}

/// The predictions, and the labels if the data have them.
fn predictions(
    model: &Exported,
    args: &PredictArgs,
    look: Look<'_>,
) -> Result<(Vec<Prediction>, Vec<String>)> {
    let (path, columns) = (Path::new(&args.data), args.columns());
    if args.data == DIGITS || is_idx_folder(path, look) {
        let (content, format) = (Content::Classes, Some(DataFormat::Idx));
        let source = DataSource { data: args.data.clone(), test: None, format, content, columns };
        let dataset = source.load(look)?;
        let Features::U8 { .. } = dataset.test.features else {
            bail!("{} has no images", args.data)
        };
        let name = |class: &u16| dataset.class_names[usize::from(*class)].clone();
        let labels = dataset.test.labels.iter().map(name).collect();
        return Ok((model.predict(&dataset.test.features)?, labels));
    }
    let content = if model.classes.is_empty() { Content::Targets } else { Content::Classes };
    let source = DataSource { data: args.data.clone(), test: None, format: None, content, columns };
    let raw = source.read(
        &DataFile::open(path, look)?,
        Some(ModelInput {
            head: &model.head,
            features: model.features,
            purpose: Purpose::Prediction,
        }),
    )?;
    raw.notes
        .iter()
        .filter(|note| note.starts_with("warning") || note.contains("sheet"))
        .for_each(|note| say!("{note}"));
    if let Values::Numbers(rows) = &raw.values
        && let missing @ 1.. = rows.iter().filter(|value| value.is_nan()).count()
    {
        say!(
            "warning: {} lacks {missing} of its numbers; the mean of the training rows stands for each",
            args.data
        );
    }
    let predict = |mut row: Vec<f64>| {
        // LIBSVM leaves out columns of zeros at the end.
        row.resize(model.features, 0.0);
        model.predict_row(&row)
    };
    let predictions: Result<_> = match &raw.values {
        Values::Numbers(rows) => rows.rows().into_iter().map(|row| predict(row.to_vec())).collect(),
        Values::Bytes(rows) => {
            let numbers =
                |row: ndarray::ArrayView1<'_, u8>| row.iter().map(|&byte| byte.into()).collect();
            rows.rows().into_iter().map(|row| predict(numbers(row))).collect()
        }
        Values::Texts(_) => bail!("{} has no numbers", args.data),
    };
    Ok((predictions?, raw.labels))
}

/// How good the predictions are, if the labels are known.
fn score(model: &Exported, predictions: &[Prediction], labels: &[String]) -> Option<String> {
    if labels.iter().all(String::is_empty) {
        return None;
    }
    let count = labels.len() as f64;
    if model.classes.is_empty() {
        let targets: Vec<f64> =
            labels.iter().map(|label| label.parse().ok()).collect::<Option<_>>()?;
        let mean = targets.iter().sum::<f64>() / count;
        let numbers = predictions.iter().filter_map(|prediction| match prediction {
            Prediction::Number(number) => Some(number),
            Prediction::Class(..) => None,
        });
        let errors: f64 = numbers.zip(&targets).map(|(found, is)| (found - is).powi(2)).sum();
        let squares: f64 = targets.iter().map(|target| (target - mean).powi(2)).sum();
        let rmse = (errors / count).sqrt();
        return Some(format!("R² {:.4}, root mean square error {rmse:.4}", 1.0 - errors / squares));
    }
    let is_right = |(prediction, label): &(&Prediction, &String)| {
        matches!(prediction, Prediction::Class(class, _)
            if canonical(&model.classes[*class]) == canonical(label))
    };
    let right = predictions.iter().zip(labels).filter(is_right).count();
    Some(format!("accuracy {:.2} %", 100.0 * right as f64 / count))
}
