//! `rumormill example`: writes files with which a newcomer can try the commands.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result};
use rumormill::base::sample::KeyedRng;

const SCRIPT: &str = include_str!("../../../python/examples/train.py");
const GAME: &str = include_str!("../../../python/examples/pig.py");
const ATTACK: &str = include_str!("../../../python/examples/min_max.py");
const GAME_START: &str = include_str!("../../../python/examples/pig.csv");

/// The number of types of machines in the tables.
const TYPES: usize = 60;

/// Made-up machines that fail if they are too hot for their load. Each type has a limit of its own, and one table has too few rows to
/// learn them all.
fn table(seed: u64, rows: usize) -> String {
    let rng = &mut KeyedRng::from_seed("rumormill v21 example", 0, 0);
    let limits: [f32; TYPES] = std::array::from_fn(|_| rng.symmetric(30.0));
    let rng = &mut KeyedRng::from_seed("rumormill v21 example", seed, 0);
    let row = |_| {
        let ([load, heat], kind) =
            ([20.0, 30.0].map(|range| rng.symmetric(range)), rng.index(TYPES as u32) as usize);
        let fails = if heat + load / 2.0 > limits[kind] { "yes" } else { "no" };
        format!("M{kind},{:.1},{:.1},{fails}\n", 60.0 + load, 60.0 + heat)
    };
    format!("type,load,temperature,fails\n{}", String::from_iter((0..rows).map(row)))
}

/// Runs the command.
pub(crate) fn run() -> Result<u8> {
    let files = [
        ("train.py", SCRIPT.into(), "a PyTorch script that needs no download"),
        ("pig.py", GAME.into(), "a dice game with two parameters to tune"),
        ("pig.csv", GAME_START.into(), "their first values"),
        ("min_max.py", ATTACK.into(), "an attack for `rumormill study`"),
        ("mine.csv", table(1, 600), "a table of made-up machines"),
        ("theirs.csv", table(2, 600), "a friend's table"),
        ("new.csv", table(3, 10), "rows to predict"),
    ];
    for (name, text, what) in files {
        match std::fs::File::create_new(name).and_then(|mut file| file.write_all(text.as_bytes())) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                say!("{name} exists, and stays as it is")
            }
            written => written.map(|()| say!("wrote {name}: {what}")).with_context(|| {
                format!("cannot write {name}; go to a folder in which you may write")
            })?,
        }
    }
    say!("next: rumormill local -- python train.py");
    Ok(0)
}
