//! What a comparison shows: its page with the plots, `curves.csv`, and its last lines.

use std::fmt::Write;
use std::path::Path;

use anyhow::Result;
use rumormill_topology::draw::svg_with_faults;
use rumormill_topology::format::escape_xml as escape;
use serde::Serialize;
use serde_json::json;

use super::entry::{Comparison, Entry};
use super::ranking::{COLUMNS, cells, conclusion, worth_of_rates};
use crate::console::spreadsheet_cell;
use crate::daemon::report::chart::COLORS;
use crate::study::args::StudyArgs;
use crate::study::report::{Files, HEAD};
use crate::verdict::figures::{self, Axis, Series};

/// `curves.csv` has about this number of rounds for each run.
const ROUNDS_LISTED: u64 = 25;

/// A line of `curves.csv`. Bytes and exchanges are those of an average node.
#[derive(Serialize)]
struct CurveRow {
    graph: String,
    nodes: usize,
    rates: String,
    case: String,
    seed: u64,
    round: u64,
    score: Option<f64>,
    seconds: f64,
    bytes: f64,
    exchanges: f64,
}

/// Each run at the same rounds, up to its last one.
fn curves_csv(comparison: &Comparison) -> Result<Vec<u8>> {
    let runs = comparison.entries.iter().flat_map(Entry::outcomes);
    let stride = runs.map(|run| run.rounds).max().unwrap_or(0).div_ceil(ROUNDS_LISTED).max(1);
    let mut table = csv::Writer::from_writer(Vec::new());
    for entry in &comparison.entries {
        for (seed, run) in &entry.runs {
            for round in (0..run.rounds).step_by(stride as usize).chain([run.rounds]) {
                let spent = run.spent_at(round as f64).rounded();
                table.serialize(CurveRow {
                    graph: spreadsheet_cell(&entry.name),
                    nodes: entry.graph.topology.node_count(),
                    rates: entry.graph.rates.to_string(),
                    case: spreadsheet_cell(&entry.case),
                    seed: *seed,
                    round,
                    score: run.score_at(round as f64),
                    seconds: spent.seconds,
                    bytes: spent.bytes,
                    exchanges: spent.exchanges,
                })?;
            }
        }
    }
    Ok(table.into_inner()?)
}

/// The table, the plots and the graphs of a case. The names of its files end with `suffix`.
fn section(
    comparison: &Comparison,
    case: &[&Entry],
    suffix: &str,
    files: &mut Files,
) -> Result<String> {
    let mut text = format!("<h2>{}</h2>\n", escape(&case[0].case));
    write!(text, "<div class=wide><table><tr><th>{}", COLUMNS.join("<th>"))?;
    for entry in case {
        write!(
            text,
            "\n<tr><td>{}",
            cells(comparison, entry).map(|cell| escape(&cell)).join("<td>")
        )?;
    }
    writeln!(text, "</table></div>\n<p class=note>{}</p>", escape(&legend(comparison)))?;

    let label = |entry: &&Entry| format!("{}, {}", entry.name, entry.graph.rates);
    let labels: Vec<String> = case.iter().map(label).collect();
    let mut series = Vec::new();
    for ((entry, name), color) in case.iter().zip(&labels).zip(COLORS.into_iter().cycle()) {
        series.push(Series { name, color, runs: entry.outcomes().collect() });
    }
    text += "<div class=plots>\n";
    for (stem, axis) in [("time", Axis::Seconds), ("bytes", Axis::Bytes)] {
        let plot = figures::curves(&series, comparison.measure, axis, Some(comparison.target))?;
        writeln!(text, "<figure>{plot}</figure>")?;
        files.push((format!("{stem}{suffix}.svg"), plot.into()));
    }
    text += "</div>\n<p class=note>A line is the mean of the seeds, and its band reaches from the \
             worst one to the best. The dashed line is the target.</p>\n<div class=graphs>\n";
    for (entry, label) in case.iter().zip(&labels) {
        let rated = entry.graph.topology.with_rates(&entry.graph.shares);
        let picture = svg_with_faults(&rated, &entry.faulty);
        writeln!(text, "<figure>{picture}<figcaption>{}</figcaption></figure>", escape(label))?;
    }
    text += "</div>\n<p class=note>An edge's width shows its rate, relative to the graph's highest one.";
    if !case[0].faulty.is_empty() {
        text += " Faulty nodes are red, with a dashed border.";
    }
    Ok(text + "</p>\n")
}

fn legend(comparison: &Comparison) -> String {
    format!(
        "Seconds, bytes and exchanges count until the held-out {} is {}. The last two are those of an \
         average node. Brackets have the range of the seeds.",
        comparison.measure.name(),
        comparison.score_text(comparison.target)
    )
}

/// What follows from each case. The quickest and the cheapest network come last.
fn conclusions(comparison: &Comparison) -> Vec<String> {
    let cases = comparison.cases();
    let mut lines = Vec::new();
    for case in &cases {
        let title = if cases.len() > 1 { format!("{}. ", case[0].case) } else { String::new() };
        let sentences = worth_of_rates(comparison, case).into_iter();
        let sentences = sentences.chain([conclusion(comparison, case)]);
        lines.extend(sentences.map(|sentence| format!("{title}{sentence}")));
    }
    lines
}

/// The page, its plots and the curves. `setting` describes the runs, and `more` is a further part
/// of the page, in HTML.
pub(super) fn files(comparison: &Comparison, setting: &str, more: &str) -> Result<Files> {
    let mut files = vec![("curves.csv".into(), curves_csv(comparison)?)];
    let mut page = format!("{HEAD}<h1>What do these networks cost?</h1>\n");
    writeln!(page, "<p class=note>{}</p>", escape(setting))?;
    let cases = comparison.cases();
    for (number, case) in (1..).zip(&cases) {
        let suffix = if cases.len() > 1 { format!("-{number}") } else { String::new() };
        page += &section(comparison, case, &suffix, &mut files)?;
    }
    page += more;
    for sentence in conclusions(comparison) {
        writeln!(page, "<p class='verdict Compared'>{}</p>", escape(&sentence))?;
    }
    files.push(("report.html".into(), page.into()));
    Ok(files)
}

/// Prints the tables, the `notes` and the conclusions, or the same as JSON.
pub(super) fn print(
    comparison: &Comparison,
    args: &StudyArgs,
    folder: &Path,
    is_finished: bool,
    notes: &[String],
) -> Result<()> {
    let mut text = String::new();
    for case in comparison.cases() {
        let mut rows = vec![COLUMNS.map(String::from)];
        rows.extend(case.iter().map(|entry| cells(comparison, entry)));
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
        writeln!(text, "\n{}", case[0].case)?;
        for row in &rows {
            let padded = |(column, cell)| format!("{cell:0$}", width(column).unwrap_or(0));
            let padded: Vec<String> = row.iter().enumerate().map(padded).collect();
            writeln!(text, "{}", padded.join("  ").trim_end())?;
        }
    }
    writeln!(text, "\n{}", legend(comparison))?;
    let conclusions = conclusions(comparison);
    for line in notes.iter().chain(&conclusions) {
        writeln!(text, "{line}")?;
    }
    if args.is_from_python() {
        // The Python package reads stdout, and shows its user the rest.
        crate::console::tell(&text);
    }
    let target = comparison.target;
    let networks: Vec<_> = comparison.entries.iter().map(|entry| entry.figures(target)).collect();
    let object = json!({
        "finished": is_finished,
        "runs": comparison.entries.iter().map(|entry| entry.runs.len()).sum::<usize>(),
        "folder": folder.to_string_lossy(),
        "target": target,
        "networks": networks,
        "notes": notes,
        "conclusion": conclusions.join(" "),
    });
    crate::terminal::report(args.local.json, &object, &text).map(drop)
}
