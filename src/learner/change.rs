//! What the protocol adds to a model. Changes are exact additions of integers, so their order does not matter.

use std::sync::Arc;

use crate::model::direction::Basis;
use crate::model::params::{State, Update};
use crate::sparse;
use crate::spsa::update::PageChange;

/// A change of the agreed model.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// New coefficients of some directions.
    Subspace(PageChange),
    /// The records of a round.
    Sparse {
        /// The records.
        update: Arc<sparse::update::Update>,
        /// Whether they are subtracted.
        is_undone: bool,
    },
}

impl Change {
    /// The change that undoes this one.
    pub fn inverse(&self) -> Change {
        match self {
            Change::Subspace(change) => Change::Subspace(change.inverse()),
            Change::Sparse { update, is_undone } => {
                Change::Sparse { update: Arc::clone(update), is_undone: !is_undone }
            }
        }
    }

    /// These changes of coefficients.
    pub fn all(changes: Vec<PageChange>) -> Vec<Change> {
        changes.into_iter().map(Change::Subspace).collect()
    }

    /// Adds the records among some changes to a model. Returns the other changes, because these cost less together.
    pub fn apply_records(
        changes: &[Change],
        basis: &Basis,
        state: &mut State,
        threads: usize,
    ) -> Vec<Update> {
        let mut updates = Vec::new();
        for change in changes {
            match change {
                Change::Subspace(change) if state.layout().has_doubles() => {
                    state.add_words(&change.from, &change.to);
                }
                Change::Subspace(change) => updates.push(change.update(basis)),
                Change::Sparse { update, is_undone } => update.apply(state, *is_undone, threads),
            }
        }
        updates
    }
}
