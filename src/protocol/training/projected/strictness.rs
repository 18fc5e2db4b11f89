//! How much evidence the audits need against a member.

use crate::base::id::Origin;
use crate::run::guard::Rollback;
use crate::subspace::audit::{AuditScores, Score, Watch};

/// The rules that turn audit scores into verdicts.
pub(in crate::protocol) trait Strictness {
    /// Whether a member with this score is excluded for good.
    fn excludes(&self, found: &AuditScores<'_>, origin: Origin, score: &Score) -> bool;

    /// The additional audits among the `working` members.
    fn watch(&self, found: &AuditScores<'_>, working: &[Origin], suspected: &[Origin]) -> Watch {
        found.watch(working, suspected)
    }

    /// Whether a suspected member keeps its weight.
    fn excuses(&self, found: &AuditScores<'_>, origin: Origin) -> bool;

    /// Whether a rollback voids the audits of a height.
    fn forgives(&self, rollback: &Rollback, audited: u64) -> bool;
}

/// Honest members that are unlucky or noisy keep their place and their weight.
pub(in crate::protocol) struct Tolerant;

impl Strictness for Tolerant {
    fn excludes(&self, found: &AuditScores<'_>, origin: Origin, score: &Score) -> bool {
        score.fails && score.is_beyond_doubt() && found.is_recurring(origin)
    }

    fn excuses(&self, found: &AuditScores<'_>, origin: Origin) -> bool {
        found.is_excused(origin)
    }

    fn forgives(&self, rollback: &Rollback, audited: u64) -> bool {
        (rollback.to.heights..rollback.resumes()).contains(&audited)
    }
}
