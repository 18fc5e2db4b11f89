//! Texts for language models: labeled ones in any table, running text in `.txt`, and conversations.
//!
//! By default, the text is in the first column called `sentence`, `text`, `content` or `question`. The label is in the first one
//! called `label`, `class`, `target` or `category`, or else in `labels`. A table of two columns needs no names.
//!
//! Running text is cut at line ends, into rows of [`PASSAGE_LEN`] bytes or a little more. The label of such a row is
//! empty. A language model joins them again, and cuts them into blocks of tokens.

use std::collections::{BTreeMap, BTreeSet};

use csv::StringRecord;
use thiserror::Error;

use super::cells::{Columns, Missing, is_name_of_labels, numbered, position};
use super::conversation::{self, Example};
use super::file::{DataFile, FileFormat};
use super::json::{Json, Object};
use super::sheet::{SAMPLE, Sheet, repeats};
use super::{Raw, Scaling, TableHead, Values, excerpt, listed};

/// Minimum length of a row of running text, in bytes. The row ends with the line in which it reaches this length.
pub const PASSAGE_LEN: usize = 256;

/// What stands between the texts of a row that has several. Unicode keeps it for such uses. A model
/// reads a line break there.
pub const JOINT: char = '\u{fdd0}';

/// Default names of the column of texts.
const TEXT_NAMES: [&str; 4] = ["sentence", "text", "content", "question"];

/// Default names of the column of labels. The last one is that of `transformers`, and counts only without the others.
const LABEL_NAMES: [&str; 5] = ["label", "class", "target", "category", "labels"];

/// Why a file cannot be read as texts. Lines and columns are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TextError {
    /// The file cannot be read as rows.
    #[error("{0}")]
    File(String),
    /// The file's name does not say how it holds its texts.
    #[error(
        "texts are in .tsv, .csv, .xlsx, .jsonl, .parquet or .txt files, also packed as .gz or .zip"
    )]
    Format,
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
    /// Rows for a model that was trained on several columns, which they lack.
    #[error(
        "the model was trained on the columns {0}, which this file lacks; name its texts with --text-column"
    )]
    Trained(String),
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
    /// An ignored column would be read.
    #[error(
        "column {0:?} would be read for texts or labels, although --ignore-columns names it; name others with --text-column and \
         --label-column"
    )]
    Ignored(String),
    /// Two columns with usual names of texts.
    #[error(
        "the columns {0} and {1} both have texts; --text-column {0},{1} reads both, and \
         --text-column {0} only the first"
    )]
    Pair(String, String),
    /// A row whose text is empty.
    #[error("line {0}: the text is empty or null; take the row out")]
    NoText(usize),
    /// A row whose label is empty.
    #[error("line {0}: the label is empty or null; take the row out")]
    NoLabel(usize),
}

/// Reads texts to train on.
///
/// # Errors
/// At the first line that does not fit.
pub fn read(file: &DataFile, columns: &Columns) -> Result<Raw, TextError> {
    // Windows ends lines with two characters. A model would learn to write both.
    rows(file, columns, true, |text| passages(&text.replace("\r\n", "\n")))
}

/// Reads the texts in some bytes.
///
/// # Errors
/// As for [`read`].
pub fn parse(bytes: &[u8], format: FileFormat, columns: &Columns) -> Result<Raw, TextError> {
    read(&DataFile::new(bytes.to_vec(), Some(format)), columns)
}

/// Reads texts for a trained model. Labels and texts may be missing, and then they are empty. In
/// running text, every line is a row.
///
/// # Errors
/// As for [`read`].
pub fn read_unlabeled(file: &DataFile, columns: &Columns) -> Result<Raw, TextError> {
    rows(file, columns, false, |text| text.trim_end().lines().map(str::to_owned).collect())
}

/// `cut` makes rows of running text.
fn rows(
    file: &DataFile,
    columns: &Columns,
    is_labeled: bool,
    cut: fn(&str) -> Vec<String>,
) -> Result<Raw, TextError> {
    match file.format {
        None | Some(FileFormat::Libsvm) => Err(TextError::Format),
        Some(FileFormat::Plain) => {
            let (text, note) = super::encoding::text(&file.bytes).map_err(TextError::File)?;
            finish(cut(&text), Vec::new(), note.into_iter().collect())
        }
        _ => table(&file.sheet(columns, false).map_err(TextError::File)?, columns, is_labeled),
    }
}

/// Whether the first row of a JSON or Parquet file has a key with one of the usual names of texts.
pub fn has_texts(file: &DataFile) -> bool {
    first_object(file)
        .is_some_and(|first| named(&first.keys().collect(), &TEXT_NAMES).next().is_some())
}

/// Whether a file holds conversations, by its first row. False if it cannot be read; then loading it says why.
pub fn has_conversations(file: &DataFile) -> bool {
    first_object(file).is_some_and(|first| conversation::is_example(&first, &LABEL_NAMES))
}

fn first_object(file: &DataFile) -> Option<Object> {
    let mut first = None;
    let _ = file.objects(&mut |object, _| {
        first = Some(object);
        Ok(false)
    });
    first
}

/// Reads instruction data. With `needs_answer`, every conversation must have an answer, and unwanted ones are left out.
///
/// # Errors
/// At the first object that is no conversation. The objects of a list are counted instead of lines.
pub fn conversations(
    file: &DataFile,
    columns: &Columns,
    needs_answer: bool,
) -> Result<Raw, TextError> {
    let (mut texts, mut unwanted, mut unused) = (Vec::new(), 0, BTreeSet::new());
    let note = file.objects(&mut |mut object, line| {
        if columns.is_literal {
            object.values_mut().for_each(Json::sort_keys);
        }
        let example = Example::from_json(object, needs_answer)
            .map_err(|problem| format!("line {line}: {problem}"))?;
        let keys = example.unread_keys().take(SAMPLE.saturating_sub(unused.len()));
        unused.extend(keys.cloned());
        unwanted += usize::from(example.is_unwanted());
        if !(needs_answer && example.is_unwanted()) {
            texts.push(example.to_row());
        }
        Ok(true)
    });
    let unused = listed(unused.iter().map(|key| excerpt(key)));
    let notes = [
        note.map_err(TextError::File)?,
        (unwanted > 0).then(|| {
            format!(
                "rows that \"label\": false marks as unwanted, whose answers are not learned: {unwanted}"
            )
        }),
        (!unused.is_empty()).then(|| {
            format!(
                "keys that the model does not read: {unused}; --label-column names one of classes"
            )
        }),
    ];
    finish(texts, Vec::new(), notes.into_iter().flatten().collect())
}

/// Running text and conversations have no `labels`.
fn finish(
    texts: Vec<String>,
    mut labels: Vec<String>,
    notes: Vec<String>,
) -> Result<Raw, TextError> {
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
        let cells = rows.iter().filter_map(|row| row.get(index));
        cells.collect::<BTreeSet<_>>().len()
    };
    usize::from(different(1) <= different(0))
}

/// The columns that have one of these names.
fn named<'a>(first: &'a StringRecord, names: &'a [&str]) -> impl Iterator<Item = usize> + 'a {
    (0..first.len())
        .filter(|index| names.iter().any(|name| name.eq_ignore_ascii_case(&first[*index])))
}

/// The columns on which a model was trained, if a table has them. Numbers say nothing about a table with the usual names.
fn trained(first: &StringRecord, columns: &Columns, has_usual_name: bool) -> Option<Vec<usize>> {
    let place = |name: &String| match name.parse::<usize>() {
        Ok(_) if has_usual_name => None,
        // Of two columns, the labels are found by their cells.
        Ok(_) if columns.trained_texts.len() == 1 && first.len() <= 2 => None,
        Ok(_) => numbered(name, first),
        Err(_) => position(name, first),
    };
    let places: Vec<usize> = columns.trained_texts.iter().map(place).collect::<Option<_>>()?;
    (!places.is_empty()).then_some(places)
}

/// The columns of a table that are read.
struct TextColumns {
    /// Their cells are joined.
    texts: Vec<usize>,
    label: Option<usize>,
    has_names: bool,
}

impl TextColumns {
    fn choose(
        sheet: &Sheet<'_>,
        first: &StringRecord,
        columns: &Columns,
        is_labeled: bool,
    ) -> Result<TextColumns, TextError> {
        let (below, header) =
            (sheet.sample(first), sheet.has_names.then_some(true).or(columns.header));
        let usual =
            |names: &[&str]| if header == Some(false) { None } else { named(first, names).next() };
        let absent = |asked: &str, flag| TextError::Column {
            asked: asked.into(),
            found: first.iter().take(20).map(excerpt).collect(),
            flag,
        };
        let find =
            |asked: &str, flag| columns.position(asked, first).ok_or_else(|| absent(asked, flag));
        let texts = match columns.text.as_deref() {
            None => match trained(first, columns, usual(&TEXT_NAMES).is_some()) {
                Some(texts) => texts,
                // A file with some of the columns has lost the others. One with none may have the whole text in one.
                None if columns.trained_texts.len() > 1
                    && columns.trained_texts.iter().any(|name| position(name, first).is_some()) =>
                {
                    return Err(TextError::Trained(excerpt(&columns.trained_texts.join(","))));
                }
                None => usual(&TEXT_NAMES).into_iter().collect(),
            },
            Some(asked) if first.iter().any(|name| name == asked) => {
                vec![find(asked, "--text-column")?]
            }
            Some(asked) => asked
                .split(',')
                .map(|asked| find(asked, "--text-column"))
                .collect::<Result<Vec<usize>, _>>()?,
        };
        let label = match &columns.label {
            None => usual(&LABEL_NAMES[..4]).or(usual(&LABEL_NAMES)),
            Some(asked) => Some(find(asked, "--label-column")?),
        };
        let other = |index: usize| (first.len() == 2).then(|| 1 - index);
        let no_text = || absent(&TEXT_NAMES.join("|"), "--text-column");
        let (texts, label) = match (&texts[..], label) {
            ([], None) if !is_labeled && first.len() == 1 => (vec![0], None),
            ([], None) if first.len() == 2 => (vec![1 - shorter(&below)], Some(shorter(&below))),
            ([], label) => (vec![label.and_then(other).ok_or_else(no_text)?], label),
            // Another key of an object for a trained model may be anything.
            ([text], None) if is_labeled || !sheet.has_names => (texts.clone(), other(*text)),
            _ => (texts, label),
        };
        if let [text] = texts[..]
            && let Some(pair) =
                named(first, &TEXT_NAMES).find(|at| *at != text && Some(*at) != label)
            && is_labeled
            && columns.text.is_none()
            && !columns.is_literal
            && !columns.ignored.iter().any(|name| columns.position(name, first) == Some(pair))
        {
            return Err(TextError::Pair(excerpt(&first[text]), excerpt(&first[pair])));
        }
        if is_labeled && label.is_none() {
            return Err(absent(&LABEL_NAMES.join("|"), "--label-column"));
        }
        if let Some(name) = columns.leaked(first, &[&texts, label.as_slice()].concat()) {
            return Err(TextError::Ignored(name));
        }
        let has_names = header.unwrap_or_else(|| {
            let asked = || [&columns.text, &columns.label].into_iter().flatten();
            usual(&TEXT_NAMES).or(usual(&LABEL_NAMES)).is_some()
                || asked().any(|asked| {
                    asked.contains(char::is_alphabetic) || columns.is_header_cell(asked, first)
                })
                || columns.trained_texts.iter().any(|name| {
                    columns.is_header_cell(name, first)
                        || name.contains(char::is_alphabetic) && position(name, first).is_some()
                })
                || label.is_some_and(|label| {
                    is_name_of_labels(&first[label], below.iter().filter_map(|row| row.get(label)))
                })
        });
        Ok(TextColumns { texts, label, has_names })
    }

    /// Says which columns are left out.
    fn note(&self, first: &StringRecord) -> Option<String> {
        let name = |index: usize| {
            if self.has_names { excerpt(&first[index]) } else { (index + 1).to_string() }
        };
        let is_unread = |index: &usize| !self.texts.contains(index) && self.label != Some(*index);
        let read = Vec::from_iter(self.texts.iter().map(|index| name(*index))).join(",");
        let others = listed((0..first.len()).filter(is_unread).map(name));
        (!others.is_empty())
            .then(|| format!("the texts are in column {read}; columns that are left out: {others}"))
    }
}

/// Texts and labels of a table.
fn table(sheet: &Sheet<'_>, columns: &Columns, is_labeled: bool) -> Result<Raw, TextError> {
    let first = sheet.rows().next().ok_or(TextError::Empty)?;
    let chosen = TextColumns::choose(sheet, &first, columns, is_labeled)?;
    let joint = String::from(if columns.prefers_names { '\n' } else { JOINT });
    let mut texts = Vec::new();
    let mut labels = Vec::new();
    let mut left_out = BTreeMap::<&str, (usize, usize)>::new();
    for row in sheet.rows().skip(usize::from(chosen.has_names)) {
        sheet.report("the texts", &row);
        if row.len() != first.len() {
            return Err(TextError::Ragged {
                line: sheet.line_of(&row),
                cells: row.len(),
                expected: first.len(),
            });
        }
        let parts = Vec::from_iter(chosen.texts.iter().map(|column| sheet.whole(&row, *column)));
        let is_empty = parts.iter().all(|part| part.trim().is_empty());
        let text = if is_empty { String::new() } else { parts.join(&joint) };
        let label = chosen.label.map_or("", |label| &row[label]);
        let is_strict = columns.missing == Missing::Error;
        let why = match (is_labeled && is_empty, is_labeled && label.is_empty()) {
            _ if chosen.has_names && repeats(&row, &first) => "that repeat the names",
            (true, _) if is_strict => return Err(TextError::NoText(sheet.line_of(&row))),
            (_, true) if is_strict => return Err(TextError::NoLabel(sheet.line_of(&row))),
            (true, _) => "whose text is empty or null",
            (_, true) => "whose label is empty or null",
            (false, false) => {
                texts.push(text);
                labels.push(label.to_owned());
                continue;
            }
        };
        left_out.entry(why).or_insert_with(|| (0, sheet.line_of(&row))).0 += 1;
    }
    let names =
        (chosen.has_names && !sheet.has_names).then(|| "the first line names the columns".into());
    let left_out = left_out.into_iter().map(|(why, (rows, line))| {
        format!("rows {why} are left out: {rows}, the first in line {line}")
    });
    let notes = names
        .into_iter()
        .chain(sheet.notes.iter().cloned())
        .chain(chosen.note(&first))
        .chain(columns.ambiguity(&first, chosen.has_names))
        .chain((chosen.texts.len() < columns.trained_texts.len()).then(|| {
            format!(
                "warning: the model was trained on the columns {}, but fewer are read here",
                excerpt(&columns.trained_texts.join(","))
            )
        }))
        .chain(left_out);
    let name = |column: &usize| match &first[*column] {
        name if chosen.has_names && name.contains(char::is_alphabetic) => name.to_owned(),
        _ => (column + 1).to_string(),
    };
    let head = TableHead { texts: chosen.texts.iter().map(name).collect(), ..TableHead::default() };
    Ok(Raw { head, ..finish(texts, labels, notes.collect())? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str, format: FileFormat, columns: [Option<&str>; 2]) -> Result<String, String> {
        let [text_column, label] = columns.map(|name| name.map(str::to_owned));
        let columns =
            Columns { text: text_column, label, missing: Missing::Error, ..Columns::default() };
        let raw = parse(text.as_bytes(), format, &columns).map_err(|error| error.to_string())?;
        let Values::Texts(texts) = raw.values else { panic!("texts") };
        let rows = texts.iter().zip(&raw.labels).map(|(text, label)| format!("{text}={label}"));
        Ok(rows.collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn a_number_is_a_place_whatever_the_first_row_holds() {
        let file = "2,a,b\n1,c,d\n";
        let read = |prefers_names| {
            let columns = Columns {
                text: Some("2,3".into()),
                label: Some("1".into()),
                prefers_names,
                ..Columns::default()
            };
            parse(file.as_bytes(), FileFormat::Csv, &columns).unwrap().values
        };
        assert_eq!(read(false), Values::Texts(vec![format!("a{JOINT}b"), format!("c{JOINT}d")]));
        assert_eq!(read(true), Values::Texts(vec!["2\nb".into(), "1\nd".into()]));
        assert_eq!(rows(file, FileFormat::Csv, [Some("2"), Some("1")]).unwrap(), "a=2|c=1");
    }

    #[test]
    fn columns_are_found_by_name_by_number_and_by_place() {
        use FileFormat::{Csv, Tsv};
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
        use FileFormat::{Csv, Tsv};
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
    }

    #[test]
    fn json_lines_have_keys() {
        let text = "{\"text\": \"a\", \"label\": 1}\n\n{\"text\": \"b\", \"label\": \"x\"}\n";
        assert_eq!(rows(text, FileFormat::Jsonl, [None; 2]).unwrap(), "a=1|b=x");
        let text = "{\"text\": \"a NaN\", \"label\": 1, \"other\": NaN}\n";
        assert_eq!(rows(text, FileFormat::Jsonl, [None; 2]).unwrap(), "a NaN=1");
        let error = rows("{\"t\": 1}\n", FileFormat::Jsonl, [None; 2]).unwrap_err();
        assert!(error.contains("--text-column") && error.contains("\"t\""), "{error}");
    }

    #[test]
    fn texts_for_a_trained_model_need_no_labels() {
        for (text, format, expected) in [
            ("text\na\nb\n", FileFormat::Csv, [("a", ""), ("b", "")]),
            ("text\tlabel\na\t1\nb\t2\n", FileFormat::Tsv, [("a", "1"), ("b", "2")]),
            (
                "{\"text\": \"a\"}\n{\"text\": \"b\", \"label\": 2}",
                FileFormat::Jsonl,
                [("a", ""), ("b", "2")],
            ),
            ("\nb\n\n", FileFormat::Plain, [("", ""), ("b", "")]),
        ] {
            let raw =
                read_unlabeled(&DataFile::new(text.into(), Some(format)), &Columns::default())
                    .unwrap();
            let (texts, labels) =
                expected.map(|(a, b)| (a.to_owned(), b.to_owned())).into_iter().unzip();
            assert_eq!((raw.values, raw.labels), (Values::Texts(texts), labels), "{text}");
        }
    }

    #[test]
    fn running_text_is_cut_at_line_ends_and_loses_nothing() {
        let text: String = (0..100).map(|line| format!("line {line} of a text\n")).collect();
        let raw = parse(text.as_bytes(), FileFormat::Plain, &Columns::default()).unwrap();
        let Values::Texts(texts) = raw.values.clone() else { panic!("texts") };
        assert_eq!(texts.concat(), text);
        assert!(texts.iter().all(|row| row.ends_with('\n') && row.len() < PASSAGE_LEN + 30));
        let dataset = crate::Dataset::assemble("t", raw, None).unwrap();
        assert_eq!((dataset.classes, dataset.train.rows() + dataset.test.rows()), (1, texts.len()));
    }
}
