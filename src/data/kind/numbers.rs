//! Numbers as people write them: with either decimal mark, thousands, a currency or a unit.

use serde::Deserialize;

use super::dates::time_of_day;

/// What stands for a missing number, besides the words for any missing value.
pub(super) const NO_NUMBERS: [&str; 20] = [
    "-", "--", "–", "—", ".", "..", "n.a.", "N.A.", "#DIV/0!", "#VALUE!", "#REF!", "#NV", "#N/V",
    "missing", "unknown", "n.d.", "N.D.", "#NAME?", "#NUM!", "#NULL!",
];

/// What may stand before an amount.
const CURRENCIES: [&str; 16] =
    ["$", "€", "£", "¥", "₹", "₽", "₺", "₩", "US$", "R$", "USD", "EUR", "GBP", "CHF", "JPY", "INR"];

/// What separates the decimals of a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DecimalMark {
    /// As in 1,234.5
    #[default]
    Point,
    /// As in 1.234,5
    Comma,
}

rumormill_base::named!(DecimalMark, "decimal mark");

/// The position of the mark in a cell such as `-12.5`: one mark between digits, and maybe a minus.
pub(super) fn only_mark(cell: &str) -> Option<usize> {
    let digits = cell.strip_prefix('-').unwrap_or(cell);
    let (whole, part) = digits.split_once([',', '.'])?;
    let are_digits =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    (are_digits(whole) && are_digits(part)).then(|| cell.len() - part.len() - 1)
}

/// A number as people write it, with this decimal mark, and its unit.
///
/// The other mark, blanks, apostrophes and underscores may separate thousands. An amount in
/// parentheses is negative. `true` and `false` are 1 and 0.
pub(crate) fn number(cell: &str, mark: DecimalMark) -> Option<(f64, &str)> {
    if let Some(plain) = cell.parse().ok().filter(|value: &f64| value.is_finite()) {
        // `1.250` is a thousand and a quarter with the other mark.
        if mark == DecimalMark::Point || !cell.contains('.') {
            return Some((plain, ""));
        }
    }
    if mark == DecimalMark::Comma
        && let Some(index) =
            only_mark(cell).filter(|index| cell.as_bytes()[*index] == b',' && cell.len() < 32)
    {
        let mut plain = [0; 32];
        plain[..cell.len()].copy_from_slice(cell.as_bytes());
        plain[index] = b'.';
        let plain = std::str::from_utf8(&plain[..cell.len()]).expect("digits and marks");
        return plain.parse().ok().map(|number| (number, ""));
    }
    if ["true", "false"].iter().any(|truth| cell.eq_ignore_ascii_case(truth)) {
        return Some((f64::from(u8::from(cell.len() == 4)), ""));
    }
    let (cell, is_negative) = match cell.strip_circumfix('(', ')') {
        Some(inner) => (inner, true),
        None => (cell, false),
    };
    let is_digit = |letter: char| letter.is_ascii_digit();
    let first = cell.find(is_digit)?;
    let last = cell.rfind(is_digit)? + 1;
    let before = &cell[..first];
    let digits = &cell[first..last];
    let after = cell[last..].trim();
    let (before, sign) = match before.strip_suffix([',', '.']) {
        Some(rest) => (rest, &before[rest.len()..]),
        None => (before, ""),
    };
    let is_minus = before.contains(['-', '−']);
    let before = before.trim_matches(['+', '-', '−', ' ', '\u{a0}']);
    if !(before.is_empty() || CURRENCIES.contains(&before)) || !is_unit(after) {
        return None;
    }
    let (decimal, thousands) = match mark {
        DecimalMark::Point => ('.', ','),
        DecimalMark::Comma => (',', '.'),
    };
    let (whole, part) = if sign.is_empty() {
        digits.split_once(decimal).unwrap_or((digits, ""))
    } else if sign.starts_with(decimal) {
        ("0", digits)
    } else {
        return None;
    };
    if !part.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let separators = [thousands, ' ', '\u{a0}', '\u{202f}', '\'', '’', '_'];
    let mut groups = whole.split(separators);
    let head = groups.next()?;
    let is_grouped = whole.len() > head.len();
    let three = |group: &str| group.len() == 3 && group.bytes().all(|byte| byte.is_ascii_digit());
    if !head.bytes().all(|byte| byte.is_ascii_digit())
        || (is_grouped
            && !((1..=3).contains(&head.len()) && !head.starts_with('0') && groups.all(three)))
    {
        return None;
    }
    let whole: String = whole.chars().filter(|letter| !separators.contains(letter)).collect();
    let value: f64 = format!("{whole}.{part}").parse().ok()?;
    let unit = if before.is_empty() { after } else { before };
    Some((if is_negative || is_minus { -value } else { value }, unit))
}

/// The number in a limit such as `<30`, or a time of day as a part of the day.
pub(super) fn quantity(cell: &str, mark: DecimalMark) -> Option<f64> {
    match cell.strip_prefix(['<', '>', '≤', '≥']) {
        Some(limit) => Some(number(limit.trim_start_matches(['=', ' ']), mark)?.0),
        None => cell.contains(':').then(|| time_of_day(cell)).flatten(),
    }
}

/// Whether this can follow a number: `%`, `kg`, `km/h`, `°C`, `EUR`.
pub(crate) fn is_unit(text: &str) -> bool {
    text.chars().count() <= 8
        && text.chars().all(|letter| letter.is_alphabetic() || "%°/²³$€£¥₹µ".contains(letter))
}
