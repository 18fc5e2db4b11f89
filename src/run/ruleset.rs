//! The rules in which the logs and data of earlier releases are read differently. A node trains
//! only under [`Ruleset::PRESENT`].
//!
//! Code asks [`Manifest::ruleset`] for a rule by its name, and never for a version.

use super::manifest::Manifest;
use crate::aggregation::{Aggregator, Rule};

/// The rules of one version of the protocol.
#[derive(Clone, Copy, Debug)]
pub struct Ruleset {
    /// A member that stops keeps its [vote](crate::consensus::voters).
    pub lasting_votes: bool,
    /// A member can withdraw, and its vote rests.
    pub resting_votes: bool,
    /// New members take the places of members that left.
    pub reused_places: bool,
    /// The state has each member's [credit](super::credit).
    pub credits: bool,
    /// A folder with a Delta log is read as that table. Otherwise, all its files are read.
    pub delta_tables: bool,
    /// A regression begins at random weights.
    pub random_regression_base: bool,
    /// A round counts only if it has [references](crate::aggregation::quorum).
    pub references: bool,
    /// With own rows, the guard takes a model's loss anew after it has returned to it. Each member's loss is relative to its own
    /// best model, so the run's best model can look far worse later.
    pub loss_anew_after_rollback: bool,
    /// A run ends with its untrained model only if the validation rows favor it by more than chance.
    pub untrained_model_needs_lead: bool,
    /// All steps of a member count as they were taken: in its record's weight, in the run's step and in its credit.
    pub steps_as_taken: bool,
    /// With SPSA, a run waits for slow and distant members within bounds, and credits whole records.
    pub awaited_members: bool,
    /// [The distances of momenta](crate::spsa::monna::bound) weigh the members, where they fit.
    pub momenta: bool,
    /// With SPSA, members [probe each other's momenta](crate::spsa::monna). Otherwise, they rate
    /// records where momenta do not fit.
    pub probed_momenta: bool,
    /// [Their momenta](crate::subspace::black_box::momenta) weigh the members that call a black box
    /// in pairs.
    pub weighed_pairs: bool,
    /// The test within the rounds of SPSA's default defense.
    pub spsa_aggregator: fn(&Manifest) -> &'static dyn Aggregator,
    /// With SPSA, only the most senior members vote, as many as a [committee](crate::spsa::committee) has.
    pub capped_voters: bool,
    /// A column's number is never taken for a name, and the texts of a pair are kept apart.
    pub numbered_columns: bool,
    /// Mistakes in a table, such as row numbers and spellings of a label, are fixed or refused.
    pub mended_tables: bool,
    /// The rules of the subspace method.
    pub subspace: SubspaceRuleset,
    /// The rules of the sparse method.
    pub sparse: SparseRuleset,
}

/// The subspace method's part of a [`Ruleset`].
#[derive(Clone, Copy, Debug)]
pub struct SubspaceRuleset {
    /// The aggregation rule of a name.
    pub aggregator: fn(Rule) -> &'static dyn Aggregator,
    /// The number of slots with which all assignments begin, if a rule compares members that would otherwise share none. With zero,
    /// assignments interleave instead.
    pub common_slots: u32,
    /// A record stands for no more than was measured, and members without weight influence nothing.
    pub bounded_records: bool,
    /// Audits return to doubtful members, and exclude only beyond doubt.
    pub repeated_audits: bool,
    /// Honest members that are unlucky or noisy keep their weight, and a run of single steps waits longer for a lower loss.
    pub noise_tolerance: bool,
}

/// The sparse method's part of a [`Ruleset`].
#[derive(Clone, Copy, Debug)]
pub struct SparseRuleset {
    /// Logs and history have each height's verdict, and [the judge](crate::sparse::judge) makes it.
    pub stored_verdicts: bool,
    /// A script that leads the run is not named if its record opposes those of slower scripts.
    pub excused_leads: bool,
}

impl Ruleset {
    /// The rules of new runs.
    pub const PRESENT: Ruleset = Ruleset {
        lasting_votes: true,
        resting_votes: true,
        reused_places: true,
        credits: true,
        delta_tables: true,
        random_regression_base: false,
        references: true,
        loss_anew_after_rollback: true,
        untrained_model_needs_lead: true,
        steps_as_taken: true,
        awaited_members: true,
        momenta: true,
        probed_momenta: true,
        weighed_pairs: true,
        spsa_aggregator: Manifest::cosines,
        capped_voters: true,
        numbered_columns: true,
        mended_tables: true,
        subspace: SubspaceRuleset {
            aggregator: Rule::selection,
            common_slots: 0,
            bounded_records: true,
            repeated_audits: true,
            noise_tolerance: true,
        },
        sparse: SparseRuleset { stored_verdicts: true, excused_leads: true },
    };
}
