//! Finds the model of a log from its records and its decisions, without the run's rules.

use super::decision::{Decision, Update};
use super::timeline::{Timeline, differences};
use crate::base::id::Round;
use crate::consensus::block::CertifiedBlock;
use crate::model::direction::Basis;
use crate::model::params::{State, doubles};
use crate::protocol::output::Entry;

/// The number of pages that are applied in one pass over the model.
const PAGES_TOGETHER: usize = 64;

/// Why a log's decisions give no model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The log is of a released protocol or of the sparse method.
    #[error("height {0} has no decision")]
    Undecided(u64),
    /// No node writes such a decision.
    #[error("the decision on height {0} is impossible")]
    Impossible(u64),
}

/// Takes `model` from the beginning of a log to its last certified height. A log begins with the
/// run's base model, or with that of its snapshot. No signature is checked.
///
/// # Errors
/// See [`Unreadable`]. The model may have changed then.
pub fn replay<'a>(
    log: impl IntoIterator<Item = &'a Entry>,
    basis: &Basis,
    model: &mut State,
) -> Result<(), Unreadable> {
    let mut heights: Vec<(&CertifiedBlock, &Decision)> = Vec::new();
    let mut in_model = 0;
    let mut points = Vec::new();
    for entry in log {
        match entry {
            Entry::Snapshot(snapshot, _) => {
                heights = snapshot.decided().collect();
                in_model = heights.len();
            }
            Entry::Decided(block, decision) => heights.push((block, decision)),
            Entry::Point { height, coordinates } => points.push((*height, coordinates)),
            entry => {
                if let Some(block) = entry.block() {
                    return Err(Unreadable::Undecided(block.height));
                }
            }
        }
    }
    let Some(&(block, last)) = heights[in_model..].last() else { return Ok(()) };
    if last.update != Update::Point {
        let before = heights[in_model].1.rounds.start;
        return add_rounds(&heights, before, last, basis, model);
    }
    let point = points.iter().rfind(|(height, _)| *height == block.height);
    match point.zip(model.doubles()) {
        Some(((_, point), present)) if point.len() == present.len() => {
            model.add_words(&[], &doubles::difference(&present, point));
            Ok(())
        }
        _ => Err(Unreadable::Impossible(block.height)),
    }
}

/// Takes the model after `before` rounds of these heights to that after the `last` decision.
fn add_rounds(
    heights: &[(&CertifiedBlock, &Decision)],
    before: u64,
    last: &Decision,
    basis: &Basis,
    model: &mut State,
) -> Result<(), Unreadable> {
    let taken_back = heights.iter().filter_map(|(_, decision)| decision.taken_back).collect();
    let timeline = Timeline { momentum: last.momentum, taken_back };
    let after = last.best.unwrap_or(last.rounds.end);
    let mut updates = Vec::new();
    for (block, decision) in heights {
        let impossible = Unreadable::Impossible(block.height);
        if decision.rounds.end.saturating_sub(decision.rounds.start) > u16::MAX.into() {
            return Err(impossible);
        }
        for (within, round) in decision.rounds.clone().enumerate() {
            if timeline.multiple(round, before) == timeline.multiple(round, after) {
                continue;
            }
            let pages = decision.update.coefficients(&basis.draws, block, Round(round), within);
            let pages = pages.ok_or(impossible)?;
            let [from, to] = [before, after].map(|closed| timeline.held(&pages, round, closed));
            updates.extend(differences(round, &from, &to).iter().map(|page| page.update(basis)));
            if updates.len() >= PAGES_TOGETHER {
                model.apply(&std::mem::take(&mut updates));
            }
        }
    }
    model.apply(&updates);
    Ok(())
}
