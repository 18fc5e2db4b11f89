//! The tables of layers in `ARCHITECTURE.md` are true: each folder uses only those below it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::manual::{read, root};

/// The modules in the first column of the table under a heading, from the top. Their paths begin with `prefix`.
fn layers(heading: &str, prefix: &str) -> Vec<String> {
    let page = read("ARCHITECTURE.md");
    let section = page.split_once(heading).expect(heading).1.lines();
    let rows =
        section.skip_while(|line| !line.starts_with('|')).take_while(|line| !line.is_empty());
    let paths =
        rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()?.strip_prefix(prefix));
    paths.map(|path| path.trim_end_matches('/').trim_end_matches(".rs").to_owned()).collect()
}

/// The Rust files at a path or below it.
pub(super) fn sources(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| sources(&entry.unwrap().path())).collect(),
        Err(_) => Vec::from_iter((path.extension() == Some("rs".as_ref())).then(|| path.into())),
    }
}

/// The modules of its crate that a file names outside of comments. It lies `depth` modules below the crate's root.
fn used(source: &str, depth: usize) -> BTreeSet<&str> {
    let (mut names, mut depth) = (BTreeSet::new(), depth);
    for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
        depth += usize::from(line.starts_with("mod tests {"));
        for root in ["crate::".to_owned(), "super::".repeat(depth)] {
            let rests = line.match_indices(&root).map(|(at, _)| &line[at + root.len()..]);
            for rest in rests {
                assert!(!rest.starts_with('{'), "write a `use` for each module: {line}");
                names.extend(
                    rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next(),
                );
            }
        }
    }
    names
}

#[test]
fn each_folder_is_in_its_table_and_uses_only_those_below_it() {
    for (heading, folder, prefix) in
        [("### `src/`", "src", ""), ("### `node/`", "node/src", "src/")]
    {
        let (layers, folder) = (layers(heading, prefix), root().join(folder));
        let mut wrong = Vec::new();
        for file in sources(&folder) {
            let path = file.strip_prefix(&folder).unwrap().with_extension("");
            let own = path.iter().next().unwrap().to_str().unwrap();
            let Some(rank) = layers.iter().position(|layer| layer == own) else {
                assert!(
                    ["lib", "main"].contains(&own),
                    "{own} is not in the table under {heading}"
                );
                continue;
            };
            if folder.join(own).join("Cargo.toml").exists() {
                continue;
            }
            let depth = path.iter().filter(|name| *name != "mod").count();
            let source = std::fs::read_to_string(&file).unwrap();
            let above = used(&source, depth)
                .into_iter()
                .filter(|name| layers[..rank].iter().any(|layer| layer == name));
            wrong.extend(above.map(|name| format!("{} uses {name}", path.display())));
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}

#[test]
fn nothing_below_the_commands_knows_clap_or_prints() {
    let layers = layers("### `node/`", "src/");
    let below = layers.iter().skip_while(|layer| *layer != "terminal").skip(1);
    let paths =
        below.flat_map(|layer| [format!("node/src/{layer}"), format!("node/src/{layer}.rs")]);
    let files = Vec::from_iter(
        paths.flat_map(|path| sources(&root().join(path))).filter(|file| file.exists()),
    );
    assert!(files.iter().any(|file| file.ends_with("prepare/new_run.rs")));
    for file in files {
        let source = std::fs::read_to_string(&file).unwrap();
        // A script's own output passes through its node.
        let is_relay = file.ends_with("script/tail.rs");
        let prints = ["stdout().write", "stdout().lock", "stderr().write", "stderr().lock"]
            .iter()
            .any(|call| source.contains(call));
        assert!(!source.contains("clap::") && (is_relay || !prints), "{}", file.display());
    }
}

#[test]
fn uses_are_found_in_code_but_not_in_comments() {
    let source =
        "//! See [`crate::a`].\nuse crate::b::B;\nuse super::c;\nfn f() { super::super::d::g() }";
    assert_eq!(used(source, 2), BTreeSet::from(["b", "d"]));
}

/// The compiler holds the layers that are crates, as long as their manifests name no others.
#[test]
fn the_pure_crates_need_only_those_below_them() {
    for (folder, below) in [
        ("src/base", &[][..]),
        ("src/consensus", &["rumormill-base"]),
        ("src/data", &["rumormill-base"]),
        ("src/model", &["rumormill-base", "rumormill-data"]),
        ("src/simulator", &["rumormill", "rumormill-supervisor"]),
        ("src/supervisor", &["rumormill-base"]),
        ("topology", &[]),
    ] {
        let manifest = read(format!("{folder}/Cargo.toml"));
        let named = manifest.lines().filter(|line| line.starts_with("rumormill"));
        assert_eq!(
            Vec::from_iter(named.filter_map(|line| line.split(['.', ' ']).next())),
            below,
            "{folder}"
        );
    }
}
