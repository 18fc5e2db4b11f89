//! Apache Parquet: one file, or the parts of a dataset. A folder such as `year=2025` gives its parts one more column.

use std::path::Path;

use bytes::Bytes;
use parquet::basic::{LogicalType, TimeUnit};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use serde_json::Value as Json;

use super::grid::{Grid, Value, check_size};
use super::{Object, Sheet, guarded, json};

const DAY_US: i64 = 86_400_000_000;

/// pandas writes the numbers of its rows into such a column.
const INDEX: &str = "__index_level_0__";

/// The files, each with its path in their folder.
type Parts<'a> = [(&'a Path, &'a [u8])];

/// The table of these files.
pub(in crate::data) fn read(parts: &Parts<'_>) -> Result<Sheet<'static>, String> {
    let (mut grid, mut has_index) = (Grid::default(), false);
    rows(parts, &mut |cells, line| {
        for (name, field) in &cells {
            has_index |= name == INDEX;
            if name != INDEX {
                let column = grid.column(name);
                push(&mut grid, column, field)?;
            }
        }
        grid.end_row(line);
        Ok(true)
    })?;
    let parts = (parts.len() > 1).then(|| format!("{} Parquet files", parts.len()));
    let index = has_index.then(|| format!("{INDEX}, the index of pandas, is left out"));
    Ok(Sheet::of_grid(grid, parts.into_iter().chain(index).collect()))
}

/// Passes each row to `take` as an object, with its number, until that returns `false`.
pub(in crate::data) fn objects(
    parts: &Parts<'_>,
    take: &mut dyn FnMut(Object, usize) -> Result<bool, String>,
) -> Result<(), String> {
    rows(parts, &mut |cells, line| {
        take(cells.into_iter().map(|(name, field)| (name, as_json(&field))).collect(), line)
    })
}

type Cells = Vec<(String, Field)>;

fn rows(
    parts: &Parts<'_>,
    take: &mut dyn FnMut(Cells, usize) -> Result<bool, String>,
) -> Result<(), String> {
    let mut line = 0;
    for (path, bytes) in parts {
        let damaged = |error| match path.as_os_str().is_empty() {
            true => format!("this is no whole Parquet file: {error}"),
            false => format!("{} is no whole Parquet file: {error}", path.display()),
        };
        let folders = path
            .parent()
            .into_iter()
            .flatten()
            .filter_map(|folder| folder.to_str()?.split_once('='));
        let partition = Vec::from_iter(
            folders.map(|(name, value)| (name.to_owned(), Field::Str(value.into()))),
        );
        let goes_on = guarded(|| {
            let reader =
                SerializedFileReader::new(Bytes::copy_from_slice(bytes)).map_err(damaged)?;
            let about = reader.metadata().file_metadata();
            let fields = about.schema().get_fields();
            check_size(line as u64 + about.num_rows().max(0) as u64, fields.len())?;
            // The library takes times in nanoseconds, as pandas writes them, for plain numbers.
            let are_nanoseconds = Vec::from_iter(fields.iter().map(|field| {
                matches!(field.get_basic_info().logical_type_ref(), Some(LogicalType::Timestamp(time)) if time.unit == TimeUnit::NANOS)
            }));
            for row in reader.get_row_iter(None).map_err(damaged)? {
                let mut cells = row.map_err(damaged)?.into_columns();
                for ((_, field), _) in cells.iter_mut().zip(&are_nanoseconds).filter(|(_, is)| **is)
                {
                    if let Field::Long(nanoseconds) = *field {
                        *field = Field::TimestampMicros(nanoseconds / 1000);
                    }
                }
                cells.extend(partition.iter().cloned());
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
    Ok(())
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
        other => json::push(grid, column, &as_json(other)),
    }
}

fn as_json(field: &Field) -> Json {
    match field {
        Field::Null => Json::Null,
        Field::Bool(truth) => (*truth).into(),
        Field::Str(text) => text.as_str().into(),
        Field::Bytes(bytes) => String::from_utf8_lossy(bytes.data()).into(),
        Field::Group(row) => {
            row.get_column_iter().map(|(name, field)| (name.clone(), as_json(field))).collect()
        }
        Field::ListInternal(list) => list.elements().iter().map(as_json).collect(),
        other => {
            let text = other.to_string();
            text.parse().map_or(Json::String(text), Json::Number)
        }
    }
}
