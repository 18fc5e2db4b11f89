use std::collections::BTreeMap;
use std::io::{self, Read};

use super::*;
use crate::Dataset;
use crate::file::Found;

type Files = BTreeMap<&'static str, Vec<u8>>;

fn look(files: &Files) -> impl Fn(&Path) -> io::Result<Found> {
    |path| match files.iter().find(|(name, _)| Path::new(name) == path) {
        Some((_, bytes)) => Ok(Found::bytes(bytes.clone())),
        None => Err(io::ErrorKind::NotFound.into()),
    }
}

/// A source that ignores the column `patient`, if its rows are numbers.
fn source(data: &str, test: Option<&str>, content: Content) -> DataSource {
    let ignored = if content.is_text() { Vec::new() } else { vec!["patient".into()] };
    let columns = Columns { ignored, ..Columns::default() };
    DataSource { data: data.into(), test: test.map(Into::into), format: None, content, columns }
}

fn lines(first: &str, row: impl Fn(usize) -> String) -> Vec<u8> {
    let rows: String = (0..60).map(|index| row(index) + "\n").collect();
    format!("{first}{rows}").into_bytes()
}

/// Checks that a friend gets the creator's dataset from the extracts, and no cell with `SECRET`.
/// Returns that dataset.
fn send(files: &Files, source: &DataSource) -> Dataset {
    let Extracts { train, test } = source.extracts(&look(files)).unwrap().expect("extracts");
    let friend = DataSource {
        data: "train.json.gz".into(),
        test: test.as_ref().map(|_| "test.json.gz".into()),
        ..source.clone()
    };
    let mut received = Files::from([("train.json.gz", train)]);
    received.extend(test.map(|bytes| ("test.json.gz", bytes)));
    for bytes in received.values() {
        let mut text = String::new();
        flate2::read::GzDecoder::new(&bytes[..]).read_to_string(&mut text).unwrap();
        assert!(!text.contains("SECRET") && !text.contains("77700"), "{text}");
    }
    let ours = source.load(&look(files)).unwrap();
    let theirs = friend.load(&look(&received)).unwrap();
    assert_eq!((ours.hash(), &ours.head), (theirs.hash(), &theirs.head));
    assert!(friend.extracts(&look(&received)).unwrap().is_none());
    theirs
}

#[test]
fn a_friend_gets_the_dataset_without_ignored_columns_and_texts() {
    let row = |index: usize| {
        let size = if index % 9 == 4 { String::new() } else { format!("{},25", index * 7 % 31) };
        let city = ["Oslo", "Rome", "Bern"][index % 3];
        let day = 13 + index % 9;
        format!("SECRET{};{size};{city};SECRET note {index};{day}.02.2026;{}", index / 3, index % 2)
    };
    let table = lines("patient;size;city;notes;day;ill\n", row);
    let files = Files::from([("a.csv", table.clone()), ("b.csv", table)]);
    for test in [None, Some("b.csv")] {
        for content in [Content::Classes, Content::Targets] {
            let dataset = send(&files, &source("a.csv", test, content));
            assert_eq!(dataset.head.names, ["size", "city", "day"]);
        }
    }
}

#[test]
fn a_column_that_only_the_test_file_has_stays_at_home() {
    let train = lines("size,ill\n", |index| format!("{},{}", index * 7 % 31, index % 2));
    let test = lines("who,size,ill\n", |index| format!("SECRET,{},{}", index % 29, index % 2));
    let files = Files::from([("a.csv", train), ("b.csv", test)]);
    let whole = |test| DataSource {
        columns: Columns::default(),
        ..source("a.csv", test, Content::Classes)
    };
    send(&files, &whole(Some("b.csv")));
    assert!(whole(None).extracts(&look(&files)).unwrap().is_none());
}

#[test]
fn texts_travel_without_their_other_keys() {
    let row =
        |index| format!(r#"{{"user": "SECRET", "text": "no. {index}", "label": {}}}"#, index % 2);
    send(&Files::from([("a.jsonl", lines("", row))]), &source("a.jsonl", None, Content::Texts));
}

#[cfg(feature = "tables")]
#[test]
fn a_parquet_file_travels_without_its_ignored_column() {
    use parquet::data_type::DoubleType;
    use parquet::file::writer::SerializedFileWriter;

    let schema = "message table { required double patient; required double x; required double y; }";
    let schema = parquet::schema::parser::parse_message_type(schema).unwrap();
    let mut file =
        SerializedFileWriter::new(Vec::new(), schema.into(), Default::default()).unwrap();
    let mut rows = file.next_row_group().unwrap();
    for first in [777_000.0, 0.1, 0.7] {
        let values: Vec<f64> = (0..60).map(|index| first + f64::from(index) / 3.0).collect();
        let mut column = rows.next_column().unwrap().unwrap();
        column.typed::<DoubleType>().write_batch(&values, None, None).unwrap();
        column.close().unwrap();
    }
    rows.close().unwrap();
    let files = Files::from([("a.parquet", file.into_inner().unwrap())]);
    assert_eq!(send(&files, &source("a.parquet", None, Content::Targets)).features, 1);
}

#[test]
fn conversations_with_other_keys_are_refused() {
    let chat = source("a.jsonl", None, Content::Conversations { needs_answer: true });
    let extracts = |more: &str| {
        let row = |index| format!(r#"{{"prompt": "no. {index}?", "completion": "yes"{more}}}"#);
        chat.extracts(&look(&Files::from([("a.jsonl", lines("", row))]))).map(|sent| sent.is_some())
    };
    assert!(!extracts("").unwrap());
    let error = extracts(r#", "email": "a@example.org""#).unwrap_err().to_string();
    assert!(error.contains("not trained on: email"), "{error}");
}

#[test]
fn a_damaged_extract_is_an_error() {
    for (head, labels, numbers) in [
        (r#""names":[]"#, r#""a","b""#, "1,2,3"),
        (r#""names":[]"#, "", ""),
        (r#""names":["x","y"]"#, r#""a","b""#, "1,2"),
        (r#""names":[],"kinds":[{"words":["a","b","c"]}]"#, r#""a","b""#, "1,2"),
    ] {
        let text = format!(
            r#"{{"rumormill_extract":1,"head":{{{head}}},"text_columns":[],"labels":[{labels}],"rows":{{"numbers":[{numbers}]}}}}"#
        );
        let error = read(&DataFile::new(text.into_bytes(), None), Content::Classes, None);
        assert!(error.unwrap_err().contains("damaged"), "{head} {numbers}");
    }
}
