//! Figures drawn from a CSV alone.
//!
//! For a trace they show loss and accuracy by model time, work and bytes, and the consensus distance. For a soak they
//! show memory, open files and ledger size by time.
//!
//! A line is the mean of the seeds or the nodes, and its band reaches from the lowest to the highest.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill_node::daemon::report::chart::{self, Axis, BLUE, Chart, Line, RED};

use crate::support::results::ResultFolder;
use crate::support::statistics::extent;

/// The file names of a trace's figures.
pub(super) const TRACE_FIGURES: [&str; 3] = ["accuracy.svg", "loss.svg", "consensus.svg"];

/// The columns that a soak records for each node.
const SOAK: &str = "seconds,node,rss_kib,open_files,threads,ledger_bytes,round,certified";

/// Rows of a CSV by seed or node. Empty cells are `NaN`.
struct PlotData {
    columns: Vec<String>,
    lines: BTreeMap<u64, Vec<Vec<f64>>>,
    /// The column that tells the lines apart: seed or node.
    each: &'static str,
}

impl PlotData {
    fn parse(csv: &str) -> Result<PlotData> {
        let mut lines = csv.lines();
        let header = lines.next().context("the file is empty")?;
        let columns: Vec<String> = header.split(',').map(str::to_owned).collect();
        let is_trace = columns.len() == super::trace::COLUMNS.len() + 1
            && columns[0] == "seed"
            && columns[1] == "time_s";
        let (key, each) = if header == SOAK { (1, "nodes") } else { (0, "seeds") };
        ensure!(
            is_trace || header == SOAK,
            "line 1 is neither the header of a trace nor that of a soak: {header:?}"
        );
        let mut by_key: BTreeMap<u64, Vec<Vec<f64>>> = BTreeMap::new();
        for (number, line) in (2..).zip(lines) {
            let cells: Vec<&str> = line.split(',').collect();
            ensure!(
                cells.len() == columns.len(),
                "line {number} has {} cells, not {}",
                cells.len(),
                columns.len()
            );
            let line_key = cells[key]
                .parse()
                .map_err(|_| anyhow!("line {number}: {:?} is no {}", cells[key], columns[key]))?;
            let row = cells.iter().map(|cell| match cell.parse::<f64>() {
                Ok(value) => Ok(value),
                Err(_) if cell.is_empty() => Ok(f64::NAN),
                Err(_) => bail!("line {number}: {cell:?} is no number"),
            });
            by_key.entry(line_key).or_default().push(row.collect::<Result<_>>()?);
        }
        ensure!(!by_key.is_empty(), "there are no rows");
        Ok(PlotData { columns, lines: by_key, each })
    }

    fn column(&self, name: &str) -> usize {
        self.columns.iter().position(|column| column == name).unwrap_or(0)
    }

    /// A chart of one or two `columns` over another one. Each column has the name of its line.
    fn chart(&self, x: (&str, &str), y: &str, columns: &[(&str, &str)]) -> Chart {
        let across = self.column(x.0);
        let line = |(&(column, name), color): (&(&str, &str), _)| {
            let up = self.column(column);
            let run =
                |rows: &Vec<Vec<f64>>| rows.iter().map(|row| (row[across], row[up])).collect();
            Line { name: name.into(), color, runs: self.lines.values().map(run).collect() }
        };
        let title = match self.lines.len() {
            1 => String::new(),
            count => format!("mean and range of {count} {}", self.each),
        };
        let lines = columns.iter().zip([BLUE, RED]).map(line).collect();
        Chart { title, x: Axis::new(x.1), y: Axis::new(y), lines, target: None }
    }
}

/// The figures of a trace or a soak: file names and SVG texts.
///
/// # Errors
/// If the text is neither a trace nor a soak.
pub fn figures(csv: &str) -> Result<Vec<(&'static str, String)>> {
    let trace = PlotData::parse(csv)?;
    if trace.each == "nodes" {
        let panel = |(column, y)| trace.chart(("seconds", "time (s)"), y, &[(column, "")]);
        let panels = [
            ("rss_kib", "resident memory (KiB)"),
            ("open_files", "open files"),
            ("ledger_bytes", "ledger (bytes)"),
        ];
        return Ok(vec![("soak.svg", chart::svg(&panels.map(panel), 3)?)]);
    }
    // The name of this column is `probes` or `gradients`.
    let work = &*trace.columns[2];
    let all_nodes = format!("{work}, all nodes");
    let axes =
        [("time_s", "model time (s)"), (work, &*all_nodes), ("bytes", "sent, all nodes (bytes)")];
    let held_out = |y, mean, worst| {
        let columns = [(mean, "mean of nodes"), (worst, "worst node")];
        chart::svg(&axes.map(|x| trace.chart(x, y, &columns)), 3)
    };
    let mut consensus =
        trace.chart(axes[0], "largest distance from the mean", &[("consensus", "")]);
    let distances = consensus.lines[0].runs.iter().flatten().map(|(_, distance)| *distance);
    let (low, high) = extent(distances.filter(|distance| *distance > 0.0 && distance.is_finite()));
    consensus.y.is_log = high > 30.0 * low;
    let [accuracy_file, loss_file, consensus_file] = TRACE_FIGURES;
    Ok(vec![
        (accuracy_file, held_out("held-out accuracy", "accuracy", "accuracy_min")?),
        (loss_file, held_out("held-out loss (nats)", "loss", "loss_max")?),
        (consensus_file, chart::svg(&[consensus], 1)?),
    ])
}

/// Draws the figures of a file into a folder.
///
/// # Errors
/// If the file is neither a trace nor a soak, or the folder cannot be written.
pub fn run(trace: &Path, out: &Path, is_forced: bool) -> Result<()> {
    let csv = fs::read_to_string(trace)
        .map_err(|error| super::Usage(format!("cannot read trace {}: {error}", trace.display())))?;
    let figures = figures(&csv).with_context(|| trace.display().to_string())?;
    ResultFolder::create(out, vec![trace.to_owned()], is_forced)?.write_all(&figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_trace_is_refused_with_its_line() {
        let error = |csv: &str| figures(csv).unwrap_err().to_string();
        assert!(error("a,b\n").contains("line 1"));
        let header =
            "seed,time_s,probes,bytes,accuracy,accuracy_min,loss,loss_max,consensus,rounds,up";
        assert!(error(header).contains("no rows"));
        assert!(error(&format!("{header}\n1,2\n")).contains("line 2"));
        assert!(error(&format!("{header}\n1,x,3,4,5,6,7,8,9,10,11\n")).contains("line 2"));
    }

    #[test]
    fn a_soak_is_drawn_with_a_line_a_node() {
        let csv = format!("{SOAK}\n0,0,900,7,5,10,1,0\n0,1,950,8,5,10,1,0\n5,0,990,7,5,20,,\n");
        let figures = figures(&csv).unwrap();
        let [("soak.svg", svg)] = &figures[..] else { panic!("one figure") };
        for text in ["resident memory (KiB)", "open files", "ledger (bytes)", "range of 2 nodes"] {
            assert!(svg.contains(text), "{text}");
        }
    }

    #[test]
    fn a_trace_with_empty_cells_is_drawn() {
        let header =
            "seed,time_s,gradients,bytes,accuracy,accuracy_min,loss,loss_max,consensus,rounds,up";
        let csv = format!("{header}\n1,0,0,0,0.1,0.1,2,2,0,,2\n1,1,5,90,,,,,,,2\n");
        let figures = figures(&csv).unwrap();
        assert_eq!(figures.len(), 3);
        for (name, svg) in figures {
            assert!(svg.starts_with("<svg") && !svg.contains("NaN"), "{name}");
        }
    }
}
