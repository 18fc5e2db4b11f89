//! Texts for language models: labeled ones in `.tsv`, `.csv` or `.jsonl`, running text in `.txt`.
//!
//! A column is given by its name in the header line, or by its number, counted from 1. By default, the text is in the
//! column called `sentence`, `text`, `content` or `question`. The label is in the column called `label`, `class`,
//! `target` or `category`. In a table of two columns without these names, the label is in the last one.
//! [`cells`](super::cells) separates the cells, and decides whether the first line is a header.
//!
//! Running text is cut at line ends, into rows of [`PASSAGE_LEN`] bytes or a little more. The label of such a row is
//! empty. A language model joins them again, and cuts them into blocks of tokens.
//!
//! [`conversations`] reads instruction data ([`super::conversation`]).

use std::path::Path;

use csv::StringRecord;
use serde::Deserialize;
use thiserror::Error;

use super::cells::{Columns, is_name_of_labels, position};
use super::conversation::Example;
use super::dialect::{Cells, SAMPLE};
use super::{Raw, Scaling, Values, excerpt};

/// Minimum length of a row of running text, in bytes. The row ends with the line in which it reaches this length.
pub const PASSAGE_LEN: usize = 256;

/// Default names of the column of texts.
const TEXT_NAMES: [&str; 4] = ["sentence", "text", "content", "question"];

/// Default names of the column of labels.
pub(super) const LABEL_NAMES: [&str; 4] = ["label", "class", "target", "category"];

/// The format of a file of texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextFormat {
    /// Cells separated by tabs.
    Tsv,
    /// Cells separated by commas, quotes allowed.
    Csv,
    /// One JSON object per line.
    Jsonl,
    /// Running text.
    Plain,
    /// Apache Parquet; its columns are cells.
    #[cfg(feature = "parquet")]
    Parquet,
}

/// Why a file cannot be read as texts. Lines and columns are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TextError {
    /// The bytes are not text.
    #[error("{0}")]
    Encoding(String),
    /// No line holds data.
    #[error("no rows")]
    Empty,
    /// A column that the first line does not have.
    #[error("no column {asked:?}; the first line has {found:?}: name one with {flag}")]
    Column {
        /// The requested name, or the default names.
        asked: String,
        /// The first line's cells.
        found: Vec<String>,
        /// The flag that names the column.
        flag: &'static str,
    },
    /// A line with more or fewer cells than the first.
    #[error("line {line} has {cells} columns, the first line has {expected}")]
    Ragged {
        /// The line.
        line: usize,
        /// Its cells.
        cells: usize,
        /// The first line's cells.
        expected: usize,
    },
    /// A quote that never ends.
    #[error("line {0}: a quoted cell is not closed")]
    Quote(usize),
    /// A line that is not a JSON object.
    #[error("line {line}: {problem}")]
    Json {
        /// The line.
        line: usize,
        /// What is wrong.
        problem: String,
    },
    /// A file that is not a complete parquet file.
    #[error("no parquet file: {0}")]
    Parquet(String),
    /// A row whose text is empty.
    #[error("line {0}: the text is empty; take the row out")]
    NoText(usize),
    /// A row whose label is empty.
    #[error("line {0}: the label is empty; take the row out")]
    NoLabel(usize),
}

/// The format that a file's name stands for.
///
/// # Errors
/// If the name has no known suffix. The message lists the known ones.
pub fn format_of(path: &Path) -> Result<TextFormat, String> {
    match super::source::suffix(path).as_deref() {
        Some("tsv") => Ok(TextFormat::Tsv),
        Some("csv" | "xlsx") => Ok(TextFormat::Csv),
        Some("jsonl" | "ndjson" | "json") => Ok(TextFormat::Jsonl),
        Some("txt") => Ok(TextFormat::Plain),
        #[cfg(feature = "parquet")]
        Some("parquet") => Ok(TextFormat::Parquet),
        #[cfg(not(feature = "parquet"))]
        Some("parquet") => {
            Err("this program was built without parquet: build it with `--features \
                                parquet`, or write the file as .jsonl or .tsv"
                .into())
        }
        _ => {
            Err("texts are in .tsv, .csv, .xlsx, .jsonl or .txt files, also packed as .gz or .zip"
                .into())
        }
    }
}

/// Parses a file of texts.
///
/// # Errors
/// At the first line that does not fit.
pub fn parse(bytes: &[u8], format: TextFormat, columns: &Columns) -> Result<Raw, TextError> {
    finish(rows(bytes, format, columns, true)?)
}

/// Parses texts that a trained model will read. Labels may be missing, and then they are empty. In running text, every
/// line is a row.
///
/// # Errors
/// As for [`parse`].
pub fn parse_unlabeled(
    bytes: &[u8],
    format: TextFormat,
    columns: &Columns,
) -> Result<Raw, TextError> {
    if format != TextFormat::Plain {
        return finish(rows(bytes, format, columns, false)?);
    }
    let (text, note) = super::encoding::text(bytes).map_err(TextError::Encoding)?;
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let (texts, notes) = (lines.map(str::to_owned).collect(), note.into_iter().collect());
    finish(Rows { texts, notes, ..Rows::default() })
}

fn rows(
    bytes: &[u8],
    format: TextFormat,
    columns: &Columns,
    is_labeled: bool,
) -> Result<Rows, TextError> {
    #[cfg(feature = "parquet")]
    if format == TextFormat::Parquet {
        let rows = super::parquet::rows(bytes).map_err(TextError::Parquet)?;
        let columns = Columns { header: Some(true), ..columns.clone() };
        return table(&rows, &columns, is_labeled, &|index, _| index);
    }
    let (text, note) = super::encoding::text(bytes).map_err(TextError::Encoding)?;
    let of_cells = |is_tsv| {
        let cells = Cells::new(&text, is_tsv);
        if let Some(line) = cells.stray_quote() {
            return Err(TextError::Quote(line));
        }
        let rows: Vec<StringRecord> =
            cells.rows().inspect(|row| cells.report("the texts", row)).collect();
        let mut found = table(&rows, columns, is_labeled, &|_, row| cells.line_of(row))?;
        found.notes.extend(cells.notes.iter().cloned());
        Ok(found)
    };
    let mut found = match format {
        #[cfg(feature = "parquet")]
        TextFormat::Parquet => unreachable!("read above, as it is no text"),
        // Windows ends lines with two characters. A model would learn to write both.
        TextFormat::Plain => {
            Rows { texts: passages(&text.replace("\r\n", "\n")), ..Rows::default() }
        }
        TextFormat::Jsonl => objects(&text, columns, is_labeled)?,
        TextFormat::Tsv => of_cells(true)?,
        TextFormat::Csv => of_cells(false)?,
    };
    found.notes.extend(note);
    Ok(found)
}

/// The objects of a file with one per line, or with one list of them. Each comes with its line, or with its place in the list.
fn json(text: &str) -> Result<Vec<(Object, usize)>, TextError> {
    fn parse<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, serde_json::Error> {
        serde_json::from_str(text)
            .or_else(|error| serde_json::from_str(&without_nan(text)).map_err(|_| error))
    }
    let wrong =
        |error: &serde_json::Error, line| TextError::Json { line, problem: error.to_string() };
    if text.trim_start().starts_with('[') {
        let objects = parse::<Vec<Object>>(text).map_err(|error| wrong(&error, error.line()))?;
        return Ok(objects.into_iter().zip(1..).collect());
    }
    let lines =
        crate::base::progress::lines(text).zip(1..).filter(|(text, _)| !text.trim().is_empty());
    lines
        .map(|(text, line)| Ok((parse(text).map_err(|error| wrong(&error, line))?, line)))
        .collect()
}

type Object = serde_json::Map<String, serde_json::Value>;

/// Parses instruction data: one JSON object per line, or one list of all objects. With `needs_answer`, every conversation
/// must have an answer.
///
/// # Errors
/// At the first object that is no conversation. The objects of a list are counted instead of lines.
pub fn conversations(bytes: &[u8], needs_answer: bool) -> Result<Raw, TextError> {
    let (text, note) = super::encoding::text(bytes).map_err(TextError::Encoding)?;
    let mut texts = Vec::new();
    for (object, line) in json(&text)? {
        let example = Example::from_json(object, needs_answer);
        texts.push(example.map_err(|problem| TextError::Json { line, problem })?.to_row());
    }
    finish(Rows { texts, notes: note.into_iter().collect(), ..Rows::default() })
}

/// Texts with their labels.
#[derive(Default)]
struct Rows {
    texts: Vec<String>,
    /// Empty for running text.
    labels: Vec<String>,
    notes: Vec<String>,
}

fn finish(rows: Rows) -> Result<Raw, TextError> {
    let Rows { texts, mut labels, notes } = rows;
    if texts.is_empty() {
        return Err(TextError::Empty);
    }
    labels.resize(texts.len(), String::new());
    Ok(Raw { notes, ..Raw::new(Values::Texts(texts), labels, Scaling::Global) })
}

fn passages(text: &str) -> Vec<String> {
    let mut rows = vec![String::new()];
    for line in text.split_inclusive('\n') {
        let row = rows.last_mut().expect("never empty");
        row.push_str(line);
        if row.len() >= PASSAGE_LEN {
            rows.push(String::new());
        }
    }
    rows.retain(|row| !row.trim().is_empty());
    rows
}

/// Which of two columns holds the labels: the one with fewer different cells, and the second one if there are equally many.
fn shorter(rows: &[StringRecord]) -> usize {
    let different = |index: usize| {
        let cells = rows.iter().skip(1).take(SAMPLE).filter_map(|row| row.get(index));
        cells.collect::<std::collections::BTreeSet<_>>().len()
    };
    usize::from(different(1) <= different(0))
}

/// Texts and labels of a table. `line` gives the line of a row for messages.
fn table(
    rows: &[StringRecord],
    columns: &Columns,
    is_labeled: bool,
    line: &dyn Fn(usize, &StringRecord) -> usize,
) -> Result<Rows, TextError> {
    let first = rows.first().ok_or(TextError::Empty)?;
    let expected = first.len();
    let may_name = columns.header != Some(false);
    let named = |names: &[&str]| {
        let is_named = |cell: &str| names.contains(&cell.to_ascii_lowercase().as_str());
        first.iter().position(is_named).filter(|_| may_name)
    };
    let absent = |asked: String, flag| TextError::Column {
        asked,
        found: first.iter().map(excerpt).collect(),
        flag,
    };
    let place = |asked: &Option<String>, names: &[&str], flag| match asked {
        None => Ok(named(names)),
        Some(asked) => position(asked, first).map(Some).ok_or_else(|| absent(asked.clone(), flag)),
    };
    let text = place(&columns.text, &TEXT_NAMES, "--text-column")?;
    let label = place(&columns.label, &LABEL_NAMES, "--label-column")?;
    let other = |index: usize| (expected == 2).then(|| 1 - index);
    let no_text = || absent(TEXT_NAMES.join("|"), "--text-column");
    let no_label = || absent(LABEL_NAMES.join("|"), "--label-column");
    let (text, label) = match (text, label) {
        (Some(text), None) if !is_labeled => (text, other(text)),
        (None, None) if !is_labeled && expected == 1 => (0, None),
        (Some(text), Some(label)) => (text, Some(label)),
        (Some(text), None) => (text, Some(other(text).ok_or_else(no_label)?)),
        (None, Some(label)) => (other(label).ok_or_else(no_text)?, Some(label)),
        (None, None) if expected == 2 => {
            let label = shorter(rows);
            (1 - label, Some(label))
        }
        (None, None) => return Err(no_text()),
    };
    let has_names = columns.header.unwrap_or_else(|| {
        let is_asked = |cell: &str| {
            [&columns.text, &columns.label].into_iter().flatten().any(|asked| asked == cell)
        };
        named(&TEXT_NAMES).is_some()
            || named(&LABEL_NAMES).is_some()
            || first.iter().any(is_asked)
            || label.is_some_and(|label| {
                is_name_of_labels(&first[label], rows[1..].iter().filter_map(|row| row.get(label)))
            })
    });
    let mut found = Rows::default();
    if has_names {
        found.notes.push("the first line names the columns".into());
    }
    for (index, row) in rows.iter().enumerate().skip(usize::from(has_names)) {
        let line = || line(index, row);
        if row.len() != expected {
            return Err(TextError::Ragged { line: line(), cells: row.len(), expected });
        }
        found.push(&row[text], label.map(|label| &row[label]), line)?;
    }
    Ok(found)
}

impl Rows {
    fn push(
        &mut self,
        text: &str,
        label: Option<&str>,
        line: impl Fn() -> usize,
    ) -> Result<(), TextError> {
        if text.trim().is_empty() {
            return Err(TextError::NoText(line()));
        }
        if label.is_some_and(|label| label.trim().is_empty()) {
            return Err(TextError::NoLabel(line()));
        }
        self.texts.push(text.to_owned());
        self.labels.push(label.unwrap_or_default().to_owned());
        Ok(())
    }
}

/// A text or a label in a JSON object.
#[derive(Deserialize)]
#[serde(untagged)]
enum Cell {
    Text(String),
    Whole(i64),
    Truth(bool),
    Number(f64),
}

impl Cell {
    fn into_text(self) -> String {
        match self {
            Cell::Text(text) => text,
            Cell::Whole(number) => number.to_string(),
            Cell::Truth(truth) => truth.to_string(),
            Cell::Number(number) => number.to_string(),
        }
    }
}

fn objects(text: &str, columns: &Columns, is_labeled: bool) -> Result<Rows, TextError> {
    let mut rows = Rows::default();
    for (object, line) in json(text)? {
        let cell = |asked: &Option<String>, names: &[&str], flag: &str| {
            let value = match asked {
                Some(asked) => object.get(asked),
                None => names.iter().find_map(|&name| object.get(name)),
            };
            let value = value.and_then(|value| serde_json::from_value::<Cell>(value.clone()).ok());
            value.map(Cell::into_text).ok_or_else(|| {
                let name = asked.clone().unwrap_or_else(|| names.join("|"));
                let keys: Vec<&String> = object.keys().collect();
                let problem = format!("no text or number {name:?} among {keys:?}; see {flag}");
                TextError::Json { line, problem }
            })
        };
        let text = cell(&columns.text, &TEXT_NAMES, "--text-column")?;
        let label = match cell(&columns.label, &LABEL_NAMES, "--label-column") {
            Err(_) if !is_labeled => None,
            label => Some(label?),
        };
        rows.push(&text, label.as_deref(), || line)?;
    }
    Ok(rows)
}

/// Python writes `NaN` for a missing number, which is not JSON. It becomes `null` here, except within strings.
fn without_nan(line: &str) -> String {
    let parts = line.split('"').enumerate();
    // Every second part is within quotes. An escaped quote can mislead this, but then the line is refused as before.
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace("NaN", "null"),
        _ => part.to_owned(),
    };
    parts.map(part).collect::<Vec<_>>().join("\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str, format: TextFormat, columns: [Option<&str>; 2]) -> Result<String, String> {
        let [text_column, label] = columns.map(|name| name.map(str::to_owned));
        let columns = Columns { text: text_column, label, ..Columns::default() };
        let raw = parse(text.as_bytes(), format, &columns).map_err(|error| error.to_string())?;
        let Values::Texts(texts) = raw.values else { panic!("texts") };
        let rows = texts.iter().zip(&raw.labels).map(|(text, label)| format!("{text}={label}"));
        Ok(rows.collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn columns_are_found_by_name_by_number_and_by_place() {
        use TextFormat::{Csv, Tsv};
        assert_eq!(rows("label\tsentence\n1\ta b\n", Tsv, [None; 2]).unwrap(), "a b=1");
        assert_eq!(rows("good \"one\t1\nbad\t0\n", Tsv, [None; 2]).unwrap(), "good \"one=1|bad=0");
        let three = "id,review,stars\n7,\"so, \"\"so\"\"\nx\",5\n";
        assert_eq!(rows(three, Csv, [Some("review"), Some("3")]).unwrap(), "so, \"so\"\nx=5");
        assert_eq!(rows("review,stars\ngood,5\nbad,1\n", Csv, [None; 2]).unwrap(), "good=5|bad=1");
        let error = rows(three, Csv, [Some("text"), None]).unwrap_err();
        assert!(error.contains("review") && error.contains("--text-column"), "{error}");
    }

    #[test]
    fn what_does_not_fit_is_named_with_its_line() {
        use TextFormat::{Csv, Tsv};
        for (text, format, says) in [
            ("a\t1\n\t0\n", Tsv, "line 2: the text is empty"),
            ("a\t1\nb\t\n", Tsv, "line 2: the label is empty"),
            ("a\t1\nb\n", Tsv, "line 2 has 1 columns"),
            ("a,1\n\"b,0\n", Csv, "line 2: a quoted cell"),
            ("", Tsv, "no rows"),
        ] {
            let error = rows(text, format, [None; 2]).unwrap_err();
            assert!(error.contains(says), "{text:?}: {error}");
        }
        #[cfg(not(feature = "parquet"))]
        assert!(format_of(Path::new("a.parquet")).unwrap_err().contains(".jsonl"));
    }

    #[test]
    fn json_lines_have_keys() {
        let text = "{\"text\": \"a\", \"label\": 1}\n\n{\"text\": \"b\", \"label\": \"x\"}\n";
        assert_eq!(rows(text, TextFormat::Jsonl, [None; 2]).unwrap(), "a=1|b=x");
        let text = "{\"text\": \"a NaN\", \"label\": 1, \"other\": NaN}\n";
        assert_eq!(rows(text, TextFormat::Jsonl, [None; 2]).unwrap(), "a NaN=1");
        let error = rows("{\"t\": 1}\n", TextFormat::Jsonl, [None; 2]).unwrap_err();
        assert!(error.contains("line 1") && error.contains("\"t\""), "{error}");
    }

    #[test]
    fn texts_for_a_trained_model_need_no_labels() {
        for (text, format, expected) in [
            ("text\na\nb\n", TextFormat::Csv, [("a", ""), ("b", "")]),
            ("text\tlabel\na\t1\nb\t2\n", TextFormat::Tsv, [("a", "1"), ("b", "2")]),
            (
                "{\"text\": \"a\"}\n{\"text\": \"b\", \"label\": 2}",
                TextFormat::Jsonl,
                [("a", ""), ("b", "2")],
            ),
            ("a\n\nb\n", TextFormat::Plain, [("a", ""), ("b", "")]),
        ] {
            let raw = parse_unlabeled(text.as_bytes(), format, &Columns::default()).unwrap();
            let (texts, labels) =
                expected.map(|(a, b)| (a.to_owned(), b.to_owned())).into_iter().unzip();
            assert_eq!((raw.values, raw.labels), (Values::Texts(texts), labels), "{text}");
        }
    }

    #[test]
    fn running_text_is_cut_at_line_ends_and_loses_nothing() {
        let text: String = (0..100).map(|line| format!("line {line} of a text\n")).collect();
        let raw = parse(text.as_bytes(), TextFormat::Plain, &Columns::default()).unwrap();
        let Values::Texts(texts) = raw.values.clone() else { panic!("texts") };
        assert_eq!(texts.concat(), text);
        assert!(texts.iter().all(|row| row.ends_with('\n') && row.len() < PASSAGE_LEN + 30));
        let dataset = crate::data::Dataset::assemble("t", raw, None).unwrap();
        assert_eq!((dataset.classes, dataset.train.rows() + dataset.test.rows()), (1, texts.len()));
    }
}
