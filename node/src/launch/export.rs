//! What is written of a run's model: its folder, and its quality on held-out rows.

use std::path::Path;

use anyhow::Result;
use rumormill::data::Dataset;
use rumormill::model::objective::Evaluation;
use rumormill::model::params::State;
use rumormill::run::successor::Past;
use serde_json::json;

use crate::black_box;
use crate::config::run_file::RunFile;
use crate::daemon::compute::FinalModel;
use crate::daemon::report::classes::ClassReport;
use crate::daemon::report::measure::Measure;
use crate::prepare::script::fixed_file;
use crate::storage::export::{self, Provenance};
use crate::storage::file::write_atomically;
use crate::storage::models::HeldOut;
use crate::storage::training::Training;

/// Where the model of a run comes from, which has these rounds and this `past`.
pub(crate) fn provenance(
    file: &RunFile,
    round: u64,
    past: Option<Past>,
    members: Option<String>,
) -> Provenance {
    Provenance {
        run: file.run.run_id().to_string(),
        round,
        model: file.run.model.clone(),
        fixed: fixed_file(&file.node.inputs),
        members,
        black_box: file.run.black_box.clone(),
        training: past.and_then(|past| Training::of(&file.run, past)),
    }
}

/// Writes the model of a run into a new folder. A language model gets its tokenizer, too.
pub(crate) fn export_folder(
    folder: &Path,
    #[cfg_attr(not(feature = "language"), expect(unused_variables))] file: &RunFile,
    dataset: &Dataset,
    state: &State,
    origin: Provenance,
) -> Result<()> {
    // Without the feature, no such model has been loaded.
    #[cfg(feature = "language")]
    if let rumormill::model::objective::ModelSpec::Language(spec) = file.run.model.parse()? {
        let weights = file.node.inputs.weights.as_deref();
        super::language_export::export(weights, &spec, dataset, state, folder)?;
        let path = folder.join(crate::daemon::report::members::FILE_NAME);
        return origin.members.map_or(Ok(()), |json| write_atomically(&path, json));
    }
    export::write_folder(folder, &origin, dataset, state)?;
    let table = origin.black_box.and_then(|settings| black_box::table(state, &settings));
    table.map_or(Ok(()), |table| write_atomically(&folder.join(black_box::PARAMETERS_NAME), table))
}

/// The quality of a model of this kind on some rows of a dataset, which have this name.
pub(crate) fn describe(
    name: &str,
    dataset: &Dataset,
    kind: &str,
    model: &FinalModel<'_>,
) -> HeldOut {
    let FinalModel { state, test, round, .. } = *model;
    let Evaluation { loss, accuracy, count, .. } = *test;
    let confusion = ClassReport::new(&dataset.class_names, &test.confusion);
    let rmse = dataset.target.map(|(scale, _)| loss.sqrt() / scale);
    let mut object = json!({
        "data": name, "rows": count, "loss": loss, "accuracy": accuracy,
        "round": round, "state_hash": hex::encode(state.hash()),
    });
    if let Some(rmse) = rmse {
        object["rmse"] = json!(rmse);
    }
    if let Some(confusion) = &confusion {
        object["per_class"] = json!(confusion);
    }
    let text = format!(
        "{name}: {} over {count} rows, after {round} rounds\n{}{}",
        Measure::new(kind).quality(accuracy, loss),
        rmse.map(|rmse| format!("root mean square error: {rmse:.4}\n")).unwrap_or_default(),
        confusion.map(|confusion| confusion.to_text()).unwrap_or_default(),
    );
    HeldOut { object, text }
}
