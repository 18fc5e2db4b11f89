//! The files of the commands, the library, the daemon, the protocol and the language models import each other in one direction only.

use std::collections::{BTreeMap, BTreeSet};

use petgraph::algo::tarjan_scc;
use petgraph::graphmap::DiGraphMap;

use super::layers::sources;
use super::manual::root;

/// The paths that a file names outside of comments and tests, from the crate's root on. `module` is its own path.
fn paths_in(source: &str, module: &str) -> BTreeSet<String> {
    let code = source.split("#[cfg(test)]\nmod tests").next().unwrap_or(source);
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    // A visibility names a module without using it.
    let code = lines.collect::<Vec<_>>().join(" ").replace("pub(in crate::", "pub(in ");
    let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
    let is_path = |letter: char| letter.is_alphanumeric() || "_:#".contains(letter);
    let path_at =
        |text: &str| String::from_iter(text.chars().take_while(|letter| is_path(*letter)));
    let mut paths = BTreeSet::new();
    for (word, start) in [
        ("crate::", String::new()),
        ("super::", format!("{parent}::")),
        ("mod ", format!("{module}::")),
    ] {
        for (at, _) in code.match_indices(word) {
            let rest = &code[at + word.len()..];
            let path = path_at(rest);
            let group =
                rest[path.len()..].strip_prefix('{').and_then(|rest| rest.split('}').next());
            let ends = group.unwrap_or("").split(',').map(|name| path_at(name.trim()));
            paths.extend(ends.map(|end| format!("{start}{path}{end}").replace("r#", "")));
        }
    }
    paths
}

/// The groups of modules that use each other. `sources` has each module's text by its path.
fn cycles(sources: &BTreeMap<String, String>) -> Vec<Vec<&str>> {
    let mut graph = DiGraphMap::<&str, ()>::new();
    for (module, source) in sources {
        for path in paths_in(source, module) {
            let is_above = |other: &&String| format!("{path}::").starts_with(&format!("{other}::"));
            if let Some(used) = sources.keys().rfind(is_above) {
                graph.add_edge(module, used, ());
            }
        }
    }
    tarjan_scc(&graph).into_iter().filter(|group| group.len() > 1).collect()
}

/// The text of each module in these `folders` of a crate, by its path.
fn modules(crate_root: &str, folders: &[&str]) -> BTreeMap<String, String> {
    let crate_root = root().join(crate_root);
    let mut modules = BTreeMap::new();
    for file in folders.iter().flat_map(|name| sources(&crate_root.join(name))) {
        let path = file.strip_prefix(&crate_root).unwrap().with_extension("");
        let names = path.iter().map(|name| name.to_str().unwrap()).filter(|name| *name != "mod");
        modules.insert(Vec::from_iter(names).join("::"), std::fs::read_to_string(&file).unwrap());
    }
    modules
}

#[test]
fn no_file_of_the_commands_the_library_or_the_daemon_is_part_of_an_import_cycle() {
    let folders =
        "cli study jobs launch flags library member daemon cost prepare description config loss";
    let modules = modules("node/src", &Vec::from_iter(folders.split(' ')));
    for folder in folders.split(' ') {
        assert!(modules.contains_key(folder), "{folder}");
    }
    assert_eq!(cycles(&modules), Vec::<Vec<&str>>::new());
}

#[test]
fn no_file_of_the_protocol_is_part_of_an_import_cycle() {
    let mut modules = modules("src", &["protocol"]);
    modules.retain(|module, _| !module.ends_with("::tests"));
    assert!(modules.contains_key("protocol::training::projected::conclusion"));
    assert_eq!(cycles(&modules), Vec::<Vec<&str>>::new());
}

#[test]
fn no_file_of_the_language_models_is_part_of_an_import_cycle() {
    let mut modules = modules("node/language/src", &[""]);
    modules.retain(|module, _| !module.starts_with("tests"));
    assert!(modules.contains_key("objective::heads::backward"));
    assert_eq!(cycles(&modules), Vec::<Vec<&str>>::new());
}

#[test]
fn cycles_are_found_through_groups_parents_and_declarations() {
    let count = |first: &str| {
        let files = [("cli", "mod a; mod b;"), ("cli::a", first), ("cli::b", "use super::a::run;")];
        cycles(&files.map(|(module, source)| (module.into(), source.into())).into()).len()
    };
    assert_eq!(count("// crate::cli::b"), 0);
    assert_eq!(count("pub(in crate::cli) fn run() {}"), 0);
    assert_eq!(count("use crate::cli::{b, c};"), 1);
    assert_eq!(count("use super::Cli;"), 1);
}
