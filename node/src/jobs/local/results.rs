//! The folder and the files that a run of `local` leaves.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use rumormill_topology::format::{Format, write};
use serde_json::json;

use super::plan::LocalPlan;
use super::report::Summary;
use crate::config::run_file::RunFile;
use crate::daemon::report::chart;
use crate::daemon::report::measure::Measure;
use crate::daemon::report::point::Point;
use crate::daemon::report::summary::NodeSummary;
use crate::description::roles::spelled;
use crate::jobs::local::args::LocalArgs;
use crate::launch::save::Keeper;
use crate::output::Kind;
use crate::prepare::prepared::Prepared;
use crate::storage::file::write_atomically;
use crate::storage::models::{EXPERIMENT, RunFolder};
use crate::verdict::figures::{self, Series};

/// What the nodes of a run leave.
pub(super) struct Ended {
    /// The last line of each.
    pub(super) lines: Vec<NodeSummary>,
    /// Where the model is kept, if it is.
    pub(super) folder: Option<PathBuf>,
}

/// Where the results of this run are: its curve, its numbers and its model.
pub(super) struct Results {
    pub(super) keeper: Keeper,
    pub(super) folder: Option<RunFolder>,
}

impl Results {
    pub(super) fn open(args: &LocalArgs, prepared: &Prepared) -> Result<Results> {
        let file = RunFile::new(prepared.manifest.clone(), args.run.node_settings());
        let keeper = Keeper {
            replaces_export: file.run.earlier_trainings > 0,
            file,
            dataset: Arc::clone(&prepared.dataset),
            export: args.export.clone(),
            is_local: true,
        };
        let has_name = !crate::script::is_trial() && !args.is_interim;
        let folder = if has_name { keeper.new_folder()? } else { None };
        Ok(Results { folder, keeper })
    }

    pub(super) fn path(&self) -> Option<&Path> {
        self.folder.as_ref().map(|folder| folder.path.as_path())
    }
}

/// Writes the file of `--trace`. After faults, it adds the settings, the verdict and the curves to
/// the `folder` of the kept model.
pub(super) fn write_files(
    plan: &LocalPlan,
    summary: &Summary,
    folder: Option<&Path>,
) -> Result<()> {
    let kept = write_experiment(plan, summary, folder);
    if let Some(path) = &plan.args.trace {
        let curve = &summary.per_node[plan.honest()[0]].curve;
        plan.args.output(path, Kind::Trace).write(trace(curve, summary.measure))?;
    }
    kept
}

fn write_experiment(plan: &LocalPlan, summary: &Summary, folder: Option<&Path>) -> Result<()> {
    let Some((verdict, folder)) = summary.verdict.as_ref().zip(folder) else { return Ok(()) };
    let manifest = &plan.prepared.manifest;
    let experiment = json!({
        "method": manifest.method,
        "ingredients": plan.ingredients(),
        "seed": manifest.seed,
        "faulty": spelled(&plan.topology, &plan.liars),
        "graph": "graph.json",
        "verdict": verdict,
        "run": manifest,
    });
    write_atomically(&folder.join("graph.json"), write(&plan.topology, Format::PetgraphJson)?)?;
    write_atomically(&folder.join(EXPERIMENT), serde_json::to_vec_pretty(&experiment)?)?;
    let Some(baseline) = &verdict.baseline else { return Ok(()) };
    let series = [
        Series { name: "without faults", color: chart::GRAY, runs: vec![baseline] },
        Series { name: "with faults", color: chart::RED, runs: vec![&verdict.attacked] },
    ];
    write_atomically(
        &folder.join("comparison.svg"),
        figures::curves(&series, summary.measure, figures::Axis::Rounds, None)?,
    )
}

/// A curve as CSV. A number that the run does not have is an empty cell.
fn trace(curve: &[Point], measure: Measure) -> String {
    let has_accuracy = !matches!(measure, Measure::Loss | Measure::TrainingLoss | Measure::Value);
    let cell =
        |is_known: bool, value: f64| if is_known { value.to_string() } else { String::new() };
    let mut text =
        String::from("seconds,round,train_loss,loss,accuracy,bytes_sent,bytes_received\n");
    for point in curve {
        let Point { seconds, step, train_loss, bytes_sent, bytes_received, .. } = point;
        let loss = cell(measure != Measure::TrainingLoss, point.loss);
        let accuracy = cell(has_accuracy, point.accuracy);
        text += &format!(
            "{seconds:.3},{step},{train_loss},{loss},{accuracy},{bytes_sent},{bytes_received}\n"
        );
    }
    text
}
