//! Plants marked cells in one host's table, and searches all that the other hosts have stored,
//! exported or printed.

use std::io::Read;
use std::path::Path;

use super::own_rows::{start, ticket_in};
use crate::support::{Ended, Home, clusters};

/// The only income in a table, and the first number of its customers.
const INCOME: &str = "73412";
const CUSTOMER: usize = 8_642_000;

/// A table whose private cells begin with `SECRET-{owner}`. Each patient has twelve visits, and
/// each village has a single row.
fn visits(owner: &str, first: usize) -> String {
    let mut table = "patient,customer_no,who,x,income,town,notes,ill\n".to_owned();
    for (index, ([.., x], _)) in clusters(240, first).into_iter().enumerate() {
        let patient = index / 12;
        let letter = char::from(b'a' + patient as u8);
        let income = if index == 7 { INCOME } else { "" };
        let town = match index {
            _ if index % 30 == 0 => format!("SECRET-{owner}-village-{index}"),
            _ => format!("{owner}-{}", ["north", "south"][index % 2]),
        };
        let note = if index < 12 { format!("SECRET-{owner}-note") } else { "none".into() };
        table += &format!(
            "SECRET-{owner}-{letter},{},SECRET-{owner}-{patient},{x:.3},{income},{town},{note},{}\n",
            CUSTOMER + 3 * patient,
            x > 0.0
        );
    }
    table
}

/// All that a host has printed, and all its files but its own `tables`, unpacked.
fn all_of(home: &Home, ended: &Ended, tables: &[&str]) -> String {
    fn add(path: &Path, tables: &[&str], all: &mut Vec<u8>) {
        if path.is_dir() {
            for entry in std::fs::read_dir(path).unwrap() {
                add(&entry.unwrap().path(), tables, all);
            }
        } else if path.is_file() && !tables.iter().any(|table| path.ends_with(table)) {
            let bytes = std::fs::read(path).unwrap();
            if bytes.starts_with(b"\x1f\x8b") {
                flate2::read::GzDecoder::new(&bytes[..]).read_to_end(all).unwrap();
            }
            all.extend(bytes);
        }
    }
    let mut all = format!("{}{}", ended.stdout, ended.stderr).into_bytes();
    add(&home.path(""), tables, &mut all);
    String::from_utf8_lossy(&all).into_owned()
}

fn assert_lacks(all: &str, mark: &str) {
    let found = all.match_indices(mark).next().map(|(place, _)| &all[place..]);
    assert_eq!(found.map(|rest| rest.chars().take(60).collect::<String>()), None);
}

#[test]
fn with_own_rows_no_rare_cell_and_no_identifier_reaches_another_host() {
    let hosts = [Home::empty(), Home::empty()];
    std::fs::write(hosts[0].path("own.csv"), visits("creator", 0)).unwrap();
    std::fs::write(hosts[1].path("own.csv"), visits("friend", 500)).unwrap();
    let flags = "--data own.csv --trust-columns town --data-dir node --export model";
    let share = format!("share --shards own --model softmax --rounds 40 --no-stay {flags}");
    let creator = start(&hosts[0], &share);
    let friend = start(&hosts[1], &format!("join {} {flags}", ticket_in(&creator.first_line())));
    let ended = [creator.end(), friend.end()];
    for ((home, ended), other) in hosts.iter().zip(&ended).zip(["friend", "creator"]) {
        assert!(ended.code == 0 && home.path("model/model.onnx").exists(), "{ended:#?}");
        assert!(ended.stderr.contains("words with fewer than 10 rows stay"), "{ended:#?}");
        let all = all_of(home, ended, &["own.csv"]);
        assert!(all.contains(&format!("{other}-north")), "common words are shared");
        assert_lacks(&all, &format!("SECRET-{other}"));
        let run = std::fs::read_to_string(home.path("node/run.toml")).unwrap();
        let schema = run.lines().find(|line| line.starts_with("schema = ")).expect(&run);
        for mark in ["SECRET", "patient", "notes", INCOME, "8642"] {
            assert_lacks(schema, mark);
        }
        let predicted = home.run("predict --model model --data own.csv", 0);
        assert!(!predicted.stderr.contains("words"), "{predicted:#?}");
    }
}

#[test]
fn a_summary_file_has_no_rare_cell_and_no_identifier() {
    let home = Home::empty();
    std::fs::write(home.path("own.csv"), visits("friend", 0)).unwrap();
    let summary = home.run("look own.csv --summary", 0).stdout;
    for mark in ["SECRET", "patient", "notes", INCOME, "86420"] {
        assert_lacks(&summary, mark);
    }
    let trusted = home.run("look own.csv --summary --trust-columns patient", 0).stdout;
    assert!(trusted.contains("SECRET-friend-a") && !trusted.contains("village"), "{trusted}");
}

#[test]
fn with_data_sends_only_the_columns_that_are_trained_on() {
    let [ours, theirs] = [Home::empty(), Home::empty()];
    std::fs::write(ours.path("train.csv"), visits("creator", 0)).unwrap();
    std::fs::write(ours.path("test.csv"), visits("creator", 500)).unwrap();
    let creator = start(
        &ours,
        "share --data train.csv --test test.csv --with-data --model softmax --rounds 40 --no-stay \
         --ignore-columns patient,customer_no,who,income,town,notes",
    );
    let ticket = ticket_in(&creator.first_line());
    let friend = start(&theirs, &format!("join {ticket} --data-dir node --export model"));
    let [creator, friend] = [creator.end(), friend.end()];
    assert_eq!((creator.code, friend.code), (0, 0), "{creator:#?}\n{friend:#?}");
    assert!(theirs.path("model/model.onnx").exists(), "{friend:#?}");
    let all = all_of(&theirs, &friend, &[]);
    assert!(all.contains(r#""labels":["#), "the rows have arrived");
    assert_lacks(&all, "SECRET");
    assert_lacks(&all, &format!("{CUSTOMER}.0"));
}
