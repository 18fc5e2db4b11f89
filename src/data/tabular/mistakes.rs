//! Tests: a table with a mistake gives the clean table's dataset, or is refused with its flag.

use std::path::Path;

use unicode_normalization::UnicodeNormalization;

use crate::cells::{Columns, Hints};
use crate::file::{DataFile, Found};
use crate::source::{Content, DataSource};
use crate::{Dataset, Features, ModelInput, Purpose, Raw, Values};

fn source(content: Content, columns: Columns) -> DataSource {
    DataSource { data: "a.csv".into(), test: None, format: None, content, columns }
}

fn load_with(source: DataSource, train: &str, test: Option<&str>) -> Result<Dataset, String> {
    let source = DataSource { test: test.map(|_| "b.csv".into()), ..source };
    let look = |path: &Path| {
        let text = if path.ends_with("a.csv") { train } else { test.unwrap() };
        Ok(Found::bytes(text.into()))
    };
    source.load(&look).map_err(|error| error.to_string())
}

fn load(text: &str, columns: Columns) -> Result<Dataset, String> {
    load_with(source(Content::Classes, columns), text, None)
}

fn hash(text: &str) -> [u8; 32] {
    load(text, Columns::default()).unwrap().hash()
}

fn hash_of_targets(text: &str) -> [u8; 32] {
    load_with(source(Content::Targets, Columns::default()), text, None).unwrap().hash()
}

fn refusal(text: &str) -> String {
    load(text, Columns::default()).unwrap_err()
}

fn hinted(trusted: &str, missing_values: &str) -> Columns {
    Columns { hints: Hints::new(Some(trusted), Some(missing_values)), ..Columns::default() }
}

fn literal() -> Columns {
    Columns { is_literal: true, ..Columns::default() }
}

/// Reads rows to predict with a model of this dataset.
fn to_predict(model: &Dataset, text: &str, columns: Columns) -> Result<Raw, String> {
    let pairs = model.columns.iter().map(|(scale, offset)| (-offset / scale, 1.0 / scale));
    let input = ModelInput {
        head: &model.head,
        features: model.features,
        purpose: Purpose::Prediction,
        classes: &model.class_names,
        scales: &pairs.collect::<Vec<_>>(),
    };
    let file = DataFile::new(text.into(), None);
    source(Content::Classes, columns).read(&file, Some(input)).map_err(|error| error.to_string())
}

fn numbers(raw: Raw) -> String {
    let Values::Numbers(values) = raw.values else { panic!("numbers") };
    format!("{:?}", values.into_raw_vec_and_offset().0)
}

/// Sixty rows below these names.
fn table(names: &str, row: impl Fn(usize) -> String) -> String {
    names.to_owned() + &(0..60).map(|index| row(index) + "\n").collect::<String>()
}

/// A weight from 60 to 100.
fn weight(row: usize) -> f64 {
    60.0 + (row * 37 % 61) as f64 / 1.5
}

/// The class of a table that is sorted by it.
fn sorted(row: usize) -> &'static str {
    ["cat", "dog"][row / 30]
}

fn clean() -> String {
    table("weight,kind\n", |row| format!("{},{}", weight(row), sorted(row)))
}

fn numbered(name: &str, number: fn(usize) -> usize) -> String {
    let row = |row| format!("{},{},{}", number(row), weight(row), sorted(row));
    table(&format!("{name},weight,kind\n"), row)
}

#[test]
fn row_numbers_and_identifiers_are_left_out() {
    for (name, number) in [
        ("id", (|row| row + 1) as fn(usize) -> usize),
        ("No.", |row| row + row / 10),
        ("PassengerId", |row| 7000 + row * row),
        ("patient_id", |row| row / 3),
        ("index", |row| 60 - row),
    ] {
        assert_eq!(hash(&numbered(name, number)), hash(&clean()), "{name}");
    }
    let last =
        table("weight,ID,kind\n", |row| format!("{},P{},{}", weight(row), row / 3, sorted(row)));
    assert_eq!(hash(&last), hash(&clean()));
    assert!(
        refusal(&table("id,kind\n", |row| format!("{row},{}", sorted(row)))).contains("only row")
    );
}

#[test]
fn measurements_and_categories_stay() {
    let features = |text: &str, columns| load(text, columns).unwrap().features;
    assert_eq!(features(&numbered("year", |row| 1960 + row), Columns::default()), 2);
    assert_eq!(features(&numbered("store_id", |row| row % 4), Columns::default()), 2);
    assert_eq!(features(&numbered("income", |row| 900 + row * row), Columns::default()), 2);
    assert_eq!(features(&numbered("id", |row| row), hinted("id", "")), 2);
    assert_eq!(features(&numbered("id", |row| row), literal()), 2);
}

#[test]
fn a_counter_of_another_name_needs_a_flag_if_the_labels_follow_it() {
    let text = numbered("site", |row| row + 1);
    let error = refusal(&text);
    assert!(error.contains("--ignore-columns 1") && error.contains("--trust-columns 1"), "{error}");
    assert_eq!(load(&text, hinted("1", "")).unwrap().features, 2);
    let mixed = table("site,weight,kind\n", |row| format!("{row},{},{}", weight(row), row % 2));
    assert_eq!(load(&mixed, Columns::default()).unwrap().head.names, ["weight"]);
}

#[test]
fn rows_without_names_may_keep_their_numbers_for_a_prediction() {
    let model = load(&numbered("id", |row| row), Columns::default()).unwrap();
    for text in ["7,80\n8,70\n", "7,80,cat\n9,70,dog\n", "80,cat\n70,dog\n", "weight\n80\n70\n"] {
        assert_eq!(numbers(to_predict(&model, text, Columns::default()).unwrap()), "[80.0, 70.0]");
    }
}

#[test]
fn spellings_are_one_class_in_training_and_test_rows() {
    let spelled = table("weight,kind\n", |row| {
        let kind = sorted(row);
        let spellings = [kind.into(), kind.to_uppercase(), format!("{kind}.")];
        format!(
            "{},{}",
            weight(row),
            spellings[row % 3].clone().replace("cat.", "Cat").replace("dog.", "Dog")
        )
    });
    assert_eq!(hash(&spelled), hash(&clean()));
    let with_test = |test: &str| {
        load_with(source(Content::Classes, Columns::default()), &clean(), Some(test))
            .unwrap()
            .hash()
    };
    assert_eq!(with_test(&spelled), with_test(&clean()));
    assert_eq!(load(&spelled, literal()).unwrap().classes, 6);
}

#[test]
fn a_title_above_two_columns_is_left_out() {
    let words = table("color,ripe\n", |row| format!("tone{},{}", row % 6, ["no", "yes"][row % 2]));
    for text in [clean(), words.clone()] {
        for title in ["Survey 2026,\n", "Survey,\nof May,\n,\n"] {
            assert_eq!(hash(&format!("{title}{text}")), hash(&text), "{title}");
        }
    }
    assert_eq!(load(&format!("Survey,\n{words}"), literal()).unwrap().head.names, ["Survey"]);
    let nameless = words.replace("color,ripe", "color,");
    assert_eq!(load(&nameless, Columns::default()).unwrap().head.names, ["color"]);
    assert!(refusal(&format!("Survey, May\n{words}")).contains("line 2 is a second line of names"));
}

fn with_code(code: &str) -> String {
    table("age,weight,kind\n", |row| {
        let weight = if row % 10 == 3 { code.into() } else { weight(row).to_string() };
        format!("{},{weight},{}", 20 + row * 7 % 50, sorted(row))
    })
}

#[test]
fn codes_for_missing_values_are_empty_cells() {
    for code in ["-999", "-99.0", "999", "9999"] {
        assert_eq!(hash(&with_code(code)), hash(&with_code("")), "{code}");
    }
    for (code, flag) in [("-1", "-1"), ("0", "weight=0"), ("refused", "2=refused")] {
        assert_eq!(load(&with_code(code), hinted("", flag)).unwrap().hash(), hash(&with_code("")));
    }
    for columns in [hinted("weight", ""), literal()] {
        assert!(load(&with_code("-999"), columns).unwrap().columns[1].0 < 0.01, "a wide column");
    }
    let years =
        table("year,kind\n", |row| format!("{},{}", [94, 95, 95, 99][row % 4], sorted(row)));
    assert_eq!(load(&years, Columns::default()).unwrap().head.codes, []);
    let targets = |code: &str| {
        let target =
            |row| if row % 10 == 3 { code.into() } else { (2.0 * weight(row)).to_string() };
        hash_of_targets(&table("x,y\n", |row| format!("{},{}", weight(row), target(row))))
    };
    assert_eq!(targets("-999"), targets(""));
}

#[test]
fn a_number_that_may_be_a_code_needs_a_flag() {
    let price = |row: usize| if row % 10 == 3 { 999 } else { row * 37 % 61 * 6 };
    let text = table("price,kind\n", |row| format!("{},{}", price(row), sorted(row)));
    let error = refusal(&text);
    assert!(error.contains("--missing-values 1=999") && error.contains("--trust-columns 1"));
    for (columns, read) in [(hinted("1", ""), "[999.0]"), (hinted("", "1=999"), "[NaN]")] {
        let model = load(&text, columns).unwrap();
        assert_eq!(numbers(to_predict(&model, "price\n999\n", Columns::default()).unwrap()), read);
    }
}

#[test]
fn a_model_keeps_its_reading_of_codes() {
    for (training, columns, read) in [
        ("-999", Columns::default(), "[30.0, NaN]"),
        ("", Columns::default(), "[30.0, NaN]"),
        ("-999", hinted("weight", ""), "[30.0, -999.0]"),
        ("-999", literal(), "[30.0, -999.0]"),
    ] {
        let model = load(&with_code(training), columns).unwrap();
        let raw = to_predict(&model, "weight,age\n-999,30\n", Columns::default());
        assert_eq!(numbers(raw.unwrap()), read, "{training}");
    }
}

#[test]
fn other_units_are_refused_unless_the_column_is_trusted() {
    let in_unit = |name: &str, factor: f64| {
        table(&format!("{name},kind\n"), |row| format!("{},{}", factor * weight(row), sorted(row)))
    };
    let train = in_unit("weight (kg)", 1.0);
    for (text, says) in [
        (in_unit("weight (lb)", 2.2), "is in lb, but the model's is in kg"),
        (in_unit("weight", 2.2), "has values around 177"),
        (in_unit("weight", 0.001), "has values around 0.08"),
        ("weight,kind\n80000,cat\n".into(), "has values around 80000"),
    ] {
        for columns in [Columns::default(), literal()] {
            let model = load(&train, columns).unwrap();
            let error = to_predict(&model, &text, Columns::default()).unwrap_err();
            assert!(error.contains(says) && error.contains("--trust-columns 1"), "{error}");
            to_predict(&model, &text, hinted("1", "")).unwrap();
        }
        let test = |columns| load_with(source(Content::Classes, columns), &train, Some(&text));
        assert!(test(Columns::default()).unwrap_err().contains(says));
        assert!(test(literal()).is_ok(), "a stored run opens");
    }
    let model = load(&train, Columns::default()).unwrap();
    for text in [in_unit("Weight [KG]", 1.2), "weight\n135\n".into(), "weight\n0\n".into()] {
        to_predict(&model, &text, Columns::default()).unwrap();
    }
}

#[test]
fn a_column_of_mostly_unknown_words_is_refused() {
    let with = |words: [&str; 2]| {
        table("sex,weight,kind\n", |row| {
            format!("{},{},{}", words[row % 2], weight(row), sorted(row))
        })
    };
    let model = load(&with(["male", "female"]), Columns::default()).unwrap();
    let error = to_predict(&model, &with(["m", "w"]), Columns::default()).unwrap_err();
    assert!(error.contains("--trust-columns 1"), "{error}");
    to_predict(&model, &with(["m", "w"]), hinted("sex", "")).unwrap();
    to_predict(&model, &with(["male", "other"]), Columns::default()).unwrap();
}

#[test]
fn each_kind_of_row_is_trained_on_if_rows_repeat() {
    let kinds = |text: &str, columns| {
        let dataset = load(text, columns).unwrap();
        let Features::F32(values) = &dataset.train.features else { panic!("numbers") };
        let rows = values.rows().into_iter().map(|row| row.to_string());
        (rows.collect::<std::collections::BTreeSet<_>>().len(), dataset.test.rows())
    };
    let products = table("product,kind\n", |row| format!("item{},{}", row % 12, row % 2));
    assert_eq!(kinds(&products, Columns::default()), (12, 12));
    assert!(kinds(&products, literal()).0 < 12);
    // A copy of a measured row in the held-out rows would flatter the model.
    let twice = clean() + clean().split_once('\n').unwrap().1;
    assert_eq!(kinds(&twice, Columns::default()), kinds(&twice, literal()));
}

#[test]
fn subtotals_are_left_out() {
    let rows = |has_totals: bool| {
        table("region,area,rent\n", |row| {
            let region = ["north", "south", "west"][row / 20];
            let line = format!("{region},{},{}", weight(row), 9.0 * weight(row));
            if !has_totals || row % 20 < 19 {
                return line;
            }
            let sum: f64 = (row - 19..=row).map(weight).sum();
            format!("{line}\n{region} total,{sum:.2},{:.2}", 9.0 * sum)
        })
    };
    assert_eq!(hash_of_targets(&rows(true)), hash_of_targets(&rows(false)));
    let sum: f64 = (0..60).map(weight).sum();
    let with_all = format!("{}Grand total,{sum},{}\n", rows(true), 9.0 * sum);
    assert_eq!(hash_of_targets(&with_all), hash_of_targets(&rows(false)));
}

#[test]
fn numbers_that_would_be_lost_are_refused() {
    let with = |cell: fn(usize) -> String| {
        table("x,weight,kind\n", |row| format!("{},{},{}", cell(row), weight(row), sorted(row)))
    };
    let units = with(|row| format!("{row} {}", ["kg", "lb"][row % 2]));
    assert!(refusal(&units).contains("several units (kg, lb)"));
    assert_eq!(load(&units, literal()).unwrap().features, 1);
    let remarks = with(|row| {
        ["lost", "broken", "late", "refused"]
            .get(row)
            .map_or(format!("{row}.5"), |word| (*word).into())
    });
    assert!(refusal(&remarks).contains("--missing-values"));
    let signs = with(|row| format!("{row}.5{}", ["", "-"][row % 2]));
    assert!(refusal(&signs).contains("cells such as \"1.5-\""));
    assert_eq!(load(&remarks, hinted("", "lost,broken,late,refused")).unwrap().features, 2);
    assert_eq!(hash(&with(|row| format!("{row}{}", ["A", "B"][row % 2]))), hash(&clean()));
}

#[test]
fn the_code_of_accents_changes_nothing() {
    let mut composed = String::from("Größe,saison,état\n");
    for row in 0..40 {
        let season = ["été", "hiver", "néant"][row % 3];
        composed += &format!("{},{season},{}\n", row * 7 % 11, ["bénin", "sévère"][row % 2]);
    }
    let decomposed: String = composed.nfd().collect();
    let clean = load(&composed, Columns::default()).unwrap();
    assert_eq!(load(&decomposed, Columns::default()).unwrap(), clean);
    let code: String = "néant".nfd().collect();
    let with_code = load(&decomposed, hinted("", &code)).unwrap();
    assert_eq!(with_code.hash(), load(&composed, hinted("", "néant")).unwrap().hash());
    assert!(load(&decomposed, literal()).unwrap().class_names[0].contains('\u{301}'));
}

#[test]
fn a_model_lists_the_codes_of_each_feature_that_is_a_number() {
    let mut text = String::from("id,city,size,kind\n");
    for row in 0..40 {
        let size = if row % 10 == 0 { -999 } else { 20 + row * 7 % 11 };
        let city = ["Bern", "Oslo", "Rome"][row as usize % 3];
        text += &format!("{},{city},{size},{}\n", row + 1, ["a", "b"][row as usize % 2]);
    }
    let codes = |columns| {
        let dataset = load(&text, columns).unwrap();
        dataset.head.missing_values(dataset.features)
    };
    assert_eq!(codes(hinted("", "0")), Some(vec![vec![], vec![], vec![], vec![0.0, -999.0]]));
    assert_eq!(codes(hinted("size", "")), None);
}
