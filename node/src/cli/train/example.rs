//! `rumormill example`: writes files with which a newcomer can try the commands.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result};
use rumormill::base::sample::KeyedRng;

const SCRIPT: &str = include_str!("../../../python/examples/train.py");

/// Made-up machines that fail if they are too hot for their load. Each table has machines of its own range of loads.
fn table(seed: u64, rows: usize, least_load: f32) -> String {
    let rng = &mut KeyedRng::from_seed("rumormill v21 example", seed, 0);
    let row = |_| {
        let [load, heat, noise] = [40.0, 30.0, 6.0].map(|range| rng.symmetric(range));
        let (load, is_oiled) = (least_load + 40.0 + load, rng.index(2) == 0);
        let fails = heat + (load - 60.0) / 2.0 + noise > if is_oiled { 8.0 } else { -8.0 };
        let [is_oiled, fails] = [is_oiled, fails].map(|is| if is { "yes" } else { "no" });
        format!("{load:.1},{:.1},{is_oiled},{fails}\n", 60.0 + heat)
    };
    format!("load,temperature,oiled,fails\n{}", String::from_iter((0..rows).map(row)))
}

/// Runs the command.
pub(crate) fn run() -> Result<u8> {
    let files = [
        ("train.py", SCRIPT.into(), "a PyTorch script that needs no download"),
        ("mine.csv", table(1, 300, 0.0), "a table of made-up machines"),
        ("theirs.csv", table(2, 300, 40.0), "a friend's table"),
        ("new.csv", table(3, 10, 20.0), "rows to predict"),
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
