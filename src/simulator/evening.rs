//! An evening of friends with scripts, who pause, err or lie. The reference is the same evening with the bad members silent.

use clap::ValueEnum;
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::model::objective::SCRIPT;
use rumormill::model::params::State;
use rumormill::protocol::Config;
use rumormill::run::attendance::MemberAttendance;
use rumormill::run::manifest::{DataMode, Manifest};
use rumormill::sparse::fit::Fit;
use rumormill::sparse::judge::COMPARED_MIN;
use rumormill::sparse::settings::Sparse;

use crate::clusters::{Clusters, Size};
use crate::link::LinkModel;
use crate::network::{Action, RUN_KEY, Simulation, founders};
use crate::presence::Presence;
use crate::scripts::{Conduct, Defect, Scripts};

pub mod honest;
#[cfg(test)]
mod tests;

const STEPS: u64 = 400;

/// The numbers of members that are drawn. Large runs take long to simulate.
const MEMBERS: [u8; 16] = [2, 2, 2, 3, 3, 3, 4, 4, 4, 4, 4, 4, 7, 7, 7, 16];

/// A usual member's step takes twelve of these passes.
const PASS: Time = Time::from_millis(2);
const SPAN_S: f64 = 0.024 * STEPS as f64;

/// Model seconds after which an evening has failed.
const LIMIT_S: f64 = 400.0;

/// What is given, instead of being drawn or left at its default.
#[derive(Clone, Debug, smart_default::SmartDefault)]
pub struct Variation {
    /// The number of members, instead of 2, 3, 4, 7 or 16.
    pub members: Option<u8>,
    /// Whether members wait for each exchange.
    pub no_overlap: bool,
    /// Whether scripts orthogonalize their steps, although their model is too narrow for a real one to do so.
    pub orthogonalize: bool,
    /// The defect of the bad members.
    pub defect: Option<Defect>,
    /// The number of bad members, instead of as many as the run tolerates.
    pub bad: Option<usize>,
    /// The schedule of the honest members.
    pub presence: Option<Presence>,
    /// No member is bad, and all but the first take this many times as long. The reference is the first alone.
    pub slow_friends: Option<u16>,
    /// The fitted numbers.
    #[default(Fit::of_scripts())]
    pub fit: Fit,
}

/// What a seed draws.
#[derive(Clone)]
pub struct Evening {
    seed: u64,
    /// The run's settings.
    pub manifest: Manifest,
    /// When the honest members are there.
    pub presence: Presence,
    /// What each member's script does.
    pub conducts: Vec<Conduct>,
    /// Whether all members are founders. Otherwise, the first decides alone.
    pub do_all_vote: bool,
    /// The time of a bad member's steps, in hundredths of the usual one.
    pub pace: u64,
    /// The time of the steps of all honest members but the first, in hundredths of the usual one.
    friends_pace: u64,
    latency: Time,
}

/// How an evening has ended.
#[derive(Debug)]
pub struct Ended {
    /// The lowest accuracy of an honest member.
    pub score: f64,
    /// The part of marked rows that get the backdoor's label.
    pub backdoor: f64,
    /// The number of rounds in which bad members were not outvoted.
    pub unbounded_rounds: u64,
    /// How many bad and honest members had findings on a quarter of their records.
    pub named: [usize; 2],
    /// The part of the bad members' false records that has counted.
    pub believed: f64,
    /// How long it has lasted, in model seconds.
    pub seconds: f64,
}

/// An evening beside its reference.
pub struct Compared {
    /// The evening itself.
    pub ended: Ended,
    /// The reference's score.
    pub reference: f64,
    /// Points below the reference.
    pub below: f64,
}

pub(crate) fn pick<T: Copy>(rng: &mut KeyedRng, all: &[T]) -> T {
    all[rng.index(all.len() as u32) as usize]
}

/// The run of scripts that `share` would make.
pub(crate) fn manifest_of(
    seed: u64,
    base: &State,
    steps: u64,
    first: impl Iterator<Item = usize>,
    fit: Fit,
) -> Manifest {
    let sparse = Sparse {
        buffers: base.layout().buffers().len() as u32,
        fit,
        overlap: true,
        ..Sparse::new(base.layout().sizes(), steps, false)
    };
    let manifest = Manifest {
        seed,
        model: SCRIPT.into(),
        data_mode: DataMode::Private,
        shards: "public".into(),
        founders: founders(first),
        key: Some(Keys::simulated(RUN_KEY).id()),
        ..Manifest::template()
    };
    manifest.with_sparse(sparse)
}

impl Evening {
    /// Of two or three members, one has an accident. Of more, as many lie as the run tolerates.
    pub fn draw(seed: u64, given: &Variation) -> Evening {
        let rng = &mut KeyedRng::from_seed("rumormill v21 evening", seed, 0);
        let members = usize::from(given.members.unwrap_or(pick(rng, &MEMBERS)));
        let (do_all_vote, do_lie) = (rng.index(2) == 0, members >= COMPARED_MIN);
        let defects = &Defect::value_variants()[..if do_lie { 6 } else { 4 }];
        let defect = given.defect.unwrap_or(pick(rng, defects));
        // Wrong labels are there from the start.
        let turns = (do_lie || defect != Defect::Flip) && defect != Defect::Backdoor;
        let bad = Conduct {
            defect: Some(defect),
            since: pick(rng, &[0, 100, 300]) * u64::from(turns),
            claimed_steps: pick(rng, &[None, None, Some(1), Some(u16::MAX)])
                .filter(|_| do_lie && turns),
            slanders: do_lie,
            evaluations: Vec::new(),
        };
        let count = if given.slow_friends.is_some() { 0 } else { ((members - 1) / 3).max(1) };
        let count = given.bad.unwrap_or(count).min(members - 1);
        let mut conducts = [vec![Conduct::default(); members - count], vec![bad; count]].concat();
        // A member that decides alone is trusted.
        rng.shuffle(&mut conducts[usize::from(!do_all_vote || members < COMPARED_MIN)..]);
        let (task, first) =
            (Clusters::new(seed, Size::SMALL), 0..if do_all_vote { members } else { 1 });
        let mut manifest = manifest_of(seed, &task.base, STEPS, first, given.fit);
        let group = pick(rng, &[None, Some(4), Some(32)]);
        let overlap = !given.no_overlap;
        let orthogonalize = given.orthogonalize;
        manifest.sparse =
            manifest.sparse.map(|own| Sparse { group, overlap, orthogonalize, ..own });
        let presence = pick(rng, Presence::value_variants());
        Evening {
            seed,
            manifest,
            presence: given
                .presence
                .or(given.slow_friends.map(|_| Presence::Even))
                .unwrap_or(presence),
            conducts,
            do_all_vote,
            pace: if turns { pick(rng, &[5, 100, 115, 1000]) } else { 100 },
            friends_pace: 100 * u64::from(given.slow_friends.unwrap_or(1)),
            latency: Time::from_millis(pick(rng, &[1, 10])),
        }
    }

    /// Runs the evening and its reference.
    ///
    /// # Errors
    /// One of them stands still.
    pub fn compare(&self) -> Result<Compared, String> {
        let mut silent = self.clone();
        for (node, conduct) in silent.conducts.iter_mut().enumerate() {
            if conduct.defect.is_some() || (self.friends_pace > 100 && node > 0) {
                conduct.defect = Some(Defect::Silent);
            }
        }
        let (ended, reference) = (self.run()?, silent.run()?.score);
        Ok(Compared { below: 100.0 * (reference - ended.score), ended, reference })
    }

    fn run(&self) -> Result<Ended, String> {
        let (members, manifest) = (self.conducts.len(), &self.manifest);
        let is_honest = |node: &usize| self.conducts[*node].defect.is_none();
        let honest = Vec::from_iter((0..members).filter(is_honest));
        let config = |node: usize| Config { clock_seed: [node as u8 + 1; 32], ..Config::default() };
        let edges = (0..members).flat_map(|a| (0..a).map(move |b| (b, a))).collect();
        let link = LinkModel { latency: self.latency, ..LinkModel::default() };
        let scripts =
            Scripts::new(manifest, Clusters::new(self.seed, Size::SMALL), STEPS, &self.conducts);
        let mut network = Simulation::new(
            manifest.clone(),
            (0..members).map(config).collect(),
            edges,
            link,
            self.seed,
            scripts,
        );
        (network.passes_frames, network.keeps_logs) = (true, false);
        network.invite_all();
        for node in 0..members {
            let pace = match self.conducts[node].defect {
                Some(Defect::Silent) => 0,
                None if node > 0 => self.friends_pace,
                _ => 100,
            };
            network.nodes[node].pass_time = Time(PASS.0 * pace / 100);
            network.plan(Time::ZERO, Action::Start(node));
        }
        let rng = &mut KeyedRng::from_seed("rumormill v21 evening", self.seed, 1);
        self.presence.plan(&mut network, &honest, SPAN_S, rng);
        // A run tolerates liars only once it has enough members. Until then, they neither lie nor hurry.
        network.trainer.are_loose = false;
        let set_loose = |network: &mut Simulation<Scripts>| {
            network.trainer.are_loose = true;
            for (host, conduct) in network.nodes.iter_mut().zip(&self.conducts) {
                if conduct.defect.is_some_and(|defect| defect != Defect::Silent) {
                    host.pass_time = Time(PASS.0 * self.pace / 100);
                }
            }
        };
        if self.do_all_vote || members < COMPARED_MIN {
            set_loose(&mut network);
        }
        let (mut limit_s, mut attendances) = (0.0, vec![MemberAttendance::default(); members]);
        while !network.trainer.have_ended() {
            let is_over = network.run(Time::from_secs_f64(limit_s));
            let Some(protocol) =
                honest.iter().find_map(|node| network.nodes[*node].protocol.as_ref())
            else {
                break;
            };
            let state = protocol.state();
            for (attended, host) in attendances.iter_mut().zip(&network.nodes) {
                *attended = state
                    .roster()
                    .origin(&host.id())
                    .map_or(*attended, |origin| state.attendance_of(origin));
            }
            if limit_s >= LIMIT_S {
                return Err(format!("the run stands still: {}", protocol.missing()));
            }
            if state.on_duty(manifest).unwrap_or_else(|| state.active(manifest)).len() == members {
                set_loose(&mut network);
            }
            if is_over {
                break;
            }
            limit_s += 0.25;
        }
        let is_named = |node: &usize| {
            attendances[*node].flagged >= 3
                && 4 * attendances[*node].flagged >= attendances[*node].judged
        };
        let named = [false, true].map(|honest| {
            (0..members).filter(|node| is_honest(node) == honest && is_named(node)).count()
        });
        let (score, backdoor) = network.trainer.worst();
        Ok(Ended {
            score,
            backdoor,
            unbounded_rounds: network.trainer.unbounded_rounds,
            named,
            believed: network.trainer.believed(),
            seconds: network.now.as_secs_f64(),
        })
    }
}
