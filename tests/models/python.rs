//! Runs the tests in `node/python/tests` with this build of the program.

use std::path::Path;
use std::process::Command;

use crate::support::has_python;

fn pytest(file: &str, packages: &str) {
    if !has_python(packages) {
        return;
    }
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("python");
    let mut command = Command::new("python3");
    command.args(["-m", "pytest", "-q", file]).current_dir(&package);
    command
        .env("PYTHONPATH", package.join("src"))
        .env("RUMORMILL_BINARY", env!("CARGO_BIN_EXE_rumormill"));
    let output = command.output().expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn numpy_models_train_alone_and_with_friends() {
    pytest("tests/test_numpy.py", "pytest, numpy");
}

#[test]
fn programs_train_and_their_mistakes_are_named() {
    pytest("tests/test_program.py", "pytest, numpy");
}

#[test]
fn pytorch_modules_and_the_examples_train() {
    pytest("tests/test_torch.py", "pytest, peft");
}

#[test]
fn unchanged_scripts_train_behind_the_commands() {
    pytest("tests/test_command.py", "pytest, accelerate, lightning, transformers");
}

#[test]
fn the_habits_of_real_scripts_do_no_harm() {
    pytest("tests/test_length.py", "pytest, torch");
    pytest("tests/test_habits.py", "pytest, safetensors, torch");
}

#[test]
fn loops_train_together() {
    pytest("tests/test_fragments.py", "pytest, torch");
    pytest("tests/test_together.py", "pytest, peft, lightning");
}

#[test]
fn friends_join_with_one_line_and_see_what_they_gave() {
    pytest("tests/test_project.py", "pytest, torch");
    pytest("tests/test_friends.py", "pytest, safetensors, torch");
}

#[test]
fn files_of_other_programs_are_read() {
    pytest("tests/test_files.py", "pytest, openpyxl, pandas, pyarrow, xlsxwriter");
}
