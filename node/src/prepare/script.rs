//! Runs of training scripts: their manifest, and the check that a member's script has the run's model.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill::aggregation::Rule;
use rumormill::data::shard::Shards;
use rumormill::model::objective::{ModelSpec, SCRIPT};
use rumormill::model::params::{State, TensorSpec};
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{DataMode, Founders, Manifest, MethodKind};
use rumormill::sparse::fit::Fit;
use rumormill::sparse::settings::{ENDLESS_STEPS, OVERLAP_PARAMETERS_MIN, Sparse};
use rumormill::subspace::learning_rate::{LocalStepsChoice, StepChoice};

use crate::config::gradient::GradientChoice;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::console::usage;
use crate::description::RunDescription;
use crate::prepare::prepared::{Loaded, Prepared};
use crate::prepare::program::{dataset, read_base};
use crate::prepare::task::{LearnerKind, TrainingTask};
use crate::program::check_tensors;
use crate::script::{Description, Session, sketch};

/// The file of a data directory that has the tensors which only exports need.
pub(crate) const FIXED_NAME: &str = "fixed.safetensors";

/// The remedy for scripts that have no backward pass.
pub(crate) const FORWARD_ONLY: &str = "To train with forward passes only, as MeZO does, let the script call \
    `rumormill.share(model, loss, rows=n, method=\"spsa\")` instead of its loop, and start it with plain `python`";

/// The remedy for scripts that draw their models.
const SEARCH: &str =
    "a script that draws its model, as a search does, needs one seed at all members";

impl RunDescription {
    /// These settings with the first of these sessions.
    pub(crate) fn with_session(&self, sessions: &[Arc<Session>]) -> RunDescription {
        let mut settings = self.clone();
        settings.inputs.session = sessions.first().cloned();
        settings
    }

    /// If there is a script, refuses the flags that it decides itself.
    pub(crate) fn check_for_script(&self) -> Result<()> {
        if self.inputs.table().is_some() {
            return self.check_for_black_box();
        }
        if self.inputs.script.is_empty() {
            return Ok(());
        }
        let own = [
            ("--model", self.model.is_some()),
            ("--task", self.task.is_some()),
            ("--from", self.from.is_some()),
            ("--batch", self.batch.is_some()),
            ("--shards", self.shards.are_dealt()),
            ("--step", self.step != StepChoice::Auto),
            ("--decay-from", self.decay_from.is_some()),
            ("this --method", self.method.is_some_and(|method| method != MethodKind::Sparse)),
        ];
        if self.is_spsa() {
            return Err(usage(format!(
                "--method spsa is not for a script after --, which has its own optimizer. {FORWARD_ONLY}"
            )));
        }
        let flag = own.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag));
        if let Some(flag) = flag.or(self.subspace_flag(GradientChoice::Auto)) {
            let more = if flag == "--from" {
                ". `share --train-on` goes on from the last run's model"
            } else {
                ""
            };
            return Err(usage(format!(
                "{flag} is not for a script, which has its own model, data and optimizer; leave it out, or put it after the script{more}"
            )));
        }
        ensure!(self.rounds != Some(0), usage("--max-steps is 0, must be at least 1"));
        Ok(())
    }

    /// Makes a run that begins with the weights of this script.
    pub(super) fn prepare_script(
        &self,
        founders: Founders,
        session: &Arc<Session>,
    ) -> Result<Prepared> {
        let description = &session.description;
        let base = first_weights(session)?;
        let buffers = base.layout().buffers().len() as u32;
        let sparse =
            Sparse::new(base.layout().sizes(), self.rounds.unwrap_or(ENDLESS_STEPS), false)
                .fixed(self.local_steps.and_then(LocalStepsChoice::most), self.group);
        let monna = self.selection != Some(Rule::Mean);
        let overlap = !self.no_overlap && description.can_overlap();
        let loaded = loaded(base, frozen_hash(description), Some(session));
        let manifest = Manifest {
            name: self.name.clone(),
            seed: self.seed(),
            model: SCRIPT.into(),
            data: loaded.dataset.name.clone(),
            data_hash: loaded.data_hash.clone(),
            base_hash: loaded.task.hash_of(&loaded.task.base),
            data_mode: DataMode::Private,
            shards: Shards::Public.to_string(),
            time_limit_ms: self.seconds.map_or(0, |seconds| (1000.0 * seconds).ceil() as u64),
            batch: 1,
            guard: description.can_overlap(),
            faulty: self.tolerate,
            founders,
            continues: Some(Continuation::OF_FILE),
            earlier_trainings: session.training,
            sketches: sketch::text(&description.sketches),
            ..Manifest::template()
        };
        let mut manifest = manifest.with_sparse(Sparse {
            buffers,
            monna,
            overlap,
            orthogonalize: !self.no_orthogonalize && description.may_orthogonalize,
            fit: if overlap { Fit::of_scripts() } else { Fit::of_waiting_scripts() },
            ..sparse
        });
        freeze(&mut manifest, description);
        manifest.check()?;
        Ok(Prepared::new(manifest, loaded, Shards::Public))
    }
}

/// The settings of a run for the next training of a script, and its base model.
pub(crate) fn next_manifest(last: &Manifest, session: &Session) -> Result<(Manifest, State)> {
    let (description, base) = (&session.description, first_weights(session)?);
    let sparse = last.sparse.clone().context("the run has no sparse method")?;
    // The last model may have been too small for overlap.
    let overlap = sparse.overlap || sparse.parameters() < OVERLAP_PARAMETERS_MIN;
    let (tensors, buffers) = (base.layout().sizes(), base.layout().buffers().len() as u32);
    let next = Manifest {
        data: dataset(description.name.as_deref().or(Some("model")), Vec::new(), [0; 2]).name,
        data_hash: frozen_hash(description),
        base_hash: hex::encode(base.hash()),
        earlier_trainings: session.training,
        sketches: sketch::text(&description.sketches),
        step_24: Manifest::template().step_24,
        ..last.clone()
    };
    let mut next = next.with_sparse(Sparse { tensors, buffers, overlap, ..sparse });
    freeze(&mut next, description);
    Ok((next, base))
}

/// Notes the parameters that a script does not train yet.
fn freeze(manifest: &mut Manifest, description: &Description) {
    let frozen = description.frozen_parameters().min(manifest.frozen_max()) as u32;
    manifest.sparse.iter_mut().for_each(|sparse| sparse.frozen = frozen);
}

/// The weights with which a script has started.
fn first_weights(session: &Session) -> Result<State> {
    let description = &session.description;
    let mut parameters =
        session.first_values().context("cannot read the weights of your script")?;
    let buffers = parameters.split_off(description.tensors().iter().map(TensorSpec::len).sum());
    State::from_base(description.tensors(), parameters)
        .and_then(|base| base.widened().with_buffers(description.buffers(), &buffers))
        .context("the model of your script")
}

/// A script's first weights, if they are the run's base model. Then it need not be fetched.
pub(crate) fn own_base(session: &Session, run: &Manifest) -> Option<State> {
    first_weights(session).ok().filter(|base| hex::encode(base.hash()) == run.base_hash)
}

/// Whether a script must sort its tensors into trained, frozen and buffers as release 0.3.0 did. The successors of
/// that release's runs have such tensors.
pub(crate) fn needs_old_tensors(run: &Manifest, own: &Description) -> bool {
    let is_sequel = run.continues != Some(Continuation::OF_FILE) && run.earlier_trainings == 0;
    run.has_scripts() && is_sequel && check_sizes(run, own).is_err()
}

/// Compares a script's model with what a manifest says of the run's. Only the base model has the tensors' names.
pub(crate) fn check_sizes(run: &Manifest, own: &Description) -> Result<()> {
    let sizes = own.tensors().into_iter().map(|tensor| tensor.len() as u64);
    let buffers: usize = own.buffers().iter().map(TensorSpec::len).sum();
    let fits = |sparse: &Sparse| {
        sparse.tensors.iter().copied().eq(sizes) && sparse.buffers as usize == buffers
    };
    ensure!(run.sparse.as_ref().is_some_and(fits), "its model is not the creator's; {SEARCH}");
    check_frozen(run, own)
}

fn check_frozen(run: &Manifest, own: &Description) -> Result<()> {
    let difference = match run.sketches.is_empty() {
        _ if frozen_hash(own) == run.data_hash => None,
        true => Some("its frozen parameters or large buffers are others".into()),
        false => sketch::difference(&own.sketches, &run.sketches),
    };
    let Some(difference) = difference else { return Ok(()) };
    bail!(
        "your script's model is not that of the run: {difference}. Same pretrained weights and precision? Same seed for random ones?"
    )
}

impl Prepared {
    /// The same run for the member with another script.
    pub(crate) fn for_script(&self, session: &Arc<Session>) -> Result<Prepared> {
        check(session, &self.manifest, &self.task.base)?;
        let loaded = loaded(self.task.base.clone(), String::new(), Some(session));
        let mut own = Prepared::new(self.manifest.clone(), loaded, self.shards);
        own.task.threads = self.task.threads;
        Ok(own)
    }
}

/// The model of an existing run. If this node has a script, it must be like that of the run's creator.
pub(super) fn load(file: &RunFile) -> Result<Loaded> {
    let (base, session) = (read_base(file)?, file.node.inputs.session.as_ref());
    session.map(|session| check(session, &file.run, &base)).transpose()?;
    Ok(loaded(base, file.run.data_hash.clone(), session))
}

fn loaded(base: State, data_hash: String, session: Option<&Arc<Session>>) -> Loaded {
    let name = session.and_then(|session| session.description.name.as_deref()).or(Some("model"));
    let task = TrainingTask {
        held_out_stride: 1,
        base,
        learner: LearnerKind::Script(session.cloned()),
        population: 0,
        threads: 1,
    };
    Loaded {
        dataset: Arc::new(dataset(name, Vec::new(), [0; 2])),
        data_hash,
        spec: ModelSpec::Script,
        task,
    }
}

fn specs(base: &State) -> Vec<TensorSpec> {
    base.layout()
        .tensors()
        .iter()
        .map(|tensor| TensorSpec::new(&tensor.name, &tensor.shape))
        .collect()
}

fn frozen_hash(description: &Description) -> String {
    blake3::hash(description.frozen.as_bytes()).to_hex().to_string()
}

fn check(session: &Session, run: &Manifest, base: &State) -> Result<()> {
    let (specs, own) = (specs(base), &session.description);
    let (tensors, buffers) = specs.split_at(base.layout().sizes().len());
    check_tensors(&own.tensors(), tensors, "script")
        .map_err(|error| anyhow!("{error} And {SEARCH}"))?;
    check_tensors(&own.buffers(), buffers, "script").context("the buffers")?;
    check_frozen(run, own)
}

/// The file of the tensors that only exports need, if the node's script has written one.
pub(crate) fn fixed_file(inputs: &Inputs) -> Option<PathBuf> {
    match &inputs.session {
        Some(session) => session.fixed.clone(),
        None => Some(Path::new(inputs.base.as_ref()?).with_file_name(FIXED_NAME))
            .filter(|path| path.exists()),
    }
}
