//! The rows on which a member of SPSA measures, if the run has [balanced draws](crate::data::balance) or
//! [parts of rows](crate::spsa::row_parts).
//!
//! Classes are drawn equally often, and the logits are adjusted for that. A regression draws its few
//! large targets apart from the others, and weighs both parts by their rows. So each record has its
//! share of the rare rows, and none is so long that the defense clips it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Learner;
use crate::base::id::{NodeId, Round};
use crate::base::sample::KeyedRng;
use crate::data::balance::{self, Balance};
use crate::model::objective::{Goals, Objective};
use crate::run::manifest::Manifest;
use crate::spsa::row_parts::Part;
use crate::subspace::job::{Assignment, SimulatedMember};

/// Large targets get one in this number of a minibatch's rows.
const LARGE_PART: usize = 4;

/// The golden ratio's fraction. Its multiples spread evenly, so even a short minibatch has each class's share.
const GOLDEN: f64 = 0.618_033_988_749_895;

/// A part of a minibatch. The minibatch's loss is the sum of its parts' mean losses, times their weights.
pub(super) struct Stratum {
    pub(super) rows: Vec<u32>,
    pub(super) weight: f64,
}

/// What all members of a run with balanced draws know.
pub(super) struct Balancing {
    balance: Balance,
    /// The founders' rows of each class, if they are not those of this member's table.
    pooled: Option<Vec<u64>>,
    /// The draws that were asked for. A Byzantine member also has those of the members that it
    /// simulates, and those of another objective than the learner's.
    known: BTreeMap<(Option<NodeId>, bool), Option<Arc<Draws>>>,
}

/// How one member draws.
pub(super) struct Draws {
    /// The model with which it measures.
    pub(super) objective: Arc<dyn Objective>,
    groups: Groups,
    /// The weight of its loss.
    weight: f64,
}

enum Groups {
    /// The rows of each class that the member has, with the sum of the shares up to that class.
    Classes(Vec<(f64, Vec<u32>)>),
    Targets {
        usual: Vec<u32>,
        large: Vec<u32>,
    },
}

impl Balancing {
    /// `None` if the run draws all rows equally often.
    pub(super) fn new(manifest: &Manifest) -> Option<Balancing> {
        let pooled = manifest.schema.as_ref().map(|schema| match schema.target {
            Some(_) => vec![schema.rows],
            None => schema.classes.iter().map(|(_, rows)| *rows).collect(),
        });
        Some(Balancing { balance: manifest.balance.clone()?, pooled, known: BTreeMap::new() })
    }

    /// Notes that the member has other rows from now on.
    pub(super) fn forget(&mut self) {
        self.known.clear();
    }

    /// The draws of a member with these `rows` of an objective's table, or with all. `None` if it
    /// draws them equally often.
    fn draws(&self, objective: &dyn Objective, rows: Option<&[u32]>) -> Option<Draws> {
        let own = |all: usize| rows.map_or_else(|| (0..all as u32).collect(), <[u32]>::to_vec);
        match objective.goals()? {
            Goals::Classes(labels) => self.of_classes(objective, labels, own(labels.len())),
            Goals::Targets(targets) => self.of_targets(objective, targets, own(targets.len())),
        }
    }

    fn of_classes(
        &self,
        objective: &dyn Objective,
        labels: &[u16],
        rows: Vec<u32>,
    ) -> Option<Draws> {
        let classes = self.balance.mixture.len();
        let mut by_class = vec![Vec::new(); classes];
        for row in rows {
            by_class.get_mut(usize::from(labels[row as usize]))?.push(row);
        }
        let counts = Vec::from_iter(by_class.iter().map(|rows| rows.len() as u64));
        let of_table = || balance::class_counts(labels.iter().copied(), classes);
        let pooled = self.pooled.clone().unwrap_or_else(of_table);
        let offsets = self.balance.logit_offsets(&counts, &pooled);
        let objective = objective.balanced(offsets, self.balance.gain(&pooled))?;
        let mut sum = 0.0;
        let mut groups = Vec::new();
        for (share, rows) in balance::draw_shares(&counts).into_iter().zip(by_class) {
            sum += share;
            if !rows.is_empty() {
                groups.push((sum, rows));
            }
        }
        let weight = self.balance.weight(&counts, &pooled);
        Some(Draws { objective, groups: Groups::Classes(groups), weight })
    }

    fn of_targets(
        &self,
        objective: &dyn Objective,
        targets: &[f32],
        rows: Vec<u32>,
    ) -> Option<Draws> {
        let pooled = self.pooled.clone().unwrap_or_else(|| vec![targets.len() as u64]);
        let weight = self.balance.weight(&[rows.len() as u64], &pooled);
        let target = |row: &u32| targets[*row as usize];
        let (large, usual): (Vec<u32>, Vec<u32>) =
            rows.iter().partition(|row| balance::is_large(target(row)));
        let has_tail = balance::have_large_tail(rows.iter().map(target));
        let groups = match has_tail && large.len() * LARGE_PART <= usual.len() {
            true => Groups::Targets { usual, large },
            false if rows.is_empty() => return None,
            false => Groups::Classes(vec![(1.0, rows)]),
        };
        Some(Draws { objective: objective.balanced(Vec::new(), 1.0)?, groups, weight })
    }
}

impl Learner {
    /// The rows of a member, if those of an assignment are dealt.
    pub(super) fn part(&self, assignment: &Assignment, member: &NodeId) -> Option<Part> {
        Some(Part::new(member, assignment.row_holders.as_deref()?, self.population))
    }

    /// Draws a member's minibatch of a round out of its `part` of these `rows`, or of all.
    pub(super) fn draw_from_part(
        &self,
        part: &Part,
        member: &NodeId,
        round: Round,
        rows: Option<&[u32]>,
    ) -> Vec<u32> {
        let keys: [&[u8]; 2] = [&member.0, &round.0.to_le_bytes()];
        let mut rng = KeyedRng::new("rumormill v25 minibatch of a part", &self.basis.draws, &keys);
        self.draw_rows(&mut rng, self.batch, rows, Some(part))
    }

    /// Draws `len` of these `rows`, or of all. With a `part`, only from that.
    pub(super) fn draw_rows(
        &self,
        rng: &mut KeyedRng,
        len: usize,
        rows: Option<&[u32]>,
        part: Option<&Part>,
    ) -> Vec<u32> {
        let count = rows.map_or(self.population, <[u32]>::len);
        let mut any = || {
            let index = rng.index(count as u32);
            rows.map_or(index, |rows| rows[index as usize])
        };
        let mut one = || match part {
            Some(part) => part.pick(count, &mut any),
            None => any(),
        };
        (0..len).map(|_| one()).collect()
    }

    /// The balanced draws of this member, or of one that it simulates. A Byzantine member may use
    /// another objective. `None` if all rows are drawn equally often.
    pub(super) fn balanced_draws(
        &mut self,
        simulated: Option<&SimulatedMember>,
        other: Option<&dyn Objective>,
    ) -> Option<Arc<Draws>> {
        let balancing = self.balancing.as_mut()?;
        let key = (simulated.map(|member| member.id), other.is_some());
        if let Some(known) = balancing.known.get(&key) {
            return known.clone();
        }
        let rows = simulated.map_or(&self.rows, |member| &member.rows);
        let rows = rows.as_deref().map(Vec::as_slice);
        let draws = balancing.draws(other.unwrap_or(&*self.objective), rows).map(Arc::new);
        balancing.known.insert(key, draws.clone());
        draws
    }
}

impl Draws {
    /// Draws a minibatch of about `count` rows, out of a member's `part` if it has one.
    pub(super) fn minibatch(
        &self,
        mut rng: KeyedRng,
        count: usize,
        part: Option<&Part>,
    ) -> Vec<Stratum> {
        let start = rng.unit_f64();
        let mut one_of = |rows: &[u32]| {
            let mut any = || rows[rng.index(rows.len() as u32) as usize];
            match part {
                Some(part) => part.pick(rows.len(), any),
                None => any(),
            }
        };
        match &self.groups {
            Groups::Classes(classes) => {
                let row = |index: usize| {
                    let place = (start + GOLDEN * index as f64).fract();
                    let class = classes.partition_point(|(sum, _)| *sum <= place);
                    one_of(&classes[class.min(classes.len() - 1)].1)
                };
                vec![Stratum { rows: (0..count).map(row).collect(), weight: self.weight }]
            }
            Groups::Targets { usual, large } => {
                let all = (usual.len() + large.len()) as f64;
                let mut stratum = |rows: &[u32], count: usize| Stratum {
                    rows: (0..count.max(1)).map(|_| one_of(rows)).collect(),
                    weight: self.weight * rows.len() as f64 / all,
                };
                let of_large = count / LARGE_PART;
                vec![stratum(usual, count - of_large), stratum(large, of_large)]
            }
        }
    }
}
