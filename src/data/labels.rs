//! Labels as people write them: several spellings of one class, and words for a missing label.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use thiserror::Error;
use unicode_normalization::UnicodeNormalization;

use super::cells::{Columns, Missing, canonical, is_missing};
use super::kind::answer;
use super::{Raw, excerpt, holdout, listed};

/// Labels of up to this many letters are often codes, such as the genotypes `Aa` and `aa`.
const CODE_LEN_MAX: usize = 2;

/// Numbers that stand for a missing label, if no class is negative.
const NEGATIVE_CODES: [&str; 3] = ["-99", "-999", "-9999"];

/// Usual names of the column of labels.
const HEADINGS: [&str; 3] = ["label", "class", "target"];

/// In a table of this many rows, one or two rows with the name of the column are lines of names.
const HEADED_ROWS_MIN: usize = 20;

/// What the user says about labels that are nearly the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Spellings {
    /// They are one class, also if they are as short as `m` and `M`.
    Merge,
    /// Each label is a class as it is written, also `NA`.
    Keep,
}

rumormill_base::named!(Spellings, "way to treat spellings");

/// Why labels cannot be read without the user.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum LabelError {
    #[error(
        "the labels {0:?} and {1:?} may be one class or two; say --spellings merge or --spellings \
         keep"
    )]
    Spellings(String, String),
    #[error(
        "most rows have the label {0:?}; if it is a class, add --spellings keep; if these rows \
         have no label, add --missing drop"
    )]
    MostlyMissing(String),
    #[error(
        "the label {0:?} stands for a missing one; --missing drop leaves out such rows, and \
         --spellings keep makes it a class"
    )]
    Missing(String),
}

/// The number of rows of each label.
type Counts<'a> = BTreeMap<&'a str, usize>;

fn counts(labels: &[String]) -> Counts<'_> {
    let mut counts = Counts::new();
    for label in labels {
        *counts.entry(label).or_default() += 1;
    }
    counts
}

/// Whether a label says yes, as a word or as a digit.
fn bit(label: &str) -> Option<bool> {
    match canonical(label).as_str() {
        "0" => Some(false),
        "1" => Some(true),
        word => answer(word.trim_end_matches('.')),
    }
}

/// A label without capitals, a full stop at its end, and what separates its words. Signs count, as
/// in `A+` and `A-`, and so does all between digits.
fn folded(label: &str) -> String {
    let label = canonical(label);
    if label.parse::<f64>().is_ok_and(f64::is_finite) {
        return label;
    }
    let letters: Vec<char> = label.trim().trim_end_matches('.').nfkc().collect();
    let is_separator = |letter: &char| letter.is_whitespace() || ['-', '_'].contains(letter);
    let mut folded = String::new();
    let mut parts = letters.chunk_by(|a, b| is_separator(a) == is_separator(b)).peekable();
    while let Some(part) = parts.next() {
        let around = folded.chars().next_back().zip(parts.peek().map(|next| next[0]));
        let is_between_words = around.is_some_and(|(before, after)| {
            before.is_alphabetic() && after.is_alphabetic()
                || (before.is_alphabetic() || after.is_alphabetic()) && !part.contains(&'-')
        });
        if !(is_separator(&part[0]) && is_between_words) {
            folded.extend(part.iter().flat_map(|letter| letter.to_lowercase()));
        }
    }
    if folded.is_empty() { label } else { folded }
}

/// What all spellings of a class have in common. If all classes `are_answers`, then `1`, `Y` and
/// `yes` are such spellings.
fn meaning(label: &str, are_answers: bool) -> String {
    match bit(label) {
        Some(bit) if are_answers => bit.to_string(),
        _ => folded(label),
    }
}

/// The [meaning] of a label among those of several sites. Short ones keep their capitals.
pub(super) fn shared_meaning(label: &str, are_answers: bool) -> String {
    let meaning = meaning(label, are_answers);
    if is_code(&meaning) { canonical(label) } else { meaning }
}

/// Whether a label without capitals is so short that they may count.
fn is_code(folded: &str) -> bool {
    folded.chars().count() <= CODE_LEN_MAX && !["no", "ok"].contains(&folded)
}

/// Writes each label as the class that it means, and empties those that stand for a missing one.
/// Returns a note that says which were respelled.
pub fn align(labels: &mut [String], classes: &[String]) -> Option<String> {
    let mut changes = to_classes(&counts(labels), classes);
    let note = note("labels are read as the model's classes", &changes);
    for label in labels.iter().filter(|label| is_missing(label) && !classes.contains(label)) {
        changes.entry(label.clone()).or_default();
    }
    replace(labels, &changes);
    note
}

/// The class of each label that is another spelling of exactly one of them.
fn to_classes(labels: &Counts<'_>, classes: &[String]) -> BTreeMap<String, String> {
    let are_answers = classes.iter().all(|class| bit(class).is_some());
    let exact: BTreeSet<String> = classes.iter().map(|class| canonical(class)).collect();
    // A meaning that several classes have stands for none of them.
    let mut known = BTreeMap::<String, Option<&String>>::new();
    for class in classes {
        let entry = known.entry(meaning(class, are_answers)).or_insert(Some(class));
        entry.take_if(|other| canonical(other) != canonical(class));
    }
    let class_of = |label: &&str| {
        let class = (*known.get(&meaning(label, are_answers))?)?;
        Some(((*label).to_owned(), class.clone()))
    };
    labels.keys().filter(|label| !exact.contains(&canonical(label))).filter_map(class_of).collect()
}

fn replace(labels: &mut [String], changes: &BTreeMap<String, String>) {
    for label in labels {
        if let Some(class) = changes.get(label) {
            label.clone_from(class);
        }
    }
}

fn note(what: &str, changes: &BTreeMap<String, String>) -> Option<String> {
    let pair = |(label, class): (&String, &String)| {
        format!("{:?} as {:?}", excerpt(label), excerpt(class))
    };
    (!changes.is_empty()).then(|| format!("{what}: {}", listed(changes.iter().map(pair))))
}

/// Leaves out the rows without a label, and gives each class one spelling. `classes` are those of
/// the model that the rows are for, if it has any yet.
pub(super) fn mend(mut raw: Raw, columns: &Columns, classes: &[String]) -> Result<Raw, LabelError> {
    if columns.spellings == Some(Spellings::Keep) {
        return Ok(raw);
    }
    let changes = to_classes(&counts(&raw.labels), classes);
    replace(&mut raw.labels, &changes);
    raw.notes.extend(note("labels are read as the model's classes", &changes));
    let mut raw = without_unlabeled(raw, columns, classes)?;
    let mut own = counts(&raw.labels);
    let known: BTreeSet<String> = classes.iter().map(|class| canonical(class)).collect();
    own.retain(|label, _| !known.contains(&canonical(label)));
    let changes = to_usual_spellings(&own, columns.spellings)?;
    replace(&mut raw.labels, &changes);
    raw.notes.extend(note("spellings of a label are one class (see --spellings)", &changes));
    Ok(raw)
}

/// The labels that are no class: words for a missing value, and the name of the column.
fn non_classes<'a>(labels: &Counts<'a>, columns: &Columns, heading: Option<&str>) -> Counts<'a> {
    let rows: usize = labels.values().sum();
    let others = || labels.keys().filter(|label| !is_missing(label));
    let are_numbers_or_answers =
        others().all(|label| label.parse::<f64>().is_ok() || bit(label).is_some());
    let are_regions =
        others().all(|label| label.len() == 2 && label.bytes().all(|b| b.is_ascii_uppercase()));
    let negative = others().filter(|label| label.starts_with('-')).count();
    let is_heading = |label: &str| {
        HEADINGS.contains(&label) || heading.is_some_and(|name| name.eq_ignore_ascii_case(label))
    };
    let is_no_class = |label: &str, count: usize| match label {
        _ if columns.hints.missing_values.iter().any(|value| value == label) => true,
        "None" => are_numbers_or_answers,
        "NA" => are_numbers_or_answers || !are_regions,
        _ if NEGATIVE_CODES.contains(&canonical(label).as_str()) => negative == 1,
        _ if is_heading(label) => count <= 2 && rows >= HEADED_ROWS_MIN && labels.len() > 2,
        _ => is_missing(label),
    };
    let mut found = labels.clone();
    found.retain(|label, count| is_no_class(label, *count));
    found
}

fn without_unlabeled(raw: Raw, columns: &Columns, classes: &[String]) -> Result<Raw, LabelError> {
    let labels = counts(&raw.labels);
    let mut found = non_classes(&labels, columns, raw.head.label.as_deref());
    found.retain(|label, _| !classes.iter().any(|class| class == label));
    let rows: usize = found.values().sum();
    let Some((usual, _)) = found.iter().max_by_key(|(_, rows)| **rows) else { return Ok(raw) };
    match columns.missing {
        _ if rows == raw.labels.len() => return Ok(raw),
        Missing::Error => return Err(LabelError::Missing(excerpt(usual))),
        Missing::Mean if 2 * rows > raw.labels.len() && classes.is_empty() => {
            return Err(LabelError::MostlyMissing(excerpt(usual)));
        }
        Missing::Mean | Missing::Drop => {}
    }
    let kept: Vec<usize> =
        (0..raw.labels.len()).filter(|row| !found.contains_key(&*raw.labels[*row])).collect();
    let names = listed(found.keys().map(|label| format!("{:?}", excerpt(label))));
    let mut rest = holdout::select(&raw, &kept);
    rest.notes.push(format!(
        "rows that are left out because {names} is no class (see --spellings): {rows}"
    ));
    Ok(rest)
}

/// The name of its class, for each label that is another spelling of it.
fn to_usual_spellings(
    labels: &Counts<'_>,
    asked: Option<Spellings>,
) -> Result<BTreeMap<String, String>, LabelError> {
    let are_answers = labels.keys().all(|label| bit(label).is_some());
    let mut classes = BTreeMap::<String, Vec<(&str, usize)>>::new();
    for (label, rows) in labels {
        classes.entry(meaning(label, are_answers)).or_default().push((label, *rows));
    }
    let mut changes = BTreeMap::new();
    for spellings in classes.values() {
        let name = usual(spellings);
        let others = spellings.iter().filter(|(label, _)| canonical(label) != canonical(name));
        for (label, _) in others {
            if asked.is_none() && may_differ(label, name, are_answers) {
                return Err(LabelError::Spellings(excerpt(label), excerpt(name)));
            }
            changes.insert((*label).to_owned(), name.to_owned());
        }
    }
    Ok(changes)
}

/// The spelling of most rows. Without a majority, it is the commonest one without capitals.
fn usual<'a>(spellings: &[(&'a str, usize)]) -> &'a str {
    let all: usize = spellings.iter().map(|(_, rows)| rows).sum();
    let rank = |(label, rows): &&(&str, usize)| {
        (2 * rows > all, !label.contains(char::is_uppercase), *rows)
    };
    spellings.iter().max_by_key(rank).map_or("", |(label, _)| label)
}

/// Whether two labels of one [meaning] could still be two classes.
fn may_differ(a: &str, b: &str, are_answers: bool) -> bool {
    let [plain_a, plain_b] = [a, b].map(folded);
    if are_answers {
        // `F` beside `N` may be female beside neutral.
        let is_letter = |label: &str| ["t", "f"].contains(&label);
        return (is_letter(&plain_a) || is_letter(&plain_b))
            && plain_a.chars().next() != plain_b.chars().next();
    }
    let capitals = |label: &str| label.replace(|letter: char| !letter.is_uppercase(), "");
    is_code(&plain_a) && capitals(a) != capitals(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Scaling, Values};

    fn split(labels: &str) -> Vec<String> {
        labels.split(',').map(String::from).collect()
    }

    fn mended(labels: &str, columns: &Columns) -> Result<String, LabelError> {
        let raw = Raw::new(Values::Texts(split(labels)), split(labels), Scaling::PerColumn);
        Ok(mend(raw, columns, &[])?.labels.join(","))
    }

    #[test]
    fn spellings_of_a_label_are_one_class() {
        for (labels, classes) in [
            ("yes,Yes,YES,NO,no", "yes,yes,yes,no,no"),
            ("Cat,Cat,cat,dog,DOG.", "Cat,Cat,Cat,dog,dog"),
            ("yes,yes,yes,Y,1,no,no,FALSE", "yes,yes,yes,yes,yes,no,no,no"),
            ("<=50K,<=50K,<=50K.,>50K", "<=50K,<=50K,<=50K,>50K"),
            ("non-smoker,Non Smoker,smoker", "non-smoker,non-smoker,smoker"),
        ] {
            assert_eq!(mended(labels, &Columns::default()).unwrap(), classes);
        }
        for apart in ["A+,A-,A", "C,C#,C++", "1-2,12,1 2", "-1,1,0", "t-1,t1", "N,T", ".,..,-"] {
            assert_eq!(mended(apart, &Columns::default()).unwrap(), apart);
        }
    }

    #[test]
    fn sites_share_the_classes_that_one_table_would_have() {
        let is_same = |a, b| shared_meaning(a, false) == shared_meaning(b, false);
        assert!(is_same("Cat", "cat") && is_same("No", "no") && !is_same("Aa", "aa"));
    }

    #[test]
    fn short_labels_need_the_flag() {
        let with = |spellings| Columns { spellings: Some(spellings), ..Columns::default() };
        for labels in ["AA,Aa,aa", "M,M,m,x", "T,F,N"] {
            let error = mended(labels, &Columns::default()).unwrap_err().to_string();
            assert!(error.contains("--spellings merge"), "{error}");
            assert_eq!(mended(labels, &with(Spellings::Keep)).unwrap(), labels);
        }
        assert_eq!(mended("M,M,m,x", &with(Spellings::Merge)).unwrap(), "M,M,M,x");
    }

    #[test]
    fn a_word_for_a_missing_label_is_no_class() {
        for (labels, classes) in [
            ("cat,NA,dog,?,cat", "cat,dog,cat"),
            ("1,None,2,-999,1", "1,2,1"),
            ("None,mild,severe", "None,mild,severe"),
            ("NA,EU,AS", "NA,EU,AS"),
        ] {
            assert_eq!(mended(labels, &Columns::default()).unwrap(), classes);
        }
        let most = "NA,NA,NA,cat,dog";
        assert_eq!(mended(most, &Columns::default()), Err(LabelError::MostlyMissing("NA".into())));
        let columns = Columns { missing: Missing::Drop, ..Columns::default() };
        assert_eq!(mended(most, &columns).unwrap(), "cat,dog");
    }

    #[test]
    fn labels_take_the_spelling_of_the_only_class_that_they_mean() {
        let aligned = |labels: &str, classes: &str| {
            let mut labels = split(labels);
            align(&mut labels, &split(classes));
            labels.join(",")
        };
        assert_eq!(aligned("CAT,Dog.,NA,cow", "cat,dog"), "cat,dog,,cow");
        assert_eq!(aligned("Y,0,YES", "no,yes"), "yes,no,yes");
        assert_eq!(aligned("Yes,YES,NA", "NA,Yes,yes"), "Yes,YES,NA");
    }
}
