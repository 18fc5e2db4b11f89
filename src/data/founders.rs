//! Compares the founders' [summaries](super::summary) before a run is made with them.
//!
//! Sites write the same thing in other codes and units. A summary cannot tell that from a real difference between sites. So nothing is
//! converted or refused here: people are shown both sides.

use std::collections::{BTreeMap, BTreeSet};

use super::classes;
use super::kind::{Kind, place_of};
use super::schema::Outline;
use super::summary::{ColumnSummary, Moments, Summary};
use super::{Scaling, excerpt, listed};

/// Two founders' numbers differ if their means are this many deviations apart. Kilograms and pounds of people are about four apart.
const APART: f64 = 2.5;

/// They also differ if the deviation of one is this multiple of the other's, as with cents beside euros.
const WIDER: f64 = 8.0;

/// With fewer numbers, a deviation is mostly chance.
const COMPARED_MIN: u64 = 10;

/// A member with which a run starts.
#[derive(Clone, Debug, PartialEq)]
pub struct Founder {
    /// What people call it, such as the name of its file.
    pub name: String,
    /// Its rows.
    pub summary: Summary,
}

/// A column that may not mean the same at all founders.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    /// Its name.
    pub column: String,
    /// Both sides, and the remedy.
    pub text: String,
}

/// What differs between the founders. `outline` is that of their [`Schema`](super::schema::Schema).
pub fn differences(outline: &Outline, founders: &[Founder]) -> Vec<Difference> {
    let names = Vec::from_iter(founders.iter().map(|founder| excerpt(&founder.name)));
    let summaries = classes::united(founders.iter().map(|founder| &founder.summary));
    let all = || names.iter().map(String::as_str).zip(&summaries);
    let label = excerpt(outline.head.label.as_deref().unwrap_or("the labels"));
    let of_labels = [
        other_classes(&Vec::from_iter(all().map(|(name, own)| (name, &own.classes)))),
        other_numbers(all().filter_map(|(name, own)| Some((name, own.target?))))
            .map(|sides| format!("the numbers to predict, {label}, {sides}")),
    ];
    let of_labels = of_labels.into_iter().flatten().map(|text| (label.clone(), text));
    let of_column = |index: usize| {
        let column = match outline.head.names.get(index) {
            Some(name) => excerpt(name),
            None if outline.scaling == Scaling::Global => "the pixels".into(),
            None => format!("column {}", index + 1),
        };
        let sides = all().filter_map(|(name, own)| Some((name, own.columns.get(index)?)));
        let kind = outline.head.kinds.get(index).unwrap_or(&Kind::Number);
        let text = other_column(&column, kind, &Vec::from_iter(sides))?;
        Some((column, text))
    };
    let found = of_labels.chain((0..outline.summarized()).filter_map(of_column));
    found.map(|(column, text)| Difference { column, text }).collect()
}

/// Whether one founder has more than twice the rows of the median one, or some lack a class. Clipping all to the median costs accuracy then.
pub fn are_uneven(founders: &[Founder]) -> bool {
    let mut rows = Vec::from_iter(founders.iter().map(|founder| founder.summary.rows));
    rows.sort_unstable();
    let classes = BTreeSet::from_iter(founders.iter().map(|own| own.summary.classes.len()));
    classes.len() > 1 || rows.last().is_some_and(|most| *most > 2 * rows[rows.len() / 2])
}

/// Founders may lack classes. But if none has all, they may as well have other codes for the same ones.
fn other_classes(founders: &[(&str, &BTreeMap<String, u64>)]) -> Option<String> {
    let set = |classes: &BTreeMap<String, u64>| {
        BTreeSet::from_iter(classes.keys().map(|class| super::cells::canonical(class)))
    };
    let (name, most) = founders.iter().max_by_key(|(name, classes)| (classes.len(), *name))?;
    let known = set(most);
    let (other, theirs) = founders.iter().find(|(_, classes)| !set(classes).is_subset(&known))?;
    Some(format!(
        "the members' classes differ: {name} has {}, but {other} has {}; if these are other codes for the same classes, write them alike",
        shown(most.keys()),
        shown(theirs.keys())
    ))
}

fn shown<'a>(words: impl Iterator<Item = &'a String>) -> String {
    listed(words.map(|word| format!("{:?}", excerpt(word))))
}

fn other_column(column: &str, kind: &Kind, founders: &[(&str, &ColumnSummary)]) -> Option<String> {
    let numbers = founders.iter().filter_map(|(name, own)| match own {
        ColumnSummary::Numbers(moments) => Some((*name, *moments)),
        _ => None,
    });
    let words = founders.iter().filter_map(|(name, own)| match own {
        ColumnSummary::Words(words) => {
            Some((*name, Vec::from_iter(words.keys().filter(|word| !word.is_empty()).cloned())))
        }
        _ => None,
    });
    let differs = match kind {
        Kind::Number => {
            other_numbers(numbers).map(|sides| format!("the numbers in {column} {sides}"))
        }
        Kind::Words(_) => other_words(words).map(|sides| format!("the words in {column} {sides}")),
        _ => None,
    };
    differs.or_else(|| {
        let lacking = founders.iter().filter(|(_, own)| own.values() == 0);
        let names = listed(lacking.clone().map(|(name, _)| (*name).to_owned()));
        (1..founders.len()).contains(&lacking.count()).then(|| {
            format!("{column} has no values at {names}, or values of another kind; the model learns it only from the others' rows")
        })
    })
}

/// The two founders whose numbers differ most, if they do.
fn other_numbers<'a>(founders: impl Iterator<Item = (&'a str, Moments)>) -> Option<String> {
    let known = Vec::from_iter(founders.filter(|(_, own)| own.count >= COMPARED_MIN));
    let ends = |value: fn(&Moments) -> Option<f64>| {
        let values = || known.iter().filter_map(|own| Some((value(&own.1)?, own)));
        let order = |a: &(f64, _), b: &(f64, _)| a.0.total_cmp(&b.0);
        Some([*values().min_by(order)?.1, *values().max_by(order)?.1])
    };
    let are_apart = |[(_, low), (_, high)]: &[(&str, Moments); 2]| {
        high.mean - low.mean > APART * low.deviation.hypot(high.deviation) / 2.0_f64.sqrt()
    };
    let is_wider =
        |[(_, low), (_, high)]: &[(&str, Moments); 2]| high.deviation > WIDER * low.deviation;
    let by_deviation = || ends(|own| Some(own.deviation).filter(|deviation| *deviation > 0.0));
    let sides =
        ends(|own| Some(own.mean)).filter(are_apart).or_else(|| by_deviation().filter(is_wider))?;
    let [one, other] =
        sides.map(|(name, own)| format!("{:?} ± {:?} at {name}", own.mean, own.deviation));
    Some(format!(
        "are about {one}, but {other}; if their units differ, convert one file, and if a code such as -999 stands for missing values, \
         empty these cells"
    ))
}

/// Two founders that have no word in common, if there are such.
fn other_words<'a>(founders: impl Iterator<Item = (&'a str, Vec<String>)>) -> Option<String> {
    let known = Vec::from_iter(founders.filter(|(_, words)| !words.is_empty()));
    let (name, most) = known.iter().max_by_key(|(name, words)| (words.len(), *name))?;
    let is_foreign = |words: &[String]| words.iter().all(|word| place_of(word, most).is_none());
    let (other, theirs) = known.iter().find(|(_, words)| is_foreign(words))?;
    Some(format!(
        "are {} at {name}, but {} at {other}; if they mean the same, write them alike",
        shown(most.iter()),
        shown(theirs.iter())
    ))
}
