use std::path::Path;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::file::Found;
use crate::founders::{Founder, differences};
use crate::source::DataSource;

/// Sixty rows with these names, and what `row` writes for each number.
fn table(names: &str, row: impl Fn(usize) -> String) -> String {
    std::iter::once(names.into()).chain((0..60).map(row)).collect::<Vec<String>>().join("\n")
}

fn source() -> DataSource {
    DataSource {
        data: "own.csv".into(),
        test: None,
        format: None,
        content: Content::Classes,
        columns: Columns::default(),
    }
}

fn look(text: &str) -> impl Fn(&Path) -> std::io::Result<Found> {
    move |_| Ok(Found::bytes(text.into()))
}

/// The schema of these founders. Their summaries travel as JSON.
fn settled(creator: &str, friends: &[&str]) -> Schema {
    let (outline, own) = source().outline(&look(creator)).unwrap();
    let sent = |text: &&str| {
        serde_json::to_string(&source().summarize(&outline, &look(text)).unwrap().0).unwrap()
    };
    let others = friends.iter().map(|text| Summary::decode(&sent(text), &outline).unwrap());
    let schema = Schema::settle(outline.clone(), &Vec::from_iter(others.chain([own]))).unwrap();
    assert!(schema.is_valid());
    schema
}

fn creator() -> String {
    table("size,city,kind", |row| {
        format!("{row}.5,{},{}", ["Oslo", "Rome"][row % 2], ["a", "b"][row / 30])
    })
}

#[test]
fn founders_with_other_columns_words_and_classes_get_the_same_features() {
    let friend = table("Kind;id;CITY;Size (cm)", |row| {
        format!("{};x{row};{};{},5", ["b", "c"][row % 2], ["ROME", "Bern"][row / 30], 60 + row)
    });
    let schema = settled(&creator(), &[&friend]);
    assert_eq!(schema.outline.head.features(), ["size", "city=Bern", "city=Oslo", "city=Rome"]);
    assert_eq!(schema.classes, [("a".into(), 30), ("b".into(), 60), ("c".into(), 30)]);
    assert_eq!(schema.scales[..2], [(60.0, 34.6), (0.25, 0.433)]);
    let [ours, theirs] =
        [creator(), friend].map(|text| source().load_own(&schema, &look(&text)).unwrap());
    assert_eq!((&ours.columns, &ours.class_names), (&theirs.columns, &theirs.class_names));
    assert!(
        theirs.notes.iter().any(|note| note.ends_with("no such columns: id")),
        "{:?}",
        theirs.notes
    );
    // No founder has both a and c.
    assert!(schema.smoothing > 0.5 && ours.logit_offsets[2] < 0.0 && theirs.logit_offsets[0] < 0.0);
}

#[test]
fn a_later_member_is_told_what_does_not_fit() {
    let schema = settled(&creator(), &[]);
    let load = |text: String| {
        source().load_own(&schema, &look(&text)).map(|dataset| dataset.notes().join("\n"))
    };
    let notes =
        load(table("size,kind", |row| format!("{},{}", 1000 * row, ["a", "z"][row % 2]))).unwrap();
    for says in
        ["30 rows are left out", "their classes: z", "in all rows: city", "numbers in size are far"]
    {
        assert!(notes.contains(says), "{says}: {notes}");
    }
    for (names, label, says) in [
        ("x,y,kind", "a", "2 of the run's 2 columns"),
        ("size,city,y", "a", "--label-column"),
        ("size,city,kind", "z", "which has a, b"),
    ] {
        let error =
            load(table(names, |row| format!("{row},Oslo,{label}"))).unwrap_err().to_string();
        assert!(error.contains(says), "{says}: {error}");
    }
}

#[test]
fn one_of_three_founders_cannot_ruin_a_scale() {
    let wild = table("size,city,kind", |row| format!("{row}e30,Oslo,a"));
    assert_eq!(
        settled(&creator(), &[&creator(), &wild]).scales[0],
        settled(&creator(), &[]).scales[0]
    );
}

#[test]
fn labels_that_differ_in_each_row_are_not_sent() {
    let (outline, _) = source().outline(&look(&creator())).unwrap();
    let names = table("size,city,kind", |row| format!("{row},Oslo,person {row}"));
    assert!(source().summarize(&outline, &look(&names)).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_changed_summary_is_refused_or_gives_a_valid_schema(place: prop::sample::Index, text in "[-0-9e.\",:{}]{0,4}", cut in 0usize..4) {
        let (outline, own) = source().outline(&look(&creator())).unwrap();
        let mut json = serde_json::to_string(&own).unwrap();
        let place = place.index(json.len() - cut);
        json.replace_range(place..place + cut, &text);
        if let Ok(other) = Summary::decode(&json, &outline) {
            let schema = Schema::settle(outline, &[own, other]).unwrap();
            prop_assert!(schema.is_valid() && source().load_own(&schema, &look(&creator())).is_ok());
        }
    }
}

#[test]
fn logits_are_adjusted_fully_if_a_founder_has_all_classes() {
    let rows = |classes: &'static [&str]| {
        table("size,kind", move |row| format!("{row},{}", classes[row % classes.len()]))
    };
    let (all, few) = (rows(&["a", "b", "c"]), rows(&["a", "b"]));
    let schema = settled(&all, &[&few]);
    let offsets = source().load_own(&schema, &look(&few)).unwrap().logit_offsets;
    assert!(offsets[0] > 0.0 && offsets[2] < -4.0, "{offsets:?}");
    assert_eq!(settled(&few, &[&rows(&["c"])]).smoothing, 1.0);
}

#[test]
fn members_take_steps_by_their_rows_and_a_boast_is_bounded() {
    let summary = |rows| Summary { rows, ..Summary::default() };
    assert_eq!(full_rows(&[100, 250, 500].map(summary)), 400);
    assert_eq!(full_rows(&[100, 250, 1 << 30].map(summary)), 800);
    let schema = settled(&creator(), &[&creator()]);
    assert_eq!([12, 48, 480].map(|rows| schema.share(rows)), [0.25, 1.0, 1.0]);
}

#[test]
fn numbers_and_names_stay_at_home_if_the_creator_calls_them_words() {
    let words = table("size,name,kind", |row| format!("s{0},n{0},{0}", row % 3));
    let (outline, _) = source().outline(&look(&words)).unwrap();
    let friend =
        table("size,name,kind", |row| format!("{},Secret{row}x,{}", 7700 + row % 5, row % 3));
    assert!(source().summarize(&outline, &look(&friend)).is_err());
    let mut trusting = source();
    trusting.columns.hints.trusted.push("size".into());
    let sent =
        serde_json::to_string(&trusting.summarize(&outline, &look(&friend)).unwrap().0).unwrap();
    assert!(!sent.contains("770") && !sent.contains("Secret"), "{sent}");
}

/// The schema of these founders, which is the same in the opposite order, and what they are told before training.
fn compared(files: [&str; 2], content: Content) -> (Schema, String) {
    let source = DataSource { content, ..source() };
    let [(schema, told), (reversed, told_reversed)] = [[0, 1], [1, 0]].map(|[first, second]| {
        let (outline, own) = source.outline(&look(files[first])).unwrap();
        let (other, notes) = source.summarize(&outline, &look(files[second])).unwrap();
        let summaries = [own, other.checked(&outline).unwrap()];
        let schema = Schema::settle(outline, &summaries).unwrap();
        assert!(
            schema.is_valid()
                && files.iter().all(|file| source.load_own(&schema, &look(file)).is_ok())
        );
        let founder = |(summary, index): (Summary, usize)| Founder {
            name: ["ours", "theirs"][index].into(),
            summary,
        };
        let founders = Vec::from_iter(summaries.into_iter().zip([first, second]).map(founder));
        let found = differences(&schema.outline, &founders).into_iter().map(|found| found.text);
        (
            schema,
            Vec::from_iter(
                found.chain(notes.into_iter().filter(|note| note.starts_with("warning"))),
            ),
        )
    });
    assert_eq!(
        (&schema.classes, &schema.scales, told.len()),
        (&reversed.classes, &reversed.scales, told_reversed.len())
    );
    (schema, told.join("\n"))
}

fn with_labels(labels: &[&str]) -> String {
    table("size,kind", |row| format!("{},{}", row * 7 % 60, labels[row % labels.len()]))
}

#[test]
fn answers_in_another_code_are_the_same_classes() {
    for code in [["1", "0"], ["Y", "N"], ["TRUE", "FALSE"], ["Yes", "No"]] {
        let files = [with_labels(&["yes", "no"]), with_labels(&code)];
        let (schema, told) = compared([&files[0], &files[1]], Content::Classes);
        assert_eq!(
            (&schema.classes[..], &*told),
            (&[("no".into(), 60), ("yes".into(), 60)][..], "")
        );
        let [ours, theirs] = files.map(|file| source().load_own(&schema, &look(&file)).unwrap());
        assert_eq!(ours.train.labels, theirs.train.labels, "{code:?}");
    }
}

#[test]
fn labels_that_may_differ_stay_apart() {
    for (ours, theirs, classes) in [
        (&["0", "1"][..], &["1", "2"][..], 3),
        (&["0", "1"], &["-1", "+1"], 3),
        (&["x", "y", "n"], &["y", "n"], 3),
        (&["Aa", "bb"], &["aa", "bb"], 3),
        (&["Apple", "pear"], &["apple"], 2),
    ] {
        let (schema, _) = compared([&with_labels(ours), &with_labels(theirs)], Content::Classes);
        assert_eq!(schema.classes.len(), classes, "{theirs:?}");
    }
}

#[test]
fn other_units_codes_and_words_are_named_with_both_sides() {
    let file = |name: &str, cell: &dyn Fn(usize) -> String| {
        table(&format!("{name},size,kind"), |row| format!("{},{},{}", cell(row), row % 7, row % 2))
    };
    let load = |name, factor, unit: &str| {
        file(name, &|row| format!("{}.5{unit}", factor * (50 + row * 7 % 60)))
    };
    let words = |words: [&str; 2]| file("sex", &|row| words[row / 30].into());
    for (ours, theirs, says) in [
        (
            load("load", 1, ""),
            load("load", 3, ""),
            "80.0 ± 17.3 at ours, but 239.0 ± 52.0 at theirs",
        ),
        (words(["m", "f"]), words(["male", "female"]), r#""female", "male" at theirs"#),
    ] {
        let (outline, own) = source().outline(&look(&ours)).unwrap();
        let (other, notes) = source().summarize(&outline, &look(&theirs)).unwrap();
        let schema = Schema::settle(outline, &[own.clone(), other.clone()]).unwrap();
        let founders = [("ours", own), ("theirs", other)]
            .map(|(name, summary)| Founder { name: name.into(), summary });
        let found = differences(&schema.outline, &founders).into_iter().map(|found| found.text);
        let told = Vec::from_iter(found.chain(notes)).join("\n");
        assert!(told.contains(says), "{says}: {told}");
    }
    assert_eq!(
        compared([&load("load (kg)", 1, ""), &load("load", 1, " KG")], Content::Classes).1,
        ""
    );
    for [ours, theirs] in
        [[("load (kg)", ""), ("load (lb)", "")], [("load", " kg"), ("load", " lb")]]
    {
        let (outline, _) = source().outline(&look(&load(ours.0, 1, ours.1))).unwrap();
        let error = source().summarize(&outline, &look(&load(theirs.0, 1, theirs.1))).unwrap_err();
        assert!(error.to_string().contains("is in lb"), "{error}");
    }
}

#[test]
fn cents_beside_euros_are_named() {
    let cost = |factor| table("size,cost", |row| format!("{},{}", row % 7, factor * (50 + row)));
    let (_, told) = compared([&cost(1), &cost(100)], Content::Targets);
    assert!(told.starts_with("the numbers to predict, cost, are about 79.5"), "{told}");
}

#[test]
fn the_first_file_does_not_decide_what_a_column_holds() {
    let file = |cells: &[&str]| {
        table("size,seal,kind", |row| {
            format!("{},{},{}", row % 7, cells[row % cells.len()], row % 2)
        })
    };
    for (ours, theirs, features) in [
        (&["1", "0"][..], &["yes", "no"][..], 2),
        (&["true", "false"], &["Y", "N"], 2),
        (&[""], &["brass", "steel", "nylon"], 5),
        (&[""], &["2026-01-02", "2026-03-04"], 2),
    ] {
        let (schema, _) = compared([&file(ours), &file(theirs)], Content::Classes);
        assert!(
            schema.scales.len() == features && schema.scales.iter().all(|scale| scale.1 > 0.0),
            "{theirs:?}"
        );
    }
}

#[test]
fn a_column_of_another_kind_is_empty_at_that_member() {
    let ids = |prefix: &str| {
        table("code,size,kind", |row| format!("{prefix}{},{},{}", 3 * row, row % 7, row % 2))
    };
    let notes =
        source().load_own(&settled(&ids(""), &[&ids("P-0")]), &look(&ids("P-0"))).unwrap().notes;
    assert!(
        notes.iter().any(|note| note.contains("(code) has no numbers here, but the run has")),
        "{notes:?}"
    );
}

#[test]
fn a_small_founder_trains_or_is_refused_before_the_run_is_made() {
    let (outline, _) = source().outline(&look(&creator())).unwrap();
    assert!(source().summarize(&outline, &look("size,city,kind\n1,Oslo,a")).is_err());
    let alike = "size,city,kind\n1,Oslo,a\n1,Oslo,a\n1,Oslo,b";
    let own = source().load_own(&settled(&creator(), &[alike]), &look(alike)).unwrap();
    assert_eq!((own.train.rows(), own.test.rows()), (2, 1));
}

#[test]
fn a_summary_with_other_labels_is_refused() {
    let (run, _) = source().outline(&look(&creator())).unwrap();
    let theirs = table("kind,size,city", |row| format!("a,{row},{}", ["Oslo", "Rome"][row % 2]));
    let (own, summary) = source().outline(&look(&theirs)).unwrap();
    assert!(summary.aligned(&own, &run).unwrap_err().contains("--label-column"));
}

#[test]
fn a_summary_with_another_unit_is_refused() {
    let outlined = |name: &str| {
        let file = table(&format!("{name},kind"), |row| format!("{},{}", row * 7 % 31, row % 2));
        source().outline(&look(&file)).unwrap()
    };
    let (run, _) = outlined("load (kg)");
    let (own, summary) = outlined("load (lb)");
    assert!(summary.aligned(&own, &run).unwrap_err().contains("is in lb, but the run's is in kg"));
}

#[test]
fn rare_words_share_a_feature_unless_another_founder_has_more_of_them() {
    let file = |cities: [(&str, usize); 2]| {
        table("size,city,kind", move |row| {
            let [(first, rows), (second, more)] = cities;
            let city = if row < rows {
                first
            } else if row < rows + more {
                second
            } else {
                "Oslo"
            };
            format!("{},{city},{}", row * 7 % 31, row % 2)
        })
    };
    let ours = file([("Bern", 9), ("Graz", 2)]);
    let schema = settled(&ours, &[&file([("Bern", 10), ("Linz", 9)])]);
    assert_eq!(schema.outline.head.features(), ["size", "city=<other>", "city=Bern", "city=Oslo"]);
    let own = source().load_own(&schema, &look(&ours)).unwrap();
    let rows_with = |feature: usize| {
        let count = |table: &crate::Table| {
            let crate::Features::F32(values) = &table.features else { panic!("numbers") };
            values.column(feature).iter().filter(|value| **value > 0.0).count()
        };
        count(&own.train) + count(&own.test)
    };
    assert_eq!([1, 2, 3].map(rows_with), [2, 9, 49]);
    assert!(!own.notes.iter().any(|note| note.starts_with("warning")), "{:?}", own.notes);
}

#[test]
fn a_founder_with_nine_rows_shares_no_mean() {
    let regression = DataSource { content: Content::Targets, ..source() };
    for (rows, count) in [(9, 0), (10, 10)] {
        let cells: String = (0..rows).map(|row| format!("{row}.5,{}.5\n", row * row)).collect();
        let (_, summary) = regression.outline(&look(&format!("x,y\n{cells}"))).unwrap();
        assert_eq!([summary.columns[0].values(), summary.target.unwrap().count], [count; 2]);
    }
}

#[test]
fn identifiers_stay_at_home_without_a_line_of_names_and_as_labels() {
    let row = |row: usize| format!("P{:02},{},{}\n", row / 12, row * 7 % 31, row % 2);
    let headless: String = (0..240).map(row).collect();
    let schema = settled(&headless, &[&headless]);
    assert_eq!(schema.outline.head.kinds, [Kind::Text, Kind::Number]);
    assert_eq!(source().load_own(&schema, &look(&headless)).unwrap().features, 1);
    let last = table("size,patient", |row| format!("{},P{}", row * 7 % 31, row / 3));
    let error = source().outline(&look(&last)).unwrap_err().to_string();
    assert!(error.contains("seems to hold identifiers"), "{error}");
}
