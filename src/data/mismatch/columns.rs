//! Columns that a member seems to lack, but has under another name or with another kind of cells.
//!
//! A site may really lack a column. So a missing column stops the run only if the member has
//! another one that could be it.

use std::mem::discriminant;

use super::words::Vocabulary;
use super::{Side, as_argument};
use crate::cells::{is_among, plain_name};
use crate::kind::{Kind, OTHER, answer, place_of};
use crate::schema::Outline;
use crate::summary::{ColumnSummary, Summary};
use crate::{TableHead, excerpt};

/// Two columns have like numbers if their means are at most this many deviations apart.
const NEAR: f64 = 0.5;

/// The deviation of one must also be less than this multiple of the other's.
const WIDER: f64 = 1.5;

/// Numbers around zero with a smaller deviation may be standardized. All such columns look alike.
const STANDARD_MAX: f64 = 2.0;

/// Minimum length of a name that another one begins with, as `temperature` does with `temp`.
const PREFIX_LEN_MIN: usize = 3;

/// Minimum length of a name that another one ends with. `dosage` is no `age`.
const SUFFIX_LEN_MIN: usize = 5;

/// A name may have one typo in this many letters, and two at most.
const LETTERS_PER_TYPO: usize = 4;

/// Both names, if the member's column at a `place` seems to be one that other members have under
/// another name. The run has both names then. The user has `accepted` some columns as they are.
pub(super) fn other_name(
    head: &TableHead,
    place: usize,
    member: &Side<'_>,
    others: &[Side<'_>],
    accepted: &[String],
) -> Option<String> {
    let name = head.names.get(place)?;
    let ours = filled(member, place)?;
    for other in others.iter().filter(|other| filled(other, place).is_none()) {
        for (twin, twin_name) in head.names.iter().enumerate() {
            let Some(theirs) = filled(other, twin) else { continue };
            // A member with both columns shows that they are different ones.
            let has_both = |side| filled(side, place).and(filled(side, twin)).is_some();
            if has_both(member) || others.iter().any(has_both) || is_among(twin_name, accepted) {
                continue;
            }
            if are_one_column([name, twin_name], have_like_values(ours, theirs)) {
                return Some(format!(
                    "column {:?} at {} may be column {:?} at {}, since no file has both. If it \
                     is, give it one name in all files",
                    excerpt(name),
                    member.name,
                    excerpt(twin_name),
                    other.name
                ));
            }
        }
    }
    None
}

/// A member's column, if it has values.
fn filled<'a>(side: &Side<'a>, place: usize) -> Option<&'a ColumnSummary> {
    side.summary.columns.get(place).filter(|column| column.values() > 0)
}

/// The places of the run's columns of which a member's summary has no values or only rare words.
pub(crate) fn unfilled(run: &Outline, summary: &Summary) -> Vec<usize> {
    let is_unfilled = |place: &usize| match summary.columns.get(*place) {
        Some(column) => Vocabulary::of(column)
            .map_or(column.values() == 0, |vocabulary| vocabulary.words.is_empty()),
        None => false,
    };
    (0..run.head.names.len()).filter(is_unfilled).collect()
}

/// The cause and the remedy, if a `file` has one of the [`unfilled`] columns of its `run` after
/// all. The outline of the file is the one that it would have as a run's creator. The user has
/// `accepted` some columns as they are.
///
/// The run's outline has no means. So any column of numbers that the run lacks could be one that
/// the file lacks.
pub(crate) fn lost_column(
    file: &Outline,
    run: &Outline,
    unfilled: &[usize],
    accepted: &[String],
) -> Option<String> {
    if !run.head.is_mended {
        return None;
    }
    let columns = || {
        let names = file.head.names.iter().enumerate();
        names.map(|(place, name)| (name, kind_at(&file.head, place)))
    };
    let is_spare = |name: &str| !is_among(name, &run.head.names) && !is_among(name, accepted);
    let spare: Vec<(&String, &Kind)> = columns().filter(|(name, _)| is_spare(name)).collect();
    unfilled.iter().find_map(|&place| {
        let name = &run.head.names[place];
        let kind = kind_at(&run.head, place);
        if is_among(name, accepted) {
            return None;
        }
        let flag = as_argument(name);
        if let Some((_, held)) = columns().find(|(other, _)| plain_name(other) == plain_name(name))
        {
            return (!is_readable_as(held, kind)).then(|| {
                format!(
                    "column {:?} has {} here, but {} in the run. Write it alike in all files, or \
                     leave it out with --ignore-columns {flag}",
                    excerpt(name),
                    cells_of(held),
                    cells_of(kind)
                )
            });
        }
        let similar = spare.iter().find(|(other, _)| are_one_column([name, other], false));
        let (other, _) = similar.or_else(|| {
            let mut spare = spare.iter();
            spare.find(|(other, held)| are_one_column([name, other], are_like_kinds(held, kind)))
        })?;
        Some(format!(
            "the run's column {:?} is missing here, and the run has no column {:?}. If they are \
             the same, give it one name in all files. If the sites really differ so, add \
             --trust-columns {flag}",
            excerpt(name),
            excerpt(other)
        ))
    })
}

fn kind_at(head: &TableHead, place: usize) -> &Kind {
    head.kinds.get(place).unwrap_or(&Kind::Number)
}

fn cells_of(kind: &Kind) -> &'static str {
    match kind {
        Kind::Number => "numbers",
        Kind::Answer => "yes and no",
        Kind::Date => "dates",
        Kind::Words(_) | Kind::Text => "words",
        Kind::Empty => "no values",
    }
}

/// Whether the cells of a column that holds one kind mean anything in a column of the `run`.
fn is_readable_as(held: &Kind, run: &Kind) -> bool {
    match (held, run) {
        (Kind::Empty, _) | (_, Kind::Empty) => true,
        (Kind::Number | Kind::Answer, Kind::Number | Kind::Answer) => true,
        (Kind::Answer, Kind::Words(words)) | (Kind::Words(words), Kind::Answer) => {
            words.iter().any(|word| answer(word).is_some())
        }
        _ => discriminant(held) == discriminant(run),
    }
}

fn are_like_kinds(one: &Kind, other: &Kind) -> bool {
    match (one, other) {
        (Kind::Words(ours), Kind::Words(theirs)) => have_common_word(ours, theirs),
        _ => one == other && *one != Kind::Empty,
    }
}

fn have_like_values(one: &ColumnSummary, other: &ColumnSummary) -> bool {
    use ColumnSummary::{Dates, Numbers};
    if let (Numbers(ours) | Dates(ours), Numbers(theirs) | Dates(theirs)) = (one, other) {
        let narrow = ours.deviation.min(theirs.deviation);
        let wide = ours.deviation.max(theirs.deviation);
        let are_standardized = wide < STANDARD_MAX && ours.mean.abs().max(theirs.mean.abs()) < wide;
        return !are_standardized
            && wide < WIDER * narrow
            && (ours.mean - theirs.mean).abs() <= NEAR * wide;
    }
    let vocabularies = Vocabulary::of(one).zip(Vocabulary::of(other));
    vocabularies.is_some_and(|(ours, theirs)| have_common_word(&ours.words, &theirs.words))
}

fn have_common_word(ours: &[String], theirs: &[String]) -> bool {
    let mut words = ours.iter().filter(|word| !["", OTHER].contains(&word.as_str()));
    words.any(|word| place_of(word, theirs).is_some())
}

/// Whether two columns could be one, by their names or because they `have_like_cells`. Names that
/// differ only in their number, such as `x1` and `x2`, are those of two columns.
fn are_one_column(names: [&str; 2], have_like_cells: bool) -> bool {
    let mut names = names.map(plain_name);
    let [stem, other_stem] = names.each_ref().map(|name| name.replace(char::is_numeric, ""));
    let [number, other_number] =
        names.each_ref().map(|name| name.replace(char::is_alphabetic, "").parse::<u64>().ok());
    if stem == other_stem && number.zip(other_number).is_some_and(|(one, other)| one != other) {
        return false;
    }
    names.sort_by_key(|name| name.chars().count());
    let [short, long] = names.map(|name| name.chars().collect::<Vec<char>>());
    let typos_max = (short.len() / LETTERS_PER_TYPO).min(2);
    have_like_cells
        || (short.len() >= PREFIX_LEN_MIN && long.starts_with(&short))
        || (short.len() >= SUFFIX_LEN_MIN && long.ends_with(&short))
        // Few typos change the first letter, and `height` is no `weight`.
        || (short.first() == long.first() && are_within(&short, &long, typos_max))
}

/// Whether at most this number of `typos` turns one name into the other (Damerau-Levenshtein).
fn are_within(one: &[char], other: &[char], typos: usize) -> bool {
    let common = one.iter().zip(other).take_while(|(ours, theirs)| ours == theirs).count();
    let one = &one[common..];
    let other = &other[common..];
    if one.is_empty() || other.is_empty() {
        return one.len() + other.len() <= typos;
    }
    let Some(left) = typos.checked_sub(1) else { return false };
    let are_swapped = one.get(1) == other.first() && other.get(1) == one.first();
    are_within(&one[1..], other, left)
        || are_within(one, &other[1..], left)
        || are_within(&one[1..], &other[1..], left)
        || (are_swapped && are_within(&one[2..], &other[2..], left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_and_longer_forms_of_a_name_are_known() {
        for other in ["wieght", "weigt", "weight_kg", "body weight", "Weights"] {
            assert!(are_one_column(["weight", other], false), "{other}");
        }
        for names in [["weight", "height"], ["age", "dosage"], ["bp", "bmi"], ["", "size"]] {
            assert!(!are_one_column(names, false), "{names:?}");
        }
        assert!(!are_one_column(["sensor 1", "sensor 12"], true));
    }
}
