//! `rumormill look`: how a data file is read, without training.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use rumormill::data::kind::Kind;
use rumormill::data::source::{Content, DataSource, holds_conversations};
use rumormill::data::text::{TextFormat, format_of};
use rumormill::data::{Raw, Values};

use crate::config::given::Given;
use crate::config::inputs::Inputs;
use crate::config::language::look;

/// Show how a data file is read: its columns, what they hold, and the labels. The flags are those of training
#[derive(Clone, Debug, clap::Args)]
// After `--` comes the file here.
#[command(mut_arg("script", |script| script.last(false).long("script").hide(true)))]
pub(crate) struct LookArgs {
    /// The file
    file: String,
    #[command(flatten)]
    inputs: Given<Inputs>,
}

/// Maximum number of columns, labels and words that are shown.
const SHOWN: usize = 20;

/// Runs the command.
pub(crate) fn run(args: &LookArgs) -> Result<u8> {
    let path = Path::new(&args.file);
    let is_table = matches!(format_of(path), Err(_) | Ok(TextFormat::Csv | TextFormat::Tsv));
    let content = match () {
        () if holds_conversations(path, &look) => Content::Conversations { needs_answer: false },
        () if !is_table || args.inputs.text_column.is_some() || args.inputs.weights.is_some() => {
            Content::Texts
        }
        () => Content::Classes,
    };
    let inputs = Inputs { data: args.file.clone(), ..Inputs::clone(&args.inputs) };
    let source = inputs.source(&"softmax".parse()?);
    let load = |content| DataSource { content, ..source.clone() }.load_file(&look);
    // A table of texts has no numbers to show.
    let raw = match load(content) {
        Ok(raw) if content != Content::Classes || !has_texts_as_labels(&raw) => raw,
        Ok(raw) => load(Content::Texts).unwrap_or(raw),
        Err(error) => load(Content::Texts).map_err(|_| error)?,
    };
    let named = [
        args.inputs.label_column.iter().collect(),
        args.inputs.ignore_columns.iter().collect::<Vec<_>>(),
    ];
    let apart = named.concat().iter().filter_map(|name| name.parse().ok()).collect();
    crate::console::print(&described(&raw, &apart))?;
    Ok(0)
}

/// Whether nearly every row has a label of its own that is no number.
fn has_texts_as_labels(raw: &Raw) -> bool {
    let different: BTreeSet<&String> = raw.labels.iter().collect();
    2 * different.len() > raw.labels.len()
        && different.iter().all(|label| label.parse::<f64>().is_err())
}

/// The columns of a table, a line each. `apart` are the numbers of columns without features.
fn described(raw: &Raw, apart: &BTreeSet<usize>) -> String {
    let mut numbers = (1..).filter(|number| !apart.contains(number));
    let mut text = format!("{} rows\n", raw.values.rows());
    raw.notes.iter().for_each(|note| text += &format!("{note}\n"));
    if let Values::Numbers(values) = &raw.values {
        let mut first = 0;
        let count = if raw.head.kinds.is_empty() { values.ncols() } else { raw.head.kinds.len() };
        for column in 0..count.min(SHOWN) {
            let kind = raw.head.kinds.get(column).unwrap_or(&Kind::Number);
            let name = raw.head.names.get(column).cloned();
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
                Kind::Number => format!("numbers {}", range()),
                Kind::Date => format!("dates, as days since 1970 {}", range()),
                Kind::Answer => "yes and no".into(),
                Kind::Words(words) => {
                    format!("words: {}", some(words.iter().map(|word| format!("{word:?}"))))
                }
                Kind::Text => "texts, which are left out".into(),
            };
            text += &format!("{name:<20}  {holds}\n");
            first += kind.features();
        }
        if count > SHOWN {
            text += &format!("and {} more columns\n", count - SHOWN);
        }
    }
    let mut labels = BTreeMap::<&str, usize>::new();
    raw.labels.iter().for_each(|label| *labels.entry(label).or_default() += 1);
    let name = raw.head.label.as_deref().unwrap_or("labels");
    match labels.len() {
        1 if labels.contains_key("") => text += "no labels\n",
        _ => {
            let labels = labels.iter().map(|(label, rows)| format!("{label} ({rows})"));
            text += &format!("{name:<20}  the labels: {}\n", some(labels));
        }
    }
    text
}

/// The first of these texts, and how many more there are.
fn some(texts: impl ExactSizeIterator<Item = String>) -> String {
    let more = texts.len().saturating_sub(SHOWN);
    let mut shown: Vec<String> = texts.take(SHOWN).collect();
    shown.extend((more > 0).then(|| format!("{more} more")));
    shown.join(", ")
}
