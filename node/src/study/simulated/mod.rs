//! The runner of simulated experiments. The protocol and the learners are the daemon's own.
//!
//! A [`Blueprint`] describes a run, and a [`Course`] follows its network to the end. `recording`
//! makes an outcome of that. This file makes blueprints from the plans of `local`, and the lab makes
//! them from its scenarios.

mod blueprint;
mod course;
mod recording;

use std::sync::Arc;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill::protocol::Input;
use rumormill::spsa::size::modelled_row_s;

pub use blueprint::{Blueprint, Member, Network, id};
pub use course::{Course, Look};
pub use recording::observe;

use super::outage::{Outage, Schedule};
use crate::description::Timing;
use crate::jobs::local::links::standstill_limit;
use crate::jobs::local::plan::LocalPlan;
use crate::prepare::lab::Lab;
use crate::verdict::outcome::Outcome;

/// The least simulated seconds without progress after which a run has stalled.
const STANDSTILL_S: f64 = 120.0;

/// A simulated gradient takes less than this number of seconds.
const STEP_S: f64 = 0.2;

/// Runs a plan to its end, or until it `is_stopped`.
///
/// # Errors
/// Those of [`network`].
pub fn run(plan: &LocalPlan, is_stopped: &dyn Fn() -> bool) -> Result<Outcome> {
    run_with(plan, &[], None, is_stopped)
}

/// Runs a plan with these `outages`. Each node can `upload` this number of bytes per second.
pub(super) fn run_with(
    plan: &LocalPlan,
    outages: &[Outage],
    upload: Option<f64>,
    is_stopped: &dyn Fn() -> bool,
) -> Result<Outcome> {
    let manifest = &plan.prepared.manifest;
    let round_s = match manifest.time_limit_s() {
        Some(limit_s) if manifest.costly().is_some() => limit_s / manifest.planned_rounds() as f64,
        _ => STEP_S * f64::from(manifest.local_steps()),
    };
    let limit = standstill_limit(&plan.args, &plan.topology, round_s, STANDSTILL_S);
    let mut network = network_with(plan, |network| {
        // A node that returns reads its log.
        network.keeps_logs = !outages.is_empty();
        let links = &mut network.links;
        for link in links.edges.values_mut().chain([&mut links.model]) {
            link.upload = upload.unwrap_or(link.upload);
        }
    })?;
    Ok(recording::record(&mut network, &plan.honest(), Schedule::new(outages), limit, is_stopped))
}

/// The started network of a plan whose nodes have the identities of [`id`].
///
/// # Errors
/// The plan has scripts, or its rows cannot be dealt to its nodes.
pub fn network(plan: &LocalPlan) -> Result<Network> {
    network_with(plan, |_| {})
}

/// Like [`network`], but `change` gets the network before its nodes start.
///
/// # Errors
/// Those of [`network`].
pub fn network_with(plan: &LocalPlan, change: impl FnOnce(&mut Network)) -> Result<Network> {
    let manifest = &plan.prepared.manifest;
    let mut network = Blueprint::of(plan)?.network();
    network.keeps_logs = false;
    if let Timing::Simulated(cost) = plan.args.run.timing {
        for node in &mut network.nodes {
            node.row_time = Some(Time::from_secs_f64(cost.row_s));
        }
    } else if let Some(row_s) =
        manifest.spsa.and(modelled_row_s(&**plan.prepared.task.objective()?))
    {
        for node in &mut network.nodes {
            node.pass_time = Time::from_secs_f64(row_s * f64::from(manifest.batch.div_ceil(4)));
        }
    }
    let trainer = &mut network.trainer;
    for (node, member) in plan.members()?.iter().enumerate() {
        trainer.give_rows(node, Arc::clone(member.task.objective()?), member.task.population);
        if plan.fault(node).is_some_and(|fault| fault.kind.flips_labels()) {
            trainer.give_flipped(node, Lab::new(member, Vec::new()).flipped()?);
        }
    }
    for (&node, attack) in &plan.own_attacks {
        trainer.give_attack(node, Arc::clone(attack));
    }
    change(&mut network);
    network.start_all();
    for &node in &plan.abstaining {
        network.handle(node, Input::Follow(true));
    }
    Ok(network)
}
