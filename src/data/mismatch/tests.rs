use super::*;
use crate::TableHead;
use crate::source::Content;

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
