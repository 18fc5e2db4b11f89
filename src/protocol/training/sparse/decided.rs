//! What a decided round has: its commitments and records.

use super::agreed::{Agreed, SparseRules};
use super::commitment::Commitment;
use crate::base::id::Origin;
use crate::consensus::blob::BlobId;
use crate::consensus::ledger::Ledger;
use crate::protocol::agreed::height::{HeightOutcome, HeightSettings};
use crate::protocol::rules::{MethodRules, Rules};
use crate::protocol::run_state::state::RunState;
use crate::sparse::gram::Products;
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::plan::Plan;
use crate::sparse::progress::Stage;
use crate::sparse::update::{Weight, gain, independent};

/// A decided round.
pub(in crate::protocol) struct Decided<'a> {
    pub(in crate::protocol) agreed: Agreed<'a>,
    pub(in crate::protocol) settings: &'a HeightSettings,
    /// By origin, without those of excluded members.
    commitments: Vec<Option<Commitment>>,
    /// The records that these name.
    pub(in crate::protocol) records: Vec<(Origin, BlobId)>,
    /// The senders of the round before, whose records the commitments rate.
    rated: Vec<Origin>,
}

impl<'a> Decided<'a> {
    /// The round after those of `state`. The ledger holds exactly what was decided.
    pub(in crate::protocol) fn new(
        rules: &'a Rules,
        state: &'a RunState,
        settings: &'a HeightSettings,
        ledger: &Ledger,
    ) -> Decided<'a> {
        let counts = |origin: &Origin| !state.is_excluded(*origin, settings.height);
        let commitment = |origin| Commitment::of(ledger, origin).filter(|_| counts(&origin));
        let commitments = (0..settings.roster_len as u16).map(Origin).map(commitment).collect();
        let mut records = SparseRules.blobs(settings, ledger);
        records.retain(|(origin, _)| counts(origin));
        let before = settings.height.checked_sub(1).and_then(|last| state.settings(rules, last));
        let rated = before.map(|before| before.sparse().senders.clone()).unwrap_or_default();
        Decided {
            agreed: Agreed::new(&rules.manifest, state),
            settings,
            commitments,
            records,
            rated,
        }
    }

    /// The records whose products [`Decided::conclude`] needs.
    pub(in crate::protocol) fn ids(&self) -> Vec<BlobId> {
        self.records.iter().map(|(_, id)| *id).collect()
    }

    /// The places of the roster.
    pub(in crate::protocol) fn origins(&self) -> impl Iterator<Item = Origin> + Clone + use<> {
        (0..self.settings.roster_len as u16).map(Origin)
    }

    /// The steps that a member claims, as far as a round can have them.
    pub(in crate::protocol) fn claimed(&self, origin: Origin) -> u16 {
        let most = self.agreed.claim_max(&self.settings.sparse().plan);
        self.commitment(origin).map_or(0, |own| own.steps.min(most))
    }

    pub(in crate::protocol) fn commitment(&self, origin: Origin) -> Option<&Commitment> {
        self.commitments.get(origin.index())?.as_ref()
    }

    /// The place of a member's record among [`Decided::records`].
    pub(in crate::protocol) fn place(&self, origin: Origin) -> Option<usize> {
        self.records.iter().position(|(sender, _)| *sender == origin)
    }

    /// The place of a member in the ratings.
    pub(in crate::protocol) fn rated_place(&self, origin: Origin) -> Option<usize> {
        self.rated.binary_search(&origin).ok()
    }

    /// The outcome if no record counts.
    pub(in crate::protocol) fn unchanged(&self, plan: Plan) -> SparseOutcome {
        let last = self.agreed.state.last().map(HeightOutcome::sparse);
        let (mut trust, members) =
            last.map(|last| (last.trust.clone(), last.members.clone())).unwrap_or_default();
        trust.resize(trust.len().max(self.settings.roster_len), None);
        let (counted, norms) = Default::default();
        SparseOutcome {
            plan,
            next: plan,
            counted,
            norms,
            gain: 1.0,
            is_robust: false,
            trust,
            references: 0,
            members,
            outlook: None,
            stage: Stage::Training,
        }
    }

    /// The members whose records the commitments rate.
    pub(in crate::protocol) fn rated(&self) -> &[Origin] {
        &self.rated
    }

    /// Puts the records at these places into an outcome, with these weights. The products are those of all records.
    pub(in crate::protocol) fn count(
        &self,
        outcome: &mut SparseOutcome,
        places: &[usize],
        weights: &[Option<Weight>],
        products: &Products,
    ) {
        let worth = independent(&products.select(places).all, weights);
        outcome.gain = gain(&self.agreed.sparse.fit, outcome.plan.group_log2, worth);
        for (&place, weight) in places.iter().zip(weights) {
            let (origin, id) = self.records[place];
            outcome.counted.extend(weight.map(|weight| (origin, id, weight)));
            outcome.norms.extend(weight.map(|_| products.norm(place) as f32));
        }
    }
}
