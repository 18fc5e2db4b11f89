//! The plain mean, for a run that has switched the judge off.

use super::{Memory, Round, Ruling, Verdict, trust};
use crate::aggregation::quorum::References;
use crate::base::id::Origin;
use crate::sparse::update::Weight;

/// Weighs all records by their steps alone. The members' trust is only for people to see.
pub fn mean(round: &Round<'_>, memory: &mut [Memory]) -> Verdict {
    trust::follow(round, memory);
    let origins = Vec::from_iter(round.senders().filter(|own| round.norm(*own) > 0.0));
    let steps = origins.iter().map(|own| round.claim(*own).steps).max().unwrap_or(0);
    let ruling = |&origin: &Origin| {
        let part = f64::from(round.claim(origin).steps) / f64::from(steps);
        Ruling { origin, weight: Some(Weight::new(1.0, part)), finding: None }
    };
    let members = origins.iter().map(ruling).collect();
    let references = References { origins, stand_in: None, faulty: 0, has_only_voters: false };
    Verdict { references: Some(references), members, steps, cleared: None }
}
