//! The first half of a node's start: it takes its data directory, and loads its model and its data.

use std::sync::Arc;

use anyhow::{Result, ensure};
use rumormill::base::id::Height;
use rumormill::model::objective::{Evaluation, Split};
use rumormill::model::params::State;
use rumormill::protocol::message::Part;
use rumormill::run::continuation::Continuation;

use super::graph_name::identity_as;
use super::open::LoadedNode;
use crate::config::run_file::RunFile;
use crate::daemon::sync::download;
use crate::error::Error;
use crate::loss::{Loss, LossObjective};
use crate::member::directory::{check_run_file, keep_base};
use crate::member::plan::Launch;
use crate::member::rows;
use crate::member::settings::Settings;
use crate::prepare::loss;
use crate::prepare::prepared::{Prepared, cores};
use crate::prepare::task::LearnerKind;
use crate::script::Session;
use crate::storage::file::{make_private, remove_parts};
use crate::storage::identity::{DirectoryLock, Identity};
use crate::storage::{checkpoint, run_key};

const ONLY_FOR_ITS_PROGRAM: &str = "this run trains the loss of a Rust program, so only that program can take part; ask the run's creator for it";

/// Members that deal the rows still evaluate this number of held-out ones.
const EVALUATED_MIN: usize = 150;

/// The settings of a node before its start. [`Node::builder`](crate::Node::builder) makes one.
///
/// By default, the node listens on a free TCP port of all interfaces, and contacts only the members
/// of its run. Without a [data directory](NodeBuilder::data_dir), it removes its files when it ends.
/// It keeps them only while the run needs its vote: the next node that joins this run on this
/// machine then takes its place.
#[must_use = "a node trains only after `start`"]
#[derive(derive_more::Debug)]
pub struct NodeBuilder {
    #[debug(skip)]
    pub(crate) plan: Launch,
    pub(crate) settings: Settings,
    /// What only a node of the library has.
    #[debug(skip)]
    pub(crate) embedding: Embedding,
}

/// What a Rust program gives its node.
#[derive(Default)]
pub(crate) struct Embedding {
    /// What the node trains, instead of the model and the data that a run file names.
    pub(crate) loss: Option<Box<dyn Loss>>,
    pub(crate) creation: Option<Creation>,
    /// The most calls of the loss at a time, if the program has chosen that.
    pub(crate) threads: Option<usize>,
    /// The lock of the data directory, if it was taken already.
    pub(crate) lock: Option<DirectoryLock>,
    /// The first setting that was invalid.
    pub(crate) mistake: Option<Error>,
}

/// What the creator of a new run still has to write into its data directory.
pub(crate) struct Creation {
    pub(crate) run_key: Identity,
    pub(crate) base: State,
}

impl NodeBuilder {
    /// A node that trains what its run file names.
    pub(crate) fn new(plan: Launch, settings: Settings) -> NodeBuilder {
        NodeBuilder { plan, settings, embedding: Embedding::default() }
    }

    /// Locks the data directory, and loads what the node trains. That is a Rust program's `loss`, if it has one.
    pub(crate) fn load(self, loss: Option<&Arc<LossObjective>>) -> Result<LoadedNode> {
        let NodeBuilder { mut plan, settings, embedding } = self;
        let directory = plan.directory.clone();
        let lock = embedding.lock.map_or_else(|| DirectoryLock::acquire(&directory), Ok)?;
        make_private(&directory);
        if let Some(Creation { run_key, base }) = embedding.creation {
            check_run_file(&directory, &plan.file)?;
            run_key::write(&directory.join("run.toml"), &run_key)?;
            let path = download::path_of(&directory, Height(0), Part::Model);
            checkpoint::write_base(&path, &plan.file.run, &base)?;
        }
        keep_base(&mut plan.file, &directory, plan.base.take())?;
        remove_parts(&directory);
        // The key of a local run's process is as new as its log.
        let distrust_log =
            Identity::exists(&directory) && !settings.local.has_parent && !plan.is_new;
        let identity = identity_as(&plan, settings.graph_name.as_deref())?;
        let mut prepared = match loss {
            Some(objective) => loss::load(&plan.file, objective)?,
            None => load_files(&mut plan, settings.stay)?,
        };
        plan.file.node.inputs = plan.file.node.inputs.with_whole_paths();
        if plan.file.run.has_own_rows() {
            prepared.set_baseline(&evaluate_first_model(&plan.file, &prepared)?);
        }
        Ok(LoadedNode { plan, prepared, settings, identity, distrust_log, lock })
    }
}

/// Evaluates the model with which the training began. That is the base model, except in the
/// successor of a built-in model: on a few rows, chance decides which of two trained models is better.
fn evaluate_first_model(file: &RunFile, prepared: &Prepared) -> Result<Evaluation> {
    let is_successor = file.run.continues.is_some_and(|from| from != Continuation::OF_FILE);
    if !is_successor || !prepared.spec.is_built_in() {
        return prepared.evaluate_base(Split::Sample);
    }
    let mut untrained = file.clone();
    untrained.node.inputs.base = None;
    let mut first = prepared.clone();
    (_, first.task.base) = untrained.model(&prepared.dataset)?;
    first.evaluate_base(Split::Sample)
}

/// Loads the data and the model that the run file names, and tells the user what was found in them.
fn load_files(plan: &mut Launch, stays: bool) -> Result<Prepared> {
    let only_serves = plan.only_serves(stays);
    let Launch { file, directory, .. } = plan;
    ensure!(!loss::is_run_of_a_loss(&file.run), ONLY_FOR_ITS_PROGRAM);
    #[cfg(feature = "language")]
    crate::config::scorer::check(
        &file.run,
        file.node.inputs.reward.as_deref().unwrap_or_default(),
    )?;
    let has_own_rows = file.run.has_own_rows();
    let mut prepared =
        rows::prepare(file, directory).map_err(|error| rows::unfit(error, has_own_rows))?;
    rows::check_own(file, &prepared, directory)?;
    if only_serves {
        prepared.task.learner = LearnerKind::Script(Some(Arc::new(Session::absent()?)));
    }
    prepared.works()?;
    prepared.task.threads = cores();
    let held_out = prepared.task.objective().ok().and_then(|it| it.held_out_rows()).unwrap_or(0);
    prepared.task.held_out_stride = prepared.row_parts().min(held_out / EVALUATED_MIN).max(1);
    for note in prepared.notes() {
        match note.strip_prefix("warning: ") {
            Some(warning) => tracing::warn!("{warning}"),
            None => tracing::info!("{note}"),
        }
    }
    Ok(prepared)
}
