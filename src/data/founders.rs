//! Compares the founders' [summaries](super::summary) before a run is made with them.
//!
//! Codes, units, words and names that seem to differ [stop the run](super::mismatch). This module
//! finds the differences that are probably real. The user is only told of these.

use std::collections::BTreeMap;

use super::cells::canonical;
use super::classes;
use super::kind::{Kind, OTHER, place_of};
use super::schema::Outline;
use super::summary::{ColumnSummary, Moments, Summary};
use super::{Scaling, excerpt, listed};

/// Two founders' numbers differ if their means are this many deviations apart. Kilograms and pounds of people are about four apart.
const APART: f64 = 2.5;

/// They also differ if the deviation of one is this multiple of the other's, as with cents beside euros.
const WIDER: f64 = 8.0;

/// A founder is unlike another one if more than this part of its rows is of classes that the other
/// lacks.
const EXTRA_MAX: f64 = 0.1;

/// It is also unlike if it lacks the classes of more than this part of the other's rows.
const LACKING_MAX: f64 = 1.0 / 3.0;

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
    let of_labels =
        other_numbers(all().filter_map(|(name, summary)| Some((name, summary.target?))))
            .map(|sides| (label.clone(), format!("the numbers to predict, {label}, {sides}")));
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
    let found = of_labels.into_iter().chain((0..outline.summarized()).filter_map(of_column));
    found.map(|(column, text)| Difference { column, text }).collect()
}

/// Whether one founder has more than twice the rows of the median one. Clipping all to the median
/// costs accuracy then.
pub fn are_uneven(founders: &[Founder]) -> bool {
    let mut rows = Vec::from_iter(founders.iter().map(|founder| founder.summary.rows));
    rows.sort_unstable();
    rows.last().is_some_and(|most| *most > 2 * rows[rows.len() / 2])
}

/// Whether some founder has other classes than most of the others. Its updates then oppose theirs,
/// as a liar's do.
pub fn have_other_classes(founders: &[Founder]) -> bool {
    let shares = |summary: &Summary| {
        let mut shares = BTreeMap::<String, f64>::new();
        for (class, rows) in &summary.classes {
            *shares.entry(canonical(class)).or_default() += *rows as f64 / summary.rows as f64;
        }
        shares
    };
    let united = classes::united(founders.iter().map(|founder| &founder.summary));
    let all: Vec<_> = united.iter().map(shares).collect();
    let foreign = |site: &BTreeMap<String, f64>, other: &BTreeMap<String, f64>| {
        let foreign = site.iter().filter(|(class, _)| !other.contains_key(*class));
        foreign.map(|(_, share)| share).sum::<f64>()
    };
    all.iter().any(|site| {
        let unlike = all
            .iter()
            .filter(|other| foreign(site, other) > EXTRA_MAX || foreign(other, site) > LACKING_MAX);
        2 * unlike.count() >= all.len()
    })
}

pub(super) fn shown<'a>(words: impl Iterator<Item = &'a String>) -> String {
    listed(words.map(|word| format!("{:?}", excerpt(word))))
}

fn other_column(column: &str, kind: &Kind, founders: &[(&str, &ColumnSummary)]) -> Option<String> {
    let numbers = founders.iter().filter_map(|(name, own)| match own {
        ColumnSummary::Numbers(moments) => Some((*name, *moments)),
        _ => None,
    });
    let words = founders.iter().filter_map(|(name, own)| match own {
        ColumnSummary::Words(words) => {
            let shared = words.keys().filter(|word| !["", OTHER].contains(&word.as_str()));
            Some((*name, shared.cloned().collect()))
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
            format!(
                "{column} has hardly any values at {names}, or values of another kind; the \
                 model learns it from the others' rows"
            )
        })
    })
}

/// The two founders whose numbers differ most, if they do.
fn other_numbers<'a>(founders: impl Iterator<Item = (&'a str, Moments)>) -> Option<String> {
    let known: Vec<_> = founders.filter(|(_, moments)| moments.count > 0).collect();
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
    Some(format!("are about {one}, but {other}; if their units differ, convert one file"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_with_its_own_class_or_few_classes_is_unlike_the_others() {
        // Each letter stands for 50 rows of a class.
        let founder = |letters: &str| {
            let mut summary = Summary { rows: 50 * letters.len() as u64, ..Summary::default() };
            for letter in letters.chars() {
                *summary.classes.entry(letter.into()).or_default() += 50;
            }
            Founder { name: String::new(), summary }
        };
        for (last, is_unlike) in
            [("e", true), ("abcde", true), ("a", true), ("abc", false), ("aaaaaaabcd", false)]
        {
            let founders = ["abcd", "abcd", "abcd", last].map(founder);
            assert_eq!(have_other_classes(&founders), is_unlike, "{last}");
        }
    }
}
