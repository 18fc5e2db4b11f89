//! Tables in archives: spreadsheets in Excel's format (`.xlsx`), and single files in `.zip`.
//!
//! A spreadsheet becomes the text of a table. So it is read like any other.

use std::io::{self, Cursor, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};

use calamine::{Data, ExcelDateTime, Reader, Xlsx, XlsxError};
use csv::StringRecord;
use zip::ZipArchive;

use super::CELLS_MAX;

/// The bytes with which an archive begins.
pub(super) const MAGIC: &[u8] = b"PK\x03\x04";

/// What is in an archive: the first sheet with at least two rows, as comma-separated cells, or the only file. `most` is the
/// maximum number of bytes when it is unpacked.
///
/// # Errors
/// What is wrong with the archive, and what helps.
pub(super) fn unpack(bytes: &[u8], most: u64) -> Result<Vec<u8>, String> {
    // The library may panic on a damaged file. This must not end the program.
    let found = catch_unwind(AssertUnwindSafe(|| read(bytes, most)));
    found.unwrap_or_else(|_| Err("its reader gave up; the file is damaged".into()))
}

fn read(bytes: &[u8], most: u64) -> Result<Vec<u8>, String> {
    let damaged = |error: &dyn std::fmt::Display| format!("this archive cannot be read: {error}");
    let mut archive = ZipArchive::new(Cursor::new(bytes)).map_err(|error| damaged(&error))?;
    let too_long = || format!("holds more than {most} bytes");
    let mut files = Vec::new();
    for index in 0..archive.len() {
        let file = archive.by_index_raw(index).map_err(|error| damaged(&error))?;
        let name = file.name().map_err(|error| damaged(&error))?;
        if file.is_file() && !name.starts_with("__MACOSX/") {
            files.push((index, name.into_owned()));
        }
    }
    if files.iter().any(|(_, name)| name == "xl/workbook.xml") {
        // The sizes that an archive names may be wrong, and the reader of spreadsheets has no limit.
        let mut left = most + 1;
        for (index, _) in &files {
            let file = archive.by_index(*index).map_err(|error| damaged(&error))?;
            left -=
                io::copy(&mut file.take(left), &mut io::sink()).map_err(|error| damaged(&error))?;
        }
        return if left == 0 { Err(too_long()) } else { sheet(bytes) };
    }
    if files.iter().any(|(_, name)| ["content.xml", "xl/workbook.bin"].contains(&&**name)) {
        return Err(
            "this kind of spreadsheet is not read; save the table as .xlsx or \"CSV UTF-8\"".into(),
        );
    }
    let [(index, _)] = files[..] else {
        return Err(format!(
            "this archive has {} files; unpack it, and name one of them",
            files.len()
        ));
    };
    let file = archive.by_index(index).map_err(|error| damaged(&error))?;
    let mut unpacked = Vec::new();
    file.take(most + 1).read_to_end(&mut unpacked).map_err(|error| damaged(&error))?;
    if unpacked.len() as u64 > most { Err(too_long()) } else { Ok(unpacked) }
}

/// The first sheet with at least two rows.
fn sheet(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let mut book: Xlsx<_> = Xlsx::new(Cursor::new(bytes)).map_err(damaged)?;
    let mut text = csv::Writer::from_writer(Vec::new());
    for name in book.sheet_names() {
        let rows = rows(&mut book, &name)?;
        if rows.len() < 2 {
            continue;
        }
        // A table may begin in a later column, and some of its rows end earlier.
        let width = rows.iter().map(StringRecord::len).max().unwrap_or(0);
        let first = rows.iter().filter_map(|row| row.iter().position(|cell| !cell.is_empty()));
        let first = first.min().unwrap_or(0);
        for row in &rows {
            let cells = row.iter().chain(std::iter::repeat_n("", width - row.len()));
            // Writing into memory cannot fail, and all rows have equally many cells.
            let _ = text.write_record(cells.skip(first));
        }
        break;
    }
    Ok(text.into_inner().unwrap_or_default())
}

fn damaged(error: XlsxError) -> String {
    format!("this spreadsheet cannot be read: {error}")
}

/// The rows of a sheet that have cells. The cells are read one by one, because a sheet with one cell far below would
/// otherwise fill the memory.
fn rows(book: &mut Xlsx<Cursor<&[u8]>>, name: &str) -> Result<Vec<StringRecord>, String> {
    let mut cells = book.worksheet_cells_reader(name).map_err(damaged)?;
    let mut rows: Vec<(u32, StringRecord)> = Vec::new();
    let mut width = 0;
    while let Some(cell) = cells.next_cell().map_err(damaged)? {
        let text = text_of(&cell.get_value().clone().into());
        if text.is_empty() {
            continue;
        }
        let (row, column) = cell.get_position();
        if rows.last().is_none_or(|(number, _)| *number != row) {
            rows.push((row, StringRecord::new()));
        }
        width = width.max(column as usize + 1);
        if rows.len().saturating_mul(width) > CELLS_MAX {
            return Err(format!("sheet {name:?} has more than {CELLS_MAX} cells"));
        }
        let Some((_, row)) = rows.last_mut() else { continue };
        while row.len() < column as usize {
            row.push_field("");
        }
        row.push_field(&text);
    }
    Ok(rows.into_iter().map(|(_, row)| row).collect())
}

fn text_of(cell: &Data) -> String {
    match cell {
        Data::Empty => String::new(),
        Data::DateTime(date) if date.is_datetime() => date_of(date),
        Data::DateTime(span) => span.as_f64().to_string(),
        other => other.to_string().trim().to_owned(),
    }
}

fn date_of(date: &ExcelDateTime) -> String {
    let (year, month, day, hour, minute, second, _) = date.to_ymd_hms_milli();
    let day = format!("{year:04}-{month:02}-{day:02}");
    match (hour, minute, second) {
        (0, 0, 0) => day,
        _ => format!("{day}T{hour:02}:{minute:02}:{second:02}"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    fn archive(files: &[(&str, &str)]) -> Vec<u8> {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, text) in files {
            archive.start_file(*name, SimpleFileOptions::default()).unwrap();
            archive.write_all(text.as_bytes()).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    /// A workbook with an empty sheet, and one with a table that begins in column B.
    fn workbook(last: &str) -> Vec<u8> {
        let main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
        let relations = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
        let book = format!(
            r#"<workbook xmlns="{main}" xmlns:r="{relations}"><sheets><sheet name="a" sheetId="1" r:id="r1"/>
            <sheet name="b" sheetId="2" r:id="r2"/></sheets></workbook>"#
        );
        let sheet = |rows: &str| {
            format!(r#"<worksheet xmlns="{main}"><sheetData>{rows}</sheetData></worksheet>"#)
        };
        let text = |cell: &str, text: &str| {
            format!(r#"<c r="{cell}" t="inlineStr"><is><t>{text}</t></is></c>"#)
        };
        let rows = format!(
            r#"<row r="3">{}{}{}</row><row r="4"><c r="B4"><v>1.5</v></c><c r="C4" s="1"><v>45943.5</v></c>{}</row>
            <row r="{last}"><c r="C{last}" s="1"><v>45944</v></c></row>"#,
            text("B3", "x"),
            text("C3", "day"),
            text("D3", "kind"),
            text("D4", "a, b"),
        );
        let relation = |id: &str| {
            format!(
                r#"<Relationship Id="r{id}" Type="{relations}/worksheet" Target="worksheets/{id}.xml"/>"#
            )
        };
        let package = "http://schemas.openxmlformats.org/package/2006/relationships";
        let related = format!(
            r#"<Relationships xmlns="{package}">{}{}</Relationships>"#,
            relation("1"),
            relation("2")
        );
        let styles = format!(
            r#"<styleSheet xmlns="{main}"><cellXfs><xf numFmtId="0"/><xf numFmtId="14"/></cellXfs></styleSheet>"#
        );
        let start = format!(
            r#"<Relationships xmlns="{package}"><Relationship Id="r0" Type="{relations}/officeDocument" Target="xl/workbook.xml"/></Relationships>"#
        );
        archive(&[
            ("_rels/.rels", &start),
            ("xl/workbook.xml", &book),
            ("xl/_rels/workbook.xml.rels", &related),
            ("xl/styles.xml", &styles),
            ("xl/worksheets/1.xml", &sheet("")),
            ("xl/worksheets/2.xml", &sheet(&rows)),
        ])
    }

    #[test]
    fn a_sheet_becomes_a_table() {
        for last in ["5", "1048576"] {
            let text = unpack(&workbook(last), 1 << 20).unwrap();
            let is = "x,day,kind\n1.5,2025-10-13T12:00:00,\"a, b\"\n,2025-10-14,\n";
            assert_eq!(String::from_utf8(text).unwrap(), is);
        }
    }

    #[test]
    fn an_archive_of_one_file_is_that_file() {
        let table = ("table.csv", "x,kind\n1,a\n");
        let unpacked = unpack(&archive(&[table, ("__MACOSX/._table.csv", "?")]), 100).unwrap();
        assert_eq!(unpacked, table.1.as_bytes());
        let several = unpack(&archive(&[table, ("other.csv", "")]), 100).unwrap_err();
        assert!(several.contains("2 files"), "{several}");
        for long in [archive(&[table]), workbook("5")] {
            assert!(unpack(&long, 5).unwrap_err().contains("more than 5"));
        }
    }

    #[test]
    fn damaged_archives_are_errors() {
        let whole = workbook("5");
        for len in (0..whole.len()).step_by(7) {
            assert!(unpack(&whole[..len], 1 << 20).is_err(), "cut at {len}");
            let mut flipped = whole.clone();
            flipped[len] ^= 0xff;
            // Some bytes do not matter.
            let _ = unpack(&flipped, 1 << 20);
        }
    }
}
