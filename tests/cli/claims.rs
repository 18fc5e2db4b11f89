//! Each test can fail, and each claim that depends on chance is judged somewhere.

use std::path::Path;

/// The parts whose tests `.ci/release rates` does not run.
const UNJUDGED: [&str; 3] = ["\"sweeps: ", "\"networks: ", "\"gpu: "];

/// The functions of all files with this suffix in a folder and below it, each with the lines before it.
fn functions(folder: &Path, suffix: &str, end: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(functions(&path, suffix, end));
        } else if path.extension().is_some_and(|own| own == suffix) && !path.ends_with("claims.rs")
        {
            found.extend(std::fs::read_to_string(path).unwrap().split(end).map(String::from));
        }
    }
    found
}

#[test]
fn only_a_test_that_is_named_as_a_rate_asserts_nothing() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut all = functions(&node.join("../tests"), "rs", "\n}\n");
    all.extend(functions(&node.join("python/tests"), "py", "\n\n\n"));
    all.retain(|function| function.contains(" usually(") && !function.contains("def usually("));
    all.retain(|function| !function.contains("fn usually("));
    assert!(all.len() > 20, "the tests were not found");
    for function in all {
        let is_rate = function.contains("\"rates: ") && function.contains("fn rate_");
        assert!(
            is_rate || function.contains("assert") || function.contains("raises("),
            "{function}"
        );
        assert!(!UNJUDGED.iter().any(|part| function.contains(part)), "{function}");
    }
}
