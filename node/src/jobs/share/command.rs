//! The training command as friends get it: without the paths of this machine, and only if they get what it runs.

use std::path::Path;

use anyhow::{Result, bail};
use rumormill::data::{listed, printable};

use crate::project::choice::Choice;

/// The command for friends.
///
/// # Errors
/// It runs a script or a module that is not among the files.
pub(super) fn for_friends(script: &[String], choice: &Choice) -> Result<Vec<String>> {
    let is_sent = |path: &str| choice.has(path.trim_start_matches("./").trim_end_matches('/'));
    let mut command = Vec::from_iter(script.iter().map(|word| portable(word, choice)));
    if !is_sent(&command[0]) && !is_script(&command[0]) {
        name_program(&mut command);
    }
    let values = command.iter().map(|word| word.rsplit('=').next().unwrap_or(word).to_owned());
    let modules = command.windows(2).filter(|pair| pair[0] == "-m").flat_map(|pair| {
        let path = pair[1].replace('.', "/");
        ["", "src/"]
            .map(|top| [format!("{top}{path}.py"), format!("{top}{path}/__main__.py")])
            .concat()
    });
    let is_lacking =
        |word: &String| !["", "."].contains(&&**word) && Path::new(word).exists() && !is_sent(word);
    let lacking = Vec::from_iter(values.chain(modules).filter(is_lacking));
    if let Some(script) = lacking.iter().find(|word| is_script(word)) {
        bail!(
            "friends would not get {script}, which the command runs; send it with `git add {script}` or --include {script}"
        );
    }
    if !lacking.is_empty() {
        say!(
            "warning: the command names {}, which friends do not get; --include PATH sends it",
            listed(lacking.iter().map(|word| printable(word)))
        );
    }
    for path in command.iter().filter(|word| word.ends_with(".sh")) {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        if let Some(line) = text.lines().map(str::trim).find(|line| activates(line)) {
            say!(
                "warning: {path} has `{line}`, but friends do not have that environment. Their own is active already, so add \
                 `|| true` to the line"
            );
        }
    }
    Ok(command)
}

fn is_script(word: &str) -> bool {
    word.ends_with(".py") || word.ends_with(".sh")
}

/// Whether a line of a shell script needs a virtual environment of this machine.
fn activates(line: &str) -> bool {
    let is_guarded = ["#", "if ", "[", "test "].iter().any(|start| line.starts_with(start));
    ["/activate", "conda activate", "mamba activate"].iter().any(|words| line.contains(words))
        && !is_guarded
        && !line.contains("||")
}

/// A word of the command, with the paths of this folder as all systems read them.
fn portable(word: &str, choice: &Choice) -> String {
    let start = word.rfind('=').map_or(0, |sign| sign + 1);
    let path = Path::new(&word[start..]);
    let inner = choice.inner(path).filter(|_| path.is_absolute());
    let word = match inner.as_deref().and_then(Path::to_str) {
        Some("") => format!("{}.", &word[..start]),
        Some(inner) if start == 0 && is_script(inner) => {
            format!(".{}{inner}", std::path::MAIN_SEPARATOR)
        }
        Some(inner) => format!("{}{inner}", &word[..start]),
        None => {
            word.replace(&format!("{}{}", choice.root().display(), std::path::MAIN_SEPARATOR), "")
        }
    };
    if cfg!(windows) && path.exists() { word.replace('\\', "/") } else { word }
}

/// Calls the command's program by its name alone, and any Python `python`.
fn name_program(command: &mut Vec<String>) {
    let name = command[0].rsplit(['/', '\\']).next().unwrap_or_default();
    let is_exe = name.to_ascii_lowercase().ends_with(".exe");
    let name = &name[..name.len() - if is_exe { ".exe".len() } else { 0 }];
    let is_version = |text: &str| text.chars().all(|sign| ".0123456789".contains(sign));
    let is_launcher = name == "py";
    let is_python = is_launcher || name.strip_prefix("python").is_some_and(is_version);
    command[0] = if is_python { "python".into() } else { name.into() };
    if is_launcher
        && command.get(1).and_then(|word| word.strip_prefix("-3")).is_some_and(is_version)
    {
        command.remove(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_gets_the_name_that_it_has_on_all_systems() {
        for (line, expected) in [
            ("/opt/env/bin/python3.11 -u a.py", "python -u a.py"),
            (r".venv\Scripts\python.EXE a.py", "python a.py"),
            ("py -3.12 a.py", "python a.py"),
            ("py -u a.py", "python -u a.py"),
            ("torchrun.exe a.py", "torchrun a.py"),
            ("python-tool a.py", "python-tool a.py"),
        ] {
            let mut command = Vec::from_iter(line.split(' ').map(String::from));
            name_program(&mut command);
            assert_eq!(command.join(" "), expected);
        }
    }
}
