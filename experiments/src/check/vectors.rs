//! Recomputes a file of test vectors and counts the differences.
//!
//! The keys of the file tell its schema: `levels_f32_bits` is LB8, `cases` with `vectors` is nearest-neighbor
//! averaging, and `linear_cycle4` is DADAO and A2CiD2.
//!
//! A *case* is one LB8 entry, one pivot of an averaging case, one attack output, one search trace, one event, one
//! checkpoint, one constant, or one graph's uniform numbers. Other values that can be recomputed (tables, χ's of given
//! probabilities, matrices, optima) are checked too, but are not part of a case. A difference there also counts as a
//! mismatch.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::Serialize;
use serde_json::Value;

mod dadao;
mod lb8;
mod nna;

/// The result of checking a file.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Cases {
    /// Number of cases in the file.
    pub cases: usize,
    /// Number of cases and other checks that differ by more than their tolerance.
    pub mismatches: usize,
    /// The largest absolute difference between two numbers. Different strings, nulls and numbers that are not finite do
    /// not count here.
    pub max_abs_diff: f64,
}

/// Absolute tolerance of states.
const STATE: f64 = 1e-11;
/// Absolute tolerance of averages in `f64` files, and in `f32` files.
const AVERAGE: f64 = 1e-12;
const AVERAGE_F32: f64 = 1e-6;
/// Relative tolerance of χ's, constants and matrices.
const SPECTRAL: f64 = 1e-9;

/// Reads a file and recomputes it.
///
/// # Errors
/// If the file cannot be read, is not JSON, or does not match any of the schemas.
pub fn check_file(path: &Path) -> Result<Cases> {
    let shown = path.display();
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {shown}"))?;
    let value: Value =
        serde_json::from_str(&text).with_context(|| format!("{shown} is not JSON"))?;
    check(value).with_context(|| format!("{shown} does not follow its schema"))
}

/// Recomputes the vectors of a parsed file.
///
/// # Errors
/// If the value does not match any of the schemas.
pub fn check(value: Value) -> Result<Cases> {
    let mut tally = Cases::default();
    let has = |key: &str| value.get(key).is_some();
    if has("levels_f32_bits") {
        lb8::lb8_file(&serde_json::from_value(value)?, &mut tally)?;
    } else if has("linear_cycle4") {
        dadao::dadao_file(&serde_json::from_value(value)?, &mut tally)?;
    } else if value["cases"][0].get("vectors").is_some() {
        nna::nna_file(&serde_json::from_value(value)?, &mut tally)?;
    } else {
        bail!("unknown schema: none of levels_f32_bits, linear_cycle4, cases[0].vectors is there");
    }
    Ok(tally)
}

/// The comparison of one case. It is correct until a value differs.
struct Check<'a> {
    tally: &'a mut Cases,
    right: bool,
}

impl Cases {
    /// Compares a case.
    fn case(&mut self, compare: impl FnOnce(&mut Check<'_>)) {
        self.cases += 1;
        self.beside(compare);
    }

    /// Compares values that are not part of a case.
    fn beside(&mut self, compare: impl FnOnce(&mut Check<'_>)) {
        let mut check = Check { tally: self, right: true };
        compare(&mut check);
        if !check.right {
            self.mismatches += 1;
        }
    }
}

impl Check<'_> {
    fn same<T: PartialEq + ?Sized>(&mut self, ours: &T, theirs: &T) {
        self.right &= ours == theirs;
    }

    fn near(&mut self, ours: f64, theirs: f64, tolerance: f64) {
        let difference = (ours - theirs).abs();
        self.right &= difference <= tolerance;
        if difference.is_finite() {
            self.tally.max_abs_diff = self.tally.max_abs_diff.max(difference);
        }
    }

    fn relative(&mut self, ours: f64, theirs: f64, tolerance: f64) {
        self.near(ours, theirs, tolerance * theirs.abs());
    }

    fn all_near(&mut self, ours: &[f64], theirs: &[f64], tolerance: f64) {
        self.same(&ours.len(), &theirs.len());
        ours.iter().zip(theirs).for_each(|(ours, theirs)| self.near(*ours, *theirs, tolerance));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixture(name: &str) -> Value {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/vectors");
        serde_json::from_str(&fs::read_to_string(folder.join(name)).unwrap()).unwrap()
    }

    #[test]
    fn every_reference_vector_is_reproduced() {
        for (name, cases) in [("lb8.json", 50), ("nna.json", 51), ("dadao.json", 189)] {
            let value = fixture(name);
            let tally = check(value).unwrap();
            assert_eq!((tally.cases, tally.mismatches), (cases, 0), "{name}: {tally:?}");
        }
    }

    /// Whether a check may ignore the number at this path, because the file's own rules do not compare it.
    fn ignored(path: &str) -> bool {
        // The scale of a zero or a NaN does not matter, so a changed /e may be correct.
        const NAMES: [&str; 10] = [
            "/e",
            "seconds",
            "reference_only",
            "final_as_shipped",
            "max_abs_diff",
            "status",
            "note",
            "non_finite_reference_behaviour",
            "geo",
            "version",
        ];
        NAMES.iter().any(|name| path.contains(name))
    }

    fn visit(value: &mut Value, path: &str, change: &mut dyn FnMut(&str, &mut Value)) {
        match value {
            Value::Number(_) => change(path, value),
            Value::Array(items) => {
                for (k, item) in items.iter_mut().enumerate() {
                    visit(item, &format!("{path}/{k}"), change);
                }
            }
            Value::Object(map) => {
                for (key, item) in map.iter_mut() {
                    visit(item, &format!("{path}/{key}"), change);
                }
            }
            _ => {}
        }
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_changed_number_is_never_passed_over() {
        // Changes every `stride`-th number: few of the large files, every third of LB8.
        for (name, stride) in [("lb8.json", 3), ("nna.json", 23), ("dadao.json", 97)] {
            let value = fixture(name);
            let mut count = 0;
            visit(&mut value.clone(), "", &mut |_, _| count += 1);
            for target in (0..count).step_by(stride) {
                let (mut changed, mut k, mut place) = (value.clone(), 0, String::new());
                visit(&mut changed, "", &mut |path, number| {
                    if k == target && !ignored(path) {
                        place = path.to_string();
                        let old = number.as_f64().unwrap();
                        *number = match number.as_u64() {
                            Some(integer) => (integer + 1).into(),
                            None => (old * 1.02 + 1e-3).into(),
                        };
                    }
                    k += 1;
                });
                if place.is_empty() {
                    continue;
                }
                // An error is as good as a mismatch: the change no longer fits the schema.
                let caught = check(changed).map_or(true, |tally| tally.mismatches > 0);
                assert!(caught, "{name}{place} changed unnoticed");
            }
        }
    }

    #[test]
    fn an_unknown_schema_is_an_error() {
        assert!(check(serde_json::json!({"cases": []})).is_err());
        assert!(check(serde_json::json!([1, 2])).is_err());
    }
}
