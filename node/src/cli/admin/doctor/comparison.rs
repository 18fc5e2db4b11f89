//! `doctor --compare -- COMMAND`: runs a script alone, as one member and as two, and shows their
//! last evaluations side by side.

use std::fmt::Write;
use std::time::Instant;

use anyhow::Result;

use super::sandbox::{Printed, Sandbox, last_lines};
use super::script::try_out;
use crate::console::span;
use crate::daemon::peers::private_runs::unix_s;
use crate::script::COMPARISON;

/// The runs, each with its flags of `local`.
const RUNS: [(&str, &[&str]); 3] = [
    ("alone", &["--nodes=1", "--without-run"]),
    ("one member", &["--nodes=1"]),
    ("two members", &["--nodes=2"]),
];

/// All runs take about this many times as long as the script, if two members share one device.
const SCRIPTS: f64 = 4.0;

/// The file of a mirror in which `_held_out.py` notes the last held-out loss.
const HELD_OUT: &str = ".held-out";

/// Losses that differ by less than this part count as equal.
const ALIKE: f64 = 0.02;

/// The number of lines that are shown of a script without a held-out loss, and of one that fails.
const LINES: usize = 4;
const FAILURE_LINES: usize = 12;

/// What came of one run.
struct Outcome {
    name: &'static str,
    held_out: Option<f64>,
    seconds: f64,
    printed: Printed,
}

/// Runs the comparison, and returns the exit code.
pub(super) fn compare(words: &[String]) -> Result<u8> {
    let began = Instant::now();
    let trial = try_out(words)?;
    if !trial.has_come_through {
        return trial.print();
    }
    let loading_s = began.elapsed().as_secs_f64();
    let time = match trial.seconds {
        Some(seconds) => {
            format!("about {}", span(SCRIPTS * seconds + RUNS.len() as f64 * loading_s))
        }
        None => "about four times as long as the script alone".into(),
    };
    say!(
        "the script now runs alone, as one member and as two, each in a copy of this folder; that takes {time}"
    );
    let mut outcomes = Vec::new();
    for (name, flags) in RUNS {
        let outcome = run(name, flags, words)?;
        if !outcome.printed.is_success {
            let last = last_lines(&outcome.printed.err, FAILURE_LINES);
            crate::terminal::print(&table(&outcomes)?)?;
            crate::terminal::print(&format!(
                "PROBLEM  the run \"{name}\" has failed; its last lines are:{last}\n"
            ))?;
            return Ok(1);
        }
        let loss = outcome.held_out.map(|loss| format!(", held-out loss {}", number(loss)));
        say!("{name}: {}{}", span(outcome.seconds), loss.unwrap_or_default());
        outcomes.push(outcome);
    }
    crate::terminal::print(&(table(&outcomes)? + &conclusion(&outcomes)?))?;
    Ok(0)
}

fn run(name: &'static str, flags: &[&str], words: &[String]) -> Result<Outcome> {
    let sandbox = Sandbox::new()?;
    let began = Instant::now();
    let printed = sandbox.run(words, |command| {
        command.arg("local").args(flags).env(COMPARISON, unix_s().to_string());
    })?;
    let noted = std::fs::read_to_string(sandbox.mirror().join(HELD_OUT)).unwrap_or_default();
    Ok(Outcome {
        name,
        held_out: noted.parse().ok(),
        seconds: began.elapsed().as_secs_f64(),
        printed,
    })
}

/// A loss with about four digits.
fn number(loss: f64) -> String {
    match loss.abs() {
        0.01..10.0 => format!("{loss:.4}"),
        10.0..1e5 => format!("{loss:.2}"),
        _ => format!("{loss:.3e}"),
    }
}

fn table(outcomes: &[Outcome]) -> Result<String> {
    let mut text = format!("\n{:12} {:>14} {:>10}\n", "", "held-out loss", "time");
    for Outcome { name, held_out, seconds, .. } in outcomes {
        let loss = held_out.map_or("not seen".into(), number);
        writeln!(text, "{name:12} {loss:>14} {:>10}", span(*seconds))?;
    }
    Ok(text + "\n")
}

fn conclusion(outcomes: &[Outcome]) -> Result<String> {
    let mut text = String::new();
    for warning in outcomes[outcomes.len() - 1].printed.warnings() {
        writeln!(text, "warning: {warning}")?;
    }
    let losses = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.held_out));
    if let [alone, one, two] = losses[..] {
        return Ok(text + &verdict(alone, one, two));
    }
    for Outcome { name, printed, .. } in outcomes {
        let lines = if printed.out.is_empty() { &printed.err } else { &printed.out };
        writeln!(text, "the last lines of the run \"{name}\":{}", last_lines(lines, LINES))?;
    }
    Ok(
        text + "There is no verdict, because no held-out loss was seen. Let the script print one, as in `val loss 0.42`.\n"
    )
}

fn verdict(alone: f64, one: f64, two: f64) -> String {
    let change = |loss: f64| (loss - alone) / alone.abs().max(f64::MIN_POSITIVE);
    let percent = 100.0 * change(two).abs();
    let mut text = match change(two) {
        _ if !alone.is_finite() => {
            "The script diverges even alone, so there is nothing to compare.".into()
        }
        _ if !two.is_finite() => {
            "Two members end WORSE than the script alone: they diverge.".into()
        }
        less if less < -ALIKE => {
            format!("Two members end {percent:.0} % below the loss of the script alone.")
        }
        more if more > ALIKE => {
            format!("Two members end WORSE than the script alone, by {percent:.0} % of its loss.")
        }
        _ => "Two members end with about the loss of the script alone.".into(),
    };
    if change(one) > ALIKE && change(two) > ALIKE {
        text +=
            " One member is worse, too; if its steps are orthogonalized, try --no-orthogonalize.";
    }
    text + "\nThat is one seed, which is weak evidence: change the script's seed, and compare again.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_follows_the_losses_also_below_zero() {
        for (losses, says) in [
            ([2.0, 1.9, 1.8], "10 % below"),
            ([-2.0, -2.0, -2.2], "10 % below"),
            ([2.0, 2.5, 2.01], "about the loss"),
            ([2.0, 2.0, f64::NAN], "they diverge"),
            ([0.0, 0.0, 0.0], "about the loss"),
            ([0.378, 0.563, 0.540], "WORSE than the script alone, by 43 % of its loss. One member"),
        ] {
            let text = verdict(losses[0], losses[1], losses[2]);
            assert!(text.contains(says) && text.contains("weak evidence"), "{text}");
        }
    }
}
