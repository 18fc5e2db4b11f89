//! The settings of SPSA. Its slots, its aggregation rule and its audits have those of [`Subspace`](super::Subspace).

use serde::{Deserialize, Serialize};

use super::check::{ROWS_MAX, check_ranges, require};
use super::{Manifest, ManifestError, MethodKind, is_default};
use crate::aggregation::{Aggregator, Cosines, Rule};
use crate::base::float::pow2_f64;

/// The size of a [committee](crate::spsa::committee), and the most voters. The defense is measured up to this number of members.
pub const SEATS: usize = 40;

/// A cosine of records with fewer probes has more noise than the margin of its test.
const SHORT_PROBES: u16 = 45;

/// The probes of the first rounds. The sizes of later ones follow the members' speed and links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spsa {
    /// The most probes of a member in a round.
    pub probes: u16,
    /// The rows of a probe: the first ones of the member's minibatch.
    pub rows: u32,
    /// Whether all rounds keep this size.
    pub fixed: bool,
    /// The width of probes.
    #[serde(default)]
    pub width: Width,
    /// Whether only a [committee](crate::spsa::committee) sends records, if the run has more members than that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub committee: bool,
    /// Whether each member draws only from [its part of the rows](crate::spsa::row_parts).
    #[serde(default, skip_serializing_if = "is_default")]
    pub row_parts: bool,
    /// What the plan for a [costly loss](crate::spsa::costly) adds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub costly: Option<Costly>,
}

/// The settings of a run whose loss is costly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Costly {
    /// The number of rounds for which the first learning rate is meant.
    pub rounds: u32,
    /// The training rows whose loss the guard watches, if the run has no validation rows.
    pub watched_rows: u32,
}

/// The width ε of probes, as a binary logarithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Width(pub i8);

impl Width {
    /// With `2⁻¹¹`, the correlation of one-sided projected gradients with exact ones is at least 0.998. With
    /// `2⁻⁸`, it is 0.97 (measured on MNIST, `mlp:32`).
    pub const USUAL: Width = Width(-11);

    /// The narrowest probes of a run.
    pub const MIN: Width = Width(-20);
    /// The widest ones.
    pub const MAX: Width = Width(4);

    /// The nearest power of two. `None` if that is beyond the limits.
    pub fn nearest(epsilon: f64) -> Option<Width> {
        let log2 = epsilon.log2().round();
        (f64::from(Width::MIN.0)..=f64::from(Width::MAX.0))
            .contains(&log2)
            .then_some(Width(log2 as i8))
    }

    /// ε.
    pub fn epsilon(self) -> f64 {
        pow2_f64(self.0.into())
    }
}

impl Default for Width {
    fn default() -> Width {
        Width::USUAL
    }
}

impl Manifest {
    /// Whether the run has SPSA with its default defense.
    pub fn has_spsa_defense(&self) -> bool {
        let is_monna = matches!(self.subspace.selection, Rule::Nna | Rule::Nnm);
        self.spsa.is_some() && is_monna && self.subspace.overrides.rule.is_none()
    }

    /// Whether SPSA's records have so few probes that an honest one is nearly all noise.
    pub fn has_short_records(&self) -> bool {
        self.spsa
            .is_some_and(|spsa| spsa.costly.is_some() || (spsa.fixed && spsa.probes < SHORT_PROBES))
    }

    /// The test within the rounds of SPSA's defense.
    pub(crate) fn cosines(&self) -> &'static dyn Aggregator {
        if self.has_short_records() { &Cosines::OF_SHORT_RECORDS } else { &Cosines::USUAL }
    }

    /// Whether the run waits, within bounds, for members that are slow or far away.
    pub fn awaits_members(&self) -> bool {
        self.spsa.is_some() && self.ruleset().awaited_members
    }

    /// Whether the voters sign the final model.
    pub fn signs_result(&self) -> bool {
        self.spsa.is_some()
    }

    /// The rounds that the run is meant to have. A costly loss may have time for fewer or more.
    pub fn planned_rounds(&self) -> u64 {
        match self.costly() {
            Some(costly) if self.time_limit_ms > 0 => self.rounds_total().min(costly.rounds.into()),
            _ => self.rounds_total(),
        }
    }

    /// The settings for a costly loss, if the run has SPSA and such a loss.
    pub fn costly(&self) -> Option<Costly> {
        self.spsa?.costly
    }

    /// Whether the run draws a [committee](crate::spsa::committee), once it has enough members.
    pub fn draws_senders(&self) -> bool {
        self.spsa.is_some_and(|spsa| spsa.committee)
    }

    /// How many of this number of members send records in a height.
    pub fn senders_of(&self, members: usize) -> usize {
        if self.draws_senders() { members.min(SEATS) } else { members }
    }

    /// The most members that vote.
    pub fn voters_max(&self) -> usize {
        if self.spsa.is_some() && self.ruleset().capped_voters { SEATS } else { usize::MAX }
    }

    /// The width of the run's probes.
    pub fn probe_width(&self) -> Width {
        self.spsa.map_or(Width::USUAL, |spsa| spsa.width)
    }

    /// Whether the run has SPSA, and its probes are so cheap that members need not split their rows.
    pub fn has_cheap_probes(&self) -> bool {
        self.spsa.is_some_and(|spsa| spsa.rows >= self.batch.div_ceil(4))
    }

    pub(super) fn check_spsa(&self) -> Result<(), ManifestError> {
        require!(
            self.balance.as_ref().is_none_or(|balance| self.spsa.is_some() && balance.is_valid()),
            "balance",
            "needs the method spsa, and shares from 0 to 1: leave it out"
        );
        let Some(spsa) = self.spsa else { return Ok(()) };
        require!(
            self.method == MethodKind::Spsa && !self.is_black_box(),
            "spsa",
            "is only for a model with the method spsa: leave it out"
        );
        require!(
            (Width::MIN..=Width::MAX).contains(&spsa.width),
            "spsa.width",
            "must be between -20 and 4"
        );
        if let Some(Costly { rounds, watched_rows }) = spsa.costly {
            check_ranges(&[
                ("spsa.costly.rounds", rounds.into(), 1, u32::MAX.into()),
                ("spsa.costly.watched_rows", watched_rows.into(), 1, ROWS_MAX),
            ])?;
        }
        check_ranges(&[
            ("spsa.probes", spsa.probes.into(), 1, self.subspace.slots_per_round.into()),
            ("spsa.rows", spsa.rows.into(), 1, self.batch.into()),
        ])
    }
}
