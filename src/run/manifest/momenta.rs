//! Which runs keep a momentum for each member, and who keeps it.

use smart_default::SmartDefault;

use super::{Manifest, MethodKind};
use crate::aggregation::Rule;

/// The most members whose momenta a run keeps. Their distances take time by the square of this number.
const MEMBERS_MAX: usize = 64;

/// The most members times parameters. Their momenta then take 8 MiB, also in a checkpoint.
const NUMBERS_MAX: u64 = 1 << 22;

/// The most heights whose records judges can [take back](crate::spsa::monna::reach).
pub(crate) const REWEIGHED_MAX: u64 = 12;

/// The others have answered a push after this number of probes for each parameter. The records that
/// a snapshot needs for taking back are then at most four times as large as its model.
const PROBES_PER_PARAMETER: u64 = 16;

/// Whether a run can keep the momenta of this number of members.
fn momenta_fit(members: usize, parameters: u64) -> bool {
    members <= MEMBERS_MAX && (1..=NUMBERS_MAX / members.max(1) as u64).contains(&parameters)
}

/// The parts of [SPSA's defense](crate::spsa::monna) that act. Only an experiment changes them, to
/// show what each one gains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, SmartDefault)]
#[expect(clippy::struct_excessive_bools, reason = "each part is switched on its own")]
pub struct Parts {
    /// The comparison within rounds.
    #[default(true)]
    pub cosines: bool,
    /// The slope along a momentum.
    #[default(true)]
    pub slope: bool,
    /// The bound on its distance from its neighbors.
    #[default(true)]
    pub bound: bool,
    /// The panels in which records judge each other.
    #[default(true)]
    pub panels: bool,
    /// Taking back earlier records.
    #[default(true)]
    pub reach: bool,
}

impl Manifest {
    /// Whether members [probe each other's momenta](crate::spsa::monna).
    pub fn probes_momenta(&self) -> bool {
        self.has_spsa_defense() && self.ruleset().probed_momenta
    }

    /// The number of heights whose records judges can take back, if all members together make this
    /// number of `probes` in a round. It is never more than with the founders' first records.
    pub fn reweighed_heights(&self, probes: u64) -> u64 {
        let Some(spsa) = self.spsa else { return 0 };
        if !self.probes_momenta() {
            return 0;
        }
        // Fewer than four members judge nobody.
        let founders = self.senders_of(self.founders.count().max(4)) as u64;
        let probes = probes.max(founders * u64::from(spsa.probes));
        let answered = PROBES_PER_PARAMETER.saturating_mul(self.subspace.parameters);
        (answered / (probes * u64::from(self.rounds_per_height)).max(1)).min(REWEIGHED_MAX)
    }

    /// Whether the run's state begins with [momenta](crate::spsa::monna::bound).
    pub fn has_momenta(&self) -> bool {
        self.momentum_len(0).is_some()
    }

    /// Whether the momenta of this number of members would fit.
    pub fn has_room_for_momenta(&self, members: usize) -> bool {
        momenta_fit(members, self.subspace.parameters)
    }

    /// The length of each member's momentum in a height with this number of members. `None` if it has no momenta.
    pub fn momentum_len(&self, members: usize) -> Option<usize> {
        let parameters = self.subspace.parameters;
        let fits = momenta_fit(self.senders_of(members.max(self.founders.count())), parameters);
        let wants_them = self.has_spsa_defense() || self.has_unaudited_subspace();
        (fits && wants_them && self.ruleset().momenta).then_some(parameters as usize)
    }

    /// Whether the run has the subspace method with MoNNA, and no audits that would find a patient liar.
    fn has_unaudited_subspace(&self) -> bool {
        let settings = &self.subspace;
        self.method == MethodKind::Subspace
            && !self.is_black_box()
            && matches!(settings.selection, Rule::Nna | Rule::Nnm)
            && settings.overrides.rule.is_none()
            && settings.window > 1
            && settings.audit_permille == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_runs_whose_momenta_are_small_enough_keep_them() {
        assert!(momenta_fit(7, 599_186) && momenta_fit(64, 65_536));
        assert!(!momenta_fit(7, 599_187) && !momenta_fit(65, 10) && !momenta_fit(4, 0));
    }
}
