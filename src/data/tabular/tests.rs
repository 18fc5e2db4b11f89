use std::assert_matches;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::cells::Missing;

fn raw(text: &str, columns: &Columns) -> Result<Raw, TableError> {
    parse(text.as_bytes(), false, columns)
}

fn parsed(text: &str) -> (Vec<f64>, Vec<String>) {
    let raw = raw(text, &Columns::default()).unwrap();
    let Values::Numbers(values) = raw.values else { panic!("cells are numbers") };
    (values.into_raw_vec_and_offset().0, raw.labels)
}

fn error(text: &str) -> TableError {
    raw(text, &Columns { missing: Missing::Error, ..Columns::default() }).unwrap_err()
}

#[test]
fn header_is_detected_by_its_words() {
    let rows = (vec![1.0, -2.5, 3.0, 4e3], vec!["cat".to_owned(), "dog".to_owned()]);
    assert_eq!(parsed("a,\"b\",label\n1,-2.5,cat\r\n\n3, 4e3 ,\"dog\"\n"), rows);
    assert_eq!(parsed("1,-2.5,cat\n3,4e3,dog"), rows);
    assert_eq!(parsed("a;b;label\n1;-2,5;cat\n3;4.000;dog\n"), rows);
    let rows = parsed("1,2,\"cat, or \"\"dog\"\"\"\r\n3,4,\"two\nlines\"\r\n");
    assert_eq!(rows.1, ["cat, or \"dog\"", "two\nlines"]);
}

#[test]
fn a_line_of_units_is_no_row() {
    let rows = "1,2,cat\n3,4,dog\n";
    for units in ["cm,kg,", "[m/s],%,\"\"", "cm,,", "-,,"] {
        assert_eq!(parsed(&format!("x,y,kind\n{units}\n{rows}")), parsed(rows), "{units}");
    }
    for row in ["cm,5,", "cm,kg,cat"] {
        assert!(raw(&format!("x,y,kind\n{row}\n{rows}"), &Columns::default()).is_err(), "{row}");
    }
}

/// pandas names columns without names 0, 1, 2, …. Spectra have wavelengths, and surveys years.
#[test]
fn numbers_can_be_names_of_columns() {
    let rows: String = (0..9).map(|row| format!("{row},{row},{}\n", row % 2)).collect();
    for names in ["0,1,kind", "400.5,401.0,kind", "name2020,2021,kind", "0,1,2"] {
        assert_eq!(parsed(&format!("{names}\n{rows}")).1.len(), 9, "{names}");
    }
    assert_eq!(parsed(&rows).1.len(), 9);
    let columns = Columns { header: Some(false), ..Columns::default() };
    assert_eq!(raw(&format!("0,1,2\n{rows}"), &columns).unwrap().labels.len(), 10);
}

#[test]
fn the_label_can_be_in_any_column() {
    let columns = |label: &str| Columns { label: Some(label.into()), ..Columns::default() };
    for label in ["kind", "1"] {
        let raw = raw("kind,x,y\nb,1,2\na,3,4\n", &columns(label)).unwrap();
        assert_eq!(
            (raw.labels, raw.head.names),
            (vec!["b".into(), "a".into()], vec!["x".to_owned(), "y".into()])
        );
    }
    let error = raw("kind,x\nb,1\n", &columns("sort")).unwrap_err().to_string();
    assert!(error.contains("kind, x"), "{error}");
}

#[test]
fn columns_can_be_left_out_by_name_or_number() {
    let columns = |ignored: &[&str]| Columns {
        ignored: ignored.iter().map(|name| (*name).into()).collect(),
        ..Columns::default()
    };
    for ignored in [["id", "city"], ["1", "3"]] {
        let raw = raw("id,x,city,kind\n7,1,Oslo,a\n8,3,Rome,b\n", &columns(&ignored)).unwrap();
        assert_eq!((raw.head.names.concat(), raw.labels.concat()), ("x".into(), "ab".into()));
    }
    let last = raw("1,5,a,9\n2,6,b,9\n", &columns(&["1", "4"])).unwrap();
    assert_eq!((last.values.columns(), last.labels.concat()), (1, "ab".into()));
    let none = raw("x,kind\n1,a\n", &columns(&["x"])).unwrap_err();
    assert_eq!(none, TableError::NoFeatures { line: 1 });
    let unknown = raw("x,kind\n1,a\n", &columns(&["y"])).unwrap_err().to_string();
    assert!(unknown.contains("\"y\""), "{unknown}");
}

/// `pandas.DataFrame.to_csv` writes such a column. `read_csv` needs `index_col=0` to leave it out.
#[test]
fn row_numbers_without_a_name_are_left_out() {
    let rows: String =
        (0..30).map(|row| format!("{},{},{}\n", 30 - row, row * row, row % 2)).collect();
    let raw = raw(&format!(",x,kind\n{rows}"), &Columns::default()).unwrap();
    assert_eq!(raw.head.names, ["x"]);
    assert!(raw.notes.iter().any(|note| note.contains("left out")), "{:?}", raw.notes);
}

#[test]
fn a_word_among_numbers_is_an_error_and_no_header() {
    for (text, line, column) in [("1,x,0\n1,2,0\n", 1, 2), ("a,b,c\n1,2,0\nx,2,0\n", 3, 1)] {
        let TableError::Number { line: found_line, column: found_column, cell, .. } = error(text)
        else {
            panic!("{text}")
        };
        assert_eq!((found_line, found_column, &*cell), (line, column, "x"));
    }
    assert_matches!(error("1,2,a\n1,inf,b\n"), TableError::Number { line: 2, column: 2, .. });
}

/// 900 rows of 3,100 columns with 100 words each would need 2 GiB.
#[test]
fn words_that_would_fill_the_memory_are_refused() {
    let row = |row: usize| {
        format!("w{}", row % 100) + &format!(",w{}", (row + row / 100) % 100).repeat(3100) + "\n"
    };
    let text: String = (0..900).map(row).collect();
    assert_matches!(error(&text), TableError::ManyWords { rows: 900, features: 310_000 });
}

#[test]
fn missing_values_are_refused_dropped_or_averaged() {
    for cell in ["nan", "", "NA", "?"] {
        let text = format!("1,2,a\n1,{cell},b\n3,4,a\n");
        assert_eq!(error(&text), TableError::Missing { line: 2, column: 2 });
        let with = |missing| {
            let raw = raw(&text, &Columns { missing, ..Columns::default() }).unwrap();
            let Values::Numbers(values) = raw.values else { panic!("numbers") };
            values
        };
        assert_eq!(with(Missing::Drop), ndarray::array![[1.0, 2.0], [3.0, 4.0]]);
        assert!(with(Missing::Mean)[[1, 1]].is_nan(), "the mean is that of the training rows");
    }
}

#[test]
fn ragged_empty_and_unlabelled_tables_are_refused() {
    assert_eq!(error("1,2,a\n1,b\n"), TableError::Ragged { line: 2, cells: 2, expected: 3 });
    let text = "\u{feff}1,2,a\r\n \r\n\r\n1,b\r\n";
    assert_eq!(error(text), TableError::Ragged { line: 4, cells: 2, expected: 3 });
    assert_eq!(error(" \n"), TableError::Empty);
    assert_eq!(error("a,b,c\n"), TableError::Empty);
    assert_eq!(error("\n1\n"), TableError::NoFeatures { line: 2 });
    assert_eq!(error("1,2,\n"), TableError::Label { line: 1, column: 3 });
    let encoding = parse(b"1,2,a\n\x01\xff,2,b\n", false, &Columns::default());
    assert_matches!(encoding, Err(TableError::File(problem)) if problem.contains("line 2"));
}

#[test]
fn rows_for_a_model_have_its_columns_in_any_order() {
    let names = vec!["x".into(), "y".into()];
    let model = TableHead { names, label: Some("kind".into()), ..TableHead::default() };
    let read = |text: &str| {
        let raw = super::read(
            &DataFile::new(text.into(), None),
            &Columns::default(),
            Some(ModelInput {
                head: &model,
                features: 2,
                purpose: Purpose::Prediction,
                classes: &[],
                scales: &[],
            }),
        )?;
        let Values::Numbers(values) = raw.values else { panic!("numbers") };
        Ok::<_, TableError>((values, raw.labels.concat()))
    };
    let rows = ndarray::array![[1.0, 2.0]];
    assert_eq!(read("id,y,kind,x\n7,2,a,1\n"), Ok((rows.clone(), "a".into())));
    assert_eq!(read("1,2,a\n"), Ok((rows.clone(), "a".into())));
    assert_eq!(read("1,2\n"), Ok((rows, String::new())));
    assert_eq!(read("X (cm),Y\n1,2\n"), read("1,2\n"));
    assert_matches!(read("z,y\n1,2\n"), Err(TableError::Column { asked, .. }) if asked == "x");
    assert_eq!(read("1\n"), Err(TableError::Width { found: 1, features: 2 }));
    let file = DataFile::new("id,x\n a7 ,1\nid,x\nb8,2\n".into(), None);
    let id = |asked: &str| cells(&file, &Columns::default(), &[String::from(asked)], 2);
    assert_eq!(id("id").unwrap(), [["a7"], ["b8"]]);
    assert_eq!(id("1"), id("id"));
    assert!(id("y").is_err());
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Numbers, words, dates and labels are the same, whatever program has written them.
    #[test]
    fn a_table_reads_the_same_in_any_dialect(
        rows in proptest::collection::vec((-99_999i32..99_999, 0usize..3, 0i32..20_000, any::<bool>()), 12..40),
        separator in 0usize..4, has_commas: bool, is_quoted: bool, ends: bool, is_wide: bool, has_title: bool, has_end: bool, is_german: bool,
    ) {
        let write = |separator: char, has_commas: bool, is_quoted: bool, is_german: bool| {
            let cell = |cell: String| {
                if is_quoted || cell.contains(separator) { format!("\"{cell}\"") } else { cell }
            };
            let line = |cells: [String; 4]| cells.map(cell).join(&separator.to_string()) + "\n";
            let names = line(["size", "city", "day", "kind"].map(String::from));
            let row = |&(size, city, day, kind): &(i32, usize, i32, bool)| {
                let size = format!("{:.2}", f64::from(size) / 100.0);
                let day = time::Date::from_julian_day(2_440_588 + day).unwrap();
                let (year, month, day) = (day.year(), u8::from(day.month()), day.day());
                line([
                    if has_commas { size.replace('.', ",") } else { size },
                    ["Köln", "Oslo", "Rome"][city].into(),
                    match is_german {
                        true => format!("{day:02}.{month:02}.{year}"),
                        false => format!("{year}-{month:02}-{day:02}"),
                    },
                    if kind { "a" } else { "b" }.into(),
                ])
            };
            names + &rows.iter().map(row).collect::<String>()
        };
        let plain = parse(write(',', false, false, false).as_bytes(), false, &Columns::default());
        let mut text = write([',', ';', '\t', '|'][separator], has_commas, is_quoted, is_german);
        if has_end {
            text = text.replace('\n', &format!("{}\n", [',', ';', '\t', '|'][separator]));
        }
        if has_title {
            text = format!("Values of May\n\n{text}");
        }
        if ends {
            text = text.replace('\n', "\r\n");
        }
        let bytes = match is_wide {
            true => [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect(),
            false => text.clone().into_bytes(),
        };
        let (plain, other) = (plain.unwrap(), parse(&bytes, false, &Columns::default()).unwrap());
        prop_assert_eq!(&plain.values, &other.values, "{}", text);
        prop_assert_eq!((plain.labels, plain.head), (other.labels, other.head), "{}", text);
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>, text in "[a0-9.,;\"\n -]{0,60}") {
        for missing in [Missing::Error, Missing::Drop, Missing::Mean] {
            let columns = Columns { missing, ..Columns::default() };
            let _ = parse(&bytes, false, &columns);
            let _ = parse(text.as_bytes(), text.len() % 2 == 0, &columns);
        }
    }
}

#[test]
fn a_reader_says_how_far_it_came_while_it_is_observed() {
    use rumormill_base::progress::{Meter, PercentDone, report};
    let text = "1,2,a\n".repeat(750) + &"1,b\n".repeat(375);
    let meter = Meter::default();
    assert!(meter.observe(|| parse(text.as_bytes(), false, &Default::default())).is_err());
    report("other work", 1, 2);
    assert_eq!(meter.last(), Some(PercentDone { part: "the numbers", percent: 75 }));
}
