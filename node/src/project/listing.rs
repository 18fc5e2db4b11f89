//! The list of a project's files. It is JSON, and its BLAKE3 hash is `run.code`.
//!
//! The files follow each other in one stream, which travels in pieces. A file is only a path and bytes, so a listing cannot describe
//! a link or a device. The *packed* files come first: they are small, holders keep a copy of them, and a friend can read them before
//! it answers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use rumormill::data::excerpt;
use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization;

/// Number of bytes in a piece of any file that nodes fetch from each other.
pub const PIECE_LEN: usize = 1 << 20;

/// Maximum length of a listing's JSON, in bytes.
pub(crate) const LISTING_LEN_MAX: u64 = 128 << 20;

/// Maximum number of files, and of their bytes.
pub(super) const FILES_MAX: usize = 500_000;
pub(super) const BYTES_MAX: u64 = 512 << 30;

/// Maximum number of bytes in all packed files.
pub(super) const PACKED_LEN_MAX: u64 = 32 << 20;

/// Maximum number of withheld files that are named.
pub(crate) const LACKING_MAX: usize = 30;

/// The signs that Windows forbids in names, besides the backslash.
const SIGNS_OF_WINDOWS: &str = r#":*?"<>|"#;

/// Maximum length of a path, and of a command with all its words, in bytes.
const PATH_LEN_MAX: usize = 1024;
const COMMAND_LEN_MAX: usize = 4096;

/// Git would run programs from the first one, and Python would run other code than the sources show from the second one.
pub(super) const FORBIDDEN_FOLDERS: [&str; 2] = [".git", "__pycache__"];

/// A project's command and files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// The training command, which runs in the project's folder.
    pub command: Vec<String>,
    /// The files, in the order of the stream.
    pub files: Vec<Entry>,
    /// How many of them, from the first one on, are packed.
    pub packed: usize,
    /// The BLAKE3 hashes of all pieces of the stream, one after the other, hexadecimal.
    pub pieces: String,
    /// The empty folders. A script may save into them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<String>,
    /// Names of files that belong to the project, but cannot be sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacking: Vec<String>,
    /// The version of the creator's Python, such as `3.12`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<String>,
}

/// A file of a project.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Its path in the project's folder, with `/` between the names.
    pub path: String,
    /// Its length, in bytes.
    pub len: u64,
    /// Whether it may be started as a program.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_executable: bool,
}

/// Whether a text could hide or reorder text in a terminal. Joiners belong to the spelling of Persian and of Indic scripts.
fn is_deceptive(text: &str) -> bool {
    let before = ['.'].into_iter().chain(text.chars());
    before.zip(text.chars()).any(|(before, letter)| match letter {
        '\u{200c}' | '\u{200d}' => before.is_ascii(),
        '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        _ => letter.is_control(),
    })
}

/// Whether a text is a version such as `3.12`. uv would also take the path of a program in its place.
pub(super) fn is_python_version(text: &str) -> bool {
    let is_number = |part: &str| {
        (1..=3).contains(&part.len()) && part.bytes().all(|sign| sign.is_ascii_digit())
    };
    text.split_once('.').is_some_and(|(major, minor)| is_number(major) && is_number(minor))
}

/// Whether a file is code, which a friend should read first.
pub(super) fn is_code(path: &str) -> bool {
    [".py", ".sh", ".toml", ".lock", "requirements.txt"].iter().any(|end| path.ends_with(end))
}

/// Whether Windows cannot have a file at this path.
fn is_forbidden_on_windows(path: &str) -> bool {
    path.contains(|sign| SIGNS_OF_WINDOWS.contains(sign))
        || path.split('/').any(is_alias_on_windows)
}

/// Whether Windows takes a name for a device, or for the short name of a forbidden folder.
fn is_alias_on_windows(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name).trim_end().to_ascii_uppercase();
    let has_number = stem.ends_with(|last: char| last.is_numeric());
    let stem = stem.trim_end_matches(char::is_numeric);
    let names = match has_number {
        true => &["COM", "LPT", "GIT~", "__PYCA~"][..],
        false => &["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"],
    };
    names.contains(&stem)
}

/// Whether a path leads to a file within the project's folder, on this system.
pub(super) fn is_plain(path: &str) -> bool {
    let is_name = |name: &str| {
        // Windows drops dots and blanks at the end of a name.
        let name = name.trim_end_matches(['.', ' ']);
        (1..256).contains(&name.len())
            && !FORBIDDEN_FOLDERS.iter().any(|folder| name.eq_ignore_ascii_case(folder))
    };
    let is_odd = path.contains('\\')
        || is_deceptive(path)
        || (cfg!(windows) && is_forbidden_on_windows(path));
    path.len() <= PATH_LEN_MAX && !is_odd && path.split('/').all(is_name)
}

impl Listing {
    /// Reads a listing, which may come from anybody.
    ///
    /// # Errors
    /// It is malformed, exceeds a limit, or has a path that leads out of its folder.
    pub fn parse(bytes: &[u8]) -> Result<Listing> {
        let listing: Listing = serde_json::from_slice(bytes).context("it is no list of files")?;
        let Listing { command, files, packed, pieces, folders, lacking, python } = &listing;
        ensure!(
            python.as_deref().is_none_or(is_python_version),
            "its version of Python is invalid"
        );
        ensure!(
            (1..=COMMAND_LEN_MAX).contains(&command.iter().map(|word| word.len() + 1).sum())
                && !command.iter().any(|word| is_deceptive(word))
                && command[0] != "-",
            "its command is empty, has more than {COMMAND_LEN_MAX} bytes, or has control characters"
        );
        let len = files.iter().fold(0_u64, |sum, file| sum.saturating_add(file.len));
        ensure!(
            files.len() + folders.len() <= FILES_MAX
                && lacking.len() <= LACKING_MAX
                && len <= BYTES_MAX,
            "it has more than {FILES_MAX} files or {} GiB",
            BYTES_MAX >> 30
        );
        ensure!(
            *packed <= files.len()
                && listing.packed_len() <= PACKED_LEN_MAX
                && pieces.len() as u64
                    == 2 * blake3::OUT_LEN as u64 * len.div_ceil(PIECE_LEN as u64)
                && pieces.bytes().all(|digit| digit.is_ascii_hexdigit()),
            "its lengths and hashes do not fit each other"
        );
        let paths = BTreeSet::from_iter(files.iter().map(|file| file.path.as_str()));
        ensure!(paths.len() == files.len(), "it names a file twice");
        for path in paths.iter().copied().chain(folders.iter().map(String::as_str)) {
            ensure!(
                !(cfg!(windows) && is_forbidden_on_windows(path)),
                "Windows forbids the name {:?}; ask the run's creator to rename it",
                excerpt(path)
            );
            ensure!(is_plain(path), "{:?} is no plain path within its folder", excerpt(path));
            let is_below_file =
                path.match_indices('/').any(|(end, _)| paths.contains(&path[..end]));
            ensure!(!is_below_file, "{:?} lies below another file", excerpt(path));
        }
        Ok(listing)
    }

    /// The number of bytes in all files.
    pub fn total_len(&self) -> u64 {
        self.files.iter().map(|file| file.len).sum()
    }

    /// The number of bytes in the packed files.
    pub fn packed_len(&self) -> u64 {
        self.files[..self.packed].iter().map(|file| file.len).sum()
    }

    /// The paths that Windows forbids.
    pub(crate) fn not_on_windows(&self) -> impl Iterator<Item = String> {
        let paths = self.files.iter().map(|file| &file.path).chain(&self.folders);
        paths.filter(|path| is_forbidden_on_windows(path)).cloned()
    }

    /// Pairs of files that some disks take for one: those of Windows and macOS ignore case, and the latter also how accents are encoded.
    pub(crate) fn alike(&self) -> Vec<[&str; 2]> {
        let mut seen = BTreeMap::new();
        let pairs = self.files.iter().filter_map(|file| {
            let names = file.path.split('/').map(|name| name.trim_end_matches(['.', ' ']));
            let folded = Vec::from_iter(names).join("/").to_lowercase().nfd().collect::<String>();
            seen.insert(folded, &*file.path).map(|first| [first, &*file.path])
        });
        pairs.collect()
    }

    /// Whether a word of a command names one of the files.
    pub fn has(&self, word: &str) -> bool {
        self.files.iter().any(|file| file.path == word.trim_start_matches("./"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use super::*;

    fn parsed(paths: &[&str], len: u64) -> Result<Listing> {
        let entry = |path: &&str| Entry { path: (*path).into(), len, is_executable: false };
        let (command, files) = (vec!["python".into()], paths.iter().map(entry).collect());
        let listing =
            Listing { command, files, packed: 0, pieces: "0".repeat(64), ..Listing::default() };
        Listing::parse(&serde_json::to_vec(&listing).unwrap())
    }

    #[test]
    fn only_paths_within_the_folder_are_accepted() {
        assert!(parsed(&["train.py", "data/größe 1.bin", ".gitignore", "a..b"], 1).is_ok());
        let outside = ["../x", "a/../../x", "/tmp/x", "", "a//b", ".", "a/.. ", r"..\x", r"C:\x"];
        let harmful =
            [".git/config", "a/.GIT./hooks/x", "__pycache__/a.pyc", "a\nb", "\u{202e}yp.a"];
        for path in outside.into_iter().chain(harmful) {
            let error = parsed(&[path], 1).unwrap_err().to_string();
            assert!(error.contains("no plain path"), "{path}: {error}");
        }
    }

    #[test]
    fn names_that_other_systems_confuse_or_forbid_are_found() {
        let paths = ["A.txt", "a.txt", "é", "e\u{301}", "b", "aux.py", "x/a:b", "می\u{200c}رود"];
        let listing = parsed(&paths, 1).unwrap();
        assert_eq!(listing.alike(), [["A.txt", "a.txt"], ["é", "e\u{301}"]]);
        assert_eq!(Vec::from_iter(listing.not_on_windows()), ["aux.py", "x/a:b"]);
        assert!(parsed(&["train\u{200c}.py"], 1).is_err());
    }

    #[test]
    fn devices_and_short_names_of_windows_are_known() {
        assert!(["NUL", "aux.py", "com1.txt", "git~1"].into_iter().all(is_alias_on_windows));
        assert!(!["null.py", "com.txt", "con2", "a~1"].into_iter().any(is_alias_on_windows));
    }

    #[test]
    fn any_accepted_path_stays_within_the_folder() {
        let parts = ["a", "..", ".", "/", "\\", " ", ".git", "C:", "\0", "é"];
        let mut accepted = 0;
        for mut number in 0..parts.len().pow(4) {
            let path = String::from_iter((0..4).map(|_| {
                let part = parts[number % parts.len()];
                number /= parts.len();
                part
            }));
            if parsed(&[&path], 1).is_ok() {
                let is_name = |part| matches!(part, Component::Normal(name) if name != ".git");
                assert!(Path::new(&path).components().all(is_name), "{path:?}");
                accepted += 1;
            }
        }
        assert!(accepted > 100);
    }

    #[test]
    fn files_that_collide_or_are_too_long_are_refused() {
        for (paths, len, says) in [
            (["a", "a"], 1, "twice"),
            (["a/b", "a"], 1, "below another file"),
            (["a", "b"], u64::MAX, "512 GiB"),
            (["a", "b"], 1 << 20, "do not fit"),
        ] {
            assert!(parsed(&paths, len).unwrap_err().to_string().contains(says), "{says}");
        }
    }

    #[test]
    fn a_listing_cannot_describe_a_link() {
        let file = r#"{"path": "a", "len": 0, "link": "/etc"}"#;
        let text = format!(r#"{{"command": ["a"], "files": [{file}], "packed": 0, "pieces": ""}}"#);
        assert!(Listing::parse(text.as_bytes()).is_err());
        assert!(Listing::parse(text.replace(r#", "link": "/etc""#, "").as_bytes()).is_ok());
    }
}
