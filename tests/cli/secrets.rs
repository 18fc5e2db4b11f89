//! `share --with-code` sends no key and no token. All secrets here are made up.

use std::fs;
use std::path::Path;

use crate::support::{Ended, Home, run_command};

/// A token, in separate parts so that this file does not contain one.
fn token() -> String {
    format!("hf_{}", "x".repeat(34))
}

/// A home with the folder `project`, which has these files and a script.
fn project(files: &[(&str, &str)]) -> Home {
    let home = Home::new();
    for (name, text) in files.iter().chain(&[("train.py", "print('training')")]) {
        let path = home.path("project").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    home
}

/// Shares the project. It is stored before its command, which does not exist, is started.
fn share(home: &Home, flags: &str, words: &str) -> Ended {
    let line = format!("share --no-mdns --with-code --include .{flags} -- absent train.py{words}");
    let ended = run_command(home.command(&line).current_dir(home.path("project")));
    assert_ne!(ended.code, 0, "{ended:#?}");
    ended
}

/// All that is stored for friends below a folder.
fn stored(folder: &Path) -> String {
    let entries = folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let text = |path: std::path::PathBuf| match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(_) => stored(&path),
    };
    entries.map(text).collect()
}

#[test]
fn a_token_in_a_file_stops_the_command_until_the_user_decides() {
    let config = format!("import os\nTOKEN = \"{}\"\n", token());
    let home = project(&[("config.py", &config), ("secrets.yaml", "password: hunter")]);
    let offered = || stored(&home.path("rumormill/projects"));
    let said = share(&home, "", "").stderr;
    assert!(said.contains("config.py has a Hugging Face token in line 2"), "{said}");
    assert!(said.contains("--exclude") && !said.contains(&token()), "{said}");
    let said = share(&home, " --exclude config.py", &format!(" --token={}", token())).stderr;
    assert!(said.contains("the command after -- has a Hugging Face token"), "{said}");
    assert!(share(&home, " --exclude confg.py", "").stderr.contains("there is no confg.py"));
    assert_eq!(offered(), "");

    let said = share(&home, " --exclude config.py", "").stderr;
    assert!(said.contains("never sent: secrets.yaml"), "{said}");
    assert!(offered().contains("print('training')"));
    assert!(!offered().contains(&token()) && !offered().contains("hunter"));
    share(&home, " --not-secret config.py", "");
    assert!(offered().contains(&token()));
}

#[test]
fn no_flag_sends_a_run_file_a_key_or_a_ticket() {
    let home = project(&[]);
    home.run("init --members 1 --model softmax --name marked --admission invited", 0);
    fs::copy(home.path("run.toml"), home.path("project/settings.txt")).unwrap();
    let said = share(&home, "", "").stderr;
    assert!(said.contains("Friends get") && !said.contains("settings.txt"), "{said}");
    let said = share(&home, " --include settings.txt", "").stderr;
    assert!(said.contains("never sent: settings.txt (a run file"), "{said}");

    let key = fs::read_to_string(home.path("run.key")).unwrap();
    let word = "3xQ7".repeat(30);
    for (secret, kind) in [
        (key, "a key of rumormill"),
        (format!("rumormill join rumor{word}"), "a ticket"),
        (format!("invitation = \"invite{word}\""), "a run's invitation"),
    ] {
        fs::write(home.path("project/notes.md"), &secret).unwrap();
        let said = share(&home, " --not-secret .", "").stderr;
        assert!(said.contains(&format!("notes.md has {kind}")), "{said}");
        let offered = stored(&home.path("rumormill/projects"));
        assert!(!offered.contains(&secret) && !offered.contains("marked"), "{offered}");
    }
}
