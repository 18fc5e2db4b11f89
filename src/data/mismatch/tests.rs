use std::path::Path;

use super::*;
use crate::TableHead;
use crate::cells::{Columns, Hints};
use crate::file::Found;
use crate::schema::Schema;
use crate::source::{Content, DataSource};

fn outline() -> Outline {
    Outline {
        content: Content::Classes,
        head: TableHead {
            names: vec!["body weight".into()],
            label: Some("ill".into()),
            ..TableHead::default()
        },
        features: 1,
        scaling: Scaling::PerColumn,
        text_column: None,
        label_column: None,
    }
}

/// A site with 100 rows of each of these classes, and a column with this mean and deviation.
fn site(classes: &str, (mean, deviation): (f64, f64)) -> Founder {
    let classes: BTreeMap<String, u64> =
        classes.split(' ').map(|name| (name.into(), 100)).collect();
    let rows = classes.values().sum();
    let columns = vec![ColumnSummary::Numbers(Moments::new(rows, mean, deviation))];
    Founder {
        name: "site".into(),
        summary: Summary { rows, classes, columns, ..Summary::default() },
    }
}

/// What the first of these sites is told.
fn told(sites: &[Founder]) -> String {
    described(&mismatches(&outline(), &sites[0], sites)).unwrap_or_default()
}

fn told_of_classes(sites: &[&str]) -> String {
    told(&sites.iter().map(|classes| site(classes, (80.0, 12.0))).collect::<Vec<_>>())
}

#[test]
fn other_numbers_for_the_same_classes_are_found_with_their_remedy() {
    for (sites, pairs) in [
        (["1 2", "0 1"], "1=0,2=1"),
        (["0 1 2", "1 2 3"], "0=1,1=2,2=3"),
        (["1 3", "0 1 2"], "1=0,3=2"),
        (["-1 +1", "0 1"], "-1=0,1=1"),
        (["benign malignant", "0 1"], UNKNOWN_PAIRS),
        (["1 2", "no yes"], UNKNOWN_PAIRS),
    ] {
        let told = told_of_classes(&sites);
        assert!(told.contains(&format!("--rename-labels {pairs} for")), "{sites:?}: {told}");
        assert!(told.ends_with("--trust-columns ill"), "{told}");
    }
}

#[test]
fn sites_may_have_other_classes() {
    for sites in [
        &["cat dog", "dog fox"][..],
        &["0 1", "no yes"],
        &["0 1", "1 2", "0 1 2"],
        &["0 1 2 3 4", "5 6 7 8 9"],
        &["0 1", "2 3"],
        &["4", "0 1 2 3"],
        &["1 2", "0 1 2"],
    ] {
        assert_eq!(told_of_classes(sites), "", "{sites:?}");
    }
}

#[test]
fn a_factor_is_another_unit_and_a_shift_is_not() {
    for (what, ours, theirs, is_other) in [
        ("kg and lb", (80.0, 12.0), (176.0, 27.0), true),
        ("cm and m", (172.0, 9.0), (1.7, 0.1), true),
        ("euros and cents around zero", (0.3, 50.0), (-90.0, 4800.0), true),
        ("Celsius and Fahrenheit", (37.0, 0.5), (98.7, 0.95), true),
        ("children and adults", (9.0, 4.0), (52.0, 12.0), false),
        ("two years", (2019.0, 0.5), (2025.0, 1.0), false),
        ("a town and a country", (52.5, 0.1), (51.0, 2.0), false),
        ("a richer region", (30.0, 15.0), (50.0, 26.0), false),
        ("a constant", (5.0, 0.0), (50.0, 26.0), false),
    ] {
        let told = told(&[site("a b", ours), site("a b", theirs)]);
        assert_eq!(told.contains(r#"--ignore-columns "body weight""#), is_other, "{what}: {told}");
    }
}

#[test]
fn numbers_are_not_compared_with_other_classes_outliers_or_the_users_word() {
    let ours = site("a b", (80.0, 12.0));
    let pounds = site("a b", (176.0, 27.0));
    let mut trusted = pounds.clone();
    trusted.summary.trusted.push("Body_Weight".into());
    let mut with_outliers = pounds;
    with_outliers.summary.columns = vec![ColumnSummary::Numbers(Moments {
        has_outliers: true,
        ..Moments::new(200, 176.0, 27.0)
    })];
    for theirs in [site("c", (176.0, 27.0)), trusted, with_outliers] {
        assert_eq!(told(&[ours.clone(), theirs]), "");
    }
}

/// A file of sixty rows. Each column is `NAME=CELL/CELL/…`, and its cells repeat.
fn file(columns: &str) -> String {
    let columns = format!("{columns} age=31/47/52/68/75 pulse=62/71/88 ill=no/yes");
    let columns: Vec<(&str, Vec<&str>)> = columns
        .split_whitespace()
        .map(|column| column.split_once('=').unwrap())
        .map(|(name, cells)| (name, cells.split('/').collect()))
        .collect();
    let mut lines = vec![columns.iter().map(|(name, _)| *name).collect::<Vec<_>>()];
    for row in 0..60 {
        lines.push(columns.iter().map(|(_, cells)| cells[row % cells.len()]).collect());
    }
    lines.iter().map(|line| line.join(",") + "\n").collect()
}

fn look(columns: &str) -> impl Fn(&Path) -> std::io::Result<Found> {
    move |_| Ok(Found::bytes(file(columns).into()))
}

fn source(trusted: &str) -> DataSource {
    let columns = Columns { hints: Hints::new(Some(trusted), None), ..Columns::default() };
    DataSource {
        data: "a.csv".into(),
        test: None,
        format: None,
        content: Content::Classes,
        columns,
    }
}

/// What a friend is told who comes to a run of the creator alone, as a founder or later.
fn told_to_friend(creator: &str, friend: &str, trusted: &str) -> String {
    let (outline, summary) = source("").outline(&look(creator)).unwrap();
    let schema = Schema::settle(outline.clone(), std::slice::from_ref(&summary)).unwrap();
    let creator = Founder { name: "the run's founders".into(), summary };
    let friend = match source(trusted).summarize(&outline, &look(friend)) {
        Ok((summary, _)) => Founder { name: "friend".into(), summary },
        Err(error) => return error.to_string(),
    };
    let found = mismatches(&outline, &friend, &[creator]);
    assert_eq!(found, schema.mismatches(&friend));
    described(&found).unwrap_or_default()
}

/// What the first of these files is told if the run has the columns of all, as in `local`.
fn told_of_files(files: &[&str], trusted: &str) -> String {
    let outline_of = |columns| source(trusted).outline(&look(columns)).unwrap().0;
    let mut outline = outline_of(files[0]);
    for columns in files {
        outline.widen(&outline_of(columns));
    }
    let founder = |columns: &&str| Founder {
        name: "site".into(),
        summary: source(trusted).summarize(&outline, &look(columns)).unwrap().0,
    };
    let founders: Vec<Founder> = files.iter().map(founder).collect();
    described(&mismatches(&outline, &founders[0], &founders)).unwrap_or_default()
}

#[test]
fn other_words_for_the_same_categories_are_refused() {
    for (creator, friend) in [
        ("sex=male/female", "sex=m/f"),
        ("sex=male/female", "sex=Mann/Frau"),
        ("sex=male/female", "sex=M"),
        ("sex=m/f/other", "sex=male/female/other"),
    ] {
        let told = told_to_friend(creator, friend, "");
        assert!(told.starts_with("the words in column sex are"), "{friend}: {told}");
        assert!(told.ends_with("--trust-columns sex"), "{told}");
        assert_eq!(told_to_friend(creator, friend, "sex"), "");
    }
}

#[test]
fn sites_may_have_other_categories() {
    for (creator, friend) in [
        ("sex=male", "sex=female"),
        ("town=Oslo/Rome", "town=Bern"),
        ("town=Oslo/Rome", "town=ROME/Bern/Graz"),
    ] {
        assert_eq!(told_to_friend(creator, friend, ""), "", "{friend}");
    }
    assert_eq!(told_of_files(&["town=Oslo/Rome", "town=Bern/Graz", "town=Oslo/Bern"], ""), "");
}

#[test]
fn numbers_beside_words_are_refused() {
    for [creator, friend] in [["sex=male/female", "sex=0/1"], ["sex=0/1", "sex=male/female"]] {
        let told = told_to_friend(creator, friend, "");
        assert!(told.ends_with("--ignore-columns sex"), "{friend}: {told}");
    }
}

#[test]
fn a_column_under_another_name_is_refused() {
    for (name, ours, theirs) in [
        ("weight", "weight=60/70/85", "wieght=160/170/185"),
        ("weight", "weight=60/70/85", "mass=62/71/83"),
        ("sex", "sex=male/female", "gender=male/female"),
    ] {
        let flag = format!("--trust-columns {name}");
        for told in [told_to_friend(ours, theirs, ""), told_of_files(&[ours, theirs], "")] {
            assert!(told.contains("one name in all files") && told.ends_with(&flag), "{told}");
        }
        assert_eq!(told_to_friend(ours, theirs, name), "");
        assert_eq!(told_of_files(&[theirs, ours], name), "");
        let (run, _) = source("").outline(&look(ours)).unwrap();
        let (outline, summary) = source("").outline(&look(theirs)).unwrap();
        assert!(summary.aligned(&outline, &run).unwrap_err().contains(&flag));
    }
}

#[test]
fn sites_may_lack_columns() {
    let weight = "weight=60/70/85";
    for friend in ["", "town=Oslo/Rome", "patient_id=1/2/3/4", "weight="] {
        assert_eq!(told_to_friend(weight, friend, ""), "", "{friend}");
    }
    for files in [
        &[weight, "height=160/170/185"][..],
        &["x1=1/2/3", "x2=1/2/3"],
        &["tilt=-1/0/1.2", "drift=-1.1/0/1"],
        &[weight, "mass=62/71/83", "weight=60/70/85 mass=62/71/83"],
    ] {
        assert_eq!(told_of_files(files, ""), "", "{files:?}");
    }
}

#[test]
fn a_stored_run_takes_the_files_that_it_took_before() {
    let (mut outline, summary) = source("").outline(&look("sex=male/female weight=60/85")).unwrap();
    outline.head.is_mended = false;
    let schema = Schema::settle(outline, &[summary]).unwrap();
    let (summary, _) = source("").summarize(&schema.outline, &look("sex=m/f mass=60/85")).unwrap();
    assert_eq!(schema.mismatches(&Founder { name: "friend".into(), summary }), []);
}
