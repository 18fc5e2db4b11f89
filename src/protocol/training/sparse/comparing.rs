//! The Gram matrix of a decided round. The caller computes a large one, so that votes and pieces do not wait for it.

use crate::base::id::Round;
use crate::consensus::blob::BlobId;
use crate::sparse::codec::Codec;
use crate::sparse::gram::{Comparison, Gram, Products};

use super::agreed::Agreed;
use crate::protocol::method::Context;
use crate::protocol::output::Output;

#[derive(Default)]
pub(super) struct Comparing {
    /// The records that the caller was last asked to compare.
    asked: Vec<BlobId>,
    known: Option<Gram>,
}

impl Comparing {
    /// Whether [`Comparing::gram`] is quick for these records. If not, the caller is asked once.
    pub(super) fn is_quick(
        &mut self,
        node: Context<'_>,
        ids: &[BlobId],
        out: &mut Vec<Output>,
    ) -> bool {
        let bytes: usize = ids.iter().map(|id| id.len as usize).sum();
        let is_quick = bytes <= node.run.config.compared_bytes_max || self.find(ids).is_some();
        if !is_quick && self.asked != ids {
            self.asked = ids.to_vec();
            out.push(Output::Compare(Box::new(comparison(node, ids))));
        }
        is_quick
    }

    /// Takes the caller's answer, unless it is to an older question.
    pub(super) fn take(&mut self, gram: Gram) {
        if gram.of(&self.asked).is_some() {
            self.known = Some(gram);
        }
    }

    /// The Gram matrix of some records of the decided round.
    pub(super) fn gram(&self, node: Context<'_>, ids: &[BlobId]) -> Products {
        self.find(ids).or_else(|| comparison(node, ids).run().of(ids)).expect("all were compared")
    }

    fn find(&self, ids: &[BlobId]) -> Option<Products> {
        self.known.as_ref()?.of(ids)
    }
}

fn comparison(Context { run, deciding, .. }: Context<'_>, ids: &[BlobId]) -> Comparison {
    let (agreed, height) =
        (Agreed::new(&run.rules.manifest, deciding.state()), deciding.certified());
    let (plan, draws) = (agreed.plan(height), agreed.manifest.draws());
    let sizes = plan.fragment.sizes(&agreed.sparse.tensors);
    let record = |id| deciding.blobs.get(id).expect("a height ends with its blobs").clone();
    Comparison {
        codec: Codec::new(&sizes, plan.group_log2, &draws, Round(height)),
        records: ids.iter().map(record).collect(),
        buffers: agreed.sparse.buffers_in(plan.fragment),
        buffer_octaves: agreed.sparse.fit.buffer_octaves,
    }
}
