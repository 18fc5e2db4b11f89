//! Finds members that write the same thing in other codes, units, words or names, by their
//! [summaries](super::summary).
//!
//! Training on both would give a wrong model. But a summary cannot prove that the sites do not
//! really differ. So the run stops, and the user says which it is.

mod columns;
mod words;

use std::collections::{BTreeMap, BTreeSet};

use super::cells::{canonical, is_among};
use super::founders::{Founder, shown};
use super::kind::Kind;
use super::schema::Outline;
use super::summary::{ColumnSummary, Moments, Summary};
use super::{Scaling, classes, excerpt, listed};
pub(super) use columns::{lost_column, unfilled};

/// Numbers of one shape have other units if one deviation is this multiple of the other.
const WIDER: f64 = 8.0;

/// A smaller multiple is enough if their means are also [`APART`] deviations apart.
const WIDER_IF_APART: f64 = 1.4;
const APART: f64 = 2.0;

/// Numbers are compared only between members whose class shares overlap by this much. Other classes
/// have other numbers.
const OVERLAP_MIN: f64 = 0.5;

/// Only the user knows which name belongs to which number.
const UNKNOWN_PAIRS: &str = "OLD=NEW,OLD=NEW";

/// A column that two members seem to write differently.
#[derive(Clone, Debug, PartialEq)]
pub struct Mismatch {
    /// Its name, as `--trust-columns` takes it.
    pub column: String,
    /// Both sides, and the flags that settle it.
    pub text: String,
}

impl Mismatch {
    fn new(column: String, cause: &str) -> Mismatch {
        let flag = as_argument(&column);
        let text = format!("{cause}. If the sites really differ so, add --trust-columns {flag}");
        Mismatch { column, text }
    }
}

/// The columns in which a `member` does not fit the `others`. A column that any of them
/// [trusts](Summary::trusted) is not compared.
pub fn mismatches(outline: &Outline, member: &Founder, others: &[Founder]) -> Vec<Mismatch> {
    let all = || std::iter::once(member).chain(others);
    let united = classes::united(all().map(|founder| &founder.summary));
    let sides: Vec<Side<'_>> = all()
        .zip(&united)
        .map(|(founder, summary)| Side { name: excerpt(&founder.name), summary })
        .collect();
    let accepted: Vec<String> = united.iter().flat_map(|summary| summary.trusted.clone()).collect();
    let (member, others) = sides.split_first().expect("the member comes first");
    let mut causes = vec![of_labels(outline, member, others)];
    for place in 0..outline.summarized() {
        let column = match outline.head.names.get(place) {
            None if outline.scaling == Scaling::Global => "pixels".into(),
            _ => outline.head.name_of(place),
        };
        let mut cause = of_cells(outline, &column, place, member, others);
        if cause.is_none() && outline.head.is_mended {
            cause = columns::other_name(&outline.head, place, member, others, &accepted);
        }
        causes.push(cause.map(|cause| Mismatch::new(column, &cause)));
    }
    causes.into_iter().flatten().filter(|found| !is_among(&found.column, &accepted)).collect()
}

/// The mismatch in the classes, or in the numbers to predict.
fn of_labels(outline: &Outline, member: &Side<'_>, others: &[Side<'_>]) -> Option<Mismatch> {
    let column = match &outline.head.label {
        Some(name) => name.clone(),
        None if outline.scaling == Scaling::PerColumn => (outline.summarized() + 1).to_string(),
        None => "labels".into(),
    };
    let cause = match other_units(&column, member, others, |summary| summary.target) {
        Some(sides) => format!("{sides}. Convert one file"),
        None => other_codes(member, others)?,
    };
    Some(Mismatch::new(column, &cause))
}

/// Both sides and the remedy, if the column at a `place` has other units or words.
fn of_cells(
    outline: &Outline,
    column: &str,
    place: usize,
    member: &Side<'_>,
    others: &[Side<'_>],
) -> Option<String> {
    let kind = outline.head.kinds.get(place).unwrap_or(&Kind::Number);
    let moments = |summary: &Summary| match summary.columns.get(place) {
        Some(ColumnSummary::Numbers(moments)) => Some(*moments),
        _ => None,
    };
    let mut cause = None;
    if matches!(kind, Kind::Number | Kind::Empty) {
        let sides = other_units(column, member, others, moments);
        cause = sides.map(|sides| format!("{sides}. Convert one file"));
    }
    if cause.is_none() && outline.head.is_mended {
        let sides = words::other_words(column, place, member, others);
        cause = sides.map(|sides| format!("{sides}. If they mean the same, write them alike"));
    }
    let cause = cause?;
    if outline.head.names.is_empty() {
        return Some(cause);
    }
    Some(format!("{cause}, or leave the column out with --ignore-columns {}", as_argument(column)))
}

/// One line about some mismatches. `None` if there are none.
pub fn described(mismatches: &[Mismatch]) -> Option<String> {
    let (first, more) = mismatches.split_first()?;
    if more.is_empty() {
        return Some(first.text.clone());
    }
    let names = listed(more.iter().map(|other| excerpt(&other.column)));
    Some(format!("{}. The files also differ in {names}", first.text))
}

/// A member, with the same names for the same classes as all others.
struct Side<'a> {
    name: String,
    summary: &'a Summary,
}

/// A name as a shell takes it for one word.
fn as_argument(name: &str) -> String {
    let name = super::printable(name);
    if name.chars().all(|letter| letter.is_alphanumeric() || "_-.".contains(letter)) {
        name
    } else {
        format!("{name:?}")
    }
}

/// The part of their rows in which two members have the same classes. It is 1 in a regression.
fn overlap(one: &Summary, other: &Summary) -> f64 {
    if one.classes.is_empty() {
        return 1.0;
    }
    let shares = |summary: &Summary| -> BTreeMap<String, f64> {
        let share = |rows: u64| rows as f64 / summary.rows as f64;
        summary.classes.iter().map(|(class, rows)| (canonical(class), share(*rows))).collect()
    };
    let theirs = shares(other);
    shares(one).iter().map(|(class, share)| share.min(*theirs.get(class).unwrap_or(&0.0))).sum()
}

/// Both sides, if the numbers of a member look like those of another one in another unit.
fn other_units(
    column: &str,
    member: &Side<'_>,
    others: &[Side<'_>],
    moments: impl Fn(&Summary) -> Option<Moments>,
) -> Option<String> {
    let ours = moments(member.summary)?;
    others.iter().find_map(|other| {
        let theirs = moments(other.summary)?;
        let differ = is_converted(ours, theirs) || is_converted(theirs, ours);
        (differ && overlap(member.summary, other.summary) >= OVERLAP_MIN).then(|| {
            format!(
                "the numbers in column {} are about {:?} ± {:?} at {}, but {:?} ± {:?} at {}, so \
                 their units seem to differ",
                excerpt(column),
                ours.mean,
                ours.deviation,
                member.name,
                theirs.mean,
                theirs.deviation,
                other.name
            )
        })
    })
}

/// Whether the `large` numbers look like the `small` ones in a smaller unit. A factor changes the
/// mean and the deviation alike, which a real difference between sites seldom does.
fn is_converted(small: Moments, large: Moments) -> bool {
    if small.deviation == 0.0 || small.has_outliers || large.has_outliers {
        return false;
    }
    let factor = large.deviation / small.deviation;
    let deviation = small.deviation.hypot(large.deviation) / 2.0_f64.sqrt();
    let are_apart = (large.mean - small.mean).abs() > APART * deviation;
    let [low, high] = [small, large].map(|moments| moments.mean / moments.deviation);
    let is_multiple = (low - high).abs() <= 0.3 * (1.0 + low.abs().max(high.abs()));
    let is_fahrenheit = (factor - 1.8).abs() < 0.6
        && (1.8 * small.mean + 32.0 - large.mean).abs() < large.deviation;
    (is_multiple && factor > WIDER)
        || ((is_multiple || is_fahrenheit) && factor > WIDER_IF_APART && are_apart)
}

/// Both sides and the remedy, if a member seems to have other codes for the classes of another one.
fn other_codes(member: &Side<'_>, others: &[Side<'_>]) -> Option<String> {
    let classes = |side: &Side<'_>| -> BTreeSet<String> {
        side.summary.classes.keys().map(|class| canonical(class)).collect()
    };
    let ours = classes(member);
    let all: Vec<BTreeSet<String>> = others.iter().map(classes).collect();
    others.iter().zip(&all).find_map(|(other, theirs)| {
        // A member with the classes of both shows that they are different ones.
        let has_both = |third: &BTreeSet<String>| ours.is_subset(third) && theirs.is_subset(third);
        if ours.len().min(theirs.len()) < 2 || has_both(&ours) || all.iter().any(has_both) {
            return None;
        }
        let pairs = match [&ours, theirs].map(numbers) {
            [Some(ours), Some(theirs)] => renumbering(&ours, &theirs)?,
            [Some(_), None] if is_named(theirs) => UNKNOWN_PAIRS.into(),
            [None, Some(_)] if is_named(&ours) => UNKNOWN_PAIRS.into(),
            _ => return None,
        };
        Some(format!(
            "the classes are {} at {}, but {} at {}. If these are the same classes, add \
             --rename-labels {pairs} for {}",
            shown(member.summary.classes.keys()),
            member.name,
            shown(other.summary.classes.keys()),
            other.name,
            member.name
        ))
    })
}

/// The classes as whole numbers in order, if all are such.
fn numbers(classes: &BTreeSet<String>) -> Option<Vec<i64>> {
    let mut numbers: Vec<i64> = classes
        .iter()
        .map(|class| class.parse::<i32>().ok().map(i64::from))
        .collect::<Option<_>>()?;
    numbers.sort_unstable();
    Some(numbers)
}

/// Whether no class is a number.
fn is_named(classes: &BTreeSet<String>) -> bool {
    classes.iter().all(|class| class.parse::<f64>().is_err())
}

/// The pairs of `--rename-labels` that turn `ours` into `theirs`, if both are usual ways to number
/// the same classes: from 0, from 1, or as -1 and 1. One of them may lack some classes.
fn renumbering(ours: &[i64], theirs: &[i64]) -> Option<String> {
    let counts_from_zero = |zero: &[i64], one: &[i64]| {
        let classes = one[one.len() - 1];
        (zero[0] == 0 && zero[zero.len() - 1] < classes && one[0] >= 1)
            && zero.len().max(one.len()) as i64 == classes
    };
    let are_pairs = [ours, theirs].iter().all(|classes| matches!(classes, [-1 | 0, 1] | [1, 2]));
    let new: Vec<i64> = if are_pairs {
        theirs.to_vec()
    } else if counts_from_zero(ours, theirs) {
        ours.iter().map(|class| class + 1).collect()
    } else if counts_from_zero(theirs, ours) {
        ours.iter().map(|class| class - 1).collect()
    } else {
        return None;
    };
    let pairs: Vec<String> =
        ours.iter().zip(new).map(|(old, new)| format!("{old}={new}")).collect();
    Some(pairs.join(","))
}

#[cfg(test)]
mod tests;
