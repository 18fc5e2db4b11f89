//! The methods whose records are projected gradients, as clients of consensus.
//!
//! Two values say what kind of run it is, and [`rules_of`] chooses them once. The `estimator` says
//! what is measured and how records become an update: SPSA, the subspace method, or a black box.
//! The `defense` says whose records count. The other files only call them.
//!
//! | | |
//! |---|---|
//! | `rules` | the settings of a height |
//! | `work/` | this node's part: measuring, signing, and when rounds and heights end |
//! | `rounds`, `applied` | what closed rounds add to the model |
//! | `conclusion` | what all nodes conclude from a decided height |
//! | `records`, `height`, `report` | what they conclude it from |
//! | `own` | this node's records that are not signed yet, and its audits |
//! | `references`, `attendance`, `verdicts`, `strictness` | who is on duty, and what audits find |

mod applied;
mod attendance;
mod conclusion;
pub(in crate::protocol) mod defense;
pub(in crate::protocol) mod estimator;
pub(in crate::protocol) mod height;
mod own;
pub(in crate::protocol) mod records;
mod references;
pub(in crate::protocol) mod report;
mod rounds;
mod rules;
pub(in crate::protocol) mod strictness;
mod verdicts;
mod work;

use crate::protocol::released;
use crate::protocol::released::subspace::UnboundedSubspace;
use crate::run::manifest::Manifest;
use defense::distances::Distances;
use defense::interface::Defense;
use defense::monna::Monna;
use defense::named_rule::NamedRule;
use defense::pairs::PairDistances;
use estimator::black_box::BlackBox;
use estimator::interface::Estimator;
use estimator::spsa::Spsa;
use estimator::subspace::Subspace;
use rules::ProjectedRules;
pub(in crate::protocol) use work::ProjectedTraining;

/// The estimator and the defense of a run.
pub(in crate::protocol) fn rules_of(manifest: &Manifest) -> ProjectedRules {
    let estimator: &dyn Estimator = match manifest.spsa {
        Some(_) => &Spsa,
        None if manifest.is_black_box() => &BlackBox,
        None if manifest.ruleset().subspace.bounded_records => &Subspace,
        None => &UnboundedSubspace,
    };
    let defense: &dyn Defense = match (manifest.has_spsa_defense(), manifest.has_momenta()) {
        (true, _) if manifest.probes_momenta() => &Monna,
        (true, _) => released::spsa::defense(manifest),
        (false, true) => &Distances,
        (false, false) if manifest.weighs_pairs() => &PairDistances,
        (false, false) => &NamedRule,
    };
    ProjectedRules { estimator, defense }
}
