//! The table of parameters with which a black box starts: a row for each, with its name, its value, and perhaps its sigma.

use std::collections::BTreeSet;

use super::{archive, encoding, excerpt};

/// A row of that table.
#[derive(Clone, Debug, PartialEq)]
pub struct Parameter {
    /// Its name.
    pub name: String,
    /// Its first value.
    pub value: f64,
    /// The width of its probes, if the row has one.
    pub sigma: Option<f64>,
}

const FORM: &str =
    "write a row for each parameter: its name, its first value, and perhaps its sigma";

/// Reads the table. It may have a header, and rows that begin with `#`.
///
/// # Errors
/// What is wrong, and in which line.
pub fn parameters(bytes: &[u8]) -> Result<Vec<Parameter>, String> {
    if bytes.starts_with(archive::ZIP) {
        return Err("is a workbook or an archive; save the table as CSV".into());
    }
    let (text, _) = encoding::text(bytes)?;
    let lines = (1..).zip(text.lines()).filter(|(_, line)| {
        !line.trim_start().starts_with('#')
            && !line.starts_with("sep=")
            && line.contains(char::is_alphanumeric)
    });
    // Rows may differ in length, so a sheet would take a short first one for a title.
    let (mut found, mut names) = (Vec::new(), BTreeSet::new());
    for (index, (number, line)) in lines.enumerate() {
        let wrong = |problem: String| format!("line {number}: {problem}");
        let cells = match [';', '\t', '|', ','].into_iter().find(|sign| line.contains(*sign)) {
            Some(sign) => {
                Vec::from_iter(line.split(sign).map(|cell| cell.trim().trim_matches('"')))
            }
            None => line.split_whitespace().collect(),
        };
        let number = |cell: &str| {
            let problem = || wrong(format!("{:?} is no finite number; {FORM}", excerpt(cell)));
            cell.replace(',', ".")
                .parse()
                .ok()
                .filter(|own: &f64| own.is_finite())
                .ok_or_else(problem)
        };
        let used = cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        let (name, value, sigma) = match cells[..used] {
            [name, value] => (name, value, None),
            [name, value, sigma] => (name, value, Some(sigma)),
            _ => return Err(wrong(format!("has {used} cells; {FORM}"))),
        };
        let is_word =
            |cell: &str| cell.starts_with(char::is_alphabetic) && cell.parse::<f64>().is_err();
        if index == 0 && is_word(value) && sigma.is_none_or(is_word) {
            let is_other = |cell: &str, names: &[&str]| {
                names.iter().any(|name| cell.eq_ignore_ascii_case(name))
            };
            if is_other(value, &["sigma", "min"])
                || sigma.is_some_and(|cell| is_other(cell, &["value", "min", "max"]))
            {
                return Err(wrong(format!("names other columns; {FORM}")));
            }
            continue;
        }
        if name.parse::<f64>().is_ok_and(f64::is_finite) || name.is_empty() {
            return Err(wrong(format!("does not begin with a name; {FORM}")));
        }
        if !names.insert(name.to_owned()) {
            return Err(wrong(format!("{:?} has two rows; remove one", excerpt(name))));
        }
        let (value, sigma) = (number(value)?, sigma.map(number).transpose()?);
        found.push(Parameter { name: name.into(), value, sigma });
    }
    if found.is_empty() { Err(format!("has no parameter; {FORM}")) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use rumormill_base::sample::KeyedRng;

    use super::*;

    fn read(text: impl AsRef<[u8]>) -> Result<Vec<(String, f64, Option<f64>)>, String> {
        let all = parameters(text.as_ref())?;
        Ok(all.into_iter().map(|own| (own.name, own.value, own.sigma)).collect())
    }

    #[test]
    fn the_table_is_read_as_people_write_it() {
        let expected = [("pawn".into(), 1.5, Some(0.25)), ("rook".into(), -5.0, Some(1.0))];
        for text in [
            "pawn,1.5,0.25\nrook,-5,1",
            "\u{feff}name;value;sigma\r\npawn;1,5;0,25\r\nrook;-5;1\r\n",
            "pawn   1.5  0.25\n\nrook  -5    1e0\n",
            "# pieces\npawn, 1.5, 0.25\nrook, -5, 1\n",
        ] {
            assert_eq!(read(text).unwrap(), expected, "{text:?}");
        }
        for text in ["a,1,\nb,2,3\n", "a,1\nb,2,3\nc,2,3\n", "\"a\"\t\"1\""] {
            assert_eq!(read(text).unwrap()[0], ("a".into(), 1.0, None));
        }
    }

    #[test]
    fn a_wrong_row_is_named() {
        for (text, expected) in [
            ("a,1\nb,x\n", "line 2: \"x\" is no finite number"),
            ("a,nan\nb,1\n", "line 1: \"nan\" is no finite number"),
            ("a,1\na,2\n", "line 2: \"a\" has two rows"),
            ("a,1,0,9,2,0.002\n", "line 1: has 6 cells"),
            ("1,2\n3,4\n", "line 1: does not begin with a name"),
            ("name,sigma,value\na,1,2\n", "line 1: names other columns"),
            ("name,value\n", "has no parameter"),
        ] {
            assert!(read(text).unwrap_err().starts_with(expected), "{:?}", read(text));
        }
    }

    #[test]
    fn a_spoiled_table_gives_an_error_or_finite_numbers() {
        let (mut rng, signs) = (KeyedRng::from_seed("start", 0, 0), b",;\t \n\"#e9-.\0\xff");
        for _ in 0..2000 {
            let mut bytes = b"name,value,sigma\npawn,1.5,0.25\nrook,-5,1\n".to_vec();
            for _ in 0..3 {
                let place = rng.index(bytes.len() as u32) as usize;
                bytes[place] = signs[rng.index(signs.len() as u32) as usize];
            }
            assert!(read(bytes).iter().flatten().all(|(_, value, _)| value.is_finite()));
        }
    }
}
