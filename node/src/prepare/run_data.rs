//! Loads the data of an existing run.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::data::Dataset;
use rumormill::data::cells::{Hints, canonical};
use rumormill::data::extract::Extracts;
use rumormill::data::source::{DataFormat, DataSource};

use crate::config::busy::busy;
use crate::config::look::look;
use crate::config::run_file::RunFile;
use crate::prepare::released::{self, Reading};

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
        let source = self.node.inputs.source(&self.run.model.parse()?);
        let first = released::own_reading(&self.run, Reading { source, look });
        self.read_checked(first.clone()).or_else(|error| {
            let mut others =
                released::other_readings(self, first, error.is::<OtherData>()).into_iter();
            let (dataset, reading) =
                others.find_map(|reading| self.read_checked(reading).ok()).ok_or(error)?;
            if reading.source.columns.is_one_table {
                released::warn_of_one_table();
            }
            Ok((dataset, reading))
        })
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
