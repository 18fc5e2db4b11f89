//! What all nodes conclude from the judges' reports of a height.

use super::report::{Report, is_audited};
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Records, weightless};
use crate::protocol::training::projected::references::Heard;
use crate::run::manifest::Manifest;
use crate::spsa::monna::audit::Dossier;
use crate::spsa::monna::circle::Circle;
use crate::spsa::monna::opinion::{Opinion, Opinions};
use crate::spsa::monna::score::{self, Score};

/// The members that the reports of a height are about: those that were to send in the one before.
pub(super) fn circle_of(deciding: &Deciding, height: u64) -> Option<Circle> {
    Some(Circle::new(deciding.settings(height.checked_sub(1)?)?.working()))
}

/// A `judge`'s opinions in the order of its report.
pub(super) fn opinions_in_order(
    deciding: &Deciding,
    circle: &Circle,
    judge: Origin,
    opinions: &Opinions,
) -> Vec<Option<Opinion>> {
    let opinion = |subject| opinions.of.get(deciding.state().roster().id(subject)?).copied();
    circle.subjects(judge).map(opinion).collect()
}

/// A member's probes in a height, divided by the model's parameters.
fn probes_per_parameter(manifest: &Manifest, settings: &HeightSettings) -> f32 {
    let probes = settings.projected().assignment_len * settings.limits.rounds;
    probes as f32 / manifest.subspace.parameters.max(1) as f32
}

/// Whether judges probe in a height. With more probes than parameters, the records themselves show
/// the bound and its panels all that a judge could find, and lying judges could only add harm.
pub(in crate::protocol) fn has_judges(manifest: &Manifest, settings: &HeightSettings) -> bool {
    let has_bound = manifest.momentum_len(settings.roster_len).is_some();
    manifest.faulty_of(settings.roster_len) > 0
        && (!has_bound || probes_per_parameter(manifest, settings) < 1.0)
}

/// The score of each origin before a height.
fn scores_before(Records { state, settings, .. }: Records<'_>) -> Vec<Score> {
    let mut scores =
        state.last().map(|last| last.projected().defense.scores.clone()).unwrap_or_default();
    scores.resize(settings.roster_len, Score::default());
    scores
}

/// Those after it. A member that has sent nothing in it keeps its score, so a pause gains it nothing.
pub(super) fn scores(height: &DecidedHeight<'_>, dossiers: &[Dossier]) -> Vec<Score> {
    let DecidedHeight { manifest, records, .. } = *height;
    let settings = records.settings;
    let overrides = &manifest.subspace.overrides;
    if !has_judges(manifest, settings) || overrides.trusts_all || !overrides.parts.slope {
        return vec![Score::default(); settings.roster_len];
    }
    let mut scores = scores_before(records);
    let senders = senders(records);
    let tolerated = height.tolerated(senders.len());
    if tolerated == 0 {
        // A run that tolerates no liar has nobody to judge them.
        for member in &senders {
            scores[member.index()] = Score::default();
        }
        return scores;
    }
    // Liars must not be half of the judges, as they could be while honest members abstain.
    if senders.len() <= 2 * tolerated || !matches!(height.heard, Heard::All) {
        return scores;
    }
    let opinions = opinions(height, &scores, dossiers);
    let mut judged: Vec<Score> = senders
        .iter()
        .map(|member| scores[member.index()].after(&opinions[member.index()]))
        .collect();
    score::weigh(&mut judged, tolerated, probes_per_parameter(manifest, settings));
    for (member, score) in senders.iter().zip(judged) {
        scores[member.index()] = score;
    }
    scores
}

/// The members that have measured in a height, and that no audit has taken out.
pub(super) fn senders(records: Records<'_>) -> Vec<Origin> {
    let Records { state, settings, .. } = records;
    let weightless = weightless(state, settings);
    let has_measured = |origin: &Origin| {
        settings.projected().is_sender(*origin)
            && weightless.binary_search(origin).is_err()
            && (0..settings.limits.rounds).any(|within| records.has_values(within, *origin))
    };
    (0..settings.roster_len as u16).map(Origin).filter(has_measured).collect()
}

/// The senders whose reports count in a height.
pub(super) fn judges(height: &DecidedHeight<'_>) -> Vec<Origin> {
    let senders = senders(height.records);
    let tolerated = height.tolerated(senders.len());
    let before = height.records.state.last().map(|last| &last.projected().defense);
    let discredited = before.map_or(&[][..], |before| &before.discredited);
    score::judges(senders, &scores_before(height.records), discredited, tolerated)
}

/// The opinions of each origin. A missing opinion counts for the last score, so a late report
/// changes nothing.
fn opinions(
    height: &DecidedHeight<'_>,
    before: &[Score],
    dossiers: &[Dossier],
) -> Vec<Vec<Opinion>> {
    let DecidedHeight { manifest, deciding, records, layout, .. } = *height;
    let mut opinions = vec![Vec::new(); records.settings.roster_len];
    let Some(circle) = circle_of(deciding, records.settings.height) else { return opinions };
    for judge in judges(height) {
        let report = Report::of(manifest, records, layout, judge);
        for (place, subject) in circle.subjects(judge).enumerate() {
            let opinion = if is_audited(manifest) {
                dossiers[judge.index()].opinion(subject)
            } else {
                report.opinion(place)
            };
            opinions[subject.index()].push(opinion.unwrap_or(before[subject.index()].opinion));
        }
    }
    opinions
}
