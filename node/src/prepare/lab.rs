//! Faults injected into real nodes: what a node needs to misbehave.
//!
//! `local --faulty` gives faults to its nodes. `node` takes its own from `--faulty`, from `run.toml`, or over its control
//! socket. A node has a [`Lab`] only if its manifest says `lab = true`. So no other node can be told to misbehave.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::data::Dataset;
use rumormill::fault::own::OwnAttack;
use rumormill::fault::value_attack::Crowds;
use rumormill::fault::{Fault, FaultKind};
use rumormill::model::objective::{ModelSpec, Objective, TableModel};
use rumormill::run::manifest::Manifest;

use crate::console::{refuse_if, usage};
use crate::description::roles::Attack;
use crate::prepare::prepared::Prepared;
use crate::program::python::{Function, Interpreter, PythonAttack, Role};

/// Checks that the method of a run has a fault.
pub(crate) fn fits(fault: Fault, manifest: &Manifest) -> Result<(), String> {
    if fault.kind.flips_labels() && (manifest.has_scripts() || manifest.has_program()) {
        return Err(format!(
            "{} needs labels, which only the {} has; let it flip them, or use sign-flip",
            fault.kind,
            if manifest.has_scripts() { "script" } else { "program" }
        ));
    }
    if fault.kind.flips_labels() && manifest.is_black_box() {
        return Err(format!(
            "{} needs labels, and a black box has none; use sign-flip",
            fault.kind
        ));
    }
    if fault.kind.needs_directions() && (manifest.sparse.is_some() || manifest.is_black_box()) {
        return Err(format!(
            "the fault {} needs a model with --method spsa or subspace; use clique",
            fault.kind
        ));
    }
    match fault.kind.needs_sparse() && manifest.sparse.is_none() {
        true => Err(format!(
            "the fault {} needs --method sparse, but this run has the method {}",
            fault.kind, manifest.method
        )),
        false => Ok(()),
    }
}

/// What a node of a lab run needs to misbehave.
#[derive(Clone)]
pub struct Lab {
    /// Its fault from the start, if any.
    pub fault: Option<Fault>,
    /// A user's attack, which replaces the lie of its fault.
    pub own_attack: Option<Arc<dyn OwnAttack>>,
    /// The function of that attack, if the node is to stop when it fails.
    pub(crate) function: Option<Arc<Function>>,
    /// The faulty nodes that it knows. If it is faulty itself, it is one of them.
    pub colluders: Vec<NodeId>,
    /// What the faulty nodes have measured.
    pub crowds: Crowds,
    /// The data, for flipped labels.
    pub dataset: Arc<Dataset>,
    /// The model, for flipped labels.
    pub spec: ModelSpec,
    /// The model on the unchanged data, unless a script has it.
    pub objective: Option<Arc<dyn Objective>>,
}

impl Lab {
    /// What nodes of a prepared run need to misbehave together.
    pub fn new(prepared: &Prepared, colluders: Vec<NodeId>) -> Lab {
        Lab {
            fault: None,
            own_attack: None,
            function: None,
            colluders,
            crowds: Crowds::default(),
            dataset: Arc::clone(&prepared.dataset),
            spec: prepared.spec.clone(),
            objective: prepared.task.objective().ok().cloned(),
        }
    }

    /// This lab at a host that makes its node misbehave. It knows of no other liar.
    ///
    /// # Errors
    /// The attack does not fit the run, or its file is missing.
    pub(crate) fn with_attack(
        self,
        attack: &Attack,
        python: &Interpreter,
        run: &Manifest,
    ) -> Result<Lab> {
        fits(attack.fault(), run).map_err(usage)?;
        let lab = Lab { fault: Some(attack.fault()), ..self };
        let Attack::Python(file) = attack else { return Ok(lab) };
        refuse_if(!Path::new(file).is_file(), format!("--faulty {file}: there is no such file"))?;
        refuse_if(
            run.sparse.is_some() || run.is_black_box(),
            format!("--faulty {file}: an own attack needs a model with --method spsa or subspace"),
        )?;
        let function =
            Function::new(python, Role::Attack, file, file.into(), run.seed, &Arc::default());
        let attack = PythonAttack { function: Arc::clone(&function), liar: 0, liars: 1 };
        Ok(Lab { own_attack: Some(Arc::new(attack)), function: Some(function), ..lab })
    }

    /// The model on data with flipped labels: in training, class `c` is called `C − 1 − c`.
    ///
    /// # Errors
    /// The model does not fit the data.
    pub fn flipped(&self) -> Result<Arc<dyn Objective>> {
        if let Some(flipped) = self.objective.as_ref().and_then(|own| own.with_flipped_labels()) {
            return Ok(flipped);
        }
        let dataset = Arc::new(self.dataset.with_flipped_labels());
        Ok(Arc::new(TableModel::new(&self.spec, dataset).context("cannot flip the labels")?))
    }
}

/// Whether a node with this fault sends frames that are longer than allowed.
pub fn sends_too_much(fault: Option<Fault>) -> bool {
    fault.is_some_and(|fault| matches!(fault.kind, FaultKind::Oversize | FaultKind::Malformed))
}
