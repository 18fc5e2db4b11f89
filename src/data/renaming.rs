//! `--rename-labels`: a member writes its classes as the other members do, without editing its
//! file.

use std::collections::{BTreeMap, BTreeSet};

use super::cells::canonical;
use super::{excerpt, listed};

/// Replaces labels by these `pairs`, each of the form `OLD=NEW`. Returns a note if any has changed.
///
/// A file stays as it is if it already has the new names: it has a label that stands only on the
/// right of the pairs, and none that stands only on the left. So one list serves all files of a
/// run.
pub(super) fn rename(labels: &mut [String], pairs: &[String]) -> Result<Option<String>, String> {
    let mut names = BTreeMap::new();
    for pair in pairs {
        match pair.rsplit_once('=').map(|(old, new)| (old.trim(), new.trim())) {
            Some((old, new)) if !old.is_empty() && !new.is_empty() => {
                names.insert(canonical(old), new);
            }
            _ => {
                return Err(format!(
                    "--rename-labels has {:?}, but needs pairs such as 1=0,2=1",
                    excerpt(pair)
                ));
            }
        }
    }
    if names.is_empty() {
        return Ok(None);
    }
    let own: BTreeSet<String> = labels.iter().map(|label| canonical(label)).collect();
    let new: BTreeSet<String> = names.values().map(|name| canonical(name)).collect();
    let has_old = own.iter().any(|label| names.contains_key(label) && !new.contains(label));
    let has_new = own.iter().any(|label| new.contains(label) && !names.contains_key(label));
    names.retain(|old, _| own.contains(old));
    if names.is_empty() || (has_new && !has_old) {
        return Ok(None);
    }
    for label in labels {
        if let Some(name) = names.get(&canonical(label)) {
            *label = (*name).to_owned();
        }
    }
    let pairs = names.iter().map(|(old, new)| format!("{:?} as {:?}", excerpt(old), excerpt(new)));
    Ok(Some(format!("--rename-labels reads {}", listed(pairs))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renamed(labels: &str, pairs: &str) -> Result<String, String> {
        let words = |text: &str| -> Vec<String> { text.split(',').map(String::from).collect() };
        let mut labels = words(labels);
        rename(&mut labels, &words(pairs)).map(|_| labels.join(","))
    }

    #[test]
    fn only_files_with_the_old_names_are_renamed() {
        for (labels, pairs, expected) in [
            ("1,2.0,1", "1=0,2=1", "0,1,0"),
            ("0,1", "1=0,2=1", "0,1"),
            ("1,2", "1=0,2=1,3=2", "0,1"),
            ("tumour,tumor,cyst", "tumour=tumor", "tumor,tumor,cyst"),
            ("a,b", "a=b,b=a", "b,a"),
        ] {
            assert_eq!(renamed(labels, pairs).unwrap(), expected, "{labels} by {pairs}");
        }
        assert!(renamed("1", "1").is_err() && renamed("1", "1=").is_err());
    }
}
