//! How a run starts whose manifest does not name its founders.

use super::chain::Chain;
use super::state::Deciding;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::consensus::genesis::{Founding, PRESENT_MAX, Presence};
use crate::protocol::message::Start;
use crate::protocol::output::{Entry, Output};
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;
use crate::run::manifest::{Founders, Graph, Manifest, Vacancies};

impl Deciding {
    /// Until the run has started: announces this node, and names the founders if it has the run's key.
    pub(in crate::protocol) fn found(&mut self, run: &mut Run, now: Time, out: &mut Vec<Output>) {
        let Some(gathering) = &mut self.gathering else { return };
        gathering.beat(&run.keys, run.config.unix_s + now.as_secs_f64() as u64, now);
        if let Some(founding) = run.config.founding.take() {
            self.adopt_founders(run, founding, out);
            return;
        }
        let Some(key) = &run.config.run_key else { return };
        if let Some((members, until)) = run.config.awaited {
            let present = gathering.present(now).len();
            gathering.await_founders(if now < until { members } else { members.min(present) });
        }
        if self.vacancies(&run.rules.manifest, now).is_some_and(|open| open != Vacancies::default())
        {
            return;
        }
        if let Some(founders) = self.gathering.as_ref().and_then(|all| all.found(&run.me, now)) {
            let founding = Founding::sign(&run.rules.id, key, founders);
            self.adopt_founders(run, founding, out);
        }
    }

    /// Starts the run with these founders. Returns `false` if the run's key did not sign them.
    pub(in crate::protocol) fn adopt_founders(
        &mut self,
        run: &mut Run,
        founding: Founding,
        out: &mut Vec<Output>,
    ) -> bool {
        let rules = &mut run.rules;
        let (Founders::Minimum(minimum), Some(key)) =
            (&rules.manifest.founders, &rules.manifest.key)
        else {
            return false;
        };
        let fits = |graph: &Graph| graph.vacancies(&founding.founders) == Vacancies::default();
        if !founding.is_valid(&rules.id, rules.scheme, key, usize::from(*minimum))
            || !rules.manifest.graph.as_ref().is_none_or(fits)
        {
            return false;
        }
        if self.gathering.take().is_some() {
            rules.genesis_id = Founding::id(&rules.id, &founding.founders);
            let state = RunState::first(rules, &founding.founders, Some(founding.clone()));
            self.chain = Chain::new(state);
            out.push(Output::Record(Entry::Founded(founding)));
            self.heights.follow(rules, &self.chain);
        }
        true
    }

    /// Takes what a neighbor says of the start. Returns `false` if a signature is not valid.
    pub(in crate::protocol) fn on_start(
        &mut self,
        run: &mut Run,
        present: Vec<Presence>,
        founding: Option<Founding>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(gathering) = &mut self.gathering else { return true };
        self.stats.signatures += present.len() as u64;
        let scheme = run.rules.scheme;
        let mut present = present.into_iter().take(PRESENT_MAX);
        let is_valid = present.all(|node| gathering.hear(node, scheme, now));
        is_valid & founding.is_none_or(|founding| self.adopt_founders(run, founding, out))
    }

    /// How the run has started, if it has.
    pub(in crate::protocol) fn start(&self, run: &Run) -> Option<Start> {
        let roster = self.state().roster();
        let creator = *roster.id(Origin(0))?;
        Some(Start { genesis_id: run.rules.genesis_id, creator, members: roster.len() as u16 })
    }

    /// The number of nodes that are present, and the number that is needed, while the run gathers its founders.
    pub fn gathering(&self, now: Time) -> Option<(usize, usize)> {
        self.gathering.as_ref().map(|gathering| (gathering.present(now).len(), gathering.minimum()))
    }

    /// What the graph of a run lacks while that gathers its founders. It starts when each place has exactly one node.
    pub fn vacancies(&self, manifest: &Manifest, now: Time) -> Option<Vacancies> {
        let present = self.gathering.as_ref()?.present(now).into_iter().map(|node| node.id);
        Some(manifest.graph.as_ref()?.vacancies(&Vec::from_iter(present)))
    }

    /// What this node tells neighbors while it waits for the founders.
    pub(in crate::protocol) fn present(&self, now: Time) -> Option<Vec<Presence>> {
        self.gathering.as_ref().map(|gathering| gathering.to_announce(now))
    }
}
