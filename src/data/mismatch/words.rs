//! Members that write the categories of a column with other words, such as `m` and `male`.

use super::Side;
use crate::excerpt;
use crate::founders::shown;
use crate::kind::{OTHER, place_of};
use crate::summary::ColumnSummary;

/// The words that a member shares of a column.
pub(super) struct Vocabulary {
    pub(super) words: Vec<String>,
    /// The rows of each word.
    rows: Vec<u64>,
    /// The rows with any word, also with one that is too rare to share.
    all_rows: u64,
}

impl Vocabulary {
    /// `None` if the column holds no words.
    pub(super) fn of(column: &ColumnSummary) -> Option<Vocabulary> {
        let ColumnSummary::Words(counts) = column else { return None };
        let shared = counts.iter().filter(|(word, _)| !["", OTHER].contains(&word.as_str()));
        let (words, rows) = shared.map(|(word, rows)| (word.clone(), *rows)).unzip();
        Some(Vocabulary { words, rows, all_rows: column.values() })
    }

    fn has(&self, word: &str) -> bool {
        place_of(word, &self.words).is_some()
    }

    fn overlaps(&self, other: &Vocabulary) -> bool {
        self.words.iter().any(|word| other.has(word))
    }

    /// Whether most rows have a word that `is_such`.
    fn has_mostly(&self, is_such: impl Fn(&str) -> bool) -> bool {
        let such = self.words.iter().zip(&self.rows).filter(|(word, _)| is_such(word));
        2 * such.map(|(_, rows)| rows).sum::<u64>() > self.all_rows
    }

    /// Whether the words stand for the column's categories. A single word may be the site's town,
    /// and a few words among many rare ones differ by chance.
    fn is_telling(&self) -> bool {
        self.words.len() > 1 && self.has_mostly(|_| true)
    }

    /// Whether most rows have the beginning of a word of the `other` member in place of that word.
    fn abbreviates(&self, other: &Vocabulary) -> bool {
        let replaced = other.words.iter().filter(|word| !self.has(word));
        let replaced: Vec<String> = replaced.map(|word| word.to_lowercase()).collect();
        self.has_mostly(|word| {
            let short = word.trim_end_matches('.').to_lowercase();
            // `W1` is not short for `W10`.
            short.chars().all(char::is_alphabetic)
                && !other.has(word)
                && replaced.iter().any(|long| long.starts_with(&short))
        })
    }
}

/// Both sides, if a member seems to have other words than another one for the categories of the
/// column at a `place`.
pub(super) fn other_words(
    column: &str,
    place: usize,
    member: &Side<'_>,
    others: &[Side<'_>],
) -> Option<String> {
    let vocabulary = |side: &Side<'_>| Vocabulary::of(side.summary.columns.get(place)?);
    let ours = vocabulary(member)?;
    let all: Vec<(&Side<'_>, Vocabulary)> =
        others.iter().filter_map(|other| Some((other, vocabulary(other)?))).collect();
    let (other, theirs) = all.iter().find(|(_, theirs)| {
        // A member with words of both shows that they are different categories.
        let are_bridged =
            all.iter().any(|(_, third)| third.overlaps(&ours) && third.overlaps(theirs));
        let are_disjoint = ours.is_telling() && theirs.is_telling() && !are_bridged;
        are_disjoint || ours.abbreviates(theirs) || theirs.abbreviates(&ours)
    })?;
    Some(format!(
        "the words in column {} are {} at {}, but {} at {}",
        excerpt(column),
        shown(ours.words.iter()),
        member.name,
        shown(theirs.words.iter()),
        other.name
    ))
}
