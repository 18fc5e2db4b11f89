//! Audits: repeats assignments of other members ([`crate::subspace::audit`]).

use super::state::ProjectedTraining;
use crate::base::digest::ProposalDigest;
use crate::base::id::{Height, Round};
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::training::projected::own::{AuditPlan, Repetition};
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::verdicts::{AUDIT_LAG, repeated};
use crate::spsa::lb8;
use crate::subspace::audit::{self, Auditor, Target};
use crate::subspace::job::{Assignment, Trail};

/// The model of a round cannot be made any more.
#[derive(Debug)]
pub(super) struct Forgotten;

impl ProjectedTraining {
    /// The next audit to be made in `height`, unless it is too early for it. Audits are spread over the height. If
    /// `idle` is set, there is nothing else to measure, and no audit is too early.
    pub(super) fn next_audit(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        height: u64,
        idle: bool,
    ) -> Option<Assignment> {
        let manifest = &run.rules.manifest;
        let audited =
            height.checked_sub(AUDIT_LAG).filter(|_| manifest.subspace.audit_permille > 0)?;
        if deciding.settings(audited)?.roster_len <= audit::DOUBTERS_MIN {
            // So few auditors reach no verdict.
            return None;
        }
        let digest = deciding.certified_digest(audited)?;
        let known = self.own.get(&height).and_then(|own| own.work.as_ref());
        if known.is_none_or(|work| work.digest != digest) {
            let work = self.plan_audits(run, deciding, audited, digest)?;
            self.own.entry(height).or_default().work = Some(work);
        }
        let passed = (self.worker.round - run.rules.first_round(height)) as usize;
        let rounds = manifest.rounds_per_height as usize;
        let work = self.own.get_mut(&height)?.work.as_mut()?;
        while work.repetitions.get(work.asked).is_some_and(|next| work.fits(next)) {
            work.asked += 1;
        }
        let assignment = work.repetitions.get(work.asked)?.assignment.clone();
        if !idle && (passed + 1) * work.repetitions.len() < rounds * work.asked {
            return None;
        }
        work.asked += 1;
        Some(assignment)
    }

    fn plan_audits(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        height: u64,
        digest: ProposalDigest,
    ) -> Option<AuditPlan> {
        let rules = &run.rules;
        let records = Records::of(deciding, height, None)?;
        let settings = records.settings;
        let me = deciding.chain.origin_at(&run.me, settings)?;
        let seed = audit::seed(&rules.genesis_id, Height(height), &digest, &run.keys);
        let gradient = run.config.gradient;
        let watch = &deciding.settings(height + AUDIT_LAG)?.projected().watch;
        let auditor = Auditor { origin: me, seed: &seed, watch };
        let open = rules.manifest.subspace.staleness > 1;
        let mut bytes = 0;
        let mut repetitions = Vec::new();
        for Target { origin, within, positions } in records.targets(rules, &auditor, gradient) {
            let round = rules.first_round(height) + within as u64;
            let positions = &positions[..positions.len().min(repeated(gradient))];
            let audited = records.select(origin, within, positions)?;
            let rows = records.ledger.segment(origin)?.tag.into();
            let whole = 0..positions.iter().max().map_or(0, |last| last + 1);
            let assignment = self.rounds.updater.slots(run, settings, round, origin, whole);
            let slots = positions.iter().map(|&position| assignment.get(position).copied());
            let slots = slots.collect::<Option<Vec<_>>>()?.into();
            let owner = *deciding.state().roster().id(origin)?;
            let start = bytes;
            bytes += positions.len();
            if !records.is_repeatable(origin, gradient) {
                continue;
            }
            let assignment =
                Assignment { rows, ..Assignment::new(Round(round), slots, owner, gradient) };
            // The member had closed all earlier rounds, or all but the last one. Nobody knows which, so both models are
            // tried.
            for to in round.saturating_sub(open.into())..=round {
                let held = Held { run, deciding, own: &self.own };
                let completed = self.rounds.updater.complete(held, origin, to, assignment.clone());
                let Some(assignment) = completed else { continue };
                let records = audited.clone();
                repetitions.push(Repetition { start, assignment, to, records });
            }
        }
        repetitions.sort_by_key(|repetition| repetition.to);
        let bytes = vec![lb8::ABSTAIN; bytes];
        Some(AuditPlan { digest, seed, repetitions, asked: 0, measured: false, bytes })
    }

    /// Moves the trailing model to the state at which records were measured, if it is not there. With a model that is
    /// two heights newer, honest bytes fit by 0.93 instead of 0.99.
    ///
    /// # Errors
    /// Changes since that round are forgotten, so its model cannot be made.
    pub(super) fn trail(
        &mut self,
        run: &Run,
        assignment: &Assignment,
    ) -> Result<Option<Trail>, Forgotten> {
        let rules = &run.rules;
        let own = self.own.get(&(rules.height_of(assignment.round.0) + AUDIT_LAG));
        let work = own.and_then(|own| own.work.as_ref());
        // It was asked for just now.
        let planned = work.and_then(|work| work.repetitions.get(work.asked.checked_sub(1)?));
        let to = planned.ok_or(Forgotten)?.to;
        if self.trailing.is_some_and(|trailing| trailing >= to) {
            return Ok(None);
        }
        let before = self.trailing.take();
        let trail = match before.and_then(|trailing| self.rounds.applied.between(trailing, to)) {
            Some(changes) => Trail { anew: false, changes },
            None => {
                let changes = self.rounds.applied.take_back_from(Round(to)).ok_or(Forgotten)?;
                Trail { anew: true, changes }
            }
        };
        self.trailing = Some(to);
        Ok(Some(trail))
    }

    /// Takes the projected gradients of an audit.
    pub(super) fn on_repetition(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        assignment: &Assignment,
        grads: &[f64],
    ) {
        let audited = run.rules.height_of(assignment.round.0);
        let Some(exponent) =
            deciding.settings(audited).map(|settings| settings.projected().exponent)
        else {
            return;
        };
        let own = self.own.get_mut(&(audited + AUDIT_LAG));
        let Some(work) = own.and_then(|own| own.work.as_mut()) else { return };
        let planned = work.repetitions.iter().find(|planned| planned.assignment == *assignment);
        let Some(Repetition { start, records, .. }) = planned else { return };
        let repeated = grads.iter().map(|grad| self.rules.estimator.byte(*grad, exponent));
        let repeated: Vec<u8> = repeated.take(records.len()).collect();
        let before = &mut work.bytes[*start..][..repeated.len()];
        // Of the two models, the one of the records fits better.
        let is_exact = self.rules.estimator.has_draws() && *records == repeated;
        if is_exact || audit::fit(records, &repeated) > audit::fit(records, before) {
            before.copy_from_slice(&repeated);
        }
        work.measured = true;
        self.stats.audits += 1;
    }
}
