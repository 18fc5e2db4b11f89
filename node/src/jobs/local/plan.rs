//! What the flags of `local` mean: the run, its graph, and the role of each node.
//!
//! A plan opens no socket, so the simulator can play the same one.

use std::sync::Arc;

use anyhow::{Context, Result};
use clap::{Args, Command, FromArgMatches};
use rumormill::base::id::NodeId;
use rumormill::fault::Fault;
use rumormill::protocol::Config;
use rumormill::run::manifest::Founders;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_topology::Topology;

use super::args::{
    AlgorithmName, Cast, LocalArgs, edge_shares, exchanges_per_round, gradients, method, required,
    topology,
};
use super::own_rows;
use crate::config::fault::cast;
use crate::config::gradient::GradientChoice;
use crate::config::prepared::{Prepared, cores};
use crate::config::run_args::RunArgs;
use crate::console::usage;
use crate::script::Session;

/// A run of `local` before its nodes start.
pub struct LocalPlan {
    pub(super) args: LocalArgs,
    /// Which nodes are neighbors.
    pub topology: Topology,
    /// The run as the first node has it.
    pub prepared: Prepared,
    /// The fault of each node, or `None` if it is honest.
    pub faults: Vec<Option<Fault>>,
    gradients: Vec<Gradient>,
    /// Each edge's share of the exchanges.
    shares: Vec<f64>,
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
        id: fn(usize) -> NodeId,
        sessions: &[Arc<Session>],
    ) -> Result<LocalPlan> {
        let command = LocalArgs::augment_args(Command::new("local").no_binary_name(true));
        let args = LocalArgs::from_arg_matches(&command.try_get_matches_from(flags)?)?;
        let topology = topology(&args)?;
        let founders = Founders::Members((0..topology.node_count()).map(id).collect());
        if sessions.is_empty() {
            LocalPlan::new(&args, &topology, founders)
        } else {
            LocalPlan::of_scripts(&args, &topology, founders, sessions)
        }
    }

    /// A plan for nodes that compute the model themselves.
    pub(super) fn new(
        args: &LocalArgs,
        topology: &Topology,
        founders: Founders,
    ) -> Result<LocalPlan> {
        let nodes = topology.node_count();
        let mut settings = RunArgs { method: method(args)?, ..own_rows::with_founders(args)? };
        if args.algorithm == AlgorithmName::Justonebyte {
            settings.staleness = Some(1);
        }
        let lies = args.faulty.iter().any(|role| role.fault.kind.is_value());
        if lies && nodes >= 4 && !settings.is_spsa() {
            settings = settings.defended();
        }
        let processes = if args.processes { nodes } else { 0 };
        let mut prepared = settings.prepare(founders, nodes, processes, required(args))?;
        if settings.inputs.data != args.run.inputs.data {
            prepared = prepared.for_rows(&args.run.inputs)?;
        }
        prepared.task.threads = (cores() / nodes).max(1);
        LocalPlan::with_roles(args.clone(), topology, prepared)
    }

    /// A plan for the present training of these scripts. It begins with the first one's weights.
    pub(super) fn of_scripts(
        args: &LocalArgs,
        topology: &Topology,
        founders: Founders,
        sessions: &[Arc<Session>],
    ) -> Result<LocalPlan> {
        let mut run = args.run.with_session(sessions);
        run.no_overlap |= args.is_lockstep();
        let mut prepared = run.prepare(founders, sessions.len(), 0, GradientChoice::Auto)?;
        // These links are known to be fast. In a short script, large groups in the first rounds
        // would cost more than a second member brings.
        if let Some(sparse) = &mut prepared.manifest.sparse {
            sparse.fit.first_group_log2 = 0;
        }
        let plan = LocalPlan::with_roles(LocalArgs { run, ..args.clone() }, topology, prepared)?;
        Ok(LocalPlan { sessions: sessions.to_vec(), ..plan })
    }

    fn with_roles(
        mut args: LocalArgs,
        topology: &Topology,
        mut prepared: Prepared,
    ) -> Result<LocalPlan> {
        let faults = cast(&args.faulty, topology, &prepared.manifest).map_err(usage)?;
        prepared.manifest.lab = !args.faulty.is_empty();
        let gradients = gradients(&args, &prepared, topology.node_count())?;
        let shares = edge_shares(&args, topology)?;
        args.exchanges_per_round = exchanges_per_round(&args, topology, &shares);
        let topology = topology.clone();
        Ok(LocalPlan { args, topology, prepared, faults, gradients, shares, sessions: Vec::new() })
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
        (0..ids.len()).map(|index| self.cast().config(ids, index)).collect()
    }

    pub(super) fn cast(&self) -> Cast<'_> {
        let LocalPlan { args, topology, shares, gradients, faults, .. } = self;
        Cast { args, topology, shares, gradients, faults }
    }
}
