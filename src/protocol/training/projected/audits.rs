//! Audits: repeats assignments of other members ([`crate::subspace::audit`]).
//!
//! A member's own audits are in the *report* that follows its records of a height. The report begins with one byte on
//! the learning rate ([`crate::subspace::learning_rate`]), and with local steps two bytes on the pace ([`crate::subspace::pace`]).
//! SPSA has three on the [size of rounds](crate::spsa::size) instead, and sixteen with its [ratings](crate::spsa::rating). A run that can end
//! early has eight bytes on that ([`crate::run::stopping`]). Then come the seed of the audits and the bytes that they found.

use super::ProjectedTraining;
use super::records::Records;
use super::spsa;
use super::subspace::path_of;
use super::verdicts::AUDIT_LAG;
use super::verdicts::repeated;
use super::worker::byte_of;
use crate::base::digest::ProposalDigest;
use crate::base::id::{Height, Round};
use crate::base::keys::Signature;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::spsa::lb8;
use crate::subspace::audit::{self, Auditor, Target};
use crate::subspace::job::{Assignment, Trail};

/// The model of a round cannot be made any more.
#[derive(Debug)]
pub(super) struct Forgotten;

/// A repetition that correlates with the records more than this was made with the right model. With a model that is one
/// round older, honest bytes correlate less.
const FITS: f64 = 0.995;

/// An assignment that is to be repeated.
#[derive(Clone, Debug)]
struct Repetition {
    /// Where its bytes begin in the report.
    start: usize,
    assignment: Assignment,
    /// The assignment is repeated with the model that includes the rounds before this one.
    to: u64,
    /// The audited records.
    records: Vec<u8>,
}

/// This node's own audits of one height, made in the height after next.
#[derive(Clone, Debug)]
pub(super) struct AuditPlan {
    /// The digest of the audited proposal.
    digest: ProposalDigest,
    seed: Signature,
    /// Sorted by the rounds of their models, because the trailing model only goes forward.
    repetitions: Vec<Repetition>,
    /// Number of repetitions that were asked for.
    asked: usize,
    /// Whether any was measured.
    measured: bool,
    /// The measured bytes, and abstentions where nothing was measured.
    bytes: Vec<u8>,
}

impl AuditPlan {
    /// Whether the other model of this assignment was tried, and was the right one.
    fn fits(&self, next: &Repetition) -> bool {
        let repeated = &self.bytes[next.start..][..next.records.len()];
        audit::fit(&next.records, repeated) > FITS
    }

    /// The seed and the results, if there are any for the proposal with this digest.
    pub(super) fn report(&self, digest: ProposalDigest) -> Option<Vec<u8>> {
        let counts = self.measured && self.digest == digest;
        counts.then(|| [&self.seed.0[..], &self.bytes].concat())
    }
}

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
        if manifest.ruleset().subspace.repeated_audits
            && deciding.settings(audited)?.roster_len <= audit::DOUBTERS_MIN
        {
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
        let watch = &deciding.settings(height + AUDIT_LAG)?.subspace().watch;
        let auditor = Auditor { origin: me, seed: &seed, watch };
        let open = rules.manifest.subspace.staleness > 1;
        let mut bytes = 0;
        let mut repetitions = Vec::new();
        for Target { origin, within, positions } in records.targets(rules, &auditor, gradient) {
            let round = rules.first_round(height) + within as u64;
            let positions = &positions[..positions.len().min(repeated(gradient))];
            let audited = records.select(origin, within, positions)?;
            let rows = records.ledger.segment(origin)?.tag.into();
            let plan = settings.subspace().spsa;
            let assignment: Vec<_> = match plan {
                Some(plan) => spsa::deal(run, settings, plan, round).assignment(origin).collect(),
                None => self.rounds.slot_order(run, round, settings).assignment(origin).collect(),
            };
            let slots = positions.iter().map(|&position| assignment.get(position).copied());
            let slots = slots.collect::<Option<Vec<_>>>()?.into();
            let owner = *deciding.state().roster().id(origin)?;
            let path = path_of(run, round, origin, settings, rows);
            let start = bytes;
            bytes += positions.len();
            if !records.is_repeatable(origin, gradient) {
                continue;
            }
            let assignment = Assignment {
                round: Round(round),
                slots,
                owner,
                rows,
                gradient,
                path,
                probes: None,
                spsa_rows: plan.map(|plan| plan.rows),
                row_holders: settings.subspace().row_holders.clone(),
            };
            // The member had closed all earlier rounds, or all but the last one. Nobody knows which, so both models are
            // tried.
            for to in round.saturating_sub(open.into())..=round {
                let probes = self.probes((run, deciding), settings, (round, origin), to);
                if probes.is_none() && rules.manifest.has_adaptive_probes() {
                    continue;
                }
                let assignment = Assignment { probes, ..assignment.clone() };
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
        if self.rounds.trailing.is_some_and(|trailing| trailing >= to) {
            return Ok(None);
        }
        let before = self.rounds.trailing.take();
        let trail = match before.and_then(|trailing| self.rounds.between(rules, trailing, to)) {
            Some(changes) => Trail { anew: false, changes },
            None => {
                let changes = self.take_back_from(rules, Round(to)).ok_or(Forgotten)?;
                Trail { anew: true, changes }
            }
        };
        self.rounds.trailing = Some(to);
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
            deciding.settings(audited).map(|settings| settings.subspace().exponent)
        else {
            return;
        };
        let own = self.own.get_mut(&(audited + AUDIT_LAG));
        let Some(work) = own.and_then(|own| own.work.as_mut()) else { return };
        let planned = work.repetitions.iter().find(|planned| planned.assignment == *assignment);
        let Some(Repetition { start, records, .. }) = planned else { return };
        let repeated = grads.iter().map(|grad| byte_of(run, *grad, exponent));
        let repeated: Vec<u8> = repeated.take(records.len()).collect();
        let before = &mut work.bytes[*start..][..repeated.len()];
        // Of the two models, the one of the records fits better.
        let is_exact = run.rules.manifest.is_black_box() && *records == repeated;
        if is_exact || audit::fit(records, &repeated) > audit::fit(records, before) {
            before.copy_from_slice(&repeated);
        }
        work.measured = true;
        self.stats.audits += 1;
    }
}
