//! `rumormill example`: writes files with which a newcomer can try the commands.

use std::path::Path;

use anyhow::Result;
use rumormill::base::sample::KeyedRng;

use crate::output::{Kind, Output};

const SCRIPT: &str = include_str!("../../../python/examples/train.py");
const GAME: &str = include_str!("../../../python/examples/pig.py");
const ATTACK: &str = include_str!("../../../python/examples/min_max.py");
const RULE: &str = include_str!("../../../python/examples/trimmed_mean.py");
const MODEL: &str = include_str!("../../../python/examples/spirals.py");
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

/// Made-up reviews of films. What follows the "but" decides, and a "not" reverses it.
fn reviews(rows: usize) -> String {
    const PARTS: [&str; 8] =
        ["plot", "music", "acting", "ending", "script", "pace", "cast", "humor"];
    const WORDS: [[&str; 8]; 2] = [
        ["dull", "clumsy", "tiring", "flat", "confusing", "stale", "weak", "annoying"],
        ["gripping", "clever", "moving", "fresh", "charming", "superb", "strong", "lively"],
    ];
    let rng = &mut KeyedRng::from_seed("rumormill v24 example reviews", 0, 0);
    let mut text = String::from("text,label\n");
    for _ in 0..rows {
        let is_good = rng.index(2) == 1;
        let [first, last] = [!is_good, is_good].map(|praises| {
            let is_negated = rng.index(4) == 0;
            let word = WORDS[usize::from(praises != is_negated)][rng.index(8) as usize];
            let not = if is_negated { "not " } else { "" };
            format!("{} is {not}{word}", PARTS[rng.index(8) as usize])
        });
        let label = if is_good { "great" } else { "terrible" };
        text += &format!("The {first} but the {last}.,{label}\n");
    }
    text
}

/// Runs the command.
pub(crate) fn run() -> Result<u8> {
    let files = [
        ("train.py", SCRIPT.into(), "a PyTorch script that needs no download"),
        ("pig.py", GAME.into(), "a dice game with two parameters to tune"),
        ("pig.csv", GAME_START.into(), "their first values"),
        ("min_max.py", ATTACK.into(), "an attack for `rumormill study`"),
        ("trimmed_mean.py", RULE.into(), "an aggregation rule for it"),
        ("spirals.py", MODEL.into(), "a model for it"),
        ("mine.csv", table(1, 600), "a table of made-up machines"),
        ("theirs.csv", table(2, 600), "a friend's table"),
        ("reviews.csv", reviews(1500), "made-up texts for a language model"),
        ("new.csv", table(3, 10), "rows to predict"),
    ];
    for (name, text, what) in files {
        if Path::new(name).symlink_metadata().is_ok() {
            say!("{name} exists, and stays as it is");
            continue;
        }
        let output = Output::new(name, Kind::Example);
        output.check()?;
        output.write(text)?;
        say!("wrote {name}: {what}");
    }
    say!("next: rumormill local -- python train.py");
    Ok(0)
}
