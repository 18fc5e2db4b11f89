//! The rules of each release.

use super::{spsa, subspace};
use crate::run::manifest::{Manifest, ManifestError, PROTOCOL_VERSION, require};
use crate::run::ruleset::{Ruleset, SparseRuleset, SubspaceRuleset};

pub(super) const RELEASE_0_8: Ruleset = Ruleset {
    mended_tables: false,
    probed_momenta: false,
    weighed_pairs: false,
    spsa_aggregator: spsa::aggregator,
    ..Ruleset::PRESENT
};

pub(super) const RELEASE_0_7: Ruleset = Ruleset {
    awaited_members: false,
    momenta: false,
    capped_voters: false,
    numbered_columns: false,
    ..RELEASE_0_8
};

pub(super) const RELEASE_0_6: Ruleset = Ruleset {
    untrained_model_needs_lead: false,
    sparse: SparseRuleset { excused_leads: false, ..RELEASE_0_7.sparse },
    ..RELEASE_0_7
};

pub(super) const RELEASE_0_4: Ruleset = Ruleset {
    resting_votes: false,
    steps_as_taken: false,
    subspace: SubspaceRuleset { noise_tolerance: false, ..RELEASE_0_6.subspace },
    sparse: SparseRuleset { stored_verdicts: false, ..RELEASE_0_6.sparse },
    ..RELEASE_0_6
};

pub(super) const RELEASE_0_3: Ruleset = Ruleset {
    credits: false,
    delta_tables: false,
    references: false,
    loss_anew_after_rollback: false,
    ..RELEASE_0_4
};

pub(super) const RELEASE_0_2: Ruleset = Ruleset {
    random_regression_base: true,
    subspace: SubspaceRuleset {
        aggregator: subspace::aggregator,
        common_slots: 128,
        bounded_records: false,
        repeated_audits: false,
        ..RELEASE_0_3.subspace
    },
    ..RELEASE_0_3
};

pub(super) const RELEASE_0_1: Ruleset =
    Ruleset { lasting_votes: false, reused_places: false, ..RELEASE_0_2 };

/// The versions that this program knows. The others were never released.
pub(super) const VERSIONS: [(u16, &Ruleset); 9] = [
    (15, &RELEASE_0_1),
    (19, &RELEASE_0_2),
    (20, &RELEASE_0_3),
    (21, &RELEASE_0_4),
    // Release 0.5.0 differs from the next one only in what its members have computed.
    (22, &RELEASE_0_6),
    (23, &RELEASE_0_6),
    (24, &RELEASE_0_7),
    (25, &RELEASE_0_8),
    (PROTOCOL_VERSION, &Ruleset::PRESENT),
];

impl Manifest {
    /// The rules that the run began with. [`Manifest::check`] refuses unknown versions.
    pub fn ruleset(&self) -> &'static Ruleset {
        let known = VERSIONS.iter().rfind(|(version, _)| *version == self.version);
        known.map_or(&Ruleset::PRESENT, |(_, rules)| rules)
    }

    /// Checks that this program knows the version, and that the settings fit it.
    pub(crate) fn check_version(&self) -> Result<(), ManifestError> {
        let version = self.version;
        let versions = VERSIONS.map(|(version, _)| version);
        let is_older = self.is_of_earlier_release();
        let remedy = if is_older { "take the program that made it" } else { "update the program" };
        require!(
            versions.contains(&version),
            "version",
            "is {version}, this program speaks versions {versions:?}: {remedy}"
        );
        let least = 2 * self.common_slots();
        require!(
            self.subspace.slots_per_round >= least,
            "slots_per_round",
            "must be at least {least} for this selection in protocol {version}"
        );
        if is_older {
            return Ok(());
        }
        require!(!self.lacks_spsa(), "spsa", "is missing: rumormill init --method spsa writes it");
        require!(
            self.sparse.as_ref().is_none_or(|sparse| !sparse.fit.has_retired()),
            "sparse.fit",
            "has fragment_trust or returning_cosine, which no longer exist: leave them out"
        );
        Ok(())
    }
}
