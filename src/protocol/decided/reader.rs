//! Finds the model of a log from its records and its decisions, without the run's rules.

use super::decision::{Decision, Merge, Update};
use super::timeline::{Timeline, differences};
use crate::base::id::Round;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::CertifiedBlock;
use crate::model::direction::Basis;
use crate::model::params::{State, doubles};
use crate::protocol::output::Entry;
use crate::sparse;

/// The number of pages that are applied in one pass over the model.
const PAGES_TOGETHER: usize = 64;

/// Why a log's decisions give no model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The log is of a released protocol.
    #[error("height {0} has no decision")]
    Undecided(u64),
    /// No node writes such a decision.
    #[error("the decision on round {0} is impossible")]
    Impossible(u64),
    /// A point or a large record is gone, as after a damaged log was cut short.
    #[error("the update of round {0} is no longer kept")]
    Forgotten(u64),
}

/// A decision, and its block. A snapshot keeps no old blocks of the sparse method, which needs none.
type Decided<'a> = (Option<&'a CertifiedBlock>, &'a Decision);

/// Takes `model` from the beginning of a log to its last certified height. A log begins with the
/// run's base model, or with that of its snapshot. `load` gives the large records of the sparse
/// method. No signature is checked.
///
/// # Errors
/// See [`Unreadable`]. The model may have changed then.
pub fn replay<'a>(
    log: impl IntoIterator<Item = &'a Entry>,
    basis: &Basis,
    load: &dyn Fn(&BlobId) -> Option<Blob>,
    model: &mut State,
) -> Result<(), Unreadable> {
    let mut heights: Vec<Decided<'_>> = Vec::new();
    let mut in_model = 0;
    let mut points = Vec::new();
    for entry in log {
        match entry {
            Entry::Snapshot(snapshot, _) => {
                heights = snapshot.decided().collect();
                in_model = heights.len();
            }
            Entry::Decided(stored, decision) => heights.push((Some(&stored.block), decision)),
            Entry::Point { height, coordinates } => points.push((*height, coordinates)),
            entry => {
                if let Some(block) = entry.block() {
                    return Err(Unreadable::Undecided(block.height));
                }
            }
        }
    }
    let Some(&(Some(block), last)) = heights[in_model..].last() else { return Ok(()) };
    let taken_back = heights.iter().filter_map(|(_, decision)| decision.taken_back).collect();
    let reweighings = heights.iter().filter_map(|(_, it)| it.reweighing.clone()).collect();
    let span = Span {
        timeline: Timeline { momentum: last.momentum, taken_back, reweighings },
        before: heights[in_model].1.rounds.start,
        after: last.best.unwrap_or(last.rounds.end),
    };
    match last.update {
        Update::Blocks { .. } | Update::Slots { .. } => span.add_rounds(&heights, basis, model),
        Update::Sparse(_) => span.merge_records(&heights, basis, load, model),
        Update::Point => {
            let point = points.iter().rfind(|(height, _)| *height == block.height);
            let (_, point) = point.ok_or(Unreadable::Forgotten(last.rounds.start))?;
            let present = model.doubles().filter(|present| present.len() == point.len());
            let present = present.ok_or(Unreadable::Impossible(last.rounds.start))?;
            model.add_words(&[], &doubles::difference(&present, point));
            Ok(())
        }
    }
}

/// The way from the model after some rounds to that after others.
struct Span {
    timeline: Timeline,
    before: u64,
    after: u64,
}

impl Span {
    /// Whether the two models contain a round's update differently.
    fn changes(&self, round: u64) -> bool {
        self.timeline.multiple(round, self.before) != self.timeline.multiple(round, self.after)
            || self.timeline.reweighings_of(round, self.before)
                != self.timeline.reweighings_of(round, self.after)
    }

    /// Goes this way with projected gradients.
    fn add_rounds(
        &self,
        heights: &[Decided<'_>],
        basis: &Basis,
        model: &mut State,
    ) -> Result<(), Unreadable> {
        let mut updates = Vec::new();
        for (block, Decision { rounds, update, .. }) in heights {
            if rounds.end.saturating_sub(rounds.start) > u16::MAX.into() {
                return Err(Unreadable::Impossible(rounds.start));
            }
            for (within, round) in rounds.clone().enumerate() {
                if !self.changes(round) {
                    continue;
                }
                let held = |closed: u64| {
                    if self.timeline.multiple(round, closed).is_none() {
                        return Some(Vec::new());
                    }
                    let lowered = self.timeline.reweighings_of(round, closed);
                    let pages = update.coefficients(
                        &basis.draws,
                        (*block)?,
                        Round(round),
                        within,
                        &lowered,
                    )?;
                    Some(self.timeline.held(&pages, round, closed))
                };
                let from = held(self.before).ok_or(Unreadable::Impossible(round))?;
                let to = held(self.after).ok_or(Unreadable::Impossible(round))?;
                updates
                    .extend(differences(round, &from, &to).iter().map(|page| page.update(basis)));
                if updates.len() >= PAGES_TOGETHER {
                    model.apply(&std::mem::take(&mut updates));
                }
            }
        }
        model.apply(&updates);
        Ok(())
    }

    /// Goes this way with the sparse method, whose heights have one round.
    fn merge_records(
        &self,
        heights: &[Decided<'_>],
        basis: &Basis,
        load: &dyn Fn(&BlobId) -> Option<Blob>,
        model: &mut State,
    ) -> Result<(), Unreadable> {
        for (_, Decision { rounds, update, .. }) in heights {
            let round = rounds.start;
            let Update::Sparse(merge) = update else { return Err(Unreadable::Impossible(round)) };
            if !self.changes(round) {
                continue;
            }
            let update = merge.update(basis, round, load).ok_or(Unreadable::Forgotten(round))?;
            if !update.fits(model) {
                return Err(Unreadable::Impossible(round));
            }
            let is_undone = self.timeline.multiple(round, self.after).is_none();
            update.apply(model, is_undone, 1);
        }
        Ok(())
    }
}

impl Merge {
    /// `None` if `load` lacks one of its records.
    fn update(
        &self,
        basis: &Basis,
        round: u64,
        load: &dyn Fn(&BlobId) -> Option<Blob>,
    ) -> Option<sparse::update::Update> {
        let records = self.records.iter().map(|(id, weight)| Some((load(id)?, *weight)));
        Some(sparse::update::Update {
            draws: basis.draws,
            round: Round(round),
            fragment: self.fragment,
            group_log2: self.group_log2,
            power_8: self.power_8,
            gain: self.gain,
            block_clip: self.block_clip,
            references: self.references,
            buffer_octaves: self.buffer_octaves,
            records: records.collect::<Option<_>>()?,
        })
    }
}
