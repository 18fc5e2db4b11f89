//! Loads the data of an existing run. A run keeps the dataset with which it began, although earlier releases read some files differently.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::data::Dataset;
use rumormill::data::cells::{Hints, canonical};
use rumormill::data::extract::Extracts;
use rumormill::data::file::Found;
use rumormill::data::kind::DecimalMark;
use rumormill::data::source::{DataFormat, DataSource};

use crate::config::busy::busy;
use crate::config::look::{look_for, look_past_delta_log};
use crate::config::run_file::RunFile;

/// A node's data are not those of its run.
#[derive(Debug, thiserror::Error)]
#[error(
    "dataset {data} has hash {found}, the run was made with {run} (run.data_hash): all nodes of this run need the same rows, even if \
     shards are cut from them; for members with different files, make a run with --shards own"
)]
pub(crate) struct OtherData {
    pub(super) data: String,
    pub(super) found: String,
    pub(super) run: String,
}

/// A way to read a run's files.
#[derive(Clone)]
pub(super) struct Reading {
    source: DataSource,
    look: fn(&Path) -> std::io::Result<Found>,
}

/// Tells the user that a run reads its folders as release 0.4.0 did.
pub(crate) fn warn_of_one_table() {
    tracing::warn!(
        "this run reads its folder of data as the release that made it did: test splits are trained on, and a Delta table may have \
         other rows and labels than its log says; `rumormill init` and `rumormill local` make runs that read it right"
    );
}

impl RunFile {
    /// Loads other data in the form of the run's data, as held-out rows.
    ///
    /// A file is read together with the run's own training rows, because those number the classes. A folder is read alone.
    /// `hints` are about these data only.
    ///
    /// # Errors
    /// It cannot be read, or does not fit the run's data.
    pub fn other_data(
        &self,
        data: &str,
        format: Option<DataFormat>,
        hints: Hints,
    ) -> Result<Dataset> {
        let (own, Reading { source: mut ours, look }) = self.read_data()?;
        ours.columns.of_new_test = Some(hints);
        let source = match Path::new(data).is_file() {
            true => DataSource { test: Some(data.into()), format: format.or(ours.format), ..ours },
            false => DataSource { data: data.into(), test: None, format, ..ours },
        };
        let mut other = self.read_by(&Reading { source, look })?;
        let trained = other.train.labels.iter().max().map_or(0, |last| usize::from(*last) + 1);
        if other.class_names.get(..trained) == own.class_names.get(..trained)
            && other.class_names != own.class_names
        {
            // The classes after those of the training rows come from each file's own test rows.
            for label in &mut other.test.labels {
                let name = &other.class_names[usize::from(*label)];
                let class =
                    own.class_names.iter().position(|class| canonical(class) == canonical(name));
                *label = class.with_context(|| {
                    format!("{data}: the model does not know the label {name:?}; `rumormill predict` counts such rows as wrong")
                })? as u16;
            }
            other.classes = own.classes;
            other.class_names = own.class_names;
        }
        Ok(other)
    }

    /// The extracts that replace the run's files, or `None` if the files hold only what is trained
    /// on.
    pub(crate) fn extracts(&self) -> Result<Option<Extracts>> {
        let (_, Reading { source, look }) = self.read_data()?;
        Ok(busy("packing the data", || source.extracts(&look))?)
    }

    /// Loads the dataset whose hash the manifest has. Also returns the reading that gives it.
    pub(super) fn read_data(&self) -> Result<(Dataset, Reading)> {
        let mut source = self.node.inputs.source(&self.run.model.parse()?);
        source.columns.prefers_names = !self.run.ruleset().numbered_columns;
        source.columns.is_literal = !self.run.ruleset().mended_tables;
        let present = Reading { source, look: look_for(&self.run) };
        self.read_checked(present.clone()).or_else(|error| {
            // A run that continues an earlier one has newer rules than its rows.
            let mut literal = present.clone();
            literal.source.columns.is_literal = true;
            let mut named = literal.clone();
            named.source.columns.prefers_names = true;
            let is_other = self.run.continues.is_some() && self.run.schema.is_none();
            let others = self.earlier_readings(&named, &error);
            let mut earlier =
                is_other.then_some([literal, named]).into_iter().flatten().chain(others);
            let (dataset, reading) =
                earlier.find_map(|reading| self.read_checked(reading).ok()).ok_or(error)?;
            if reading.source.columns.is_one_table {
                warn_of_one_table();
            }
            Ok((dataset, reading))
        })
    }

    /// The readings of earlier releases that may succeed where the `present` one has this `error`.
    fn earlier_readings(&self, present: &Reading, error: &anyhow::Error) -> Vec<Reading> {
        let mut reading = present.clone();
        if self.run.schema.is_some() {
            Vec::new()
        } else if self.node.inputs.has_folder() {
            reading.source.columns.is_one_table = true;
            vec![reading.clone(), Reading { look: look_past_delta_log, ..reading }]
        } else if !error.is::<OtherData>() && present.source.columns.decimal.is_none() {
            // Release 0.1.0 took a point for a decimal one where this program asks.
            reading.source.columns.decimal = Some(DecimalMark::Point);
            vec![reading]
        } else {
            Vec::new()
        }
    }

    /// With own rows, the manifest has no hash to compare with.
    fn read_checked(&self, reading: Reading) -> Result<(Dataset, Reading)> {
        let dataset = self.read_by(&reading)?;
        if self.run.schema.is_none() {
            let found = hex::encode(busy("hashing the data", || dataset.hash()));
            let (data, run) = (self.node.inputs.data.clone(), self.run.data_hash.clone());
            ensure!(found == run, OtherData { data, found, run });
        }
        Ok((dataset, reading))
    }

    fn read_by(&self, Reading { source, look }: &Reading) -> Result<Dataset> {
        Ok(busy("reading the data", || match &self.run.schema {
            Some(schema) => source.load_own(schema, look),
            None => source.load(look),
        })?)
    }
}
