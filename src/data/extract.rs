//! The *extract* of a table: its rows as they were read, and nothing else of its file.
//!
//! `--with-data` sends this instead of a file that has more: columns that are not trained on, other
//! sheets, or metadata. An extract is gzipped JSON. It is not interpreted again, so it gives the
//! same dataset as the file, whatever the file's format and the flags that read it.

use std::io::{BufWriter, Write};
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use ndarray::Array2;
use serde::{Deserialize, Serialize};

use super::cells::Columns;
use super::conversation::Example;
use super::file::{DataFile, FileFormat, Look};
use super::kind::Kind;
use super::source::{Content, DIGITS, DataError, DataSource, is_idx_folder};
use super::{ModelInput, Raw, Scaling, TableHead, Values, excerpt, listed};

/// The bytes with which an unpacked extract begins.
const BEGINNING: &[u8] = b"{\"rumormill_extract\":1,";

/// The extracts of a dataset's files.
pub struct Extracts {
    /// The rows of `--data`.
    pub train: Vec<u8>,
    /// The held-out rows, if they are apart.
    pub test: Option<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Extract {
    /// The version of this format.
    rumormill_extract: u8,
    head: TableHead,
    text_columns: Vec<String>,
    labels: Vec<String>,
    rows: Rows,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Rows {
    /// The features of all rows, one row after the other.
    Numbers(Vec<Option<f64>>),
    Texts(Vec<String>),
}

impl DataSource {
    /// The extracts of the files. `None` if these have nothing but what is trained on.
    ///
    /// # Errors
    /// A file cannot be read, or has conversations with keys that the model does not read.
    pub fn extracts(&self, look: Look<'_>) -> Result<Option<Extracts>, DataError> {
        let data = Path::new(&self.data);
        if self.data == DIGITS || is_idx_folder(data, look) {
            return Ok(None);
        }
        let (train, test) = self.tables(None, look)?;
        if let Content::Conversations { needs_answer } = self.content {
            let rows = [&train].into_iter().chain(&test);
            check_keys(rows, needs_answer, &self.columns.ignored)
                .map_err(|problem| self.refusal(problem))?;
            return Ok(None);
        }
        for path in [data].into_iter().chain(self.test.as_deref()) {
            if has_more(&DataFile::open(path, look)?, &train) {
                return Ok(Some(Extracts { train: write(train), test: test.map(write) }));
            }
        }
        Ok(None)
    }
}

/// Whether a file may have more than the columns of these `rows`.
fn has_more(file: &DataFile, rows: &Raw) -> bool {
    let TableHead { kinds, texts, .. } = &rows.head;
    let is_text = matches!(rows.values, Values::Texts(_));
    let features = match &kinds[..] {
        _ if is_text => texts.len(),
        [] => rows.values.columns(),
        kinds => kinds.iter().filter(|kind| **kind != Kind::Text).count(),
    };
    match file.format {
        _ if is_extract(file) || rows.scaling == Scaling::Magnitude => false,
        Some(FileFormat::Plain) if is_text => false,
        Some(FileFormat::Workbook | FileFormat::Parquet) => true,
        _ => {
            let Ok(sheet) = file.sheet(&Columns::default(), !is_text) else { return true };
            sheet.rows().next().is_none_or(|first| first.len() > features + 1)
        }
    }
}

/// Refuses conversations with keys that are not trained on. These belong to the run's data hash, so
/// they cannot be left out. A run that does not need answers has a reward, which may read any key.
fn check_keys<'a>(
    tables: impl Iterator<Item = &'a Raw>,
    needs_answer: bool,
    ignored: &[String],
) -> Result<(), String> {
    let mut keys = std::collections::BTreeSet::new();
    for table in tables {
        let Values::Texts(rows) = &table.values else { continue };
        for row in rows {
            let example = Example::from_row(row)?;
            let unread = example.unread_keys().filter(|key| needs_answer || ignored.contains(key));
            keys.extend(unread.cloned());
        }
    }
    if keys.is_empty() {
        return Ok(());
    }
    Err(format!(
        "--with-data would send keys that are not trained on: {}; remove them from the file and \
         make a new run, or pass the file on yourself",
        listed(keys.iter().map(|key| excerpt(key)))
    ))
}

fn write(Raw { values, labels, head, .. }: Raw) -> Vec<u8> {
    let known = |number: f64| (!number.is_nan()).then_some(number);
    let rows = match values {
        Values::Numbers(numbers) => Rows::Numbers(numbers.into_iter().map(known).collect()),
        Values::Bytes(bytes) => {
            Rows::Numbers(bytes.iter().map(|byte| Some((*byte).into())).collect())
        }
        Values::Texts(texts) => Rows::Texts(texts),
    };
    let text_columns = head.texts.clone();
    let extract = Extract { rumormill_extract: 1, head, text_columns, labels, rows };
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    let mut buffered = BufWriter::new(&mut packed);
    serde_json::to_writer(&mut buffered, &extract).expect("memory takes any JSON");
    buffered.flush().expect("memory takes any bytes");
    drop(buffered);
    packed.finish().expect("memory takes any bytes")
}

pub(super) fn is_extract(file: &DataFile) -> bool {
    file.bytes.starts_with(BEGINNING)
}

/// Reads an extract. For a `model`, it must have that model's features.
pub(super) fn read(
    file: &DataFile,
    content: Content,
    model: Option<ModelInput<'_>>,
) -> Result<Raw, String> {
    let damaged = || "this extract of --with-data is damaged; join the run again".to_owned();
    let Extract { head, text_columns, labels, rows, .. } =
        serde_json::from_slice(&file.bytes).map_err(|_| damaged())?;
    let (values, scaling) = match (rows, content) {
        (Rows::Texts(texts), Content::Texts) => (Values::Texts(texts), Scaling::Global),
        (Rows::Numbers(numbers), Content::Classes | Content::Targets) => {
            let shape = (labels.len(), numbers.len() / labels.len().max(1));
            let numbers = numbers.into_iter().map(|number| number.unwrap_or(f64::NAN)).collect();
            let numbers = Array2::from_shape_vec(shape, numbers).map_err(|_| damaged())?;
            (Values::Numbers(numbers), Scaling::PerColumn)
        }
        _ => return Err("this extract of --with-data is for another kind of model".into()),
    };
    let width = values.columns();
    if width == 0 || values.rows() != labels.len() || !head.has_features(width) {
        return Err(damaged());
    }
    if model
        .is_some_and(|model| (model.features, model.head.features()) != (width, head.features()))
    {
        return Err("this extract of --with-data has other columns than the model".into());
    }
    Ok(Raw { head: TableHead { texts: text_columns, ..head }, ..Raw::new(values, labels, scaling) })
}

#[cfg(test)]
mod tests;
