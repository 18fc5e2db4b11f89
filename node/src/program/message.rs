//! The lines between a node and a program.

use std::collections::BTreeSet;
use std::path::Path;

use rumormill::model::objective::PARAMETERS_MAX;
use rumormill::model::params::TensorSpec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Maximum length of a line from a program. The labels of ten million rows fit.
pub(super) const LINE_LEN_MAX: u64 = 64 << 20;

/// Maximum number of rows. A node needs up to ten bytes for each.
const ROWS_MAX: u32 = 1 << 28;

/// What a node asks.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
pub(super) enum Query<'a> {
    Describe { protocol: u32, file: &'a Path },
    Gradient { rows: &'a [u32], seed: u32 },
    Loss { rows: &'a [u32], seed: u32 },
    Evaluate { rows: &'a [u32] },
    Finish,
}

/// A program's model and data.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Description {
    tensors: Vec<(String, Vec<usize>)>,
    /// Number of training rows.
    pub rows: u32,
    /// Number of held-out rows. They follow the training rows.
    pub held_out: u32,
    /// Whether the program computes gradients.
    pub gradients: bool,
    /// A name of its data, for people.
    pub name: Option<String>,
    /// A hash of the parameters that are not trained.
    #[serde(default)]
    pub frozen: String,
    /// The class of each training row, if shards should differ by them.
    #[serde(default)]
    pub labels: Vec<u16>,
}

impl Description {
    /// Reads a program's first line.
    ///
    /// # Errors
    /// What the program does wrong.
    pub fn parse(line: &str) -> Result<Description, String> {
        let description: Description = parse(line)?;
        let Description { tensors, rows, held_out, labels, .. } = &description;
        let (mut names, mut parameters) = (BTreeSet::from(["__metadata__"]), 0_usize);
        for (name, shape) in tensors {
            let len = shape.iter().fold(1_usize, |len, extent| len.saturating_mul(*extent));
            if len == 0 || !names.insert(name) {
                return Err(format!(
                    "has the tensor {:?} twice or without parameters; leave it out",
                    excerpt(name)
                ));
            }
            parameters = parameters.saturating_add(len);
        }
        if !(1..=PARAMETERS_MAX).contains(&parameters) {
            return Err(format!(
                "has {parameters} parameters to train, but 1 to {PARAMETERS_MAX} are possible"
            ));
        }
        if ![rows, held_out].iter().all(|count| (1..=ROWS_MAX).contains(count)) {
            return Err(format!(
                "has {rows} training rows and {held_out} held-out ones; each must be 1 to {ROWS_MAX}"
            ));
        }
        if ![0, *rows as usize].contains(&labels.len()) {
            return Err(format!(
                "has {} labels for {rows} training rows; give one for each",
                labels.len()
            ));
        }
        Ok(description)
    }

    /// The trained tensors, in the order of the file.
    pub fn tensors(&self) -> Vec<TensorSpec> {
        self.tensors.iter().map(|(name, shape)| TensorSpec::new(name, shape)).collect()
    }
}

/// A program's answer about some rows.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Reply {
    /// `None` stands for a number that is not finite.
    pub(super) loss: Option<f64>,
    pub(super) score: Option<f64>,
    /// What the program's user calls the question's first row, if the program has reordered the rows.
    pub(super) row: Option<u32>,
}

/// Reads a line of a program. The error says what the program does wrong.
pub(super) fn parse<T: DeserializeOwned>(line: &str) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Failed {
        error: Option<String>,
    }
    match serde_json::from_str(line) {
        Ok(Failed { error: Some(error) }) => Err(format!("has failed: {error:.500}")),
        Ok(_) => serde_json::from_str(line)
            .map_err(|error| format!("gives a wrong answer: {:.200}", error.to_string())),
        Err(_) => Err(format!(
            "writes {:?} instead of a line of JSON; other output belongs on stderr",
            excerpt(line)
        )),
    }
}

/// The beginning of a line, for a message.
pub(crate) fn excerpt(line: &str) -> String {
    line.trim().chars().take(40).collect()
}

#[cfg(test)]
mod tests {
    use rumormill::base::sample::KeyedRng;

    use super::*;

    const LINE: &str =
        r#"{"tensors": [["w", [2, 3]], ["b", []]], "rows": 3, "held_out": 1, "gradients": true}"#;

    #[test]
    fn wrong_descriptions_are_refused_with_their_cause() {
        assert_eq!(
            Description::parse(LINE).unwrap().tensors().iter().map(TensorSpec::len).sum::<usize>(),
            7
        );
        for (right, wrong, says) in [
            ("\"b\"", "\"w\"", "\"w\" twice"),
            ("2, 3", "4294967296, 4294967296", "parameters to train"),
            (": 1,", ": 0,", "0 held-out"),
            ("true", "true, \"labels\": [1]", "1 labels for 3"),
            ("\"rows", "\"lines", "missing field `rows`"),
            ("{", "epoch 1 {", "instead of a line of JSON"),
            ("{", "{\"error\": \"no GPU\", ", "has failed: no GPU"),
        ] {
            let problem = Description::parse(&LINE.replace(right, wrong)).unwrap_err();
            assert!(problem.contains(says), "{problem}");
        }
    }

    #[test]
    fn a_changed_description_is_refused_or_within_the_bounds() {
        let mut rng = KeyedRng::from_seed("descriptions", 1, 0);
        for _ in 0..5000 {
            let (mut line, place) = (LINE.to_owned(), rng.index(LINE.len() as u32) as usize);
            line.replace_range(
                place..=place,
                ["0", "-1", "9999999999", "]", "w", ""][rng.index(6) as usize],
            );
            let Ok(description) = Description::parse(&line) else { continue };
            assert!(
                description
                    .tensors()
                    .iter()
                    .all(|tensor| (1..=PARAMETERS_MAX).contains(&tensor.len())),
                "{line}"
            );
            assert!(description.rows > 0 && description.held_out > 0, "{line}");
        }
    }
}
