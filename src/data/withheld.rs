//! What a member keeps out of its [summary](super::summary).
//!
//! A word, mean or variance that few rows have describes those rows, and not the table. A column of
//! identifiers or free text does so however many rows a word has. Class labels are the exception:
//! the model has an output for each.

use std::collections::BTreeMap;

use super::cells::{is_among, plain_name};
use super::kind::{Kind, OTHER};
use super::summary::{ColumnSummary, Moments};
use super::{Raw, Values, excerpt, listed};

/// The fewest rows to which a word, a mean or a variance must belong to leave its machine.
pub const ROWS_MIN: u64 = 10;

/// A column with at most this number of different words may hold categories, whatever they look
/// like.
const CATEGORIES_MAX: usize = 12;

/// A cell with this number of words is a sentence.
const SENTENCE_WORDS: usize = 5;

/// The last words of names of columns whose cells each stand for a person or a record.
const IDENTIFIERS: &str = "id uuid guid mrn ssn iban passport phone telephone email";

/// Who a row may be about. Such a word names identifiers alone, or before one of [`SUFFIXES`].
const PEOPLE: &str = "patient subject participant person customer client user employee student \
                      member account case record doctor";
const SUFFIXES: &str = "id name no nr num number code key";

/// Whole names of columns of identifiers that are words.
const NAMES: &str =
    "name surname firstname lastname fullname givenname familyname nickname address";

/// The last words of names of columns of free text.
const FREE_TEXTS: &str = "note notes comment comments remark remarks description text message";

/// The last words of names of columns of categories. Codes such as `M12` are no identifiers there.
const CATEGORIES: &str = "type kind category class group model version grade level region zone";

/// What a member has kept out of its summary.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Withheld {
    /// The places of the columns of identifiers and free text, in order.
    pub(super) private: Vec<usize>,
    /// What the member's user is told.
    pub notes: Vec<String>,
}

/// Takes all that must stay on this machine out of the summaries of a table's `columns`. The user
/// says that the `trusted` ones hold neither identifiers nor free text.
pub(super) fn withhold(columns: &mut [ColumnSummary], raw: &Raw, trusted: &[String]) -> Withheld {
    let mut private = Vec::new();
    let mut with_rare_words = Vec::new();
    let mut with_few_numbers = Vec::new();
    let mut feature = 0;
    for (place, column) in columns.iter_mut().enumerate() {
        let name = raw.head.name_of(place);
        let kind = raw.head.kinds.get(place).unwrap_or(&Kind::Number);
        let is_private = match &*column {
            _ if is_among(&name, trusted) => false,
            ColumnSummary::Words(words) => are_private(&name, words),
            _ => *kind == Kind::Number && names_identifiers(&name) && are_serials(raw, feature),
        };
        feature += kind.features();
        if is_private {
            private.push(place);
        }
        match column {
            ColumnSummary::Words(words) => {
                let has_rare = fold_words(words, is_private || are_scattered(words));
                if has_rare && !is_private {
                    with_rare_words.push(place);
                }
            }
            ColumnSummary::Numbers(moments) | ColumnSummary::Dates(moments) => {
                if is_private {
                    *moments = Moments::default();
                } else if (1..ROWS_MIN).contains(&moments.count) {
                    *moments = Moments::default();
                    with_few_numbers.push(place);
                }
            }
            ColumnSummary::Bound(_) => {}
        }
    }
    let mut notes = Vec::new();
    let mut note = |places: &[usize], text: &dyn Fn(String) -> String| {
        if !places.is_empty() {
            notes.push(text(listed(places.iter().map(|place| excerpt(&raw.head.name_of(*place))))));
        }
    };
    note(&private, &|names| {
        format!(
            "columns of identifiers or free text stay on this machine: {names}; if one holds \
             categories or measurements, name it with --trust-columns"
        )
    });
    note(&with_rare_words, &|names| {
        format!(
            "words with fewer than {ROWS_MIN} rows stay on this machine, and count as {OTHER} \
             unless another member has more of them: in {names}"
        )
    });
    note(&with_few_numbers, &|names| {
        format!(
            "columns with fewer than {ROWS_MIN} values get no mean from this machine, and are \
             trained on only if another member has more: {names}"
        )
    });
    Withheld { private, notes }
}

/// The moments of a column. If all but a few rows have one number, the moments would tell the
/// numbers of those few. Then the mean is that usual number, and the deviation a power of ten.
pub(super) fn moments(numbers: impl Iterator<Item = f64> + Clone) -> Moments {
    let known = numbers.filter(|number| !number.is_nan());
    let exact = Moments::of(known.clone());
    // If there is such a usual number, it is the median of the first ones.
    let mut first: Vec<f64> = known.clone().take(2 * ROWS_MIN as usize - 1).collect();
    first.sort_by(f64::total_cmp);
    let Some(&usual) = first.get(first.len() / 2) else { return exact };
    let others = known.clone().filter(|number| *number != usual).count() as u64;
    if (1..ROWS_MIN).contains(&others) && exact.count >= 2 * others {
        let deviation = libm::exp10(libm::log10(exact.deviation).round()).min(f64::MAX);
        return Moments { mean: usual, deviation, has_outliers: true, ..exact };
    }
    let distances: f64 = known.map(|number| (number - exact.mean).abs()).sum();
    Moments { has_outliers: exact.deviation > 2.0 * distances / exact.count as f64, ..exact }
}

/// Counts the rare words as [`OTHER`], or `all` words. Returns whether there were any.
fn fold_words(words: &mut BTreeMap<String, u64>, all: bool) -> bool {
    let stays = |word: &String, rows: &mut u64| !word.is_empty() && (all || *rows < ROWS_MIN);
    let rows: u64 = words.extract_if(.., stays).map(|(_, rows)| rows).sum();
    if rows > 0 {
        *words.entry(OTHER.into()).or_default() += rows;
    }
    rows > 0
}

/// Whether most rows have rare words, and no word has a tenth of the rows. The few words with more
/// rows may then be patients with many visits.
fn are_scattered(words: &BTreeMap<String, u64>) -> bool {
    let counts = || words.iter().filter(|(word, _)| !word.is_empty()).map(|(_, rows)| *rows);
    let all: u64 = counts().sum();
    let rare: u64 = counts().filter(|rows| *rows < ROWS_MIN).sum();
    2 * rare > all && counts().all(|rows| 10 * rows < all)
}

/// Whether a column of labels with this name is probably no column of classes.
pub(super) fn names_private_labels(name: &str, classes: usize) -> bool {
    classes > CATEGORIES_MAX && names_private_words(name)
}

/// Whether these words, with their rows, are identifiers or free text.
fn are_private(name: &str, words: &BTreeMap<String, u64>) -> bool {
    let cells: Vec<&str> =
        words.keys().map(String::as_str).filter(|word| !["", OTHER].contains(word)).collect();
    let most_are = |is: &dyn Fn(&str) -> bool| {
        10 * cells.iter().filter(|cell| is(cell)).count() >= 9 * cells.len()
    };
    let is_rare_sentence = |cell: &&&str| {
        words[**cell] < ROWS_MIN && cell.split_whitespace().count() >= SENTENCE_WORDS
    };
    let Some(first) = cells.first() else { return false };
    let stem = without_digits(first);
    let is_numbered = |cell: &str| without_digits(cell) == stem;
    let are_numbered = !ends_with_one_of(name, CATEGORIES) && most_are(&is_numbered);
    let is_many = cells.len() > CATEGORIES_MAX;
    (cells.len() > 2 && names_private_words(name))
        || ends_with_one_of(name, FREE_TEXTS)
        || 2 * cells.iter().filter(is_rare_sentence).count() > cells.len()
        || most_are(&is_address_or_hash)
        || (is_many && (are_numbered || most_are(&is_full_name)))
}

fn without_digits(cell: &str) -> String {
    cell.replace(|letter: char| letter.is_ascii_digit(), "")
}

/// Whether a cell is an email address, or a long code such as a UUID.
fn is_address_or_hash(cell: &str) -> bool {
    let is_address = cell.split_once('@').is_some_and(|(_, host)| host.contains('.'));
    let is_hash = cell.chars().all(|letter| letter.is_ascii_hexdigit() || letter == '-')
        && cell.contains(|letter: char| letter.is_ascii_alphabetic())
        && cell.len() >= 8;
    (is_address && !cell.contains(' ')) || is_hash
}

/// Whether a cell is written as `Anna Berg` and `Berg, Anna` are.
fn is_full_name(cell: &str) -> bool {
    let parts: Vec<&str> = cell.split_whitespace().collect();
    let [first, .., last] = parts[..] else { return false };
    parts.len() < SENTENCE_WORDS
        && [first, last].iter().all(|part| part.starts_with(char::is_uppercase))
        && !cell.contains(|letter: char| letter.is_ascii_digit())
}

/// Whether a feature has only whole numbers, and more than two different ones.
fn are_serials(raw: &Raw, feature: usize) -> bool {
    let Values::Numbers(values) = &raw.values else { return false };
    let mut known: Vec<f64> =
        values.column(feature).iter().copied().filter(|number| !number.is_nan()).collect();
    known.sort_by(f64::total_cmp);
    known.dedup();
    known.len() > 2 && known.iter().all(|number| number.fract() == 0.0)
}

fn names_private_words(name: &str) -> bool {
    names_identifiers(name)
        || is_one_of(&plain_name(name), NAMES)
        || ends_with_one_of(name, FREE_TEXTS)
}

/// Whether a name is one such as `id`, `PatientID`, `customer_no` or `subject`.
fn names_identifiers(name: &str) -> bool {
    let plain = plain_name(name);
    let is_of_person = |person: &str| {
        plain.strip_prefix(person).is_some_and(|rest| rest.is_empty() || is_one_of(rest, SUFFIXES))
    };
    ends_with_one_of(name, IDENTIFIERS)
        || PEOPLE.split(' ').chain(IDENTIFIERS.split(' ')).any(is_of_person)
}

/// Whether the last word of a name such as `visit_id` or `VisitId` is one of these.
fn ends_with_one_of(name: &str, words: &str) -> bool {
    let last = name.rsplit(|letter: char| !letter.is_alphabetic()).next().unwrap_or_default();
    let mut letters = last.char_indices().rev().zip(last.chars().rev().skip(1));
    let begin =
        letters.find(|((_, letter), before)| letter.is_uppercase() && before.is_lowercase());
    is_one_of(&last[begin.map_or(0, |((place, _), _)| place)..].to_lowercase(), words)
}

fn is_one_of(word: &str, words: &str) -> bool {
    words.split(' ').any(|other| other == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a column is private if each of `count` words has twelve rows.
    fn is_private(name: &str, count: usize, word: impl Fn(usize) -> String) -> bool {
        are_private(name, &(0..count).map(|index| (word(index), 12)).collect())
    }

    fn letters(index: usize) -> String {
        format!("{}x", char::from(b'a' + index as u8))
    }

    #[test]
    fn identifiers_and_free_text_are_known_by_their_names() {
        for name in ["patient", "PatientID", "visit_id", "Last Name", "customer no", "doctor_notes"]
        {
            assert!(is_private(name, 4, letters), "{name}");
        }
        for name in ["patient_group", "product name", "acid", "COVID", "context", "city", ""] {
            assert!(!is_private(name, 4, letters), "{name}");
        }
        assert!(!is_private("student", 2, letters));
    }

    #[test]
    fn identifiers_with_many_rows_each_are_known_by_their_cells() {
        assert!(is_private("who", 20, |index| format!("P-{index:03}")));
        assert!(is_private("who", 20, |index| format!("Anna B{}", letters(index))));
        assert!(is_private("who", 3, |index| format!("{}@example.org", letters(index))));
        assert!(is_private("who", 3, |index| format!("7f3a9c0{index}-11aa")));
        assert!(!is_private("machine_type", 60, |index| format!("M{index}")));
        assert!(!is_private("ward", 8, |index| format!("W{index}")));
        assert!(!is_private("diagnosis", 20, |index| format!("{}{index}", letters(index))));
        assert!(!is_private("school", 3, |index| format!("some college but no degree {index}")));
    }

    #[test]
    fn a_few_sentences_among_empty_phrases_are_free_text() {
        let sentences = (0..3).map(|index| (format!("she has told us of {index} falls"), 1));
        assert!(are_private("more", &sentences.chain([("none".into(), 90)]).collect()));
    }

    #[test]
    fn the_moments_do_not_tell_the_only_numbers_that_differ() {
        let with = |income: f64| moments(std::iter::repeat_n(0.0, 99).chain([income]));
        assert_eq!(with(73_414.0), with(52_000.0));
        assert_eq!((with(73_414.0).mean, with(73_414.0).deviation), (0.0, 10_000.0));
        let usual = moments((0..100).map(f64::from));
        assert_eq!((usual.mean, usual.deviation, usual.has_outliers), (49.5, 28.9, false));
    }
}
