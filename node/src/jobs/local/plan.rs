//! What the flags of `local` mean: the run, its graph, and the role of each node.
//!
//! A plan opens no socket, so the simulator can play the same one.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Command, FromArgMatches};
use rumormill::base::id::NodeId;
use rumormill::fault::Fault;
use rumormill::fault::own::OwnAttack;
use rumormill::protocol::Config;
use rumormill::run::manifest::Founders;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_topology::Topology;
use rumormill_topology::structure::smallest_cut;

use super::args::{
    AlgorithmName, LocalArgs, any_topology, config, edge_shares, gradients, method, required,
    shares_of,
};
use super::{links, own_rows};
use crate::config::emulation::{Emulation, Impairment};
use crate::config::gradient::GradientChoice;
use crate::config::ingredients::ingredients;
use crate::console::usage;
use crate::description::RunDescription;
use crate::description::roles::{Attack, Liars, cast, label};
use crate::prepare::prepared::{Prepared, cores, round_s};
use crate::script::Session;
use crate::verdict::tolerance::{Tolerance, can_stall};

/// The least seconds without progress after which real nodes give up: if their faults can stall
/// the run, and with other faults or bad links.
const EXPECTED_STANDSTILL_S: f64 = 20.0;
const STANDSTILL_S: f64 = 120.0;

/// A run of `local` before its nodes start.
#[derive(Clone)]
pub struct LocalPlan {
    pub(crate) args: LocalArgs,
    /// Which nodes are neighbors.
    pub topology: Topology,
    /// The run as the first node has it.
    pub prepared: Prepared,
    /// The faulty nodes.
    pub liars: Liars,
    /// The function of each liar whose attack a user has written.
    pub own_attacks: BTreeMap<usize, Arc<dyn OwnAttack>>,
    /// Honest nodes that send no gradients.
    pub abstaining: Vec<usize>,
    /// Whether the first honest node measures its model after each height.
    pub(crate) is_traced: bool,
    /// See [`LocalPlan::smallest_cut`].
    cut: Arc<OnceLock<Option<Vec<usize>>>>,
    pub(super) gradients: Vec<Gradient>,
    /// Each edge's share of the exchanges.
    pub(super) shares: Vec<f64>,
    /// The script of each node. Empty if the nodes compute the model themselves.
    sessions: Vec<Arc<Session>>,
}

impl LocalPlan {
    /// The plan of `rumormill local` with these flags. `id` gives the identity of each node, and
    /// `sessions` are its scripts, if it has some.
    ///
    /// # Errors
    /// The flags, the data or the scripts make no run.
    pub fn from_flags(
        flags: &[String],
        id: impl Fn(usize) -> NodeId,
        sessions: &[Arc<Session>],
    ) -> Result<LocalPlan> {
        let command = LocalArgs::augment_args(Command::new("local").no_binary_name(true));
        let args = LocalArgs::from_arg_matches(&command.try_get_matches_from(flags)?)?;
        let topology = any_topology(&args)?;
        let founders = Founders::Members((0..topology.node_count()).map(id).collect());
        if sessions.is_empty() {
            LocalPlan::new(&args, &topology, founders)
        } else {
            LocalPlan::of_scripts(&args, &topology, founders, sessions)
        }
    }

    /// A plan for nodes that compute the model themselves.
    pub(crate) fn new(
        args: &LocalArgs,
        topology: &Topology,
        founders: Founders,
    ) -> Result<LocalPlan> {
        let nodes = topology.node_count();
        let mut settings =
            RunDescription { method: method(args)?, ..own_rows::with_founders(args)? };
        if args.algorithm == AlgorithmName::Justonebyte {
            settings.staleness = Some(1);
        }
        let settings = args.description(settings, topology)?;
        let processes = if args.processes { nodes } else { 0 };
        let mut prepared = settings.prepare(founders, nodes, processes, required(args))?;
        if settings.inputs.data != args.run.inputs.data {
            prepared = prepared.for_rows(&args.run.inputs)?;
        }
        // The nodes take turns at the frozen model of a linear head, so each may use all cores.
        let sharing = if prepared.spec.is_linear_probe() && processes == 0 { 1 } else { nodes };
        prepared.task.threads = (cores() / sharing).max(1);
        LocalPlan::with_roles(args.clone(), settings, prepared)
    }

    /// A plan for the present training of these scripts. It begins with the first one's weights.
    pub(super) fn of_scripts(
        args: &LocalArgs,
        topology: &Topology,
        founders: Founders,
        sessions: &[Arc<Session>],
    ) -> Result<LocalPlan> {
        let mut run = args.description(args.run.with_session(sessions), topology)?;
        run.no_overlap |= args.is_lockstep();
        let mut prepared = run.prepare(founders, sessions.len(), 0, GradientChoice::Auto)?;
        // These links are known to be fast. In a short script, large groups in the first rounds
        // would cost more than a second member brings.
        if let Some(sparse) = &mut prepared.manifest.sparse {
            sparse.fit.first_group_log2 = 0;
        }
        let plan =
            LocalPlan::with_roles(LocalArgs { run: run.clone(), ..args.clone() }, run, prepared)?;
        Ok(LocalPlan { sessions: sessions.to_vec(), ..plan })
    }

    fn with_roles(
        mut args: LocalArgs,
        run: RunDescription,
        prepared: Prepared,
    ) -> Result<LocalPlan> {
        let graph = run.graph.context("a run on one machine has a graph")?;
        let liars = cast(run.faults.roles(), &graph.topology).map_err(usage)?;
        let gradients = gradients(&args, &prepared, graph.topology.node_count())?;
        let shares = edge_shares(&args, &graph);
        args.exchanges_per_round =
            graph.exchanges_per_round(args.exchanges_per_round, args.run.is_spsa());
        let topology = graph.topology;
        Ok(LocalPlan {
            is_traced: args.trace.is_some(),
            args,
            topology,
            prepared,
            liars,
            own_attacks: BTreeMap::new(),
            abstaining: Vec::new(),
            cut: Arc::default(),
            gradients,
            shares,
            sessions: Vec::new(),
        })
    }

    /// The run as each node has it, with its own rows or its own script.
    ///
    /// # Errors
    /// A node's rows or its script's model do not fit the run.
    pub fn members(&self) -> Result<Vec<Prepared>> {
        if self.sessions.is_empty() {
            return own_rows::members(&self.args, &self.prepared, self.topology.node_count());
        }
        let mut members = vec![self.prepared.clone()];
        for (number, session) in self.sessions.iter().enumerate().skip(1) {
            let member = self.prepared.for_script(session);
            members.push(member.with_context(|| format!("member {number}"))?);
        }
        Ok(members)
    }

    /// The protocol's settings at each of the nodes with these identities.
    pub fn configs(&self, ids: &[NodeId]) -> Vec<Config> {
        let of_node = |index| {
            let shares = shares_of(&self.topology, &self.shares, index);
            Config {
                edge_shares: shares.map(|(neighbor, share)| (ids[neighbor], share)).collect(),
                measures_whole_records: self.own_attacks.contains_key(&index),
                ..config(&self.args, &self.gradients, index)
            }
        };
        (0..ids.len()).map(of_node).collect()
    }

    /// The fault of a node, or `None` if it is honest.
    pub fn fault(&self, node: usize) -> Option<Fault> {
        self.liars.get(&node).map(Attack::fault)
    }

    /// The nodes without a fault.
    pub fn honest(&self) -> Vec<usize> {
        (0..self.topology.node_count()).filter(|node| !self.liars.contains_key(node)).collect()
    }

    /// One line with the run's gradients, rates and defense.
    pub(crate) fn ingredients(&self) -> String {
        ingredients(
            &self.prepared.manifest,
            &self.gradients,
            self.args.rates,
            Some(self.gradients.len()),
        )
    }

    /// The faults beside what the run tolerates.
    pub(crate) fn tolerance(&self) -> Tolerance {
        Tolerance::new(&self.prepared.manifest, &self.topology, &self.liars, self.smallest_cut())
    }

    /// The fewest nodes that cut the graph, unless it is complete.
    pub(crate) fn smallest_cut(&self) -> Option<&[usize]> {
        self.cut.get_or_init(|| smallest_cut(&self.topology)).as_deref()
    }

    /// Whether its faults or its dead edges can keep an honest node from the end.
    pub(super) fn can_stall(&self) -> bool {
        can_stall(&self.prepared.manifest, &self.topology, &self.liars)
    }

    /// The time without progress after which real nodes give up. `None` if nothing disturbs the
    /// run, or if it has scripts: these may be slow, and the supervisor ends their waits.
    pub(super) fn standstill(&self) -> Option<Duration> {
        let is_disturbed = !(self.liars.is_empty() && self.abstaining.is_empty())
            || links::is_impaired(&self.topology);
        if !is_disturbed || !self.sessions.is_empty() {
            return None;
        }
        let Prepared { manifest, spec, measuring_s, .. } = &self.prepared;
        let least_s = if self.can_stall() { EXPECTED_STANDSTILL_S } else { STANDSTILL_S };
        let step_s = round_s(spec, *measuring_s, self.topology.node_count());
        let round_s = step_s * f64::from(manifest.local_steps());
        Some(links::standstill_limit(&self.args, &self.topology, round_s, least_s))
    }

    /// The time after which nodes stop although the user has set no limit. Nobody knows how long
    /// scripts take, or rounds on emulated links.
    pub(super) fn default_timeout_s(&self) -> Option<f64> {
        let is_known = self.sessions.is_empty() && !links::is_impaired(&self.topology);
        let expected_s = self.prepared.expected_s(self.topology.node_count());
        (is_known && self.args.timeout.is_none()).then(|| self.args.timeout_s(expected_s))
    }

    /// What each of the real nodes with these identities knows about the graph.
    pub(super) fn emulations(&self, ids: &[NodeId]) -> Vec<Emulation> {
        let common = Emulation {
            names: (0..ids.len()).map(|node| (ids[node], label(&self.topology, node))).collect(),
            standstill: self.standstill(),
            tolerance: (!self.liars.is_empty()).then(|| self.tolerance().of_graph()),
            ..Emulation::default()
        };
        let mut all = vec![common; ids.len()];
        for edge in self.topology.edges() {
            if let Some(link) = Impairment::of(edge) {
                all[edge.a].links.push((ids[edge.b], link));
                all[edge.b].links.push((ids[edge.a], link));
            }
        }
        for (node, emulation) in all.iter_mut().enumerate() {
            let follows =
                |other: &usize| self.fault(*other).is_none_or(|fault| fault.kind.is_value());
            let readers = self.topology.neighbors(node).into_iter().filter(follows);
            emulation.history_readers = Some(readers.map(|reader| ids[reader]).collect());
        }
        if let Some(&first) = self.honest().first() {
            all[first].is_traced = self.is_traced;
        }
        for &node in &self.abstaining {
            all[node].abstains = true;
        }
        all
    }
}
