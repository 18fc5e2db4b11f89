//! `rumormill look`: how a data file is read, without training.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use rumormill::data::cells::canonical;
use rumormill::data::file::{DataFile, FileFormat};
use rumormill::data::kind::Kind;
use rumormill::data::source::{Content, DataSource, is_idx_folder};
use rumormill::data::{Raw, Values, are_hardly_classes, text};
use rumormill::model::objective::language::LanguageTask;

use crate::config::inputs::Inputs;
use crate::config::look::look;
use crate::config::settings::Given;
use crate::description::TaskName;
use crate::prepare::own_rows::{SummaryFile, tell_withheld};

/// Show how a data file is read: its columns, what they hold, and the labels. The flags are those of training
#[derive(Clone, Debug, clap::Args)]
// After `--` comes the file here.
#[command(mut_arg("script", |script| script.last(false).long("script").hide(true)))]
pub(crate) struct LookArgs {
    /// The file
    file: String,
    /// What the rows are for: regression, classify, causal or chat (default: what the file holds)
    #[arg(long)]
    task: Option<TaskName>,
    /// Print all that a founder's rows tell the creator of a run with --shards own, as JSON for `rumormill init --summary`
    #[arg(long)]
    summary: bool,
    #[command(flatten)]
    inputs: Given<Inputs>,
}

/// Maximum number of columns, labels and words that are shown.
const SHOWN: usize = 20;

/// Runs the command.
pub(crate) fn run(args: &LookArgs) -> Result<u8> {
    let inputs = Inputs { data: args.file.clone(), ..Inputs::clone(&args.inputs) };
    let mut source = inputs.source(&"softmax".parse()?);
    source.columns.is_summarized = args.summary;
    if args.summary && is_idx_folder(Path::new(&args.file), &look) {
        return summarize(&source);
    }
    let mut file = DataFile::open(Path::new(&args.file), &look)?;
    file.split_off_held_out();
    let ignores = !inputs.ignore_columns.is_empty();
    let content = match args.task {
        Some(TaskName::Regression) => Content::Targets,
        Some(TaskName::Language(LanguageTask::Classify)) => Content::Texts,
        _ if inputs.label_column.is_none() && !ignores && text::has_conversations(&file) => {
            Content::Conversations { needs_answer: false }
        }
        Some(TaskName::Language(_)) => Content::Texts,
        _ if inputs.text_column.is_some()
            || inputs.weights.is_some()
            || file.format == Some(FileFormat::Plain) =>
        {
            Content::Texts
        }
        _ if !ignores && text::has_texts(&file) => Content::Texts,
        _ => Content::Classes,
    };
    let read = |content| {
        DataSource { content, ..source.clone() }.read(&file, None).map(|raw| (raw, content))
    };
    // A table of texts has no numbers to show.
    let (raw, content) = match read(content) {
        Ok((raw, Content::Classes)) if has_texts_as_labels(&raw) => {
            read(Content::Texts).unwrap_or((raw, content))
        }
        Err(error) if content == Content::Classes => {
            read(Content::Texts).ok().filter(|(raw, _)| has_words(raw)).ok_or(error)?
        }
        read => read?,
    };
    if args.summary {
        return summarize(&DataSource { content, ..source });
    }
    let named = [
        args.inputs.label_column.iter().collect(),
        args.inputs.ignore_columns.iter().collect::<Vec<_>>(),
    ];
    let apart = named.concat().iter().filter_map(|name| name.parse().ok()).collect();
    crate::terminal::print(&described(&raw, &apart, content))?;
    Ok(0)
}

fn summarize(source: &DataSource) -> Result<u8> {
    let (outline, summary) = source.outline(&look)?;
    tell_withheld(&summary);
    crate::terminal::print(
        &(serde_json::to_string_pretty(&SummaryFile { outline, summary })? + "\n"),
    )?;
    Ok(0)
}

/// Whether most rows have a text that is no number.
fn has_words(raw: &Raw) -> bool {
    let Values::Texts(texts) = &raw.values else { return false };
    2 * texts.iter().filter(|text| text.contains(char::is_alphabetic)).count() > texts.len()
}

/// Whether nearly every row has a label of its own that is no number.
fn has_texts_as_labels(raw: &Raw) -> bool {
    let different: BTreeSet<&String> = raw.labels.iter().collect();
    2 * different.len() > raw.labels.len()
        && different.iter().all(|label| label.parse::<f64>().is_err())
}

/// The columns of a table, a line each. `apart` are the numbers of columns without features.
fn described(raw: &Raw, apart: &BTreeSet<usize>, content: Content) -> String {
    let mut numbers = (1..).filter(|number| !apart.contains(number));
    let mut text = format!(
        "{} {}\n",
        raw.values.rows(),
        if matches!(content, Content::Conversations { .. }) {
            "rows of conversations"
        } else {
            "rows"
        }
    );
    raw.notes.iter().for_each(|note| text += &format!("{note}\n"));
    if let Values::Numbers(values) = &raw.values {
        let mut first = 0;
        let count = if raw.head.kinds.is_empty() { values.ncols() } else { raw.head.kinds.len() };
        for column in 0..count.min(SHOWN) {
            let kind = raw.head.kinds.get(column).unwrap_or(&Kind::Number);
            let name = raw.head.names.get(column).filter(|name| !name.is_empty()).cloned();
            let number = numbers.next().unwrap_or_default();
            let name = name.unwrap_or_else(|| format!("column {number}"));
            let range = || {
                let known = values.column(first).into_iter().filter(|value| !value.is_nan());
                let range = known
                    .fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), &value| {
                        (low.min(value), high.max(value))
                    });
                format!("from {} to {}", range.0, range.1)
            };
            let holds = match kind {
                Kind::Number if values.column(first).iter().all(|value| value.is_nan()) => {
                    "no values".into()
                }
                Kind::Number | Kind::Empty => format!("numbers {}", range()),
                Kind::Date => format!("dates, as days since 1970 {}", range()),
                Kind::Answer => "yes and no".into(),
                Kind::Words(words) => {
                    format!("words: {}", some(words.iter().map(|word| format!("{word:?}"))))
                }
                Kind::Text => "texts or identifiers, which are left out".into(),
            };
            text += &format!("{name:<20}  {holds}\n");
            first += kind.features();
        }
        if count > SHOWN {
            text += &format!("and {} more columns\n", count - SHOWN);
        }
    }
    let labels = classes(&raw.labels);
    let name = raw.head.label.as_deref().unwrap_or("labels");
    match labels.len() {
        1 if labels.contains_key("") => text += "no labels\n",
        _ if content == Content::Targets => {
            let numbers = raw.labels.iter().filter_map(|label| label.parse().ok());
            let (low, high) = numbers
                .fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value: f64| {
                    (low.min(value), high.max(value))
                });
            text += &format!("{name:<20}  the numbers to predict, from {low} to {high}\n");
        }
        _ => {
            let shown = labels.iter().map(|(label, rows)| format!("{label} ({rows})"));
            text += &format!("{name:<20}  the labels: {}\n", some(shown));
            if are_hardly_classes(labels.len(), raw.labels.len()) {
                text += "most classes have only one or two rows; name another column with \
                         --label-column, or predict numbers with --task regression\n";
            }
        }
    }
    text
}

/// The number of rows of each class. Of several spellings of a class, such as `1` and `1.0`, one stands for all.
fn classes(labels: &[String]) -> BTreeMap<&str, usize> {
    let mut spellings = BTreeMap::<&str, usize>::new();
    labels.iter().for_each(|label| *spellings.entry(label).or_default() += 1);
    let mut classes = BTreeMap::new();
    for (label, rows) in spellings {
        classes.entry(canonical(label)).or_insert((label, 0)).1 += rows;
    }
    classes.into_values().collect()
}

/// The first of these texts, and how many more there are.
fn some(texts: impl ExactSizeIterator<Item = String>) -> String {
    let more = texts.len().saturating_sub(SHOWN);
    let mut shown: Vec<String> = texts.take(SHOWN).collect();
    shown.extend((more > 0).then(|| format!("{more} more")));
    shown.join(", ")
}
