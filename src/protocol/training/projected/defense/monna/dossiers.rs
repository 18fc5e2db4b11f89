//! What all nodes remember of [audited judges](crate::spsa::monna::audit).

use super::report::{Report, is_audited};
use super::scoring::{circle_of, has_judges, senders};
use crate::base::id::Origin;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::spsa::monna::audit::Dossier;

/// The dossier of each origin after a height. There are none without audits.
pub(super) fn after(height: &DecidedHeight<'_>) -> Vec<Dossier> {
    let DecidedHeight { manifest, deciding, records, layout, .. } = *height;
    let before = records.state.last().map(|last| &last.projected().defense);
    let mut dossiers = before.map(|before| before.dossiers.clone()).unwrap_or_default();
    if !is_audited(manifest) || !has_judges(manifest, records.settings) {
        return dossiers;
    }
    dossiers.resize(records.settings.roster_len, Dossier::default());
    let Some((before, circle)) = before.zip(circle_of(deciding, records.settings.height)) else {
        return dossiers;
    };
    for judge in senders(records) {
        let report = Report::of(manifest, records, layout, judge);
        if let Some(job) = report.job {
            let slope = |(place, subject)| (subject, report.opinion(place));
            let slopes: Vec<_> = circle.subjects(judge).enumerate().map(slope).collect();
            dossiers[judge.index()].add_job(job, &slopes, |subject| before.score(subject).opinion);
        }
        if let Some(dossier) = report.accused.and_then(|accused| dossiers.get_mut(accused.index()))
        {
            dossier.add_accuser(judge);
        }
    }
    dossiers
}

/// The judges that have more accusers than members may lie, in order.
pub(super) fn discredited(height: &DecidedHeight<'_>, dossiers: &[Dossier]) -> Vec<Origin> {
    let faulty = height.manifest.faulty_of(dossiers.len());
    let all = (0..).map(Origin).zip(dossiers);
    all.filter(|(_, dossier)| dossier.accusers().len() > faulty).map(|(judge, _)| judge).collect()
}
