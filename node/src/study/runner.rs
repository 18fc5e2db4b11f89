//! Turns a trial into a plan of `local`, and runs that.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, ensure};
use parking_lot::Mutex;
use rumormill::aggregation::Rule;
use rumormill::data::shard::Shards;
use rumormill::run::manifest::Founders;
use rumormill_topology::Topology;

use super::args::StudyArgs;
use super::python::PythonAttack;
use super::trial::{Kind, Trial, Variant};
use super::{real, simulated};
use crate::config::roles::Attack;
use crate::jobs::local::args::LocalArgs;
use crate::jobs::local::plan::LocalPlan;
use crate::member::earlier_model::with_earlier_model;
use crate::verdict::outcome::{End, Outcome};

/// What distinguishes plans before they get their faults.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PlanKey {
    variant: Variant,
    seed: u64,
    is_defended: bool,
}

/// A plan, once the first thread that needs it has made it.
type PlanSlot = Arc<Mutex<Option<LocalPlan>>>;

/// Each plan has a copy of the data, so only this number of them is kept. Trials come by seed, and
/// each seed has two plans.
const PLANS_MAX: usize = 6;

/// Runs the trials of a study, on any thread.
pub(super) struct Runner {
    pub(super) args: StudyArgs,
    pub(super) topology: Topology,
    /// Whether the runs that are under way are to end.
    pub(super) stop: Arc<AtomicBool>,
    /// Making a plan reads the data and searches a learning rate, so trials share them. The last
    /// one was used last.
    plans: Mutex<VecDeque<(PlanKey, PlanSlot)>>,
}

impl Runner {
    pub(super) fn new(args: StudyArgs, topology: Topology) -> Runner {
        Runner { args, topology, stop: Arc::default(), plans: Mutex::default() }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(super) fn shards(&self, variant: Variant) -> Shards {
        self.args.dirichlet.get(variant.shards).copied().unwrap_or(self.args.local.run.shards)
    }

    /// The clean plan of a variant, with the first seed.
    pub(super) fn first_plan(&self, variant: Variant) -> Result<LocalPlan> {
        self.plan(PlanKey { variant, seed: self.args.local.run.seed(), is_defended: true })
    }

    /// The aggregation rule of a variant.
    pub(super) fn rule(&self, variant: Variant) -> Result<Rule> {
        let manifest = self.first_plan(variant)?.prepared.manifest;
        let has_judge = manifest.sparse.is_some_and(|sparse| sparse.monna);
        Ok(if has_judge { Rule::Nna } else { manifest.subspace.selection })
    }

    fn slot(&self, key: PlanKey) -> PlanSlot {
        let mut plans = self.plans.lock();
        let known =
            plans.iter().position(|(planned, _)| *planned == key).and_then(|at| plans.remove(at));
        let slot = known.map(|(_, slot)| slot).unwrap_or_default();
        plans.push_back((key, Arc::clone(&slot)));
        if plans.len() > PLANS_MAX {
            plans.pop_front();
        }
        slot
    }

    fn plan(&self, key: PlanKey) -> Result<LocalPlan> {
        let slot = self.slot(key);
        let mut slot = slot.lock();
        match &*slot {
            Some(plan) => Ok(plan.clone()),
            None => Ok(slot.insert(self.make_plan(key)?).clone()),
        }
    }

    fn make_plan(&self, PlanKey { variant, seed, is_defended }: PlanKey) -> Result<LocalPlan> {
        let mut run = with_earlier_model(&self.args.local.run);
        run.seed = Some(seed);
        run.shards = self.shards(variant);
        run.selection = self.args.rules.get(variant.rule).copied().or(run.selection);
        // As in `local`, SPSA has MoNNA without audits.
        run.is_defended = is_defended && !run.is_spsa();
        if !is_defended {
            run.selection = Some(Rule::Mean);
            run.audits = Some(0);
        }
        let args = LocalArgs { run, faulty: Vec::new(), ..LocalArgs::clone(&self.args.local) };
        let id = |node| if self.args.real { real::id(seed, node) } else { simulated::id(node) };
        let founders = Founders::Members((0..self.topology.node_count()).map(id).collect());
        let mut plan = LocalPlan::new(&args, &self.topology, founders)?;
        plan.prepared.manifest.lab = true;
        plan.prepared.manifest.subspace.overrides.is_unclipped = !is_defended;
        Ok(plan)
    }

    /// Runs a trial. Returns `None` if the study was stopped first.
    pub(super) fn run(&self, trial: &Trial) -> Result<Option<Outcome>> {
        if self.is_stopped() {
            return Ok(None);
        }
        let Trial { variant, seed, kind, .. } = *trial;
        let mut plan =
            self.plan(PlanKey { variant, seed, is_defended: kind != Kind::Undefended })?;
        plan.liars.clone_from(&trial.liars);
        plan.abstaining.clone_from(&trial.abstaining);
        plan.prepared.manifest.subspace.overrides.trusts_all = kind == Kind::Silent;
        let mut attacks: BTreeMap<&str, Arc<PythonAttack>> = BTreeMap::new();
        for (&node, attack) in &trial.liars {
            let Attack::Python(path) = attack else { continue };
            if !attacks.contains_key(path.as_str()) {
                let stop = Arc::clone(&self.stop);
                let started = PythonAttack::start(&self.args, path, seed, trial.liars.len(), stop)?;
                attacks.insert(path, Arc::new(started));
            }
            plan.own_attacks.insert(node, attacks[path.as_str()].clone());
        }
        let failure = || attacks.values().find_map(|attack| attack.failure());
        let run = if self.args.real { real::run } else { simulated::run };
        let outcome = run(&plan, &|| self.is_stopped() || failure().is_some())?;
        if self.is_stopped() {
            return Ok(None);
        }
        if let Some(failure) = failure() {
            return Err(anyhow!(failure));
        }
        ensure!(
            outcome.end != End::Stopped,
            "a run over sockets has taken far longer than expected; allow the study more time with --timeout"
        );
        Ok(Some(outcome))
    }
}
