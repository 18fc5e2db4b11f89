//! Tests `rumormill service`. A script stands in for systemd's commands.

use std::os::unix::fs::PermissionsExt;

use crate::support::{Ended, Home, Running, run_command};

/// Runs a command of `service`. The calls of `systemctl` and `loginctl` are noted in the file `calls`.
fn service(home: &Home, line: &str, code: i32) -> Ended {
    for name in ["systemctl", "loginctl"] {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/note_call.sh");
        let _ = std::os::unix::fs::symlink(script, home.path(name));
    }
    let mut command = home.command(&format!("service {line}"));
    command.env("CUDA_VISIBLE_DEVICES", "1").env("no_proxy", "localhost").env("EDITOR", "ed");
    let ended =
        run_command(command.env("PATH", home.path("")).env("XDG_CONFIG_HOME", home.path("")));
    assert_eq!(ended.code, code, "{line}: {ended:#?}");
    ended
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_service_waits_for_a_late_disk_stops_cleanly_and_is_removed() {
    let home = Home::new();
    home.run("init --members 1 --data clean.csv --rounds 8", 0);
    let installed = service(
        &home,
        "install --name t node --no-mdns --no-page --listen 127.0.0.1:0 --timeout 120",
        0,
    );
    let (unit, job) =
        (home.path("systemd/user/rumormill-t.service"), home.path("rumormill/rumormill-t.json"));
    assert!(std::fs::read_to_string(&unit).unwrap().contains(&format!("\"run\" {job:?}")));
    assert_eq!(job.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(installed.stderr.contains("disable-linger"), "{installed:#?}");
    let kept = std::fs::read_to_string(&job).unwrap();
    let is_kept = ["CUDA_VISIBLE_DEVICES", "no_proxy", "\"EDITOR"].map(|name| kept.contains(name));
    assert_eq!(is_kept, [true, true, false]);

    std::fs::rename(home.path("clean.csv"), home.path("away")).unwrap();
    let running =
        Running::start(home.command("service run").arg(&job).current_dir("/").env_clear());
    running.wait_for("it starts again in 2 s");
    std::fs::rename(home.path("away"), home.path("clean.csv")).unwrap();
    running.wait_for("the run is finished");
    assert!(home.run("list", 0).stdout.contains("finished"));
    running.signal("TERM");
    let ended = running.end();
    assert!(ended.code == 0 && ended.stdout.contains("finished: 8 rounds"), "{ended:#?}");

    service(&home, "uninstall --name t", 0);
    let calls = std::fs::read_to_string(home.path("calls")).unwrap();
    for call in ["--user enable rumormill-t", "enable-linger", "--user disable --now rumormill-t"] {
        assert!(calls.contains(call), "{calls}");
    }
    assert!(!unit.exists() && !job.exists());
}

#[test]
fn a_command_that_cannot_run_is_not_installed() {
    let home = Home::new();
    for (line, code, says) in [
        ("install", 1, "cannot read run.toml"),
        ("install local", 2, "node, join, share or relay"),
        ("install join", 2, "needs a ticket"),
        ("install share --data absent.csv", 1, "absent.csv"),
        ("install relay --port 1", 2, "--port"),
        ("install --name ../x relay", 2, "letters"),
        ("uninstall", 1, "there is no"),
    ] {
        assert!(service(&home, line, code).stderr.contains(says), "{line}");
    }
    assert!(!home.path("calls").exists());
}

#[test]
fn only_a_user_that_is_not_root_tries_the_program_of_a_service() {
    use std::os::unix::fs::MetadataExt;
    let home = Home::new();
    home.run("init --members 1 --data clean.csv --rounds 8", 0);
    // This run has no program. So it is refused if it is prepared.
    let is_root = home.path("clean.csv").metadata().unwrap().uid() == 0;
    let said =
        service(&home, "install node --program /bin/false", if is_root { 0 } else { 1 }).stderr;
    assert_eq!(said.contains("not tried as root"), is_root, "{said}");
}
