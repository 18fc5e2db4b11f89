//! `rumormill predict`: what a trained model says about other rows.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rumormill::data::cells::canonical;
use rumormill::data::file::{DataFile, Found, Look};
use rumormill::data::labels::align;
use rumormill::data::source::{Content, DIGITS, DataFormat, DataSource, is_idx_folder};
use rumormill::data::{Features, ModelInput, Purpose, Values};
use tempfile::TempDir;

use crate::cli::model::models::announce_kept;
use crate::cli::model::source::{self, ModelSource};
use crate::cli::which_run::LastRun;
use crate::config::look::look;
use crate::daemon::report::classes::ClassReport;
use crate::launch::earlier_model::named;
use crate::launch::export::{export_folder, provenance};
use crate::storage::exported::{Exported, Prediction};
use crate::storage::log::LOG_NAME;
use crate::storage::models::{ADAPTER, MODEL};

mod args;
mod lines;
#[cfg(feature = "language")]
mod texts;

pub(crate) use args::PredictArgs;
use lines::{Lines, warn_of_unknown};

/// Runs the command.
pub(crate) fn run(args: &PredictArgs) -> Result<u8> {
    let path = match &args.model {
        Some(model) => named(model),
        None => last()?,
    };
    let is_named = args.model.is_some();
    let args = &PredictArgs { model: Some(path.clone()), ..args.clone() };
    args.output().map(|output| output.check()).transpose()?;
    if path.join(ADAPTER).is_dir() && !path.join(MODEL).exists() {
        bail!(
            "{} has only adapters; name their GGUF file with --model, and add --adapter {}",
            path.display(),
            path.join(ADAPTER).display()
        );
    }
    let of_node = path.join(LOG_NAME).is_file().then(|| exported(&path, is_named)).transpose()?;
    let path = of_node.as_ref().map_or(path, |folder| folder.path().join(EXPORT_NAME));
    if is_language_model(&path) {
        #[cfg(feature = "language")]
        return texts::run(&path, args);
        #[cfg(not(feature = "language"))]
        bail!(crate::config::hub::ABSENT);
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
    if !model.classes.is_empty()
        && let Some(note) = align(&mut labels, &model.classes)
    {
        say!("{note}");
    }
    let names = &["prediction", "probability"][..1 + usize::from(!model.classes.is_empty())];
    // A pipe can be read only once.
    let is_whole = input.is_some() || Path::new(&args.data).is_file() || !args.keep.is_empty();
    let file = is_whole.then(|| DataFile::open(Path::new(&args.data), &look).ok()).flatten();
    let table = file.as_ref().map(|file| (file, Content::Classes));
    let mut lines = Lines::new(args, names, table, predictions.len())?;
    for prediction in &predictions {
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
        lines.push(&cells)?;
    }
    lines.write(args)?;
    warn_of_unknown(&model.classes, &labels);
    // Rows without a label are neither right nor wrong.
    let (predictions, labels): (Vec<Prediction>, Vec<String>) =
        predictions.into_iter().zip(labels).filter(|(_, label)| !label.is_empty()).unzip();
    if let Some(score) = score(&model, &predictions, &labels) {
        say!("{} rows, {score}", predictions.len());
        let classes = predictions.iter().map(|prediction| match prediction {
            Prediction::Class(class, _) => *class,
            Prediction::Number(_) => 0,
        });
        if let Some(report) = ClassReport::compare(&model.classes, classes, &labels) {
            crate::console::tell(&report.to_text());
        }
    }
    Ok(0)
}

/// The name of the export in the folder of [`exported`].
const EXPORT_NAME: &str = "model";

/// A temporary folder with an export of a node's certified model. The node may be running.
fn exported(directory: &Path, is_named: bool) -> Result<TempDir> {
    let source = ModelSource { data_dir: Some(directory.to_owned()), checkpoint: None };
    let source::NodeModel { file, prepared, id, state, past } = source::model(&source)?;
    if !is_named {
        source::check_trained(&file, &id)?;
    }
    let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
    let origin = provenance(&file, id.round, past, None);
    export_folder(&folder.path().join(EXPORT_NAME), &file, &prepared.dataset, &state, origin)?;
    say!("using the model of {} after round {}", directory.display(), id.round);
    Ok(folder)
}

/// The kept model of this folder's last run, or else the data directory of its node.
fn last() -> Result<PathBuf> {
    match LastRun::here()?.unless_failed()? {
        LastRun::Kept(kept) | LastRun::Node(_, Some(kept)) => {
            announce_kept(&kept);
            Ok(kept.path)
        }
        LastRun::Node(directory, None) => Ok(directory),
    }
}

/// Whether the model at this path reads texts. Models for tables and images have no configuration.
fn is_language_model(path: &Path) -> bool {
    let named = path.to_string_lossy();
    path.join("config.json").is_file()
        || [".bin", ".gguf"].iter().any(|end| named.ends_with(end))
        || named.starts_with("hub:")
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
            classes: &model.classes,
            scales: &model.scales(),
        }),
    )?;
    raw.notes
        .iter()
        .filter(|note| {
            note.starts_with("warning") || note.contains("sheet") || note.contains("missing values")
        })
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
    if labels.is_empty() {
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
