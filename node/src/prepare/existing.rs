//! Loads the data and the model of a run that exists.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::model::objective::{ModelSpec, Objective};
use rumormill::model::params::State;
use rumormill::run::manifest::DataMode;

use crate::config::busy::busy;
use crate::config::run_file::RunFile;
use crate::prepare::prepared::{Loaded, Prepared, model};
use crate::prepare::released;
use crate::prepare::task::TrainingTask;

impl RunFile {
    /// The run's model on a dataset, and its base model.
    ///
    /// # Errors
    /// They do not fit each other.
    pub fn model(&self, dataset: &Arc<Dataset>) -> Result<(Arc<dyn Objective>, State)> {
        let spec = self.run.model.parse()?;
        let inputs = &self.node.inputs;
        let (objective, mut base) = model(&spec, dataset, self.run.seed, inputs)?;
        if let Some(parameters) = released::base(&self.run, &spec, dataset)? {
            base = State::from_base(objective.tensors(), parameters)?;
        }
        base.shrink_first(self.run.base_halvings);
        if self.run.sparse.is_some() {
            base = base.widened();
        }
        base.set_scales(&self.run.subspace.scales)
            .map_err(|wrong| anyhow!("run.scales {wrong}"))?;
        if let Some(path) = &inputs.base {
            base = crate::storage::checkpoint::read_base(Path::new(path), &self.run, base.layout())
                .context("node.base")?;
        }
        Ok((objective, base))
    }

    fn load_files(&self, spec: ModelSpec) -> Result<Loaded> {
        let (dataset, data_hash) = (Arc::new(self.read_data()?.0), self.run.data_hash.clone());
        let (objective, base) = busy("preparing model and data", || self.model(&dataset))?;
        let task = TrainingTask::new(objective, &dataset, base);
        Ok(Loaded { dataset, data_hash, spec, task })
    }

    /// Loads the data and the base model, and compares their hashes with the manifest's.
    pub fn prepare(&self) -> Result<Prepared> {
        let spec: ModelSpec = self.run.model.parse()?;
        let shards = match self.run.data_mode {
            DataMode::Public => Shards::Public,
            DataMode::Private => self.run.shards.parse()?,
        };
        let loaded = match spec {
            ModelSpec::BlackBox => crate::prepare::black_box::load(self)?,
            _ if self.node.inputs.table().is_some() => bail!(
                "this run trains {spec}, and minimizes no function; leave --minimize out, or name another run"
            ),
            ModelSpec::Script => crate::prepare::script::load(self)?,
            _ if self.node.inputs.session.is_some() => bail!(
                "this run trains {spec}, not the model of a script; take part without the script, or name another run"
            ),
            ModelSpec::Program { .. } => crate::prepare::program::load(self, shards)?,
            _ if self.node.inputs.program.is_some() => bail!(
                "this run trains {spec}, not the model of a program; take part without --program, or name another run"
            ),
            _ => self.load_files(spec)?,
        };
        self.prepared(loaded, shards)
    }

    /// The run with these data and this model, if its base model is that of the manifest.
    pub(crate) fn prepared(&self, loaded: Loaded, shards: Shards) -> Result<Prepared> {
        let Loaded { spec, task, .. } = &loaded;
        if self.run.sparse.as_ref().is_some_and(|sparse| {
            sparse.tensors != task.base.layout().sizes()
                || sparse.buffers as usize != task.base.layout().buffers().len()
        }) {
            bail!(
                "run.sparse.tensors are not those of the model {spec}: the file was changed by hand; make a new run"
            );
        }
        let classes = loaded.dataset.class_names.len();
        if let Some(balance) = &self.run.balance
            && classes > 1
            && balance.mixture.len() != classes
        {
            bail!(
                "run.balance.mixture has {} shares, but the data have {classes} classes: the file was changed by hand; make a new run",
                balance.mixture.len()
            );
        }
        let found = task.hash_of(&task.base);
        if found != self.run.base_hash {
            let remedy = match &self.node.inputs.weights {
                Some(path) => format!("{path} holds other weights; use the run's weights"),
                None => "it was changed by hand or made by another version; if the run continues \
                         another one, node.base must name the file of its base model"
                    .into(),
            };
            bail!(
                "the base model has hash {found}, the run was made with {} (run.base_hash): {remedy}",
                self.run.base_hash
            );
        }
        Ok(Prepared::new(self.run.clone(), loaded, shards))
    }
}
