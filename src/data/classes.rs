//! What people should know of the classes in their data.

use std::collections::BTreeMap;

use unicode_normalization::UnicodeNormalization;

use super::cells::is_missing;
use super::excerpt;

/// Number of classes that are shown.
const SHOWN: usize = 10;

/// Up to this number of classes, each may have a single row in a small example.
const FEW: usize = 20;

/// The classes with their rows.
pub(super) fn shown(names: &[String], rows: &[usize]) -> String {
    let class = |(name, rows): (&String, &usize)| format!("{} ({rows})", excerpt(name));
    let mut shown: Vec<String> = names.iter().zip(rows).take(SHOWN).map(class).collect();
    let more = names.len().saturating_sub(SHOWN);
    shown.extend((more > 0).then(|| format!("{more} more")));
    shown.join(", ")
}

/// Warnings about classes that are probably a mistake in the file. `column` is the name of their column.
pub fn doubts(names: &[String], rows: &[usize], column: Option<&str>) -> Vec<String> {
    let mut doubts = Vec::new();
    let all: usize = rows.iter().sum();
    if names.len() > FEW && 2 * names.len() > all {
        return vec![
            "warning: most classes have only one or two rows; name another column with --label-column, or predict numbers with \
             --task regression"
                .into(),
        ];
    }
    let mut seen: BTreeMap<String, &String> = BTreeMap::new();
    for (name, rows) in names.iter().zip(rows) {
        let shown = excerpt(name);
        if name.parse::<f64>().is_ok() {
            continue;
        }
        let letters =
            name.nfkc().filter(|letter| letter.is_alphanumeric() || "<>≤≥+".contains(*letter));
        let letters: String = letters.flat_map(char::to_lowercase).collect();
        match seen.get(&letters).filter(|_| !letters.is_empty()) {
            Some(other) => doubts.push(format!(
                "warning: the classes {:?} and {shown:?} differ only in capitals, blanks or signs",
                excerpt(other)
            )),
            None => {
                seen.insert(letters, name);
            }
        }
        let is_heading =
            column == Some(name) || ["label", "class", "target"].contains(&name.as_str());
        if is_heading && *rows <= 2 {
            doubts.push(format!(
                "warning: the class {shown:?} has {rows} row; it may be a line of names within the file"
            ));
        } else if is_missing(name) {
            doubts.push(format!(
                "warning: {shown:?} is a class with {rows} rows; if it stands for missing labels, take these rows out"
            ));
        }
    }
    doubts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_that_may_be_mistakes_are_named() {
        let names = ["-1", "+1", "NA", "Yes", "label", "yes ", "no"].map(String::from);
        let doubts = doubts(&names, &[5, 5, 4, 5, 1, 1, 9], None);
        for (doubt, says) in doubts.iter().zip(["\"NA\"", "line of names", "capitals"]) {
            assert!(doubt.contains(says), "{doubt}");
        }
        assert_eq!(doubts.len(), 3);
        assert_eq!(shown(&names[..2], &[5, 4]), "-1 (5), +1 (4)");
    }
}
