//! Apache Parquet: one file, or the parts of a dataset. A folder such as `year=2025` gives its parts one more column.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use parquet::basic::ConvertedType;
use parquet::errors::ParquetError;
use parquet::file::metadata::FileMetaData;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use parquet::schema::types::{Type, TypePtr};

use super::grid::{Grid, Value, check_size};
use super::time_units::Unit;
use super::{Sheet, guarded, json};
use crate::folder::unescaped;
use crate::json::{Json, Object};
use crate::{excerpt, listed};

const DAY_US: i64 = 86_400_000_000;

/// pandas writes an index without a name into a column whose name begins so.
const INDEX: &str = "__index_level_";

/// The value in the name of a folder whose rows have none.
const NO_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

/// The files, each with its path in their folder.
type Parts<'a> = [(&'a Path, &'a [u8])];

/// What becomes of columns of the type INTERVAL, which the library cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intervals {
    /// The table lacks them.
    LeftOut,
    /// They keep their names and places, with empty cells. So the user can name them.
    Empty,
}

/// The table of these files, with `notes` about their folder, which may state the `order` of the
/// columns. The user may have said which column `has_labels`. If the reading `is_literal`, durations
/// stay the integers that the file has.
pub(crate) fn read(
    parts: &Parts<'_>,
    order: &[String],
    notes: &[String],
    has_labels: bool,
    intervals: Intervals,
    is_literal: bool,
) -> Result<Sheet<'static>, String> {
    let mut grid = Grid::default();
    let mut has_index = false;
    let unread = rows(parts, order, intervals, is_literal, &mut |mut cells, line| {
        has_index |= cells.extract_if(.., |(name, _)| name.starts_with(INDEX)).count() > 0;
        let columns = grid.columns(cells.iter().map(|(name, _)| name.as_str()));
        for (column, (_, field)) in columns.into_iter().zip(&cells) {
            push(&mut grid, column, field)?;
        }
        grid.end_row(line);
        Ok(true)
    })?;
    let names = |names: &BTreeSet<String>| {
        Some(listed(names.iter().map(|name| excerpt(name)))).filter(|names| !names.is_empty())
    };
    let folders = parts
        .iter()
        .filter(|_| !has_labels)
        .flat_map(|(path, _)| partition(path))
        .map(|(name, _)| name);
    let folders = names(&folders.collect()).map(|names| {
        format!("the names of folders give the columns {names}, and --label-column can name one as the labels")
    });
    let parts = (parts.len() > 1).then(|| format!("{} Parquet files", parts.len()));
    let index = has_index.then(|| "the index of pandas has no name, and is left out".into());
    let mut all_notes: Vec<String> = [parts, index, folders].into_iter().flatten().collect();
    if intervals == Intervals::LeftOut
        && let Some(names) = names(&unread)
    {
        all_notes.push(format!("columns of the type INTERVAL are left out: {names}"));
    }
    all_notes.extend_from_slice(notes);
    let mut sheet = Sheet::of_grid(grid, all_notes);
    let first = sheet.rows().next().unwrap_or_default();
    sheet.intervals = (0..first.len()).filter(|place| unread.contains(&first[*place])).collect();
    Ok(sheet)
}

/// Passes each row to `take` as an object, with its number, until that returns `false`.
pub(crate) fn objects(
    parts: &Parts<'_>,
    take: &mut dyn FnMut(Object, usize) -> Result<bool, String>,
) -> Result<(), String> {
    rows(parts, &[], Intervals::LeftOut, true, &mut |cells, line| {
        take(cells.into_iter().map(|(name, field)| (name, as_json(&field))).collect(), line)
    })
    .map(drop)
}

type Cells = Vec<(String, Field)>;

/// Returns the names of the columns with intervals, which the library cannot read.
fn rows(
    parts: &Parts<'_>,
    order: &[String],
    intervals: Intervals,
    is_literal: bool,
    take: &mut dyn FnMut(Cells, usize) -> Result<bool, String>,
) -> Result<BTreeSet<String>, String> {
    let mut line = 0;
    let mut unread = BTreeSet::new();
    for (path, bytes) in parts {
        let damaged = |error| match path.as_os_str().is_empty() {
            true => format!("this Parquet file is incomplete or invalid: {error}"),
            false => {
                format!("the Parquet file {} is incomplete or invalid: {error}", path.display())
            }
        };
        let goes_on = guarded(|| {
            let reader =
                SerializedFileReader::new(Bytes::copy_from_slice(bytes)).map_err(damaged)?;
            // The library would panic.
            let mut chunks = reader.metadata().row_groups().iter().flat_map(|rows| rows.columns());
            if chunks.any(|chunk| {
                let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset());
                start < 0 || chunk.compressed_size() < 0
            }) {
                return Err(damaged(ParquetError::General("a column lies outside of it".into())));
            }
            let about = reader.metadata().file_metadata();
            let leaves = about.schema_descr().columns().iter();
            let leaves = leaves.filter(|leaf| leaf.converted_type() == ConvertedType::INTERVAL);
            unread.extend(leaves.filter_map(|leaf| leaf.path().parts().first().cloned()));
            let all = about.schema().get_fields();
            let mut readable = all.to_vec();
            readable.retain(|field| !unread.contains(field.name()));
            let fields = if intervals == Intervals::Empty { all } else { &readable };
            let is_unread = |place: &usize| unread.contains(fields[*place].name());
            let empty: Vec<usize> = (0..fields.len()).filter(is_unread).collect();
            let read =
                Type::group_type_builder(about.schema().name()).with_fields(readable.clone());
            let read = (!unread.is_empty()).then(|| read.build()).transpose().map_err(damaged)?;
            check_size(line as u64 + about.num_rows().max(0) as u64, fields.len())?;
            let mut partition = partition(path);
            partition.retain(|(name, _)| fields.iter().all(|field| field.name() != name));
            let ranks = ranks(about, order, fields, &partition);
            let mut units = Unit::of_each(about, fields.iter().map(|field| &**field));
            for unit in &mut units {
                unit.take_if(|unit| is_literal && *unit != Unit::Timestamp);
            }
            for row in reader.get_row_iter(read).map_err(damaged)? {
                let mut cells = row.map_err(damaged)?.into_columns();
                for &place in &empty {
                    cells.insert(place, (fields[place].name().to_owned(), Field::Null));
                }
                for ((_, field), unit) in cells.iter_mut().zip(&units) {
                    if let (&mut Field::Long(count), Some(unit)) = (&mut *field, unit) {
                        *field = unit.field(count);
                    }
                }
                cells.extend(partition.iter().cloned());
                if !ranks.is_sorted() {
                    let mut ranked = Vec::from_iter(ranks.iter().zip(cells));
                    ranked.sort_by_key(|(rank, _)| **rank);
                    cells = ranked.into_iter().map(|(_, cell)| cell).collect();
                }
                line += 1;
                if !take(cells, line)? {
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        if !goes_on {
            break;
        }
    }
    Ok(unread)
}

/// The cells that the folders of a part give to each of its rows.
fn partition(path: &Path) -> Cells {
    let folders = path.parent().into_iter().flatten();
    let field = |value| if value == NO_VALUE { Field::Null } else { Field::Str(unescaped(value)) };
    folders
        .filter_map(|folder| folder.to_str()?.split_once('='))
        .map(|(name, value)| (unescaped(name), field(value)))
        .collect()
}

/// Numbers that sort the columns of a file, and then those of its `partition`, so that the labels stay last.
///
/// pandas notes the order of its columns, and writes its index after them. The index and other partitions come first.
/// The `order` of a folder says where its partitions belong.
fn ranks(
    about: &FileMetaData,
    order: &[String],
    fields: &[TypePtr],
    partition: &Cells,
) -> Vec<usize> {
    let noted = about.key_value_metadata().into_iter().flatten().find(|pair| pair.key == "pandas");
    let noted: serde_json::Value =
        noted.and_then(|pair| pair.value.as_ref()?.parse().ok()).unwrap_or_default();
    let list = |key| noted[key].as_array().into_iter().flatten();
    let columns = list("columns").filter_map(|column| column["field_name"].as_str()).zip(1..);
    let index = list("index_columns").filter_map(serde_json::Value::as_str).map(|name| (name, 0));
    let mut known: BTreeMap<&str, usize> = columns.collect();
    known.extend(order.iter().map(String::as_str).zip(1..).filter(|_| !partition.is_empty()));
    known.extend(index);
    let rank = |name: &str, otherwise| known.get(name).copied().unwrap_or(otherwise);
    let own = fields.iter().map(|field| rank(field.name(), usize::MAX));
    own.chain(partition.iter().map(|(name, _)| rank(name, 0))).collect()
}

fn push(grid: &mut Grid, column: usize, field: &Field) -> Result<(), String> {
    let mut push = |value: Value<'_>| grid.push(column, value);
    match field {
        Field::Float(number) => push(Value::Number(number)),
        Field::Double(number) => push(Value::Number(number)),
        Field::Float16(number) => push(Value::Number(number)),
        Field::Decimal(_) => push(Value::Number(field)),
        Field::Str(text) => push(Value::Text(text.trim())),
        Field::Date(days) => push(Value::Time(DAY_US.saturating_mul((*days).into()))),
        Field::TimestampMillis(time) => push(Value::Time(time.saturating_mul(1000))),
        Field::TimestampMicros(time) => push(Value::Time(*time)),
        // A time of day is a part of the day, as in a workbook.
        Field::TimeMillis(time) => {
            push(Value::Number(&(1000.0 * f64::from(*time) / DAY_US as f64)))
        }
        Field::TimeMicros(time) => push(Value::Number(&(*time as f64 / DAY_US as f64))),
        other => json::push(grid, column, &serde_json::json!(as_json(other))),
    }
}

fn as_json(field: &Field) -> Json {
    match field {
        Field::Null => Json::Null,
        Field::Bool(truth) => Json::Bool(*truth),
        Field::Str(text) => Json::String(text.clone()),
        Field::Bytes(bytes) => Json::String(String::from_utf8_lossy(bytes.data()).into()),
        Field::Group(row) => {
            let entries = row.get_column_iter().map(|(name, field)| (name.clone(), as_json(field)));
            Json::Object(entries.collect())
        }
        Field::ListInternal(list) => Json::Array(list.elements().iter().map(as_json).collect()),
        other => {
            let text = other.to_string();
            text.parse().map_or(Json::String(text), Json::Number)
        }
    }
}
