//! The subspace method of protocols 15 and 19: its nearest-neighbor rules, and the length of its updates.

use std::ops::Range;

use crate::aggregation::{Aggregator, Choice, Momenta, Rule, nearest};
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::{
    Estimator, Plan, Planning, Survey, Updater,
};
use crate::protocol::training::projected::estimator::pacer::Pacer;
use crate::protocol::training::projected::estimator::subspace::paths::{
    Paths, SubspaceUpdater, path_factors,
};
use crate::protocol::training::projected::estimator::subspace::slots::Stepping;
use crate::protocol::training::projected::estimator::subspace::{Subspace, agreed_pace, plan_with};
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::HeldRound;
use crate::run::manifest::Manifest;
use crate::spsa::lb8;
use crate::subspace::outer_momentum::OuterMomentum;
use crate::subspace::round::OuterStep;

/// A record stands for at most the inverse of this number of slots.
const FILLED_MIN: f64 = 0.25;

/// An origin's weight is the sum of the [votes](nearest) for it. Each votes for all but this number of origins per faulty one.
///
/// Two keeps MoNNA's count: a node there receives `n − f` vectors and keeps `n − 2f`. One is nearest-neighbor mixing on the full list.
struct Nearest(usize);

impl Aggregator for Nearest {
    fn uses_window(&self) -> bool {
        true
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        nearest::choose(momenta, self.0 * faulty)
    }
}

pub(super) fn aggregator(rule: Rule) -> &'static dyn Aggregator {
    match rule {
        Rule::Nna => &Nearest(2),
        Rule::Nnm => &Nearest(1),
        rule => rule.selection(),
    }
}

/// The part of a round's slots that is expected to be filled, given its records' bytes. Each record stands for the empty ones, too.
fn filled_part<'a>(
    manifest: &Manifest,
    settings: &HeightSettings,
    bytes: impl Iterator<Item = &'a u8>,
) -> f64 {
    let slots = manifest.subspace.slots_per_round;
    let mut expected: u32 = settings.projected().quotas.iter().sum();
    if expected < slots {
        // Members that missed a round may be back. Then no record stands for them.
        expected = expected.max(bytes.filter(|&&byte| byte != lb8::ABSTAIN).count() as u32);
    }
    let is_known = settings.height >= 2;
    if is_known { (f64::from(expected) / f64::from(slots)).clamp(FILLED_MIN, 1.0) } else { 1.0 }
}

/// The subspace method in which a record stands for more than was measured.
#[derive(Debug)]
pub(in crate::protocol) struct UnboundedSubspace;

impl Stepping for UnboundedSubspace {
    fn outer_step(&self, round: HeldRound<'_>) -> OuterStep {
        let HeldRound { run, records, within, .. } = round;
        match Paths.outer_step(round) {
            OuterStep::Path(path) => {
                let bytes = records.parts(within).flat_map(|(_, part)| part);
                OuterStep::Path(path / filled_part(&run.rules.manifest, records.settings, bytes))
            }
            step => step,
        }
    }

    fn factors(&self, round: HeldRound<'_>) -> Vec<f64> {
        path_factors(round, |_| 1.0)
    }

    fn sizes_by_all(&self) -> bool {
        true
    }
}

impl Estimator for UnboundedSubspace {
    fn updater(&self, _: &Manifest) -> Box<dyn Updater> {
        Box::new(SubspaceUpdater::new(&UnboundedSubspace))
    }

    fn plan(&self, planning: &Planning<'_>) -> Plan {
        plan_with(planning, agreed_pace(planning), 0)
    }

    fn pacer(&self, run: &Run) -> Box<dyn Pacer> {
        Subspace.pacer(run)
    }

    fn report_len(&self, manifest: &Manifest) -> usize {
        Subspace.report_len(manifest)
    }

    fn momentum(&self, manifest: &Manifest) -> Option<OuterMomentum> {
        Subspace.momentum(manifest)
    }

    /// These protocols have no credits.
    fn steps(&self, _: &DecidedHeight<'_>, _: Origin, _: Range<usize>) -> u16 {
        0
    }

    /// Their runs are only read, so nobody proposes.
    fn proposal(&self, _: &Survey<'_>) -> Option<f64> {
        None
    }

    fn learning_rate_max(&self, manifest: &Manifest, next: f64) -> Option<f64> {
        Subspace.learning_rate_max(manifest, next)
    }
}
