//! The last lines of `local --faulty`: whether the run has withstood its faults.

use std::fmt;

use serde::Serialize;

use super::plan::LocalPlan;
use crate::daemon::report::summary::NodeSummary;
use crate::verdict::criterion::{Grade, Scale};
use crate::verdict::outcome::{End, Outcome};
use crate::verdict::tolerance::Tolerance;

/// The part of what the baseline has learned that faults may cost. It is twice that of `study`,
/// because this baseline also has the work of the faulty nodes. So its verdicts have other names.
const COST_MAX: f64 = 0.1;

/// What came of a run with faults.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    grade: Grade,
    reason: String,
    /// Sentences about the members, the rule and the graph.
    findings: Vec<String>,
    tolerance: Tolerance,
    /// How far the score is below the baseline's.
    cost: Option<f64>,
    /// Whether the run has failed whatever its score is.
    #[serde(skip)]
    has_breach: bool,
    pub(super) attacked: Outcome,
    pub(super) baseline: Option<Outcome>,
}

impl Verdict {
    /// Returns `None` if the run had no faults, or was stopped.
    pub(super) fn of(
        plan: &LocalPlan,
        lines: &[NodeSummary],
        baseline: Option<(Outcome, Scale)>,
    ) -> Option<Verdict> {
        let attacked = Outcome::of_nodes(lines);
        if plan.liars.is_empty() || attacked.end == End::Stopped {
            return None;
        }
        let tolerance = plan.tolerance();
        let mut findings = attacked.findings(&plan.topology, &plan.liars);
        findings.extend([tolerance.of_rule(), tolerance.of_graph()]);
        let has_failed = lines[plan.honest()[0]].failure.is_some();
        let breach = attacked.breach(&plan.topology, &plan.liars);
        let has_breach = breach.is_some();
        let (grade, reason) = match (&baseline, breach) {
            (Some((clean, _)), _) if clean.end != End::Finished => {
                (Grade::Unclear, format!("Even without faults, {}.", clean.end))
            }
            (_, Some(breach)) => (Grade::Fails, format!("With these faults, {breach}.")),
            (Some((clean, scale)), None) => by_cost(&attacked, clean, scale),
            (None, None) => without_baseline(plan, &attacked, &tolerance, has_failed),
        };
        let baseline = baseline.map(|(clean, _)| clean);
        let cost = baseline.as_ref().map(|clean| clean.score - attacked.score);
        Some(Verdict { grade, reason, findings, tolerance, cost, has_breach, attacked, baseline })
    }
}

fn by_cost(attacked: &Outcome, clean: &Outcome, scale: &Scale) -> (Grade, String) {
    if let Some(doubt) = scale.doubt(clean.score) {
        return (Grade::Unclear, doubt);
    }
    let cost = clean.score - attacked.score;
    let limit = COST_MAX * scale.learned(clean.score);
    let reason = format!(
        "The faults cost {}: {}, against {} without them. The limit is {}, a tenth of what that run has learned.",
        scale.cost(cost),
        scale.measure.text(attacked.score),
        scale.measure.text(clean.score),
        scale.cost(limit)
    );
    if cost <= limit {
        (Grade::Holds, reason)
    } else if cost <= scale.noise(clean.score) {
        (Grade::Unclear, format!("{reason} {}", scale.few_rows()))
    } else {
        (Grade::Fails, reason)
    }
}

/// What one run can show. It never says that the defense holds, because that takes a comparison.
fn without_baseline(
    plan: &LocalPlan,
    attacked: &Outcome,
    tolerance: &Tolerance,
    has_failed: bool,
) -> (Grade, String) {
    let liars = plan.liars.iter().filter(|(_, attack)| attack.fault().kind.is_value());
    let rejected = Vec::from_iter(liars.map(|(&node, _)| attacked.has_rejected(node)));
    let (grade, finding) = if has_failed {
        (Grade::Unclear, "Training has failed, and the faults may be the cause.")
    } else if tolerance.exceeds_rule() {
        (
            Grade::Unclear,
            "The run has more faulty nodes than it tolerates, so its model may be spoiled.",
        )
    } else if rejected.is_empty() {
        (Grade::Agreed, "The honest nodes have finished with one model despite the faults.")
    } else if rejected.contains(&false) {
        (Grade::Unclear, "The honest nodes agree, but false numbers have counted in many rounds.")
    } else {
        (
            Grade::LeftOut,
            "The honest nodes agree, and no liar has counted in more than a quarter of the rounds.",
        )
    };
    let remedy =
        if plan.prepared.manifest.has_scripts() { "a run without --faulty" } else { "--baseline" };
    (grade, format!("{finding} The cost was not measured; {remedy} shows it."))
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(f, "{finding}")?;
        }
        let name = match self.grade {
            Grade::Holds => "NEAR BASELINE".into(),
            Grade::Fails if !self.has_breach => "BELOW BASELINE".into(),
            grade => grade.to_string(),
        };
        writeln!(f, "{name}: {}", self.reason)
    }
}
