//! Excel workbooks (`.xlsx`): which sheet has the table, and its cells.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};

use calamine::{DataRef, ExcelDateTime, Reader, SheetType, SheetVisible, Xlsx, XlsxError};

use super::grid::{Cell, Grid, Value};
use super::{Sheet, guarded};
use crate::{excerpt, listed};

/// A sheet with fewer rows is a cover, if a later one has as many.
const TABLE_ROWS_MIN: usize = 10;

type Book<'a> = Xlsx<Cursor<&'a [u8]>>;

/// The table of a sheet: the one that is `asked` for by its name or its number, or the first visible one that has a table.
pub(crate) fn read(bytes: &[u8], asked: Option<&str>) -> Result<Sheet<'static>, String> {
    guarded(|| {
        let mut book: Book<'_> = Xlsx::new(Cursor::new(bytes)).map_err(damaged)?;
        let all = book.sheets_metadata().to_vec();
        let describe = |sheet: &calamine::Sheet| match (sheet.typ, sheet.visible) {
            (SheetType::WorkSheet, SheetVisible::Visible) => format!("{:?}", sheet.name),
            (SheetType::WorkSheet, _) => format!("{:?} (hidden)", sheet.name),
            _ => format!("{:?} (no cells)", sheet.name),
        };
        let named = asked.and_then(|asked| {
            let by_number = || all.get(asked.parse::<usize>().ok()?.checked_sub(1)?);
            all.iter()
                .find(|sheet| sheet.name.to_lowercase() == asked.to_lowercase())
                .or_else(by_number)
        });
        let is_candidate = |sheet: &&calamine::Sheet| {
            sheet.typ == SheetType::WorkSheet
                && if asked.is_some() {
                    named == Some(*sheet)
                } else {
                    sheet.visible == SheetVisible::Visible
                }
        };
        let (is_unsaved, mut chosen, mut chosen_rows) = (is_unsaved(bytes), None, 0);
        for sheet in all.iter().filter(is_candidate) {
            let (table, rows, columns) = table(&mut book, &sheet.name, is_unsaved)?;
            let is_table = rows >= TABLE_ROWS_MIN && columns > 1;
            if is_table || rows.min(2) > chosen_rows {
                (chosen, chosen_rows) = (Some((sheet, table)), rows);
            }
            if is_table {
                break;
            }
        }
        let Some((sheet, mut table)) = chosen else {
            let which =
                asked.map_or("visible sheet".into(), |asked| format!("sheet {:?}", excerpt(asked)));
            return Err(format!(
                "no {which} has rows; name one of {} with --sheet",
                listed(all.iter().map(describe))
            ));
        };
        if all.len() > 1 {
            let others = listed(all.iter().filter(|other| *other != sheet).map(describe));
            table.notes.insert(
                0,
                format!(
                    "the sheet {:?} is read, and not {others}, which --sheet chooses",
                    sheet.name
                ),
            );
        }
        Ok(table)
    })
}

fn damaged(error: XlsxError) -> String {
    format!("this workbook cannot be read: {error}")
}

/// Whether a library has written the workbook, and asks the first spreadsheet that opens it to compute its formulas.
fn is_unsaved(bytes: &[u8]) -> bool {
    let mut text = String::new();
    let read = zip::ZipArchive::new(Cursor::new(bytes)).and_then(|mut archive| {
        Ok(archive.by_name("xl/workbook.xml")?.take(1 << 20).read_to_string(&mut text)?)
    });
    read.is_ok() && text.contains("fullCalcOnLoad=\"1\"")
}

/// The table of a sheet, with its numbers of rows and columns. Cells are read one by one, because a sheet with one cell far below
/// would otherwise fill the memory.
fn table(
    book: &mut Book<'_>,
    name: &str,
    is_unsaved: bool,
) -> Result<(Sheet<'static>, usize, usize), String> {
    let merged = book.merge_cells_by_sheet_name(name).map_err(damaged)?;
    let last_rows = BTreeMap::from_iter(merged.iter().map(|range| (range.start, range.end.0)));
    let mut cells = book.worksheet_cells_reader(name).map_err(damaged)?;
    // Merged cells that reach into later rows, each with its last one. And whether any formula of a column has a value.
    let (mut reaching, mut is_computed) =
        (BTreeMap::<u32, (Cell, u32)>::new(), BTreeMap::<usize, bool>::new());
    let (mut grid, mut open_row, mut errors) = (Grid::default(), None, 0);
    while let Some(cell) = cells.next_cell_with_formula_metadata().map_err(damaged)? {
        let ((row, column), value) = (cell.pos, &cell.value);
        if cell.formula.is_some() {
            let is_placeholder =
                matches!(value, DataRef::Empty | DataRef::Float(0.0) | DataRef::Int(0));
            *is_computed.entry(column as usize).or_default() |= !(is_unsaved && is_placeholder);
        }
        errors += usize::from(matches!(value, DataRef::Error(_)));
        if matches!(value, DataRef::Empty | DataRef::Error(_)) {
            continue;
        }
        if let Some(before) = open_row.replace(row).filter(|before| *before != row) {
            grid.end_row(before as usize + 1);
            reaching.retain(|_, (_, last)| *last >= row);
            reaching.values().for_each(|(cell, _)| grid.repeat(*cell));
        }
        push(&mut grid, column as usize, value)?;
        if let Some(merged) = grid.last_in(column).zip(last_rows.get(&cell.pos).copied()) {
            reaching.insert(column, merged);
        }
    }
    grid.end_row(open_row.map_or(0, |row| row as usize + 1));
    let (titles, left) = grid.find_table();
    let notes = [
        (titles > 0).then(|| format!("lines above the table that are left out: {titles}")),
        last_rows
            .iter()
            .any(|((first, _), last)| last > first)
            .then(|| "a merged cell counts in each of its rows".into()),
        (errors > 0)
            .then(|| format!("cells with errors such as #N/A that count as missing: {errors}")),
    ];
    let (rows, columns) = (grid.len(), grid.width());
    let uncomputed = is_computed
        .iter()
        .filter(|(_, is)| !**is)
        .filter_map(|(column, _)| column.checked_sub(left));
    let sheet = Sheet {
        uncomputed: uncomputed.collect(),
        ..Sheet::of_grid(grid, notes.into_iter().flatten().collect())
    };
    Ok((sheet, rows, columns))
}

fn push(grid: &mut Grid, column: usize, value: &DataRef<'_>) -> Result<(), String> {
    let mut push = |value: Value<'_>| grid.push(column, value);
    match value {
        DataRef::Int(number) => push(Value::Number(number)),
        DataRef::Float(number) => push(Value::Number(number)),
        DataRef::Bool(truth) => push(Value::Truth(*truth)),
        // A time of day and a span of time are parts of a day.
        DataRef::DateTime(date) => {
            match microseconds(date).filter(|_| date.is_datetime() && date.as_f64() >= 1.0) {
                Some(time) => push(Value::Time(time)),
                None => push(Value::Number(&date.as_f64())),
            }
        }
        DataRef::SharedString(text) => push(Value::Text(text.trim())),
        DataRef::String(text) | DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => {
            push(Value::Text(text.trim()))
        }
        DataRef::Empty | DataRef::Error(_) => Ok(()),
    }
}

/// A date in microseconds since 1970.
fn microseconds(date: &ExcelDateTime) -> Option<i64> {
    let (year, month, day, hour, minute, second, _) = date.to_ymd_hms_milli();
    let date = time::Date::from_calendar_date(year.into(), month.try_into().ok()?, day).ok()?;
    Some(1_000_000 * date.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp())
}
