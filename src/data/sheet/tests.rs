//! Typed files, whole and damaged. `node/python/tests/test_files.py` has those that other programs write.

use std::collections::BTreeSet;
use std::io::{Cursor, Write};
use std::path::Path;
use std::sync::Arc;

use parquet::data_type::{DoubleType, FixedLenByteArrayType};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::cells::Columns;
use crate::file::{DataFile, Found};

/// The table of a file, with `|` between its cells and a blank between its rows.
fn table(bytes: &[u8]) -> Result<String, String> {
    let look = |_: &Path| Ok(Found::bytes(bytes.to_vec()));
    let file = DataFile::open(Path::new("table"), &look).map_err(|error| error.to_string())?;
    let sheet = file.sheet(&Columns::default(), true)?;
    Ok(Vec::from_iter(sheet.rows().map(|row| Vec::from_iter(&row).join("|"))).join(" "))
}

fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        archive.start_file(*name, SimpleFileOptions::default()).unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

/// A workbook whose table begins in B3, and has one more cell in the last row that a sheet can have.
fn workbook() -> Vec<u8> {
    let kinds = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let relation = |kind: &str, target: &str| {
        format!(
            r#"<Relationships><Relationship Id="r1" Type="{kinds}/{kind}" Target="{target}"/></Relationships>"#
        )
    };
    let book = format!(
        r#"<workbook xmlns:r="{kinds}"><sheets><sheet name="a" sheetId="1" r:id="r1"/></sheets></workbook>"#
    );
    let styles =
        r#"<styleSheet><cellXfs><xf numFmtId="0"/><xf numFmtId="14"/></cellXfs></styleSheet>"#;
    let sheet = r#"<worksheet><sheetData>
        <row r="3"><c r="B3" t="inlineStr"><is><t>x</t></is></c><c r="C3" t="inlineStr"><is><t>day</t></is></c></row>
        <row r="4"><c r="B4"><v>1.5</v></c><c r="C4" s="1"><v>45943.5</v></c></row>
        <row r="1048576"><c r="C1048576" s="1"><v>45944</v></c></row></sheetData></worksheet>"#;
    archive(&[
        ("_rels/.rels", &relation("officeDocument", "xl/workbook.xml")),
        ("xl/workbook.xml", &book),
        ("xl/_rels/workbook.xml.rels", &relation("worksheet", "worksheets/1.xml")),
        ("xl/styles.xml", styles),
        ("xl/worksheets/1.xml", sheet),
    ])
}

fn parquet() -> Vec<u8> {
    let schema = parse_message_type("message table { required double x; required double y; }");
    let mut file =
        SerializedFileWriter::new(Vec::new(), Arc::new(schema.unwrap()), Arc::default()).unwrap();
    let mut rows = file.next_row_group().unwrap();
    while let Some(mut column) = rows.next_column().unwrap() {
        column.typed::<DoubleType>().write_batch(&[1.5, 2.0], None, None).unwrap();
        column.close().unwrap();
    }
    rows.close().unwrap();
    file.into_inner().unwrap()
}

#[test]
fn cut_files_are_errors_and_damaged_ones_do_not_panic() {
    for (whole, is) in [
        (workbook(), "x|day 1.5|2025-10-13T12:00:00 |2025-10-14"),
        (archive(&[("table.csv", "x,kind\n1,a\n")]), "x|kind 1|a"),
        (parquet(), "x|y 1.5|1.5 2|2"),
    ] {
        assert_eq!(table(&whole).unwrap(), is);
        // The first bytes of a file may be a text.
        for len in 32..whole.len() {
            assert!(table(&whole[..len]).is_err(), "{is}: cut at {len}");
            let mut flipped = whole.clone();
            flipped[len] ^= 0xff;
            // Some bytes do not matter.
            let _ = table(&flipped);
        }
    }
}

#[test]
fn the_key_with_which_rows_end_is_the_last_column() {
    let text = r#"[{"a": 1, "kind": "x"}, {"a": 2, "b": 3, "kind": "y"}]"#;
    assert_eq!(table(text.as_bytes()).unwrap(), "a|b|kind 1||x 2|3|y");
}

#[test]
fn rows_without_any_value_are_named() {
    let text = r#"[{"a": 1, "kind": "x"}, {"a": null, "kind": null}, {}]"#;
    let sheet = super::json::read(text.as_bytes()).unwrap();
    assert_eq!(sheet.notes, ["rows without any value are left out: 2"]);
}

/// The number of rows in a folder with these files, and its notes. A file without a text is one of Parquet, with two rows.
fn folder(files: &[(&str, &str)]) -> Result<(usize, String), String> {
    let look = |path: &Path| match files.iter().find(|(name, _)| Path::new(name) == path) {
        Some((_, text)) => {
            Ok(Found::bytes(if text.is_empty() { parquet() } else { text.as_bytes().into() }))
        }
        None => {
            let below = |(name, _): &(&str, &str)| {
                Some(path.join(Path::new(name).strip_prefix(path).ok()?.iter().next()?))
            };
            let paths = BTreeSet::from_iter(files.iter().filter_map(below));
            (!paths.is_empty())
                .then(|| Found::Folder(Vec::from_iter(paths)))
                .ok_or(std::io::ErrorKind::NotFound.into())
        }
    };
    let file = DataFile::open(Path::new("t"), &look).map_err(|error| error.to_string())?;
    let sheet = file.sheet(&Columns::default(), true)?;
    Ok((sheet.rows().count() - 1, sheet.notes.join("\n")))
}

#[test]
fn a_delta_table_has_only_the_files_of_its_last_version() {
    let with = |version: &str, actions: &str| {
        let first = ("t/_delta_log/00.json", r#"{"add": {"path": "old%201.parquet"}}"#);
        folder(&[
            ("t/old 1.parquet", ""),
            ("t/new.parquet", ""),
            first,
            (&format!("t/_delta_log/{version}.json"), actions),
        ])
    };
    let (add, remove) =
        (r#"{"add": {"path": "new.parquet"}}"#, r#"{"remove": {"path": "old%201.parquet"}}"#);
    assert_eq!(
        [with("01", add), with("01", &format!("{remove}\n{add}"))].map(|read| read.unwrap().0),
        [4, 2]
    );
    for (version, actions, says) in [
        ("07", add, "does not go back"),
        ("01", r#"{"add": {"path": "../other.parquet"}}"#, "lacks"),
        ("01", r#"{"add": {"path": "new.parquet", "deletionVector": {}}}"#, "deletion vectors"),
        ("01", "{", "cannot be read"),
    ] {
        assert!(with(version, actions).unwrap_err().contains(says), "{says}");
    }
}

#[test]
fn partitions_and_folders_that_are_left_out_are_named() {
    let (rows, notes) =
        folder(&[("t/kind=a/0.parquet", ""), ("t/kind=b/0.parquet", ""), ("t/2025/0.parquet", "")])
            .unwrap();
    assert!(
        rows == 4
            && notes.contains("the columns kind, and --label-column")
            && notes.contains("left out: 2025"),
        "{notes}"
    );
}

#[test]
fn a_column_of_intervals_is_refused_unless_it_is_ignored() {
    let schema = parse_message_type(
        "message table { required fixed_len_byte_array(12) took (INTERVAL); required double x; \
         required double y; }",
    );
    let mut file =
        SerializedFileWriter::new(Vec::new(), Arc::new(schema.unwrap()), Arc::default()).unwrap();
    let mut rows = file.next_row_group().unwrap();
    let mut column = rows.next_column().unwrap().unwrap();
    column.typed::<FixedLenByteArrayType>().write_batch(&[vec![1; 12].into()], None, None).unwrap();
    column.close().unwrap();
    for number in [1.5, 2.0] {
        let mut column = rows.next_column().unwrap().unwrap();
        column.typed::<DoubleType>().write_batch(&[number], None, None).unwrap();
        column.close().unwrap();
    }
    rows.close().unwrap();
    let file = DataFile::new(file.into_inner().unwrap(), None);
    let read = |columns| crate::tabular::read(&file, &columns, None);
    let error = read(Columns::default()).unwrap_err().to_string();
    assert!(error.starts_with("column 1 (took) has the type INTERVAL"), "{error}");
    assert!(error.ends_with("--ignore-columns 1"), "{error}");
    let stored = read(Columns { is_literal: true, ..Columns::default() }).unwrap();
    assert_eq!(stored.head.names, ["x"]);
    for column in ["1", "took"] {
        let rest = read(Columns { ignored: vec![column.into()], ..Columns::default() }).unwrap();
        assert_eq!((&rest.values, &rest.labels), (&stored.values, &stored.labels));
    }
}

#[test]
fn a_column_of_vectors_is_refused() {
    let rows = String::from_iter(
        (0..9).map(|row| format!("{{\"x\": 1, \"vector\": [{row}, 2], \"kind\": 0}}\n")),
    );
    let read = crate::tabular::read(&DataFile::new(rows.into(), None), &Columns::default(), None);
    let error = read.unwrap_err().to_string();
    assert!(error.starts_with("column 2 (vector) is nested"), "{error}");
}
