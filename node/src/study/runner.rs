//! Turns a trial into a plan of `local`, and runs that.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, ensure};
use parking_lot::Mutex;
use rumormill::aggregation::{Mean, Rule};
use rumormill::data::shard::Shards;
use rumormill::run::manifest::{Founders, Manifest};
use rumormill::spsa::costly::CallCost;
use rumormill::spsa::size::RoundPlan;
use rumormill_topology::Topology;

use super::args::StudyArgs;
use super::networks::Network;
use super::outage::Outage;
use super::python::PythonRule;
use super::rule::StudyRule;
use super::trial::{Kind, Trial, Variant};
use super::{real, simulated};
use crate::console::{refuse_if, usage};
use crate::description::Timing;
use crate::description::roles::Attack;
use crate::jobs::local::args::LocalArgs;
use crate::jobs::local::plan::LocalPlan;
use crate::launch::earlier_model::with_earlier_model;
use crate::prepare::prepared::Prepared;
use crate::program::python::{Function, PythonAttack, Role};
use crate::verdict::outcome::{End, Outcome};

/// What distinguishes plans before they get their faults.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PlanKey {
    /// The place of the runner among those of its study.
    network: usize,
    variant: Variant,
    seed: u64,
}

/// A plan, once the first thread that needs it has made it.
type PlanSlot = Arc<Mutex<Option<LocalPlan>>>;

/// Each plan has a copy of the data, so only this number of them is kept. Trials come by seed.
const PLANS_MAX: usize = 4;

/// Runs a study's trials on one network, on any thread.
pub(super) struct Runner {
    /// The name of its graph.
    pub(super) name: String,
    place: usize,
    pub(super) args: StudyArgs,
    pub(super) topology: Topology,
    pub(super) outages: Vec<Outage>,
    /// Whether the runs that are under way are to end.
    pub(super) stop: Arc<AtomicBool>,
    /// Making a plan reads the data and searches a learning rate, so trials share them. The last
    /// one was used last.
    plans: Arc<Mutex<VecDeque<(PlanKey, PlanSlot)>>>,
}

impl Runner {
    /// A runner for each network. They stop together.
    pub(super) fn all(networks: Vec<Network>) -> Result<Vec<Runner>> {
        let stop = Arc::default();
        let plans = Arc::default();
        let runner = |(place, Network { name, args, topology })| {
            let outages = Outage::all(&args.crash, &args.split, &topology).map_err(usage)?;
            let stop = Arc::clone(&stop);
            Ok(Runner { name, place, args, topology, outages, stop, plans: Arc::clone(&plans) })
        };
        networks.into_iter().enumerate().map(runner).collect()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(super) fn shards(&self, variant: Variant) -> Shards {
        self.args.dirichlet.get(variant.shards).copied().unwrap_or(self.args.local.run.shards)
    }

    /// The clean plan of a variant, with the first seed.
    pub(super) fn first_plan(&self, variant: Variant) -> Result<LocalPlan> {
        self.plan(variant, self.args.local.run.seed())
    }

    /// The aggregation rule of a variant.
    pub(super) fn rule(&self, variant: Variant) -> Result<StudyRule> {
        if let Some(file) = self.own_rule(variant) {
            return Ok(StudyRule::Python(file.into()));
        }
        let manifest = self.first_plan(variant)?.prepared.manifest;
        let has_judge = manifest.sparse.is_some_and(|sparse| sparse.monna);
        Ok(StudyRule::BuiltIn(if has_judge { Rule::Nna } else { manifest.subspace.selection }))
    }

    /// The file of a variant's rule, if a user has written it.
    pub(super) fn own_rule(&self, variant: Variant) -> Option<&str> {
        self.args.rules.get(variant.rule)?.file()
    }

    /// One line with a variant's gradients, rates and defense.
    pub(super) fn ingredients(&self, variant: Variant) -> Result<String> {
        let line = self.first_plan(variant)?.ingredients();
        Ok(match self.own_rule(variant).zip(line.split_once("defense: ")) {
            Some((file, (others, _))) => format!("{others}defense: the rule {file}"),
            None => line,
        })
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

    fn plan(&self, variant: Variant, seed: u64) -> Result<LocalPlan> {
        let slot = self.slot(PlanKey { network: self.place, variant, seed });
        let mut slot = slot.lock();
        match &*slot {
            Some(plan) => Ok(plan.clone()),
            None => Ok(slot.insert(self.make_plan(variant, seed)?).clone()),
        }
    }

    fn make_plan(&self, variant: Variant, seed: u64) -> Result<LocalPlan> {
        let mut run = with_earlier_model(&self.args.local.run);
        run.seed = Some(seed);
        run.shards = self.shards(variant);
        if let Some(StudyRule::BuiltIn(rule)) = self.args.rules.get(variant.rule) {
            run.selection = Some(*rule);
        }
        // As in `local`, SPSA has MoNNA without audits.
        run.is_defended = !run.is_spsa();
        run.timing = Timing::Untimed;
        if let Some(row_ms) = self.args.row_ms {
            run.timing = Timing::Simulated(CallCost { call_s: 0.0, row_s: row_ms / 1000.0 });
            run.rounds = None;
        }
        if run.is_spsa() {
            // With the mean, members would otherwise probe a third as often.
            run.redundancy.get_or_insert(Rule::Nna.usual_redundancy());
        }
        let args = LocalArgs { run, faulty: Vec::new(), ..LocalArgs::clone(&self.args.local) };
        let id = |node| if self.args.real { real::id(seed, node) } else { simulated::id(node) };
        let founders = Founders::Members((0..self.topology.node_count()).map(id).collect());
        let mut plan = LocalPlan::new(&args, &self.topology, founders)?;
        plan.is_traced = true;
        let manifest = &mut plan.prepared.manifest;
        refuse_if(
            self.args.row_ms.is_some() && manifest.costly().is_none(),
            "hosts would not count this loss as costly; raise --row-ms, lower --seconds, or leave both out",
        )?;
        manifest.lab = true;
        if self.own_rule(variant).is_some() {
            share_all_directions(manifest)?;
        }
        Ok(plan)
    }

    /// Runs a trial. Returns `None` if the study was stopped first.
    pub(super) fn run(&self, trial: &Trial) -> Result<Option<Outcome>> {
        if self.is_stopped() {
            return Ok(None);
        }
        let Trial { variant, seed, kind, .. } = *trial;
        let mut plan = self.plan(variant, seed)?;
        plan.liars.clone_from(&trial.liars);
        plan.abstaining.clone_from(&trial.abstaining);
        let manifest = &mut plan.prepared.manifest;
        manifest.subspace.overrides.trusts_all = kind == Kind::Silent && manifest.sparse.is_none();
        if kind == Kind::Undefended {
            take_defense(manifest);
        }
        let functions = self.give_functions(&mut plan, trial);
        let failure = || {
            let of_model = || plan.prepared.task.learner.failure();
            functions.iter().find_map(|function| function.failure()).or_else(of_model)
        };
        let is_over = || self.is_stopped() || failure().is_some();
        let outcome = if self.args.real {
            real::run(&plan, &is_over)?
        } else {
            let upload = self.args.link_mbit.map(|mbit| mbit * 1e6 / 8.0);
            simulated::run_with(&plan, &self.outages, upload, &is_over)?
        };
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

    /// Gives the plan of a trial the attacks and the rule that the user has written, and returns them.
    fn give_functions(&self, plan: &mut LocalPlan, trial: &Trial) -> Vec<Arc<Function>> {
        let new = |role, file: &str| {
            Function::new(
                &self.args.python,
                role,
                file,
                self.args.path_of(file),
                trial.seed,
                &self.stop,
            )
        };
        let mut attacks = BTreeMap::new();
        for (liar, (&node, attack)) in trial.liars.iter().enumerate() {
            let Attack::Python(file) = attack else { continue };
            let function = attacks.entry(file).or_insert_with(|| new(Role::Attack, file.as_str()));
            let attack =
                PythonAttack { function: Arc::clone(function), liar, liars: trial.liars.len() };
            plan.own_attacks.insert(node, Arc::new(attack));
        }
        let rule = self.own_rule(trial.variant).filter(|_| trial.kind.has_rule());
        let rule = rule.map(|file| new(Role::Rule, file));
        if let Some(function) = &rule {
            let Prepared { manifest, task, .. } = &mut plan.prepared;
            let rule = PythonRule::new(Arc::clone(function), manifest.basis(), task.base.clone());
            manifest.subspace.overrides.rule = Some(Arc::new(rule));
        }
        attacks.into_values().chain(rule).collect()
    }
}

/// Lets a run take the plain mean, without clipping or audits. Its members measure as before.
fn take_defense(manifest: &mut Manifest) {
    manifest.subspace.audit_permille = 0;
    match &mut manifest.sparse {
        Some(sparse) => {
            sparse.monna = false;
            // With overlap, the judge counts the members' steps.
            sparse.overlap = false;
        }
        None => {
            manifest.subspace.overrides.rule = Some(Arc::new(Mean));
            manifest.subspace.overrides.is_unclipped = true;
        }
    }
}

/// Makes a run of SPSA one as the papers have it: all members probe the same directions, and their
/// values reach the rule unchanged. Each makes as many probes as it would with MoNNA.
fn share_all_directions(manifest: &mut Manifest) -> Result<()> {
    let members = manifest.founders.count();
    let probes = RoundPlan::new(manifest, members, None).map(|plan| plan.table.probes());
    if let Some((spsa, probes)) = manifest.spsa.as_mut().zip(probes) {
        spsa.probes = u16::try_from(probes)?;
        spsa.fixed = true;
        spsa.committee = false;
    }
    manifest.subspace.redundancy = u16::try_from(members)?;
    manifest.subspace.selection = Rule::Mean;
    manifest.subspace.overrides.is_unclipped = true;
    Ok(())
}
