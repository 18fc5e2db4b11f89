//! Finished cells: a line each in a CSV file, a table and a figure of the best learning rates.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use rumormill_node::daemon::report::chart::{self, Axis, Chart, Line};

use super::cell::{Cell, Fixed, LinkName, Method};
use crate::scenario::file::name_of;
use crate::support::statistics::grouped;

/// A finished cell.
#[derive(Clone, Debug, PartialEq)]
pub struct Finished {
    /// The cell.
    pub cell: Cell,
    /// Its learning rate; `None` if the method finds it.
    pub step: Option<f64>,
    /// Seconds that the simulation took.
    pub wall_s: f64,
    /// Bytes sent per node, model seconds, and accuracy of the worst honest node, in [0, 1].
    pub points: Vec<[f64; 3]>,
    /// The last held-out loss of the worst honest node. Older tables have none.
    pub loss: Option<f64>,
}

/// The first line of the CSV file.
pub const HEADER: &str = "data,model,links,liars_percent,straggler,nodes,seconds,batch,seed,method,part,\
                          step,wall_s,accuracy,bytes_per_node,curve,steps,local_steps,group,loss";

/// Number of columns that every table has. Older ones lack the others.
const COLUMNS_MIN: usize = 16;

/// A comma in the name of a model. The table has no quotes.
const COMMA: &str = "%2C";

/// How far below the best accuracy the goal of a table lies.
const BELOW_BEST: f64 = 0.03;

impl fmt::Display for Finished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [bytes, _, accuracy] = self.end();
        let (accuracy, sent) = (100.0 * accuracy, size(bytes));
        let loss = self.loss.unwrap_or(f64::NAN);
        write!(
            f,
            "{}: {accuracy:.2} %, loss {loss:.4}, {sent} per node, {:.1} s",
            self.cell, self.wall_s
        )
    }
}

impl Finished {
    /// The last point.
    pub fn end(&self) -> [f64; 3] {
        self.points.last().copied().unwrap_or_default()
    }

    /// Whether the run ended long before its time.
    fn has_diverged(&self) -> bool {
        self.cell.fixed.steps.is_none() && self.end()[1] < 0.5 * f64::from(self.cell.seconds)
    }

    /// The first point at which an accuracy was reached.
    fn reached(&self, goal: f64) -> Option<[f64; 3]> {
        self.points.iter().copied().find(|point| point[2] >= goal)
    }

    /// The line of the CSV file.
    pub fn to_line(&self) -> String {
        let Cell { data, liars, straggler, nodes, seconds, batch, seed, part, .. } = &self.cell;
        let model = self.cell.model.to_string().replace(',', COMMA);
        let (links, method) = (name_of(self.cell.links), name_of(self.cell.method));
        let step = self.step.map_or("auto".into(), |step| step.to_string());
        let [bytes, _, accuracy] = self.end();
        let point = |[bytes, time, accuracy]: &[f64; 3]| format!("{bytes:.0}:{time}:{accuracy}");
        let curve: Vec<String> = self.points.iter().map(point).collect();
        let Fixed { steps, local_steps, group } = self.cell.fixed;
        let more = [
            steps.map(|steps| steps as f64),
            local_steps.map(f64::from),
            group.map(f64::from),
            self.loss,
        ];
        format!(
            "{data},{model},{links},{liars},{straggler},{nodes},{seconds},{batch},{seed},{method},{part},\
             {step},{:.1},{accuracy},{bytes:.0},{},{}",
            self.wall_s,
            curve.join(" "),
            more.map(|cell| cell.map_or(String::new(), |number| number.to_string())).join(",")
        )
    }

    fn parse(line: &str) -> Result<Finished> {
        let cells: Vec<&str> = line.split(',').collect();
        let columns = HEADER.split(',').count();
        ensure!(
            [COLUMNS_MIN, columns].contains(&cells.len()),
            "it has {} cells, not {columns}",
            cells.len()
        );
        let by_column: BTreeMap<&str, &str> = HEADER.split(',').zip(cells).collect();
        let cell = |column: &str| by_column.get(column).copied().unwrap_or_default();
        let choice = |problem: String| anyhow::anyhow!(problem);
        let point = |text: &str| -> Result<[f64; 3]> {
            let numbers = text.split(':').map(str::parse).collect::<Result<Vec<f64>, _>>()?;
            numbers.try_into().map_err(|_| anyhow::anyhow!("a point has three numbers"))
        };
        Ok(Finished {
            cell: Cell {
                data: cell("data").to_owned(),
                model: cell("model").replace(COMMA, ",").parse()?,
                links: LinkName::from_str(cell("links"), false).map_err(choice)?,
                liars: cell("liars_percent").parse()?,
                straggler: cell("straggler").parse()?,
                nodes: cell("nodes").parse()?,
                seconds: cell("seconds").parse()?,
                batch: cell("batch").parse()?,
                seed: cell("seed").parse()?,
                method: Method::from_str(cell("method"), false).map_err(choice)?,
                part: cell("part").parse()?,
                fixed: Fixed {
                    steps: cell("steps").parse().ok(),
                    local_steps: cell("local_steps").parse().ok(),
                    group: cell("group").parse().ok(),
                },
            },
            loss: cell("loss").parse().ok(),
            step: cell("step").parse().ok(),
            wall_s: cell("wall_s").parse()?,
            points: cell("curve").split_whitespace().map(point).collect::<Result<_>>()?,
        })
    }
}

/// Reads a CSV file.
///
/// # Errors
/// If a line is not one of [`Finished::to_line`].
pub fn parse(text: &str) -> Result<Vec<Finished>> {
    let mut lines = text.lines();
    let mut found = lines.next().unwrap_or_default().split(',');
    ensure!(
        HEADER.split(',').take(COLUMNS_MIN).all(|column| found.next() == Some(column)),
        "line 1 has other columns"
    );
    let lines = (2..).zip(lines);
    lines
        .map(|(number, line)| Finished::parse(line).with_context(|| format!("line {number}")))
        .collect()
}

/// Conditions with the best cell of every method, the most accurate first.
fn groups(finished: &[Finished]) -> Vec<(String, Vec<&Finished>)> {
    let mut groups = grouped(finished, |result| title(&result.cell));
    for (_, results) in &mut groups {
        let mut best: Vec<&Finished> = Vec::new();
        for result in results.drain(..) {
            match best.iter_mut().find(|other| other.cell.method == result.cell.method) {
                Some(other) if result.end()[2] > other.end()[2] => *other = result,
                Some(_) => {}
                None => best.push(result),
            }
        }
        best.sort_by(|a, b| b.end()[2].total_cmp(&a.end()[2]));
        *results = best;
    }
    groups
}

fn title(cell: &Cell) -> String {
    let Cell { data, model, nodes, seconds, seed, .. } = cell;
    let links = match cell.links {
        LinkName::Home => "home links",
        LinkName::Lan => "LAN",
    };
    let liars = match cell.liars {
        0 => "no Byzantine members".to_owned(),
        liars => format!("{liars} % Byzantine members"),
    };
    let straggler = match cell.straggler {
        1 => String::new(),
        factor => format!(", one node {factor} times slower"),
    };
    let length = cell.fixed.steps.map_or(format!("{seconds} s"), |steps| format!("{steps} steps"));
    format!("{data}, {model}, {nodes} nodes, {links}, {liars}{straggler}, {length}, seed {seed}")
}

/// A number of bytes with its unit.
fn size(bytes: f64) -> String {
    match bytes {
        _ if bytes >= 1e6 => format!("{:.1} MB", bytes / 1e6),
        _ => format!("{:.1} kB", bytes / 1e3),
    }
}

/// The table as Markdown. Below each condition it names the best methods.
pub fn markdown(finished: &[Finished]) -> String {
    let mut text = String::new();
    for (title, best) in groups(finished) {
        let goal = best[0].end()[2] - BELOW_BEST;
        let shown = 100.0 * goal;
        let _ = writeln!(
            text,
            "### {title}\n\n| method | accuracy, % | sent per node | time to {shown:.1} % | sent to {shown:.1} % | step |\n\
             |---|---|---|---|---|---|"
        );
        for result in &best {
            let [bytes, _, accuracy] = result.end();
            let reached = result.reached(goal);
            let time = reached.map_or("–".into(), |point| format!("{:.1} s", point[1]));
            let sent = reached.map_or("–".into(), |point| size(point[0]));
            let step = result.step.map_or("its own".into(), |step| format!("{step:.1e}"));
            let accuracy = match result.has_diverged() {
                true => "diverged".to_owned(),
                false => format!("{:.1}", 100.0 * accuracy),
            };
            let (name, all) = (result.cell.method.title(), size(bytes));
            let _ = writeln!(text, "| {name} | {accuracy} | {all} | {time} | {sent} | {step} |");
        }
        let least = |column: usize| {
            let reached =
                best.iter().filter_map(|result| Some((result.reached(goal)?[column], result)));
            let least = reached.min_by(|a, b| a.0.total_cmp(&b.0));
            least.map_or("none", |(_, result)| result.cell.method.title())
        };
        let _ = writeln!(
            text,
            "\nMost accurate: {}. First at {shown:.1} %: {}. Fewest bytes to {shown:.1} %: {}.\n",
            best[0].cell.method.title(),
            least(1),
            least(0)
        );
    }
    let times = wall_times(finished).into_iter().map(|(name, time)| format!("{name} {time:.0} s"));
    let _ = writeln!(text, "Time to simulate: {}.", times.collect::<Vec<_>>().join(", "));
    text
}

/// The figure as SVG text.
///
/// # Errors
/// If the drawing library fails.
pub fn figure(finished: &[Finished]) -> Result<String> {
    let line = |result: &Finished, column: usize| {
        // Until the first update nothing has changed. These points would only stretch the axis.
        let is_new = |point: &[f64; 3]| point[2] != result.points[0][2];
        let begun =
            result.points.iter().position(is_new).unwrap_or(result.points.len().saturating_sub(1));
        let run = result.points[begun..].iter().map(|point| (point[column], 100.0 * point[2]));
        let method = result.cell.method;
        Line { name: method.title().into(), color: method.color(), runs: vec![run.collect()] }
    };
    let mut charts = Vec::new();
    for (title, best) in groups(finished) {
        let bytes = Axis { is_log: true, ..Axis::new("sent per node (bytes)") };
        for (column, x) in [bytes, Axis::new("model time (s)")].into_iter().enumerate() {
            let lines = best.iter().map(|result| line(result, column)).collect();
            charts.push(Chart {
                title: title.clone(),
                x,
                y: Axis::new("accuracy, %"),
                lines,
                target: None,
            });
        }
    }
    chart::svg(&charts, 2)
}

/// Seconds that the simulation took for each method, over all its cells.
fn wall_times(finished: &[Finished]) -> BTreeMap<&'static str, f64> {
    let mut times = BTreeMap::new();
    for result in finished {
        *times.entry(result.cell.method.title()).or_default() += result.wall_s;
    }
    times
}
