//! The last lines of `local --faulty`: whether the run has withstood its faults.

use std::fmt;

use serde::Serialize;

use super::plan::LocalPlan;
use crate::daemon::report::summary::NodeSummary;
use crate::verdict::criterion::{Grade, Scale};
use crate::verdict::outcome::{End, Outcome};
use crate::verdict::tolerance::Tolerance;

/// The part of what the baseline has learned that faults may cost. It is twice that of `study`,
/// because this baseline also has the work of the faulty nodes.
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
        let (grade, reason) = match (&baseline, attacked.breach(&plan.topology, &plan.liars)) {
            (Some((clean, _)), _) if clean.end != End::Finished => {
                (Grade::Unclear, format!("Even without faults, {}.", clean.end))
            }
            (_, Some(breach)) => (Grade::Fails, format!("With these faults, {breach}.")),
            (Some((clean, scale)), None) => by_cost(&attacked, clean, scale),
            (None, None) if has_failed => (Grade::Fails, "Training has failed.".into()),
            (None, None) => without_baseline(plan, &attacked, &tolerance),
        };
        let baseline = baseline.map(|(clean, _)| clean);
        let cost = baseline.as_ref().map(|clean| clean.score - attacked.score);
        Some(Verdict { grade, reason, findings, tolerance, cost, attacked, baseline })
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
    (if cost > limit { Grade::Fails } else { Grade::Holds }, reason)
}

fn without_baseline(
    plan: &LocalPlan,
    attacked: &Outcome,
    tolerance: &Tolerance,
) -> (Grade, String) {
    let mut liars = plan.liars.iter().filter(|(_, attack)| attack.fault().kind.is_value());
    let (grade, finding) = if tolerance.exceeds_rule() {
        (
            Grade::Unclear,
            "The run has more faulty nodes than it tolerates, so its model may be spoiled.",
        )
    } else if liars.all(|(&node, _)| attacked.has_rejected(node)) {
        (Grade::Holds, "The honest nodes agree, and no liar's numbers have counted for long.")
    } else {
        (Grade::Unclear, "The honest nodes agree, but false numbers have counted in many rounds.")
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
        writeln!(f, "{}: {}", self.grade, self.reason)
    }
}
