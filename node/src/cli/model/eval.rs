//! `rumormill eval`: how good a model is.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::source::DataFormat;
use rumormill::model::objective::{BLACK_BOX, Objective, Scratch, Split};

use crate::cli::model::hints::HintFlags;
use crate::cli::model::models::{announce_kept, kept_by_name};
use crate::cli::model::source::{ModelSource, NodeModel, model};
use crate::cli::which_run::LastRun;
use crate::config::busy::busy;
use crate::console::inline;
use crate::daemon::compute::FinalModel;
use crate::launch::export::describe;
use crate::storage::models::{HeldOut, KeptModel};
use crate::terminal::report;

const NO_ROWS: &str = "a black box has no rows to measure on; `rumormill models` shows the value at which its run ended";

/// Measure the model on held-out rows, or on other data of the same form
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EvalArgs {
    #[command(flatten)]
    source: ModelSource,
    /// Show what a local run measured at its end, by the name in `rumormill models` (default: the
    /// last run that was started in this folder)
    #[arg(long, value_name = "NAME", conflicts_with_all = ["checkpoint", "data", "program"])]
    model: Option<String>,
    /// Other data. If the run's data are a .csv or .libsvm file: such a file, of which all rows are used. Otherwise: a
    /// folder of idx files, of which the held-out rows are used
    #[arg(long)]
    data: Option<String>,
    /// Format of the data file, overriding its suffix: csv, libsvm, idx
    #[arg(long, requires = "data")]
    format: Option<DataFormat>,
    #[command(flatten)]
    hints: HintFlags,
    /// The command that computes the model, if the run was made with --program
    #[arg(long, value_name = "COMMAND", conflicts_with = "data")]
    program: Option<crate::program::Program>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Runs `rumormill eval`.
pub(crate) fn run(args: &EvalArgs) -> Result<u8> {
    if let Some(kept) = kept_model(args)? {
        ensure!(kept.about.model != BLACK_BOX, NO_ROWS);
        let held_out = kept.about.held_out.as_ref().with_context(|| {
            format!("{:?} was not measured on held-out rows when it was kept; name its node's --data-dir, or use `rumormill predict`", kept.name())
        })?;
        announce_kept(&kept);
        return report(args.json, &held_out.object, &held_out.text);
    }
    let NodeModel { mut file, mut prepared, id, state, past } = model(&args.source)?;
    ensure!(!file.run.is_black_box(), NO_ROWS);
    if args.program.is_some() {
        file.node.inputs.program.clone_from(&args.program);
        prepared = file.prepare()?;
    }
    prepared.works()?;
    let judge = |objective: &dyn Objective| {
        busy("evaluating the model", || {
            objective.quality(&state, Split::Test, &mut Scratch::default())
        })
    };
    let (name, evaluation, judged) = match &args.data {
        None => {
            let held_out = judge(&**prepared.task.objective()?);
            (
                format!("held-out rows of {}", inline(&file.run.data)),
                held_out,
                Arc::clone(&prepared.dataset),
            )
        }
        Some(data) => {
            let dataset = file.other_data(data, args.format, args.hints.hints())?;
            let ours = &prepared.dataset;
            if (dataset.features, dataset.classes) != (ours.features, ours.classes) {
                bail!(
                    "{data} has {} features and {} classes, but the data of the run have {} and {}",
                    dataset.features,
                    dataset.classes,
                    ours.features,
                    ours.classes
                );
            }
            let dataset = Arc::new(dataset);
            let (objective, _) = file.model(&dataset)?;
            (data.clone(), judge(&*objective), dataset)
        }
    };
    prepared.works()?;
    let judged_model = FinalModel {
        failure: None,
        members: None,
        calls: None,
        past,
        state: &state,
        test: &evaluation,
        round: id.round,
        is_finished: false,
    };
    let HeldOut { object, text } = describe(&name, &judged, &file.run.model, &judged_model);
    report(args.json, &object, &text)
}

/// The kept model that is meant, unless it is the model of a data directory.
fn kept_model(args: &EvalArgs) -> Result<Option<KeptModel>> {
    if let Some(name) = &args.model {
        return kept_by_name(name).map(Some);
    }
    let ModelSource { data_dir, checkpoint } = &args.source;
    if data_dir.is_some() || checkpoint.is_some() || args.data.is_some() || args.program.is_some() {
        return Ok(None);
    }
    match LastRun::here()? {
        LastRun::Kept(kept) => Ok(Some(kept)),
        LastRun::Node(..) => Ok(None),
    }
}
