//! Words as people write them: other spellings of a category, and words for yes and no.

use unicode_normalization::UnicodeNormalization;

/// Words for yes and no.
const ANSWERS: [(&str, &str); 7] = [
    ("true", "false"),
    ("yes", "no"),
    ("y", "n"),
    ("t", "f"),
    ("on", "off"),
    ("ja", "nein"),
    ("oui", "non"),
];

/// The place of a cell among known words. Another spelling fits if it fits only one of them.
pub(crate) fn place_of(cell: &str, words: &[String]) -> Option<usize> {
    words.iter().position(|word| word == cell).or_else(|| {
        let plain = plain_word(cell);
        let mut found = (0..words.len()).filter(|index| plain_word(&words[*index]) == plain);
        let place = found.next()?;
        (found.next().is_none() && !plain.is_empty()).then_some(place)
    })
}

/// A word without what differs from one keyboard or program to the next: capitals, blanks, a full
/// stop at the end, and the code of accents. Words of up to three letters are often codes, such as
/// the genotypes `Aa` and `aa`. They keep their case.
pub(crate) fn plain_word(word: &str) -> String {
    let words: Vec<&str> = word.trim_end_matches('.').split_whitespace().collect();
    let plain: String = words.join(" ").nfkc().collect();
    if plain.chars().count() < 4 { plain } else { plain.to_lowercase() }
}

/// Whether a word says yes. Capitals do not matter.
pub(crate) fn answer(cell: &str) -> Option<bool> {
    ANSWERS.iter().find_map(|(yes, no)| match cell {
        _ if cell.eq_ignore_ascii_case(yes) => Some(true),
        _ if cell.eq_ignore_ascii_case(no) => Some(false),
        _ => None,
    })
}
