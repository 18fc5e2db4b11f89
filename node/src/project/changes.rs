//! How a project differs from an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use super::listing::Listing;

/// Number of paths that are shown.
const SHOWN: usize = 30;

/// The differences between two projects.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Changes {
    /// The earlier command, if the present one is another.
    earlier_command: Option<Vec<String>>,
    /// What has happened to each path.
    paths: BTreeMap<String, &'static str>,
}

impl Changes {
    /// `rewritten` has the paths with other bytes, since a list of files cannot show that.
    pub(crate) fn between(old: &Listing, new: &Listing, rewritten: &BTreeSet<String>) -> Changes {
        let all = |own: &Listing| {
            let files =
                own.files.iter().map(|file| (file.path.clone(), (file.len, file.is_executable)));
            let folders = own.folders.iter().map(|path| (format!("{path}/"), (0, false)));
            BTreeMap::from_iter(files.chain(folders))
        };
        let (before, now) = (all(old), all(new));
        let paths = before.keys().chain(now.keys()).filter_map(|path| {
            let what = match (before.get(path), now.get(path)) {
                (None, _) => "new",
                (_, None) => "removed",
                (before, now) => {
                    (before != now || rewritten.contains(path)).then_some("changed")?
                }
            };
            Some((path.clone(), what))
        });
        let earlier_command = (old.command != new.command).then(|| old.command.clone());
        Changes { earlier_command, paths: paths.collect() }
    }

    /// Whether both are the same.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Changes::default()
    }

    /// A line for each difference, each after a line break. Code comes first, so that no number of data files hides it.
    pub(crate) fn lines(&self) -> String {
        let mut paths = Vec::from_iter(&self.paths);
        paths.sort_by_key(|(path, what)| (!super::listing::is_code(path), **what == "removed"));
        let code = paths.iter().filter(|(path, _)| super::listing::is_code(path)).count();
        let more = paths.split_off(code.max(SHOWN).min(paths.len())).len();
        let command = self.earlier_command.as_ref().and_then(|words| crate::system::join(words));
        let mut text =
            String::from_iter(command.map(|line| format!("\n  the command, which was: {line}")));
        text.extend(paths.iter().map(|(path, what)| format!("\n  {what:>7}  {path}")));
        text.extend((more > 0).then(|| format!("\n  and {more} more files")));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::listing::Entry;

    fn listing(command: &str, files: impl Iterator<Item = (String, u64)>) -> Listing {
        let files = files.map(|(path, len)| Entry { path, len, is_executable: false }).collect();
        Listing { command: vec![command.into()], files, ..Listing::default() }
    }

    #[test]
    fn changed_code_is_shown_among_any_number_of_data_files() {
        let few =
            [("z.py", 1), ("same.py", 1), ("old.txt", 1)].map(|(path, len)| (path.into(), len));
        let old = listing("a", few.clone().into_iter());
        assert!(Changes::between(&old, &old, &BTreeSet::new()).is_empty());
        let data = (0..100).map(|number| (format!("data/{number:03}"), 1));
        let new = listing("b", few.into_iter().take(2).chain(data));
        let text = Changes::between(&old, &new, &["z.py".into()].into()).lines();
        assert!(
            text.starts_with("\n  the command, which was: a\n  changed  z.py\n      new  data/000")
        );
        assert!(text.ends_with("and 72 more files") && !text.contains("same.py"), "{text}");
    }
}
