//! Runs in which each member has a file of its own: the founders' summaries, and what joining has brought.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use rumormill::data::schema::{Outline, Schema};
use rumormill::data::shard::Shards;
use rumormill::data::source::DataSource;
use rumormill::data::summary::Summary;
use rumormill::data::{Dataset, excerpt, listed};
use rumormill::model::cross_validation::train_alone;
use rumormill::model::objective::Evaluation;
use serde::{Deserialize, Serialize};

use crate::config::busy::busy;
use crate::config::inputs::Inputs;
use crate::config::language::look;
use crate::config::prepared::{Prepared, model};
use crate::config::run_args::RunArgs;
use crate::config::task::TrainingTask;

/// What the schema of a new run is settled from.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundersRows {
    /// The columns of the run's creator.
    pub outline: Outline,
    /// The summaries of all founders.
    pub summaries: Vec<Summary>,
}

/// What `rumormill look --summary` prints, and `rumormill init --summary` reads.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SummaryFile {
    pub(crate) outline: Outline,
    pub(crate) summary: Summary,
}

impl FoundersRows {
    /// Adds the summary of a file on this machine.
    pub(crate) fn add_rows(&mut self, source: &DataSource) -> Result<()> {
        let (summary, _) = busy("reading the data", || source.summarize(&self.outline, &look))?;
        self.summaries.push(summary);
        Ok(())
    }

    /// Adds a summary that a founder has sent as a file.
    pub(crate) fn add_file(&mut self, path: &Path) -> Result<()> {
        let text = rumormill::data::decode(&std::fs::read(path)?).map_err(anyhow::Error::msg)?;
        let SummaryFile { outline, summary } = serde_json::from_str(&text)
            .context("this is no output of `rumormill look FILE --summary`")?;
        let (summary, lacking) = summary.aligned(&outline, &self.outline);
        let names = listed(lacking.iter().map(|name| excerpt(name)));
        ensure!(
            lacking.len() <= self.outline.head.names.len() / 2,
            "most columns of the run are missing in it: {names}"
        );
        if !lacking.is_empty() {
            eprintln!(
                "warning: {} lacks these columns, or has them of another kind: {names}",
                path.display()
            );
        }
        let remedy = "write it with the run's --task and --label-column";
        self.summaries.push(
            summary.checked(&self.outline).map_err(|problem| anyhow!("{problem}; {remedy}"))?,
        );
        Ok(())
    }
}

impl RunArgs {
    /// Whether each member of this run brings a file.
    pub(crate) fn has_own_files(&self) -> bool {
        self.shards == Shards::Own && self.inputs.program.is_none()
    }

    /// The outline and the summary of this node's own file.
    pub(crate) fn own_rows(&self) -> Result<FoundersRows> {
        let source = self.inputs.source(&self.named_spec()?.0);
        let (outline, own) = busy("reading the data", || source.outline(&look))?;
        Ok(FoundersRows { outline, summaries: vec![own] })
    }

    /// The schema of a new run, if its members bring files.
    pub(super) fn schema(&self) -> Result<Option<Schema>> {
        if !self.has_own_files() {
            return Ok(None);
        }
        let FoundersRows { outline, summaries } =
            self.founders_rows.clone().map_or_else(|| self.own_rows(), Ok)?;
        Schema::settle(outline, &summaries).map(Some).context("the rows of all founders")
    }
}

impl Prepared {
    /// The same run for the member with these inputs.
    pub(crate) fn for_rows(&self, inputs: &Inputs) -> Result<Prepared> {
        let schema =
            self.manifest.schema.as_ref().context("the members of this run bring no files")?;
        let dataset = Arc::new(busy("reading the data", || {
            inputs.source(&self.spec).load_own(schema, &look)
        })?);
        let (objective, _) = busy("preparing model and data", || {
            model(&self.spec, &dataset, self.manifest.seed, inputs)
        })?;
        let task = TrainingTask {
            threads: self.task.threads,
            ..TrainingTask::new(objective, &dataset, self.task.base.clone())
        };
        Ok(Prepared { dataset, task, ..self.clone() })
    }
}

/// How a model of these rows alone does on their held-out part. `None` unless they are a table that takes only seconds.
pub(crate) fn alone(dataset: &Dataset, seed: u64) -> Option<Evaluation> {
    let is_table = dataset.features > 0
        && !matches!(dataset.train.features, rumormill::data::Features::Text(_));
    let own =
        is_table.then(|| Arc::new(Dataset { logit_offsets: Vec::new(), ..dataset.clone() }))?;
    busy("training a model of these rows alone, for comparison", || train_alone(&own, seed))
}
