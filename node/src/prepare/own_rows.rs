//! Runs in which each member has a file of its own: the founders' summaries, and what joining has brought.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill::data::balance::Balance;
use rumormill::data::founders::{Founder, are_uneven, differences, have_other_classes};
use rumormill::data::mismatch::{described, mismatches};
use rumormill::data::schema::{Outline, Schema};
use rumormill::data::shard::Shards;
use rumormill::data::source::DataSource;
use rumormill::data::summary::Summary;
use rumormill::data::withheld::ROWS_MIN;
use rumormill::data::{Dataset, listed};
use rumormill::model::cross_validation::train_alone;
use rumormill::model::objective::Evaluation;
use rumormill::sparse::judge::COMPARED_MIN;
use serde::{Deserialize, Serialize};

use crate::config::busy::busy;
use crate::config::inputs::Inputs;
use crate::config::look::look;
use crate::description::{FoundersRows, RunDescription};
use crate::prepare::prepared::{Prepared, model};
use crate::prepare::task::TrainingTask;

/// The number of differences between founders that are shown in full.
const SHOWN: usize = 8;

/// What follows from the founders' rows.
pub(super) struct Settled {
    pub(super) schema: Schema,
    /// How members draw their rows, if the run is one of SPSA.
    pub(super) balance: Balance,
    /// Whether some founder has other classes than most, and the user has left the defense to the
    /// run.
    pub(super) has_other_classes: bool,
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
        self.founders.push(founder(source.data.as_ref(), summary));
        Ok(())
    }

    /// Adds a summary that a founder has sent as a file.
    pub(crate) fn add_file(&mut self, path: &Path) -> Result<()> {
        let text = rumormill::data::decode(&std::fs::read(path)?).map_err(anyhow::Error::msg)?;
        let SummaryFile { outline, summary } = serde_json::from_str(&text)
            .context("this is no output of `rumormill look FILE --summary`")?;
        let summary = summary.aligned(&outline, &self.outline).map_err(anyhow::Error::msg)?;
        let remedy = "write it with the run's --task and --label-column";
        let summary =
            summary.checked(&self.outline).map_err(|problem| anyhow!("{problem}; {remedy}"))?;
        self.founders.push(founder(path, summary));
        Ok(())
    }

    /// Settles the schema and the balance of SPSA's draws, and warns of what differs between the founders.
    ///
    /// # Errors
    /// The founders write the same thing differently, or have too few rows.
    fn settle(self) -> Result<Settled> {
        for founder in &self.founders {
            if let Some(mismatch) = described(&mismatches(&self.outline, founder, &self.founders)) {
                bail!(mismatch);
            }
        }
        let summaries = Vec::from_iter(self.founders.iter().map(|founder| founder.summary.clone()));
        let schema = Schema::settle(self.outline, &summaries).context("the rows of all members")?;
        ensure!(
            schema.has_scales(),
            "the members have too few rows: a member shares the mean of a column only if it has {ROWS_MIN} values, and no \
             column with such a mean varies; one member needs more rows"
        );
        let mut shown = differences(&schema.outline, &self.founders);
        let more =
            listed(shown.split_off(SHOWN.min(shown.len())).into_iter().map(|found| found.column));
        shown.iter().for_each(|found| say!("warning: {}", found.text));
        if !more.is_empty() {
            say!("warning: the members' files also differ in {more}");
        }
        let doubtful = shown.into_iter().map(|found| found.column).collect();
        // Each member is compared with the schema at its start, which no founder may fail.
        let mut trusted = BTreeSet::new();
        for founder in &self.founders {
            let summary = Summary { trusted: Vec::new(), ..founder.summary.clone() };
            let found = schema.mismatches(&Founder { summary, name: String::new() });
            trusted.extend(found.into_iter().map(|found| found.column));
        }
        Ok(Settled {
            balance: schema.balance(&summaries),
            has_other_classes: have_other_classes(&self.founders),
            schema: Schema { doubtful, trusted: trusted.into_iter().collect(), ..schema },
        })
    }
}

/// Tells the user what a summary has left on this machine.
pub(crate) fn tell_withheld(summary: &Summary) {
    for note in &summary.withheld.notes {
        say!("{note}");
    }
}

/// A founder that people know by this file.
pub(crate) fn founder(file: &Path, summary: Summary) -> Founder {
    Founder { name: file.file_name().unwrap_or_default().to_string_lossy().into_owned(), summary }
}

impl RunDescription {
    /// Whether each member of this run brings a file.
    pub(crate) fn has_own_files(&self) -> bool {
        self.shards == Shards::Own && self.inputs.program.is_none() && self.loss.is_none()
    }

    /// The outline and the summary of this node's own file.
    pub(crate) fn own_rows(&self) -> Result<FoundersRows> {
        let source = self.inputs.source(&self.named_spec()?.0);
        let (outline, own) = busy("reading the data", || source.outline(&look))?;
        Ok(FoundersRows { outline, founders: vec![founder(source.data.as_ref(), own)] })
    }

    /// What follows from the founders' rows for a new run, if its members bring files.
    pub(super) fn settled(&self) -> Result<Option<Settled>> {
        if !self.has_own_files() {
            return Ok(None);
        }
        let rows = self.founders_rows.clone().map_or_else(|| self.own_rows(), Ok)?;
        // Only the summaries of this machine's files have such notes.
        for Founder { name, summary } in &rows.founders {
            for note in &summary.withheld.notes {
                say!("{name}: {note}");
            }
        }
        if rows.founders.len() >= COMPARED_MIN
            && self.selection.is_none()
            && are_uneven(&rows.founders)
        {
            say!(
                "warning: the members differ much in size. To withstand a liar, no member counts much more than the median one, \
                 so the model can end several points below one of all rows together. If all trust each other, make the run with \
                 --method sparse --selection mean"
            );
        }
        let mut settled = rows.settle()?;
        settled.has_other_classes &= self.selection.is_none();
        Ok(Some(settled))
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
    let train = || train_alone(dataset, seed);
    is_table.then(|| busy("training a model of these rows alone, for comparison", train))?
}
