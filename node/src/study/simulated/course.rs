//! Runs a simulated network to its end, and says how it has ended.

use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{Result, bail};
use rumormill::base::time::Time;

use super::blueprint::Network;
use crate::daemon::report::standstill::Standstill;
use crate::verdict::outcome::End;

/// How a run is followed.
#[derive(Clone, Copy)]
pub struct Course<'a> {
    /// The nodes that have to finish, unless they are down.
    pub honest: &'a [usize],
    /// The simulated seconds between two looks at the nodes.
    pub slice_s: f64,
    /// The simulated seconds after which the run is stopped.
    pub until_s: f64,
    /// The time without progress after which a node has stalled.
    pub standstill: Duration,
}

/// How a run stands after a slice.
#[derive(Clone, Copy)]
pub struct Look<'a> {
    /// The simulated seconds so far.
    pub seconds: f64,
    /// The honest nodes that are up.
    pub up: &'a [usize],
    /// Whether all of them have finished or stalled, and nothing more is planned.
    pub is_over: bool,
}

impl<'a> Course<'a> {
    /// Looks at the nodes each second, and gives them half an hour without progress.
    pub fn new(honest: &'a [usize]) -> Course<'a> {
        Course { honest, slice_s: 1.0, until_s: f64::MAX, standstill: Duration::from_mins(30) }
    }

    /// Runs the network. `watch` sees it after each slice, and may change or stop it.
    pub fn follow(
        self,
        network: &mut Network,
        mut watch: impl FnMut(&mut Network, Look<'_>) -> ControlFlow<()>,
    ) -> End {
        let mut standstills: Vec<_> =
            network.nodes.iter().map(|_| Standstill::new(self.standstill)).collect();
        let mut slices = 0.0;
        loop {
            slices += 1.0;
            let seconds = self.until_s.min(slices * self.slice_s);
            network.run(Time::from_secs_f64(seconds));
            let age = Duration::from_secs_f64(seconds);
            let is_up = |node: &usize| network.nodes[*node].protocol.is_some();
            let up: Vec<usize> = self.honest.iter().copied().filter(is_up).collect();
            let mut goes_on = network.is_planned();
            if goes_on {
                // A standstill counts only after the last node has returned.
                for standstill in &mut standstills {
                    standstill.begin_anew(age);
                }
            }
            for &node in &up {
                let protocol = network.protocol(node);
                let has_stalled = standstills[node].has_stalled(protocol, age);
                goes_on |= !(protocol.is_finished() || has_stalled);
            }
            let flow = watch(network, Look { seconds, up: &up, is_over: !goes_on });
            if !goes_on {
                return end(network, &up);
            }
            if flow.is_break() || seconds >= self.until_s {
                return End::Stopped;
            }
        }
    }

    /// Runs the network to its end.
    ///
    /// # Errors
    /// An honest node has not finished, or has another model than the others.
    pub fn finish(self, network: &mut Network) -> Result<()> {
        match self.follow(network, |_, _| ControlFlow::Continue(())) {
            End::Finished | End::Diverged => Ok(()),
            End::Stalled | End::Stopped => bail!(self.missing(network)),
            end @ End::Split => bail!(end),
        }
    }

    /// What keeps a run from its end.
    pub fn missing(self, network: &Network) -> String {
        let unfinished = |&node: &usize| {
            let protocol = network.nodes[node].protocol.as_ref().filter(|it| !it.is_finished())?;
            Some(format!("node {node} is not through: {}", protocol.missing()))
        };
        self.honest.iter().find_map(unfinished).unwrap_or("no honest node is up".into())
    }
}

fn end(network: &Network, up: &[usize]) -> End {
    let result = |node: usize| (network.protocol(node).digest(), network.trainer.state(node));
    if up.is_empty() || up.iter().any(|&node| !network.protocol(node).is_finished()) {
        End::Stalled
    } else if up.iter().any(|&node| result(node) != result(up[0])) {
        End::Split
    } else if network.trainer.is_out_of_range(up[0]) {
        End::Diverged
    } else {
        End::Finished
    }
}
