//! The LIBSVM format: `label index:value index:value …` per line. Indices increase. They start at 1, or at 0 if a file has the
//! index 0, as scikit-learn writes it.
//!
//! Features that a line does not list are zero. A `#` begins a comment. Blank lines are skipped. The table is stored
//! densely: as bytes if all values are 0 or 1, as numbers otherwise. On assembly, a column is divided by its largest
//! magnitude if that exceeds 1.

use ndarray::Array2;
use thiserror::Error;

use super::{CELLS_MAX, Raw, Scaling, TableHead, Values};

/// Why a text is not a LIBSVM file. Lines and columns (bytes within the line) are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LibsvmError {
    /// The bytes are not text.
    #[error("{0}")]
    Encoding(String),
    /// No line holds a feature.
    #[error("no rows with features")]
    Empty,
    /// A label that is not a finite number.
    #[error("line {line}, column {column}: label {label:?} is not a finite number")]
    Label {
        /// The line.
        line: usize,
        /// The column.
        column: usize,
        /// The label's beginning.
        label: String,
    },
    /// A feature that is not a whole number, a colon and a finite number.
    #[error("line {line}, column {column}: {entry:?} is not index:value")]
    Entry {
        /// The line.
        line: usize,
        /// The column.
        column: usize,
        /// The entry's beginning.
        entry: String,
    },
    /// An index that is not above the one before it.
    #[error("line {line}, column {column}: index {index} must be above {previous}")]
    Order {
        /// The line.
        line: usize,
        /// The column.
        column: usize,
        /// The index.
        index: u32,
        /// The one before it.
        previous: u32,
    },
    /// A table too large to store densely.
    #[error("{rows} rows of {columns} columns exceed the limit of {CELLS_MAX} cells")]
    TooLarge {
        /// The rows.
        rows: usize,
        /// The largest index.
        columns: u32,
    },
}

/// Parses a table.
///
/// # Errors
/// At the first entry that does not fit, or if the dense table would exceed [`CELLS_MAX`].
pub fn parse(bytes: &[u8]) -> Result<Raw, LibsvmError> {
    parse_like(bytes, false)
}

/// Parses held-out rows. With `from_zero`, indices start at 0, as in the training rows.
///
/// # Errors
/// As for [`parse`].
pub fn parse_like(bytes: &[u8], from_zero: bool) -> Result<Raw, LibsvmError> {
    let (text, note) = super::encoding::text(bytes).map_err(LibsvmError::Encoding)?;
    let mut labels = Vec::new();
    let mut entries = Vec::new();
    for (line, text) in (1..).zip(rumormill_base::progress::lines(&text)) {
        let text = text.split('#').next().unwrap_or_default();
        let mut words = words(text);
        let Some((column, label)) = words.next() else { continue };
        let row = labels.len();
        labels.push(parse_label(line, column, label)?);
        let mut previous = None;
        // Ranking data say to which question a row belongs.
        for (column, word) in words.filter(|(_, word)| !word.starts_with("qid:")) {
            let (index, value) = parse_entry(line, column, word)?;
            if let Some(previous) = previous.filter(|previous| index <= *previous) {
                return Err(LibsvmError::Order { line, column, index, previous });
            }
            previous = Some(index);
            entries.push((row, index, value));
        }
    }
    let from_zero = from_zero || entries.iter().any(|&(_, index, _)| index == 0);
    if from_zero {
        entries.iter_mut().for_each(|(_, index, _)| *index = index.saturating_add(1));
    }
    let columns = entries.iter().map(|&(_, index, _)| index).max().ok_or(LibsvmError::Empty)?;
    let rows = labels.len();
    if rows.checked_mul(columns as usize).is_none_or(|cells| cells > CELLS_MAX) {
        return Err(LibsvmError::TooLarge { rows, columns });
    }
    let notes =
        note.into_iter().chain(from_zero.then(|| "its indices start at 0".into())).collect();
    let raw = Raw::new(dense(rows, columns as usize, &entries), labels, Scaling::Magnitude);
    Ok(Raw { notes, head: TableHead { from_zero, ..TableHead::default() }, ..raw })
}

fn dense(rows: usize, columns: usize, entries: &[(usize, u32, f64)]) -> Values {
    fn fill<T: Clone + Default>(
        shape: (usize, usize),
        entries: &[(usize, u32, f64)],
        number: impl Fn(f64) -> T,
    ) -> Array2<T> {
        let mut values = Array2::default(shape);
        for &(row, index, value) in entries {
            values[[row, index as usize - 1]] = number(value);
        }
        values
    }
    if entries.iter().all(|&(_, _, value)| value == 0.0 || value == 1.0) {
        Values::Bytes(fill((rows, columns), entries, |value| value as u8))
    } else {
        Values::Numbers(fill((rows, columns), entries, |value| value))
    }
}

/// A label, which must be a number.
fn parse_label(line: usize, column: usize, word: &str) -> Result<String, LibsvmError> {
    match word.parse::<f64>() {
        Ok(label) if label.is_finite() => Ok(word.to_owned()),
        _ => Err(LibsvmError::Label { line, column, label: super::excerpt(word) }),
    }
}

fn parse_entry(line: usize, column: usize, word: &str) -> Result<(u32, f64), LibsvmError> {
    let numbers = word.split_once(':').and_then(|(index, value)| {
        let value = value.parse().ok().filter(|value: &f64| value.is_finite())?;
        Some((index.parse().ok()?, value))
    });
    numbers.ok_or_else(|| LibsvmError::Entry { line, column, entry: super::excerpt(word) })
}

/// The words of a line with the column at which each begins.
fn words(line: &str) -> impl Iterator<Item = (usize, &str)> {
    let start = line.as_ptr() as usize;
    line.split_ascii_whitespace().map(move |word| (word.as_ptr() as usize - start + 1, word))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn binary_features_become_bytes() {
        let raw = parse(b"+1 1:1 3:1 \n-1 2:1 # note\n\n1.0\n").unwrap();
        let values = ndarray::array![[1, 0, 1], [0, 1, 0], [0, 0, 0]];
        assert_eq!(raw.values, Values::Bytes(values));
        assert_eq!(raw.labels, ["+1", "-1", "1.0"]);
    }

    #[test]
    fn other_features_become_floats() {
        let raw = parse(b"0 qid:1 2:0.5\n2 qid:1 1:-3\n").unwrap();
        assert_eq!(raw.values, Values::Numbers(ndarray::array![[0.0, 0.5], [-3.0, 0.0]]));
    }

    /// `dump_svmlight_file` of scikit-learn counts from 0, unless it is told otherwise.
    #[test]
    fn indices_may_start_at_zero() {
        let train = parse(b"1 0:1 2:1\n0 1:1\n").unwrap();
        assert_eq!(train.values, Values::Bytes(ndarray::array![[1, 0, 1], [0, 1, 0]]));
        let test = parse_like(b"1 2:1\n", train.head.from_zero).unwrap();
        assert_eq!(test.values, Values::Bytes(ndarray::array![[0, 0, 1]]));
    }

    #[test]
    fn wrong_entries_are_named_by_line_and_column() {
        let error = |text: &str| parse(text.as_bytes()).unwrap_err().to_string();
        assert_eq!(error("1 1:1\n 0 1:1 2;1"), "line 2, column 8: \"2;1\" is not index:value");
        assert_eq!(error("x 1:1"), "line 1, column 1: label \"x\" is not a finite number");
        for (entry, column) in [("-1:1", 3), ("1:nan", 3), ("1:1 1:1", 7), ("2:1 1:1", 7)] {
            let message = error(&format!("1 {entry}"));
            assert!(message.starts_with(&format!("line 1, column {column}: ")), "{message}");
        }
    }

    #[test]
    fn dense_size_is_bounded() {
        let error = parse(b"1 4000000000:1\n0 1:1\n").unwrap_err();
        assert_eq!(error, LibsvmError::TooLarge { rows: 2, columns: 4_000_000_000 });
        assert_eq!(parse(b"1\n0\n"), Err(LibsvmError::Empty));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>, text in "[0-9:.# \n-]{0,60}") {
            let _ = parse(&bytes);
            let _ = parse(text.as_bytes());
        }
    }
}
