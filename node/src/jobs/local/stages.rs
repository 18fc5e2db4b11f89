//! A language model from forward passes, in two runs: adapters along the inputs of its upper layers,
//! and then a linear head on their export.
//!
//! The head comes last, because it needs the final hidden states. But its time is set aside first.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use rumormill::model::objective::ModelSpec;
use rumormill::model::objective::language::LanguageTask;
use rumormill_topology::Topology;

use super::args::LocalArgs;
use super::plan::LocalPlan;
use super::single_run::{new_plan, run_plan};
use crate::console::{refuse_if, span};
use crate::description::language::Stages;
use crate::driver::Remote;
use crate::member::directory::home;
use crate::prepare::language::{folder_bytes, is_head_on_new_decoder};

/// The head gets time for this many forward passes over up to [`HEAD_ROWS`] training rows and all
/// held-out ones, and [`HEAD_ROUNDS_S`] for its start and its rounds.
const HEAD_PASSES: f64 = 1.3;
const HEAD_ROWS: usize = 4000;
const HEAD_ROUNDS_S: f64 = 60.0;

/// Adapters are worth a run of their own only with time for forward passes over this number of rows,
/// and only if that is more than a few minutes.
const ADAPTER_ROWS_MIN: f64 = 16_000.0;
const ADAPTER_MIN_S: f64 = 300.0;

/// The exit codes of a run that was stopped, and of one whose model has got worse.
const STOPPED: u8 = 5;
const WORSE: u8 = 6;

/// The seconds of a forward pass of one row, and those that a head needs.
#[derive(Clone, Copy)]
struct HeadCost {
    row_s: f64,
    all_s: f64,
}

impl HeadCost {
    /// `None` if the run has no time limit.
    fn of(plan: &LocalPlan) -> Option<HeadCost> {
        let prepared = &plan.prepared;
        let held_out = prepared.task.objective().ok()?.held_out_rows()?.max(1);
        let row_s = prepared.evaluation_s? / held_out as f64;
        let rows = prepared.task.population.min(HEAD_ROWS) + held_out;
        Some(HeadCost { row_s, all_s: HEAD_PASSES * rows as f64 * row_s + HEAD_ROUNDS_S })
    }

    fn leaves_enough_of(self, left_s: f64) -> bool {
        left_s - self.all_s >= ADAPTER_MIN_S.max(ADAPTER_ROWS_MIN * self.row_s)
    }
}

/// Runs the stages that the flags name or the time allows. Most runs have one. Returns the exit code.
pub(super) fn run(args: &LocalArgs, topology: &Topology, remote: &Remote) -> Result<u8> {
    let began = Instant::now();
    let left_s = || args.run.seconds.map(|seconds| seconds - began.elapsed().as_secs_f64());
    let is_asked = args.run.language.stages == Some(Stages::Both);
    let can_export = !args.processes && !args.baseline;
    refuse_if(
        is_asked && !can_export,
        "--stages both does not go with --processes or --baseline; run one stage at a time",
    )?;
    let first = if is_asked { &stage(args, Stages::Head, args.run.seconds) } else { args };
    let plan = new_plan(first, topology)?;
    let head = HeadCost::of(&plan);
    let has_time = head.zip(left_s()).is_some_and(|(head, left_s)| head.leaves_enough_of(left_s));
    if !(is_asked || (can_export && has_time && adapters_help(&plan))) {
        return run_plan(plan, remote);
    }
    // Its model would stay in memory beside the next one.
    drop(plan);
    let head_s = head.map_or(0.0, |head| head.all_s);
    let adapters_s = left_s().map(|left_s| (left_s - head_s).max(left_s / 2.0).max(1.0));
    say!(
        "first run of two: adapters in the upper layers{}; --stages head skips them",
        adapters_s.map_or(String::new(), |seconds| format!(", for at most {}", span(seconds)))
    );
    let mut room = room_beside(args.export.as_deref())?;
    let adapted = room.path().join("model");
    let adapters = stage(args, Stages::Adapters, adapters_s);
    let adapters =
        LocalArgs { export: Some(adapted.clone()), trace: None, is_interim: true, ..adapters };
    let mut result = new_plan(&adapters, topology).and_then(|plan| run_plan(plan, remote));
    if let Ok(code @ (0 | WORSE)) = result {
        let mut head = stage(args, Stages::Head, left_s().map(|left_s| left_s.max(1.0)));
        if code == WORSE {
            say!("second run of two: a linear head on the model without those adapters");
        } else {
            say!("second run of two: a linear head on the model with its adapters");
            head.run.inputs.weights = Some(adapted.display().to_string());
        }
        result = new_plan(&head, topology).and_then(|plan| run_plan(plan, remote));
    }
    if adapted.exists() && !matches!(result, Ok(0)) {
        let export = args.export.as_ref().filter(|_| matches!(result, Ok(STOPPED)));
        let moved = export.filter(|to| !to.exists() && std::fs::rename(&adapted, to).is_ok());
        room.disable_cleanup(moved.is_none());
        let path = moved.unwrap_or(&adapted).display();
        say!("the model with its adapters is in {path}; --weights {path} trains a head on it");
    }
    result
}

/// Whether this is a default run of the kind on which adapters were measured to gain: the classes
/// of a decoder. The export of a quantized model would need several times its memory.
fn adapters_help(plan: &LocalPlan) -> bool {
    let LocalPlan { args, prepared, .. } = plan;
    let ModelSpec::Language(spec) = &prepared.spec else { return false };
    spec.task == LanguageTask::Classify
        && args.run.language.stages.is_none()
        && args.run.rounds.is_none()
        && folder_bytes(&args.run.inputs).is_some()
        && prepared.task.objective().is_ok_and(|objective| is_head_on_new_decoder(&**objective))
}

fn stage(args: &LocalArgs, stages: Stages, seconds: Option<f64>) -> LocalArgs {
    let mut args = args.clone();
    args.run.language.stages = Some(stages);
    args.run.seconds = seconds;
    args
}

/// A folder for the first run's export. The system's temporary folder may be in memory.
fn room_beside(export: Option<&Path>) -> Result<tempfile::TempDir> {
    let parent = match export {
        Some(export) => std::path::absolute(export)?.with_file_name(""),
        None => home()?,
    };
    std::fs::create_dir_all(&parent)
        .and_then(|()| tempfile::Builder::new().prefix("adapters-").tempdir_in(&parent))
        .with_context(|| format!("cannot make a folder for the adapters in {}", parent.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adapters_get_a_run_only_if_the_head_leaves_them_enough_time() {
        for (row_s, all_s, left_s, expected) in [
            (0.04, 300.0, 300.0, false),
            (0.04, 300.0, 900.0, false),
            (0.04, 300.0, 1800.0, true),
            (1.0, 6000.0, 7200.0, false),
            (1e-5, 60.0, 120.0, false),
        ] {
            assert_eq!(HeadCost { row_s, all_s }.leaves_enough_of(left_s), expected, "{left_s}");
        }
    }
}
