//! What differs between systems, as far as Linux can show it. `.ci/systems` runs the others.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::network::namespaces::Network;
use crate::support::{Home, run_command, text};

#[test]
#[ignore = "networks: needs root"]
fn doctor_names_the_remedy_for_the_nat_of_wsl() {
    let home = Home::empty();
    // `doctor` searches the local network, so it gets one of its own.
    let network = Network::new("w", |network| network.two_switches(1, 1));
    for (mode, is_named) in [("nat", true), ("mirrored", false)] {
        std::fs::write(home.path("wslinfo"), format!("#!/bin/sh\necho {mode}\n")).unwrap();
        std::fs::set_permissions(home.path("wslinfo"), PermissionsExt::from_mode(0o700)).unwrap();
        let mut doctor = home.command_of("ip");
        doctor.args(["netns", "exec", &network.namespace("h0"), "env"]);
        doctor.args([&format!("PATH={}", text(&home.path(""))), "WSL_INTEROP=/run/WSL/1_interop"]);
        doctor.args([env!("CARGO_BIN_EXE_rumormill"), "doctor"]);
        let printed = run_command(&mut doctor).stdout;
        assert_eq!(printed.contains("networkingMode=mirrored"), is_named, "{printed}");
    }
}

#[test]
#[ignore = "processes: needs Python, and takes long"]
fn the_checks_of_an_installed_package_pass() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs = Path::new(env!("CARGO_BIN_EXE_rumormill")).parent().unwrap().display();
    let home = Home::empty();
    let mut python = home.command_of("python3");
    python.arg(node.join("../tests/systems/installed.py")).args([
        "background",
        "program",
        "notebook",
    ]);
    python.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    let ended = run_command(python.env("PYTHONPATH", node.join("python/src")));
    assert_eq!(ended.code, 0, "{ended:#?}");
}
