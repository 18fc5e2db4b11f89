//! Parquet's times that its library takes for plain integers: durations, and all that count nanoseconds.

use base64::prelude::{BASE64_STANDARD, Engine};
use parquet::basic::{LogicalType, TimeUnit};
use parquet::file::metadata::FileMetaData;
use parquet::record::Field;
use parquet::schema::types::Type;
use polars_arrow_format::ipc::planus::ReadAsRoot;
use polars_arrow_format::ipc::{self, MessageHeaderRef, MessageRef, TypeRef};

/// Arrow writes a marker and a length before its schema.
const SCHEMA_PREFIX_LEN: usize = 8;

/// What the integers of a column count.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Unit {
    /// Nanoseconds since 1970.
    Timestamp,
    /// Parts of a day, which has this number of them. Durations and times of day become days, as in a workbook.
    PerDay(f64),
}

impl Unit {
    /// That of each of these `fields` of a file.
    pub(super) fn of_each<'a>(
        about: &FileMetaData,
        fields: impl Iterator<Item = &'a Type>,
    ) -> Vec<Option<Unit>> {
        let durations = durations(about).unwrap_or_default();
        let unit = |field: &Type| match field.get_basic_info().logical_type_ref() {
            Some(LogicalType::Timestamp(time)) if time.unit == TimeUnit::NANOS => {
                Some(Unit::Timestamp)
            }
            Some(LogicalType::Time(time)) if time.unit == TimeUnit::NANOS => {
                Some(Unit::of_duration(ipc::TimeUnit::Nanosecond))
            }
            _ => durations.iter().find(|(name, _)| name == field.name()).map(|(_, unit)| *unit),
        };
        fields.map(unit).collect()
    }

    fn of_duration(unit: ipc::TimeUnit) -> Unit {
        let per_second = match unit {
            ipc::TimeUnit::Second => 1.0,
            ipc::TimeUnit::Millisecond => 1e3,
            ipc::TimeUnit::Microsecond => 1e6,
            ipc::TimeUnit::Nanosecond => 1e9,
        };
        Unit::PerDay(86_400.0 * per_second)
    }

    /// The cell that a `count` of this unit stands for.
    pub(super) fn field(self, count: i64) -> Field {
        match self {
            Unit::Timestamp => Field::TimestampMicros(count / 1000),
            Unit::PerDay(parts) => Field::Double(count as f64 / parts),
        }
    }
}

/// The names and units of a file's durations. Only the schema that Arrow adds has them.
fn durations(about: &FileMetaData) -> Option<Vec<(String, Unit)>> {
    let noted = about.key_value_metadata()?.iter().find(|pair| pair.key == "ARROW:schema")?;
    let bytes = BASE64_STANDARD.decode(noted.value.as_ref()?).ok()?;
    let message = MessageRef::read_as_root(bytes.get(SCHEMA_PREFIX_LEN..)?).ok()?;
    let MessageHeaderRef::Schema(schema) = message.header().ok()?? else { return None };
    let duration = |field: ipc::FieldRef<'_>| {
        let TypeRef::Duration(duration) = field.type_().ok()?? else { return None };
        Some((field.name().ok()??.to_owned(), Unit::of_duration(duration.unit().ok()?)))
    };
    Some(schema.fields().ok()??.iter().flatten().filter_map(duration).collect())
}
