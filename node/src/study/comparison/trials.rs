//! The course of a study with several networks. Each has the clean and the attacked runs that a
//! study of it alone would have.

use anyhow::Result;
use rumormill_topology::format::{escape_xml as escape, write_with_labels};

use super::entry::{Comparison, Entry};
use super::report;
use crate::description::graph::Graph;
use crate::description::roles::Liars;
use crate::study::answer::liars_text;
use crate::study::batch::{Batches, Task};
use crate::study::design::Design;
use crate::study::folder::{Folder, Settings};
use crate::study::runner::Runner;
use crate::study::setup::{settings, task};
use crate::study::table;
use crate::study::trial::{Case, Kind, Results};

/// The runs of one network in one case.
struct Cell<'a> {
    runner: &'a Runner,
    design: &'a Design,
    case: Case,
}

impl<'a> Cell<'a> {
    /// All cells of a network: for each variant, one without liars, and one for each attack.
    fn all(runner: &'a Runner, design: &'a Design) -> Vec<Cell<'a>> {
        let mut cases = Vec::new();
        for &variant in &design.variants {
            cases.push(Case { variant, name: String::new(), liars: Liars::new() });
            let attacks = design.cases(variant, &Results::new()).into_iter().map(|(case, _)| case);
            cases.extend(attacks.filter(|case| !case.liars.is_empty()));
        }
        cases.into_iter().map(|case| Cell { runner, design, case }).collect()
    }

    fn tasks(&self) -> impl Iterator<Item = Task<'a>> {
        let runner = self.runner;
        self.design.seeds.iter().map(move |&seed| Task {
            runner,
            trial: self.case.trial(Kind::Attacked, seed),
            network: format!("{}, {}: ", runner.name, runner.args.local.rates),
        })
    }

    fn entry(&self, results: &Results) -> Result<Entry> {
        let Cell { runner, case, .. } = self;
        let mut words = match case.liars.len() {
            0 => "No liars".into(),
            count => format!("{}: {}", liars_text(count), case.name),
        };
        if runner.args.rules.len() > 1 {
            words += &format!(", rule {}", runner.args.rules[case.variant.rule]);
        }
        if runner.args.dirichlet.len() > 1 {
            words += &format!(", shards {}", runner.shards(case.variant));
        }
        let run = |task: Task<'_>| Some((task.trial.seed, results.get(&task.key())?.clone()));
        Ok(Entry {
            name: runner.name.clone(),
            graph: Graph::new(runner.topology.clone(), runner.args.local.rates)?,
            case: words,
            faulty: case.liars.keys().copied().collect(),
            runs: self.tasks().filter_map(run).collect(),
        })
    }
}

/// Runs the study, and returns whether it has finished. The finished runs are written however it
/// ends.
pub(in crate::study) fn conduct(runners: &[Runner], designs: &[Design]) -> Result<bool> {
    let first = &runners[0];
    let measure = designs[0].criterion.scale.measure;
    let graph = |runner: &Runner| (runner.name.clone(), write_with_labels(&runner.topology));
    let mut graphs: Vec<_> = runners.iter().map(graph).collect();
    graphs.dedup();
    let settings = Settings { graphs, ..settings(first, &designs[0])? };
    let (folder, mut results) = Folder::open(&first.args, &settings)?;
    let setting = format!("{} networks; {}", runners.len(), task(first)?);
    say!("{setting}");
    folder.tell_earlier_runs(&results);

    let networks = runners.iter().zip(designs);
    let cells: Vec<_> = networks.flat_map(|(runner, design)| Cell::all(runner, design)).collect();
    let tasks = || cells.iter().flat_map(Cell::tasks);
    let mut missing: Vec<_> = tasks().filter(|task| !results.contains_key(&task.key())).collect();
    // Runs with one seed share their plan, and a study that is stopped has all networks.
    missing.sort_by_key(|task| task.trial.seed);
    let ran = Batches { folder: &folder, results: &mut results, measure, done: 0 }.run(&missing);
    let is_finished = tasks().all(|task| results.contains_key(&task.key()));

    let entries = cells.iter().map(|cell| cell.entry(&results)).collect::<Result<_>>()?;
    let comparison = Comparison::new(entries, measure, first.args.target);
    let command = format!("<h2>Repeat this study</h2>\n<pre>{}</pre>\n", escape(&folder.command));
    let mut files = report::files(&comparison, &setting, &command)?;
    let mut runs = csv::Writer::from_writer(Vec::new());
    for task in tasks() {
        if let Some(outcome) = results.get(&task.key()) {
            runs.serialize(table::row(task.runner, &task.trial, outcome)?)?;
        }
    }
    files.push(("runs.csv".into(), runs.into_inner()?));
    folder.conclude(&files, is_finished)?;
    ran?;
    say!("{} has report.html, its plots, curves.csv and runs.csv", folder.path.display());
    let mut notes = Vec::new();
    if !is_finished {
        notes.push(
            "The study has not finished all its runs. Run the same command again to resume it."
                .into(),
        );
    }
    report::print(&comparison, &first.args, &folder.path, is_finished, &notes)?;
    Ok(is_finished)
}
