//! How earlier releases have read tables and drawn base models.
//!
//! A run keeps the dataset with which it began, and its successors keep it, too.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use rumormill::data::Dataset;
use rumormill::data::file::Found;
use rumormill::data::folder::DELTA_LOG;
use rumormill::data::kind::DecimalMark;
use rumormill::data::source::DataSource;
use rumormill::model::objective::{ModelSpec, TableModel};
use rumormill::run::manifest::Manifest;

use crate::config::look::look;
use crate::config::run_file::RunFile;

/// A way to read a run's files.
#[derive(Clone)]
pub(super) struct Reading {
    pub(super) source: DataSource,
    pub(super) look: fn(&Path) -> std::io::Result<Found>,
}

/// The first parameters of a run, if its release has drawn other ones than this program.
pub(super) fn base(
    run: &Manifest,
    spec: &ModelSpec,
    dataset: &Arc<Dataset>,
) -> Result<Option<Vec<f32>>> {
    if !run.ruleset().random_regression_base || !matches!(spec, ModelSpec::Regression { .. }) {
        return Ok(None);
    }
    Ok(Some(TableModel::new(spec, Arc::clone(dataset))?.glorot_base(run.seed)))
}

/// Turns this program's `reading` into that of the release that has made the run.
pub(super) fn own_reading(run: &Manifest, mut reading: Reading) -> Reading {
    let rules = run.ruleset();
    reading.source.columns.prefers_names = !rules.numbered_columns;
    reading.source.columns.is_literal = !rules.mended_tables;
    if !rules.delta_tables {
        reading.look = look_past_delta_log;
    }
    reading
}

/// The readings that may give a run's data hash, after the `failed` one has not.
/// `was_readable` says whether that one gave a dataset at all.
pub(super) fn other_readings(file: &RunFile, failed: Reading, was_readable: bool) -> Vec<Reading> {
    if file.run.schema.is_some() {
        // Own rows have no hash that would show the right one.
        return Vec::new();
    }
    let mut literal = failed;
    literal.source.columns.is_literal = true;
    let mut reading = literal.clone();
    reading.source.columns.prefers_names = true;
    let mut readings = Vec::new();
    if file.run.continues.is_some() {
        // A successor has newer rules than its rows.
        readings.extend([literal, reading.clone()]);
    }
    if file.node.inputs.has_folder() {
        reading.source.columns.is_one_table = true;
        readings.extend([reading.clone(), Reading { look: look_past_delta_log, ..reading }]);
    } else if !was_readable && reading.source.columns.decimal.is_none() {
        // Release 0.1.0 took a point for a decimal one where this program asks.
        reading.source.columns.decimal = Some(DecimalMark::Point);
        readings.push(reading);
    }
    readings
}

/// Tells the user that a run reads its folders as release 0.4.0 did.
pub(crate) fn warn_of_one_table() {
    tracing::warn!(
        "this run reads its folder of data as the release that made it did: test splits are trained on, and a Delta table may have \
         other rows and labels than its log says; `rumormill init` and `rumormill local` make runs that read it right"
    );
}

/// Opens what is at a path, as releases up to 0.3.0 did. They knew no Delta tables, so their runs
/// have all files of such a folder.
fn look_past_delta_log(path: &Path) -> std::io::Result<Found> {
    if path.ends_with(DELTA_LOG) { Err(std::io::ErrorKind::NotFound.into()) } else { look(path) }
}
