//! What released programs have written opens with this one. [`super::upgrade`] lets their runs go on.
//!
//! `fixtures/released/36c5655` has the folders of two nodes, which were killed after 12 of 50 heights. That program made
//! them with `init --data rows.csv --model softmax --rounds 400 --slots-per-round 8 --rounds-per-height 8 --members 2`.
//!
//! Those of `fixtures/released/0.2.0` were killed after 10 of 113 heights. Their run has local steps, validation rows and a column
//! of words: `init --data rows.csv --model mlp:8 --local-steps 4 --members 2`. Its folder `regression` has a run that
//! has not started: `init --data r.csv --task regression --model mlp:4 --rounds 8 --members 1`.
//!
//! `fixtures/released/0.3.0` has four runs that were killed after three or four heights. They were made by `init --local-steps 5` with:
//!
//! | folder | flags |
//! |---|---|
//! | `sparse` | `--data rows.csv --model mlp:8 --method sparse --rounds 300 --members 4 --lab` |
//! | `rows` | `--shards own --data a.csv --summary FILE --method sparse --model softmax --rounds 300 --admission open` |
//! | `subspace` | the same without `--method` |
//! | `script` | `--max-steps 150 --members 2 -- python3 client.py 0` |
//!
//! `fixtures/released/0.4.0` has three more that were killed early, all by `init --members 2`:
//!
//! | folder | flags |
//! |---|---|
//! | `sparse` | `--data rows.csv --model mlp:8 --method sparse --rounds 600` |
//! | `subspace` | the same without `--method` |
//! | `script` | `-- python3 client.py 0`, a script of program protocol 3 that states its length |
//!
//! The program of `4d73954` has made those of `fixtures/released/4d73954`. Their run files have no comments:
//!
//! | folder | flags |
//! |---|---|
//! | `spsa` | `--data rows.csv --model softmax --method spsa --rounds 120 --members 4` |
//! | `rows` | `--shards own --data a.csv --summary FILE --model softmax --rounds 300 --admission open` |
//! | `liar` | `--members 4` with scripts, of which one learns another line. It is one node's folder, after the scripts' end |
//!
//! `fixtures/released/0.5.0` has logs of format 05. Its runs were killed early:
//!
//! | folder | flags of `init` |
//! |---|---|
//! | `sparse` | `--data rows.csv --model mlp:8 --method sparse --rounds 600 --members 4` |
//! | `script` | `--members 2 -- python3 client.py 0` |
//! | `black-box` | `--minimize pig.csv --evaluations 4000 --members 2 -- python3 pig.py` |
//!
//! The program of `dae79ac` has made those of `fixtures/released/dae79ac`, and its `verify` has
//! written `expected.txt`. Both have `--model softmax --rounds 100000`:
//!
//! | folder | flags of `init` |
//! |---|---|
//! | `spsa` | `--data rows.csv --method spsa --members 4` |
//! | `rows` | `--shards own --data 1.csv --summary FILE --admission open` |
//!
//! `fixtures/released/0.6.0` has an `expected.txt`, too. Its runs have `--members 2`:
//!
//! | folder | flags of `init` |
//! |---|---|
//! | `script` | `-- python3 client.py 0.02`, with short rounds and direct delivery |
//! | `box` | `--minimize start.csv --evaluations 1000000 -- python3 bowl.py`, with bounds |
//!
//! The program of `037d562` has made `fixtures/released/037d562/spsa`, with the flags of `dae79ac/spsa`.
//!
//! `fixtures/released/0.7.0/spsa` has these flags, too, and so has sized rounds and ratings. `loss` beside it is a run of
//! the library, which `tests/library` opens.
//!
//! The program of `25a68e1` has made `fixtures/released/25a68e1/rows`, with the flags of `dae79ac/rows` and `--method spsa`.
//!
//! `fixtures/released/0.8.0/rows` has these flags, too. `spsa` beside it has those of `dae79ac/spsa`, but
//! `--topology` with a ring of `n1` to `n4` instead of `--members`. `loss` is a run of the library
//! with own and held-out rows. `three` has one voter and two members that joined it:
//! `--data rows.csv --model softmax --method spsa --probes 16 --members 1 --admission open`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rumormill::run::manifest::PROTOCOL_VERSION;
use rumormill_node::config::run_file::RunFile;

use crate::network::daemon::certified;
use crate::support::{Home, Running, number, usually};

pub(super) const FLAGS: &str = "--json --no-mdns --no-page --timeout 110 --listen 127.0.0.1:0";

pub(super) fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/released").join(path)
}

/// A copy of a fixture, with keys that only their owner can read.
pub(crate) fn released(path: &str) -> Home {
    copy_of(&fixture(path))
}

pub(super) fn copy_of(folder: &Path) -> Home {
    fn copy(from: &Path, to: &Path) {
        std::fs::create_dir_all(to).unwrap();
        for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            if from.is_dir() {
                copy(&from, &to);
            } else {
                std::fs::copy(from, &to).unwrap();
                std::fs::set_permissions(to, Permissions::from_mode(0o600)).unwrap();
            }
        }
    }
    let home = Home::empty();
    copy(folder, &home.path(""));
    home
}

/// The data directories of a fixture.
fn nodes(home: &Home) -> impl Iterator<Item = &str> {
    ["a", "b", "c", "d"].into_iter().filter(|name| home.path(name).exists())
}

#[test]
fn an_old_log_has_the_same_history_and_the_same_model() {
    // What the old programs say: the heights, and the beginnings of the run's id, the chain digest and the model's hash.
    for (path, heights, digests) in [
        ("36c5655", "12 of 50", ["cea5bac9976b62c7", "74c76f694dcf7c0b", "0f001f88ac221b4c"]),
        ("0.2.0", "10 of 113", ["3d0a01fab3b9cca1", "2d6ba88b0fd506e8", "f503342ea98de586"]),
        ("0.3.0/sparse", "4 of 60", ["02033903dbb21f7a", "23d12d1e8347a39c", "884bc2afb15ba6b2"]),
        ("0.3.0/rows", "3 of 60", ["37fc12c156434316", "bc2d15c2a21b4406", "1e5e2bca5d4928f0"]),
        ("0.3.0/subspace", "4 of 30", ["8c53b37f7fd3704c", "a8ef9e90cc507d64", "af5d10b4da37bb72"]),
        ("0.3.0/script", "3 of 30", ["5b567110994e7252", "31c7f58b80c8f9c1", "f6a4d88751b0c3d2"]),
        ("0.4.0/sparse", "9 of 15", ["f77f3215ab05f981", "bac23483ac18b912", "8ccb1a6ff904efd6"]),
        (
            "0.4.0/script",
            "8 of 858993460",
            ["4ff4e166002db9b1", "9b4943a1a7c4fdae", "8367b3267ccf4834"],
        ),
        ("4d73954/spsa", "4 of 30", ["7e65f3604eac710e", "fcfce0f2fb715a19", "c0d9804c58d14485"]),
        ("4d73954/rows", "5 of 60", ["8c0c828fb4ce51f1", "e1d8f4577a841493", "62a2a5336da9e691"]),
        (
            "4d73954/liar",
            "16 of 6448917",
            ["7431552236aa0ec4", "6d57418ec2ece23d", "00d16dff1c30164d"],
        ),
        ("0.5.0/sparse", "5 of 87", ["30881b969c84ba05", "f1bebe73836cb642", "df5e4f43abad9c77"]),
        (
            "0.5.0/script",
            "7 of 1431655763",
            ["1f783a25cb4a3965", "d8e8cfb64ce37afc", "2a03210867eafd93"],
        ),
        (
            "0.5.0/black-box",
            "6 of 88",
            ["709c0222f236f535", "37086e2ab1fc31f5", "c4e1e059e3ffb1b8"],
        ),
    ] {
        let home = released(path);
        for name in nodes(&home) {
            let said = home.run(&format!("verify {name}"), 0).stdout;
            assert!(said.contains(&format!("certified  {heights} heights")), "{path}: {said}");
            assert!(digests.iter().all(|digest| said.contains(digest)), "{path}: {said}");
        }
    }
}

/// A new run has the newest rules, whichever release has made the model with which it begins.
#[test]
#[ignore = "processes: needs Python, and takes long"]
fn a_run_that_continues_an_old_one_has_the_newest_rules() {
    for (path, script) in [
        ("36c5655", ""),
        ("0.2.0", ""),
        ("0.3.0/sparse", ""),
        ("0.3.0/rows", ""),
        ("0.3.0/subspace", ""),
        ("0.3.0/script", " -- python3 client.py 0"),
    ] {
        let home = released(path);
        let said = home.run("continue --data-dir a --run a/run.toml", 0).stderr;
        assert!(said.contains(&format!("rules of protocol {PROTOCOL_VERSION}")), "{path}: {said}");
        let [old, new] = ["a/run.toml", "continued.toml"]
            .map(|name| RunFile::read(&home.path(name)).unwrap().run);
        assert!(new.version == PROTOCOL_VERSION && new.guard && new.early_s > 0, "{path}: {new:?}");
        assert_eq!(new.has_references(), old.compares_members(), "{path}");
        assert_eq!(new.validation_rows, old.validation_rows, "{path}");
        // Minibatches follow from the key. With a random one, the loss on a few held-out rows can rise by chance.
        std::fs::create_dir(home.path("new")).unwrap();
        std::fs::copy(home.path("a/identity.key"), home.path("new/identity.key")).unwrap();
        let line = home
            .run(&format!("node {FLAGS} --run continued.toml --data-dir new{script}"), 0)
            .json();
        let has_learned = match script {
            "" => number(&line["accuracy"]) > 0.75,
            _ => number(&line["loss"]) < 1e-3,
        };
        assert!(line["round"].as_u64() > Some(0), "{path}: {line}");
        usually(has_learned);
    }
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_continued_run_keeps_validation_rows_and_time_limit_or_says_so() {
    let home = Home::new();
    home.run("init --members 1 --data noisy.csv --model mlp:8 --seconds 500", 0);
    let old = RunFile::read(&home.path("run.toml")).unwrap().run;
    assert!(old.validation_rows > 0 && old.time_limit_ms > 0, "{old:?}");
    let node = Running::start(
        &mut home.command(&format!("node {FLAGS} --log debug --gradient-rate 20 --data-dir a")),
    );
    node.wait_for(&certified(0));
    drop(node);
    home.run("continue --data-dir a", 0);
    let new = RunFile::read(&home.path("continued.toml")).unwrap().run;
    assert_eq!((new.validation_rows, new.time_limit_ms), (old.validation_rows, old.time_limit_ms));
    let said = home.run("continue --data-dir a --rounds 40 --out short.toml", 0).stderr;
    assert!(said.contains("validation rows") && said.contains("limit of 8 min"), "{said}");
}
