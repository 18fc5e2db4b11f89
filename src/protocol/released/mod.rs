//! The rules and bytes of the released protocols 15 and 19 to 25.
//!
//! **This folder is frozen.** Opening the log of such a run computes each height again, and must find the same bits.
//! `src/simulator/network/released.rs` and `tests/compatibility/` pin that.
//!
//! [`Manifest::ruleset`] is the only place that turns a version into rules.

pub(super) mod habit;
mod judge;
mod manifest;
mod outcome;
pub(super) mod subspace;

pub(super) use judge::ReleasedJudge;

use crate::model::math::Math;
use crate::run::manifest::{
    DIRECT_VERSION, HARDENED_VERSION, LOCAL_STEPS_VERSION, MOMENTA_VERSION, Manifest,
    OLDEST_VERSION, RATINGS_VERSION, REFERENCES_VERSION, VERDICTS_VERSION,
};
use crate::run::ruleset::{Ruleset, SparseRuleset, SubspaceRuleset};

const RELEASE_0_8: Ruleset = Ruleset { mended_tables: false, ..Ruleset::PRESENT };

const RELEASE_0_7: Ruleset = Ruleset {
    awaited_members: false,
    signed_results: false,
    momenta: false,
    capped_voters: false,
    numbered_columns: false,
    subspace: SubspaceRuleset { awaited_arrivals: false, ..Ruleset::PRESENT.subspace },
    ..RELEASE_0_8
};

const RELEASE_0_6: Ruleset = Ruleset {
    target_ranges: false,
    untrained_model_needs_lead: false,
    sparse: SparseRuleset { excused_leads: false, ..RELEASE_0_7.sparse },
    ..RELEASE_0_7
};

const RELEASE_0_5: Ruleset = Ruleset { common_validation: false, ..RELEASE_0_6 };

const RELEASE_0_4: Ruleset = Ruleset {
    resting_votes: false,
    runs_per_training: false,
    stages: false,
    steps_as_taken: false,
    subspace: SubspaceRuleset { noise_tolerance: false, ..RELEASE_0_5.subspace },
    sparse: SparseRuleset { stored_verdicts: false, stated_gains: false, ..RELEASE_0_5.sparse },
    ..RELEASE_0_5
};

const RELEASE_0_3: Ruleset = Ruleset {
    next_runs: false,
    credits: false,
    delta_tables: false,
    math: Math::System,
    references: false,
    loss_anew_after_rollback: false,
    subspace: SubspaceRuleset { awaited_probes: false, ..RELEASE_0_4.subspace },
    ..RELEASE_0_4
};

const RELEASE_0_2: Ruleset = Ruleset {
    revocation: false,
    shared_downloads: false,
    step_seeds: false,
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

const RELEASE_0_1: Ruleset =
    Ruleset { local_steps: false, lasting_votes: false, reused_places: false, ..RELEASE_0_2 };

impl Manifest {
    /// The rules that the run began with. [`Manifest::check`] refuses versions that were never released.
    pub fn ruleset(&self) -> &'static Ruleset {
        match self.version {
            OLDEST_VERSION => &RELEASE_0_1,
            LOCAL_STEPS_VERSION => &RELEASE_0_2,
            HARDENED_VERSION => &RELEASE_0_3,
            REFERENCES_VERSION => &RELEASE_0_4,
            VERDICTS_VERSION => &RELEASE_0_5,
            DIRECT_VERSION => &RELEASE_0_6,
            RATINGS_VERSION => &RELEASE_0_7,
            MOMENTA_VERSION => &RELEASE_0_8,
            _ => &Ruleset::PRESENT,
        }
    }
}
