use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::data::file::Found;
use crate::data::source::DataSource;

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
        format!("{row},{},{}", ["Oslo", "Rome"][row % 2], ["a", "b"][row / 30])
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
    assert_eq!(schema.scales[..2], [(59.75, 34.8), (0.25, 0.433)]);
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
    let summary =
        |rows| Summary { rows, classes: BTreeMap::new(), target: None, columns: Vec::new() };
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
    let sent =
        serde_json::to_string(&source().summarize(&outline, &look(&friend)).unwrap().0).unwrap();
    assert!(!sent.contains("770") && !sent.contains("Secret"), "{sent}");
}
