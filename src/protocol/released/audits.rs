//! The verdicts of audits in protocols 15 to 21, in which a single height could exclude a member.

use crate::base::id::Origin;
use crate::protocol::training::projected::strictness::Strictness;
use crate::run::guard::Rollback;
use crate::run::manifest::Manifest;
use crate::subspace::audit::{AuditScores, Score, Watch};

struct Hasty {
    /// Whether audits return to doubtful members, and exclude only beyond doubt.
    are_repeated: bool,
}

impl Strictness for Hasty {
    fn excludes(&self, _: &AuditScores<'_>, _: Origin, score: &Score) -> bool {
        score.fails && (!self.are_repeated || score.is_beyond_doubt())
    }

    fn watch(&self, found: &AuditScores<'_>, working: &[Origin], suspected: &[Origin]) -> Watch {
        if self.are_repeated { found.watch(working, suspected) } else { Watch::default() }
    }

    fn excuses(&self, _: &AuditScores<'_>, _: Origin) -> bool {
        false
    }

    fn forgives(&self, _: &Rollback, _: u64) -> bool {
        false
    }
}

/// The rules of a run's audits, unless they are today's.
pub(in crate::protocol) fn strictness(manifest: &Manifest) -> Option<&'static dyn Strictness> {
    let rules = manifest.ruleset().subspace;
    match (rules.noise_tolerance, rules.repeated_audits) {
        (true, _) => None,
        (false, true) => Some(&Hasty { are_repeated: true }),
        (false, false) => Some(&Hasty { are_repeated: false }),
    }
}
