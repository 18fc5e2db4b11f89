//! Which of the run's models the caller holds, and the updates that lead to another one.

use std::sync::Arc;

use super::agreed::Agreed;
use crate::base::digest::ChainDigest;
use crate::base::id::Height;
use crate::learner::Change;
use crate::protocol::method::Context;
use crate::protocol::output::Output;

#[derive(Default)]
pub(super) struct Model {
    /// Number of heights in the caller's model.
    heights: u64,
    /// The checkpoint that the caller has: its number of heights, and the digest chain after them. Until they are certified here, no
    /// updates are reported.
    awaited: Option<(Height, ChainDigest)>,
    /// Whether the digest chain was the same, once that height was reached.
    pub(super) awaited_fits: Option<bool>,
}

/// Number of heights in the model that counts now. At the end of a run, it may be an earlier one.
fn agreed(node: Context<'_>) -> u64 {
    node.deciding.state().best_round(&node.run.rules.manifest).unwrap_or(node.deciding.certified())
}

impl Model {
    /// Moves the caller's model to the agreed one, after a height was certified.
    pub(super) fn follow(&mut self, node: Context<'_>, out: &mut Vec<Output>) {
        if self.awaited.is_none() {
            let changes = self
                .between(node, agreed(node))
                .expect("a height ends with the blobs that it needs");
            out.extend((!changes.is_empty()).then_some(Output::Apply(changes)));
        }
        self.begin_after(node);
    }

    /// Notes that the caller has the agreed model, or a later one that it awaits.
    pub(super) fn begin_after(&mut self, node: Context<'_>) {
        self.heights = agreed(node);
        // The height is only passed, and not reached, if the log begins after it.
        if let Some((height, chain)) =
            self.awaited.take_if(|(height, _)| height.0 <= node.deciding.certified())
        {
            self.awaited_fits = Some(node.deciding.chain.digest_after(height) == Some(chain));
        }
    }

    pub(super) fn await_checkpoint(
        &mut self,
        node: Context<'_>,
        height: Height,
        chain: ChainDigest,
    ) {
        self.awaited = Some((height, chain));
        self.begin_after(node);
    }

    /// The changes that lead to the model after a number of heights. With all certified ones, it is the model that counts.
    pub(super) fn changes_to(&self, node: Context<'_>, heights: u64) -> Option<Vec<Change>> {
        self.between(node, if heights < node.deciding.certified() { heights } else { self.heights })
    }

    fn between(
        &self,
        Context { run, deciding, .. }: Context<'_>,
        heights: u64,
    ) -> Option<Vec<Change>> {
        let agreed = Agreed::new(&run.rules.manifest, deciding.state());
        let updates =
            agreed.changes(self.heights, heights, |id| deciding.blobs.get(id).cloned())?;
        Some(
            updates
                .into_iter()
                .map(|(update, is_undone)| Change::Sparse { update: Arc::new(update), is_undone })
                .collect(),
        )
    }
}
