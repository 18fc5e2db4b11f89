//! About how much memory a run needs, in bytes. `experiments/results/spsa/measure.py` prints the
//! announced memory of a run beside its true one.

use anyhow::{Result, bail};
use rumormill::model::direction::PAGE_SLOTS;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::update::SENDERS_MAX;
use rumormill::spsa::monna::circle::SUBJECTS_MAX;
use rumormill::spsa::monna::momenta;

use crate::prepare::prepared::Prepared;

/// What a node needs for its connections.
const NODE_MEMORY: usize = 4 << 20;

/// The heights whose updates a node keeps besides those that it may take back, and the heights
/// whose records it keeps, with their copies.
const UPDATE_HEIGHTS: u64 = 18;
const RECORD_HEIGHTS: u64 = 80;

/// A node keeps the members' momenta of the last height, and those of two snapshots.
const MOMENTA_COPIES: usize = 3;

/// The rounds of this number of heights, or all of a shorter run.
fn rounds(manifest: &Manifest, heights: u64) -> usize {
    (heights * u64::from(manifest.rounds_per_height)).min(manifest.rounds) as usize
}

/// What a node keeps of past rounds, if each has an update and records of these sizes.
fn of_past_rounds(manifest: &Manifest, update: usize, records: usize) -> usize {
    rounds(manifest, UPDATE_HEIGHTS + manifest.revocable()) * update
        + rounds(manifest, RECORD_HEIGHTS) * records
}

/// The momenta that a node keeps.
fn of_momenta(manifest: &Manifest, members: usize) -> usize {
    // In the run's state, a number has two bytes, and four while a height is added.
    let len = manifest.momentum_len(members).unwrap_or(0);
    let mut bytes = (2 * MOMENTA_COPIES + 4) * len * manifest.senders_of(members);
    if manifest.probes_momenta() && manifest.faulty_of(members) > 0 {
        let parameters = manifest.subspace.parameters as usize;
        bytes += size_of::<f32>() * momenta::numbers(members.min(SUBJECTS_MAX), parameters);
    }
    bytes
}

/// What a node keeps of rounds of SPSA, in each of which all members make this number of `probes`.
fn of_spsa_rounds(manifest: &Manifest, members: usize, probes: usize) -> usize {
    /// The bytes for a slot of an update, and for all that the defense keeps of a pair of members.
    const SLOT: usize = 11;
    const PAIR: usize = 2 << 10;
    let slots = (manifest.subspace.slots_per_round as usize).min(probes.max(PAGE_SLOTS));
    of_past_rounds(manifest, SLOT * slots, probes) + PAIR * manifest.senders_of(members).pow(2) / 2
}

/// What a node keeps of rounds of the subspace method, in each of which all members send this
/// number of projected `gradients`.
fn of_subspace_rounds(manifest: &Manifest, members: usize, gradients: usize) -> usize {
    /// The bytes of a slot: for its coefficient, its place in the order, and its list of values.
    const COEFFICIENT: usize = 8;
    const PLACE: usize = 4;
    const LIST: usize = 24;
    /// The bytes of a decoded value, with the spare room of its list, and of the sums over two
    /// members.
    const VALUE: usize = 22;
    const PAIR: usize = 56;
    let slots = manifest.subspace.slots_per_round as usize;
    // Outer momentum needs a second set of coefficients.
    let mut recent = slots * (PLACE + COEFFICIENT * usize::from(manifest.has_local_steps()));
    if manifest.rule().uses_window() {
        recent += LIST * slots + VALUE * gradients + PAIR * gradients.min(members * members / 2);
    }
    let window = u64::from(manifest.subspace.window).div_ceil(manifest.rounds_per_height.into());
    rounds(manifest, UPDATE_HEIGHTS + window) * recent
        + of_past_rounds(manifest, COEFFICIENT * slots, gradients)
}

impl Prepared {
    /// The memory of a process with this many nodes: what it has used so far, a cache, forward
    /// passes, and for each node a model, what it trails behind, and any backward pass.
    pub fn memory(&self, nodes: usize, only_probes: bool) -> usize {
        let shared = self.task.objective().map_or(0, |objective| match self.manifest.spsa {
            Some(_) => objective.cache_memory() + objective.pass_memory(),
            // A backward pass needs more.
            None => objective.cache_memory(),
        });
        let used = crate::system::memory::peak().unwrap_or(0);
        used + shared + nodes * self.node_memory(nodes, only_probes)
    }

    fn node_memory(&self, members: usize, only_probes: bool) -> usize {
        let (manifest, parameters) = (&self.manifest, self.task.base.layout().dim());
        let differentiated = self.task.objective().ok().filter(|_| manifest.spsa.is_none());
        let pass = differentiated.map_or(0, |own| own.grads_memory(manifest.batch as usize));
        let (parameter, past) = match (&manifest.sparse, self.spsa_cost(members)) {
            // The agreed model, the weights, the residual and AdamW's moments take 20 bytes. The
            // others are copies, as measured.
            (Some(sparse), _) => {
                let reach = manifest.reach();
                let rounds = (reach.rollback + reach.end + 3).min(manifest.rounds);
                // Orthogonalizing needs the sums, and four copies of one matrix.
                let parameter = if sparse.orthogonalize { 44 + 20 } else { 44 };
                (parameter, (rounds * sparse.round_bytes(members.clamp(4, SENDERS_MAX))) as usize)
            }
            (None, Some(cost)) => {
                // Two models, and the weights and the perturbation of batched probes, each with a
                // copy.
                let parameter = if self.spec.is_built_in() { 24 } else { 12 };
                (parameter, of_spsa_rounds(manifest, members, cost.probes))
            }
            (None, None) => {
                let gradients = self.gradients_per_round(members, only_probes);
                (12, of_subspace_rounds(manifest, members, gradients))
            }
        };
        parameter * parameters + pass + past + of_momenta(manifest, members) + NODE_MEMORY
    }

    /// Checks that this machine can hold this many nodes of the sparse method.
    ///
    /// # Errors
    /// The model has no backward pass, or memory is lacking.
    pub fn check_sparse(&self, nodes: usize) -> Result<()> {
        if !self.task.objective()?.is_differentiable() {
            bail!(
                "the sparse method needs a backward pass, which this model lacks on this device; a run of --method subspace needs none"
            );
        }
        let (needed, gib) = (nodes * self.node_memory(nodes, false), |bytes: usize| {
            bytes as f64 / f64::from(1 << 30)
        });
        match crate::system::memory::available().filter(|free| *free < needed) {
            Some(free) => bail!(
                "the sparse method needs about {:.1} GiB of memory for {} parameters, but {:.1} GiB are free; use {}a smaller model, \
                 or --method subspace",
                gib(needed),
                self.task.base.layout().dim(),
                gib(free),
                if nodes > 1 { "fewer --nodes, " } else { "" }
            ),
            None => Ok(()),
        }
    }
}
