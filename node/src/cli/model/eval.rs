//! `rumormill eval`: how good a model is.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::source::DataFormat;
use rumormill::model::objective::{BLACK_BOX, Objective, Scratch, Split};

use crate::cli::model::hints::HintFlags;
use crate::cli::model::models::description;
use crate::cli::model::source::{ModelSource, model};
use crate::cli::which_run::fitting;
use crate::config::busy::busy;
use crate::daemon::compute::FinalModel;
use crate::launch::export::describe;
use crate::member::directory::home;
use crate::storage::file::newest;
use crate::storage::log::LOG_NAME;
use crate::storage::models::{self, HeldOut, KeptModel, MODEL};
use crate::terminal::report;

const NO_ROWS: &str = "a black box has no rows to measure on; `rumormill models` shows the value at which its run ended";

/// Measure the model on held-out rows, or on other data of the same form
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EvalArgs {
    #[command(flatten)]
    source: ModelSource,
    /// Show what a local run measured at its end, by the name in `rumormill models` (default: the last one, unless a node ran later)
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
            format!("{:?} is no model of a local run; name its node's --data-dir, or use `rumormill predict`", kept.name())
        })?;
        say!("using the model {:?} ({})", kept.name(), description(&kept));
        return report(args.json, &held_out.object, &held_out.text);
    }
    let (mut file, mut prepared, id, state) = model(&args.source)?;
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
            (format!("held-out rows of {}", file.run.data), held_out, Arc::clone(&prepared.dataset))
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
        let found = models::kept(&home()?).into_iter().find(|kept| kept.name() == *name);
        return found
            .map(Some)
            .with_context(|| format!("there is no model {name:?}; `rumormill models` lists them"));
    }
    let ModelSource { data_dir, checkpoint } = &args.source;
    if data_dir.is_some() || checkpoint.is_some() || args.data.is_some() || args.program.is_some() {
        return Ok(None);
    }
    let changed = |file: std::path::PathBuf| file.metadata().and_then(|file| file.modified()).ok();
    let node = fitting()?.first().and_then(|node| changed(newest(node).join(LOG_NAME)));
    let is_meant =
        |kept: &KeptModel| kept.about.held_out.is_some() || kept.about.model == BLACK_BOX;
    let last = models::kept(&home()?).into_iter().find(is_meant);
    Ok(last.filter(|kept| changed(kept.path.join(MODEL)) > node))
}
