//! Who is excluded or suspected after the audits ([`crate::subspace::audit`]).

use super::super::rules::Rules;
use super::outcome::HeightOutcome;
use super::{Certified, RunState, Verdicts};
use crate::base::id::{Height, Origin};
use crate::base::keys::Signature;
use crate::subspace::audit::{
    self, AuditScores, Auditor, PROBED, REPEATED, SEED_LEN, Sample, Score, Target, WINDOW,
};
use crate::subspace::projected_gradient::Gradient;

/// Number of records of an assignment that a member repeats, by how it measures.
pub(in crate::protocol) fn repeated(gradient: Gradient) -> usize {
    match gradient {
        Gradient::Backprop => REPEATED,
        Gradient::Probe => PROBED,
    }
}

impl RunState {
    /// What the audits in a certified height found.
    pub(super) fn samples(&self, rules: &Rules, certified: &Certified<'_>) -> Vec<Sample> {
        let Some((digest, audited)) = &certified.audited else { return Vec::new() };
        let (settings, audited_settings) = (certified.records.settings, audited.settings.height);
        // Nobody can repeat an assignment on a model that diverges.
        if self
            .rollbacks()
            .iter()
            .any(|rollback| (rollback.to.heights..rollback.resumes()).contains(&audited_settings))
        {
            return Vec::new();
        }
        let mut samples: Vec<Sample> = Vec::new();
        for auditor in (0..audited.settings.roster_len as u16).map(Origin) {
            let Some(segment) = certified.records.ledger.segment(auditor) else { continue };
            let report = &segment.bytes[segment.records(settings.limits)..];
            let Some(found) = report.get(rules.before_audits()..) else { continue };
            let Some((seed, mut bytes)) = found.split_first_chunk::<SEED_LEN>() else { continue };
            let seed = Signature(*seed);
            let Some(id) = self.roster.id(auditor) else { continue };
            if self.is_excluded(auditor, settings.height)
                || !audit::is_seed_of(
                    id,
                    &seed,
                    &rules.genesis_id,
                    Height(audited_settings),
                    digest,
                    rules.scheme,
                )
            {
                continue;
            }
            let plan = Auditor { origin: auditor, seed: &seed, watch: &settings.watch };
            for Target { origin, within, positions } in
                audited.targets(rules, &plan, segment.tag.into())
            {
                let count = positions.len().min(repeated(segment.tag.into()));
                let (own, rest) = bytes.split_at(count.min(bytes.len()));
                bytes = rest;
                let Some(records) = audited.select(origin, within, &positions[..count]) else {
                    continue;
                };
                let mut sample = Sample::new(auditor, origin);
                sample.add(&records, own);
                samples.push(sample);
            }
        }
        // [`AuditScores`] needs the samples of each origin together.
        samples.sort_by_key(|sample| (sample.origin, sample.auditor));
        samples
    }

    /// Finds the members that fail the audits up to the height of `outcome`, and notes those that are suspected.
    pub(super) fn judge(&self, rules: &Rules, outcome: &mut HeightOutcome) -> Verdicts {
        if rules.manifest.subspace.audit_permille == 0 {
            return Vec::new();
        }
        let roster_len = self.roster.len_at(Height(outcome.height));
        let found = self.scores_with(outcome.height, Some(&outcome.subspace.audits[..]));
        let (scores, mut suspected) = (found.scores(roster_len), found.suspected(roster_len));
        let is_hardened = rules.manifest.is_hardened();
        let is_verdict = |score: &Score| score.fails && (!is_hardened || score.is_beyond_doubt());
        let failed = (0..).map(Origin).zip(scores);
        let failed: Verdicts = failed
            .filter_map(|(origin, score)| Some((origin, score.filter(is_verdict)?)))
            .filter(|(origin, _)| !self.failed_audits.contains_key(origin))
            .collect();
        let has_failed = |origin: &Origin| {
            self.failed_audits.contains_key(origin)
                || failed.iter().any(|(member, _)| member == origin)
        };
        suspected.retain(|origin| !has_failed(origin));
        if is_hardened {
            let works = |origin: &Origin| {
                outcome.quotas.get(origin.index()).is_some_and(|quota| *quota > 0)
                    && !has_failed(origin)
                    && !self.is_excluded(*origin, outcome.height)
            };
            let working: Vec<Origin> = (0..roster_len as u16).map(Origin).filter(works).collect();
            outcome.subspace.watch = found.watch(&working, &suspected);
        }
        outcome.suspected = suspected;
        failed
    }

    /// The audit score of every member after the last certified height. `None` if there are too few audits.
    pub(in crate::protocol) fn audit_scores(&self) -> Vec<Option<Score>> {
        match self.certified.checked_sub(1) {
            Some(height) => self.scores_with(height, None).scores(self.roster.len()),
            None => vec![None; self.roster.len()],
        }
    }

    /// What the audits up to a height found. `newest` are those of that height, if it is not in this state yet.
    fn scores_with<'a>(&'a self, height: u64, newest: Option<&'a [Sample]>) -> AuditScores<'a> {
        let left = self.roster.len_at(Height(height)).saturating_sub(self.failed_audits.len());
        let earlier = self.outcomes.iter().rev().map(|outcome| &outcome.subspace.audits[..]);
        let samples = newest.into_iter().chain(earlier).take(WINDOW as usize);
        let counts = |auditor: Origin| !self.failed_audits.contains_key(&auditor);
        AuditScores::new(Height(height), samples, audit::faulty_auditors(left), counts)
    }
}
