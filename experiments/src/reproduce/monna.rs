//! Compares MoNNA with its reference program, and with baseline rules.
//!
//! There are 26 nodes, 5 of them faulty. They train a 784-100-10 perceptron on MNIST, split by Dirichlet(1) over
//! labels. The batch is 25, the momentum 0.99 and the step 0.75/(1 + ⌊t/50⌋). All rules face the same attacks.
//!
//! Faulty nodes see every honest half step and send the same vector to all nodes. Each honest node holds its own half
//! step, those of 15 random other honest nodes, and those of all 5 faulty nodes.
//!
//! There are two differences from the reference. Its first step is 21 times too large, because of aliasing; ours is
//! not. Its penalty (1e-8 times the norm, nearly nothing) is left out.

use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::baselines::rule::VectorRule::{
    CenteredClipping, ClippedSum, GeometricMedian, Krum, Mean, Median, Nna, Nnm, TrimmedMean,
};
use rumormill::data::source::Content;
use rumormill_topology::family::{Family, Parameters, generate};

use super::{Claims, spread};
use crate::support::statistics::mean;
use crate::theory::attack::Attack;
use crate::theory::robust::{Arena, ArenaResult, Defense, ImageTask, Threat, run};

const SETUP: Arena =
    Arena { nodes: 26, faulty: 5, batch: 25, beta: 0.99, step: 0.75, span: 50, hidden: &[100] };

const ALIE: Threat = Threat::Searched(Attack::Alie);
const FOE: Threat = Threat::Searched(Attack::Foe);

/// One row of the table: a fault, and the scheme that faces it.
struct Matchup {
    fault: Threat,
    scheme: Defense<'static>,
    /// Accuracy of the reference's node 0 in percent, for one seed, at steps 50, 100 and 150.
    reference: &'static [f64],
}

const ROWS: [Matchup; 5] = [
    Matchup { fault: Threat::None, scheme: Defense::Average, reference: &[87.40, 89.47, 90.23] },
    Matchup { fault: FOE, scheme: Defense::Monna, reference: &[86.45, 85.12, 82.44] },
    Matchup { fault: ALIE, scheme: Defense::Monna, reference: &[85.94, 86.04] },
    Matchup { fault: Threat::SignFlip, scheme: Defense::Monna, reference: &[86.32, 86.44, 89.91] },
    Matchup { fault: Threat::LabelFlip, scheme: Defense::Monna, reference: &[86.32, 86.44, 89.91] },
];

impl Matchup {
    fn name(&self) -> String {
        format!("{}, {}", scheme_name(self.scheme), fault_name(self.fault))
    }
}

fn scheme_name(scheme: Defense<'_>) -> String {
    match scheme {
        Defense::Average => "average".into(),
        Defense::Monna => "MoNNA".into(),
        Defense::Rule { rule, .. } => rule.name(),
    }
}

fn fault_name(fault: Threat) -> &'static str {
    match fault {
        Threat::None => "no fault",
        Threat::SignFlip => "sign flip",
        Threat::LabelFlip => "label flip",
        Threat::Searched(Attack::Alie) => "searched ALIE",
        Threat::Searched(Attack::Foe) => "searched FOE",
        Threat::Fixed(Attack::Alie, _) => "ALIE",
        Threat::Fixed(Attack::Foe, _) => "FOE",
    }
}

/// Checks all claims.
///
/// # Errors
/// If the data cannot be read or a run diverges.
pub fn reproduce(data: &Path, seeds: Range<u64>, steps: usize) -> Result<Claims> {
    let span = SETUP.span;
    ensure!(
        steps >= 150 && steps.is_multiple_of(span),
        "steps: at least 150, a multiple of {span}"
    );
    let task = task(data, SETUP)?;
    let mut report = Claims::default();
    report.notes.push(format!(
        "accuracy of node 0 in percent, mean of seeds {seeds:?}, {steps} steps; the reference is one \
         seed and stops at step 150; CPU seconds of one thread"
    ));
    let mut outcomes: Vec<Vec<ArenaResult>> = ROWS.iter().map(|_| Vec::new()).collect();
    let mut csv = vec!["scheme,fault,seed,step,accuracy,consensus_distance".to_string()];
    let mut ends =
        vec!["scheme,fault,seed,worst_honest,cpu_s_a_step_mixing_and_attack".to_string()];
    // Finishes all rows of a seed before the next seed, so that an interrupted run still gives a table.
    for seed in seeds {
        for (row, outcomes) in ROWS.iter().zip(&mut outcomes) {
            let (scheme, fault) = (scheme_name(row.scheme), fault_name(row.fault));
            let outcome = run(&task, SETUP, seed, steps, row.fault, row.scheme)?;
            let spans = outcome.accuracy.iter().zip(&outcome.consensus);
            for (step, (accuracy, consensus)) in (span..).step_by(span).zip(spans) {
                csv.push(format!("{scheme},{fault},{seed},{step},{accuracy:.2},{consensus:.4e}"));
            }
            ends.push(format!(
                "{scheme},{fault},{seed},{:.2},{:.4}",
                outcome.worst, outcome.seconds
            ));
            let end = &ends[ends.len() - 1];
            eprintln!("{end}: {:.2?} {:.4?}", outcome.accuracy, outcome.consensus);
            outcomes.push(outcome);
        }
    }
    report.files.push(("accuracy.csv", csv));
    report.files.push(("ends.csv", ends));
    let fault_free = accuracy(&outcomes[0], steps / span - 1);
    for (row, outcomes) in ROWS.iter().zip(&outcomes) {
        claims(row, outcomes, fault_free, &mut report);
    }
    Ok(report)
}

fn task(data: &Path, setup: Arena) -> Result<ImageTask> {
    let name = data.to_str().context("the folder's name is not UTF-8")?;
    Ok(ImageTask::new(
        crate::support::data::load(name, None, None, Content::Classes)?,
        setup.hidden,
    ))
}

/// Mean accuracy over seeds after `k + 1` spans.
fn accuracy(outcomes: &[ArenaResult], k: usize) -> f64 {
    mean(outcomes.iter().map(|outcome| outcome.accuracy[k]))
}

fn claims(row: &Matchup, outcomes: &[ArenaResult], fault_free: f64, report: &mut Claims) {
    let spans = outcomes[0].accuracy.len();
    let outcome: Vec<String> = (0..spans)
        .map(|k| format!("{}: {:.2}", (k + 1) * SETUP.span, accuracy(outcomes, k)))
        .collect();
    let end = accuracy(outcomes, spans - 1);
    let deviation = spread(outcomes.iter().map(|outcome| outcome.accuracy[spans - 1]));
    let consensus = |outcome: &ArenaResult| outcome.consensus[spans - 1];
    let seconds = mean(outcomes.iter().map(|outcome| outcome.seconds));
    report.notes.push(format!(
        "{}: {} (deviation between seeds {deviation:.2}); at the end worst honest node {:.2}, \
         farthest from the mean {:.2e}; {seconds:.3} CPU s a step for mixing and attack",
        row.name(),
        outcome.join(", "),
        outcomes.iter().map(|outcome| outcome.worst).fold(f64::INFINITY, f64::min),
        outcomes.iter().map(consensus).fold(0.0, f64::max),
    ));
    let theirs = row.reference.iter().enumerate();
    let below: Vec<String> = theirs
        .map(|(k, theirs)| (k, theirs - accuracy(outcomes, k)))
        .filter(|(_, lack)| *lack > 1.5)
        .map(|(k, lack)| format!("{lack:.1} points below at step {}", (k + 1) * SETUP.span))
        .collect();
    let shown = |k: usize| row.reference.get(k).map_or("-".into(), |value| format!("{value:.2}"));
    report.explained(
        format!("{}: at or above the reference at steps 50, 100, 150, or within 1.5", row.name()),
        format!(
            "{:.2} {:.2} {:.2}",
            accuracy(outcomes, 0),
            accuracy(outcomes, 1),
            accuracy(outcomes, 2)
        ),
        [0, 1, 2].map(shown).join(" "),
        below.is_empty(),
        format!(
            "{}; the reference is one seed, early accuracies of ours vary by {:.1} between seeds",
            below.join(", "),
            spread(outcomes.iter().map(|outcome| outcome.accuracy[0])),
        ),
    );
    if row.fault != Threat::None {
        let lack = fault_free - end;
        report.explained(
            format!("{}: within 1 point of fault-free at the end", row.name()),
            format!("{end:.2}"),
            format!(
                "{fault_free:.2} (ours, fault-free, with {} gradients more a step)",
                SETUP.faulty
            ),
            lack <= 1.0,
            format!("{lack:.1} points are lost to the attack"),
        );
    }
    if matches!(row.fault, Threat::Searched(_)) {
        let lowest = (1..spans).map(|k| accuracy(outcomes, k)).fold(f64::INFINITY, f64::min);
        report.explained(
            format!("{}: no decline from step 100 on", row.name()),
            format!(
                "{:.2} at 100, {lowest:.2} at the lowest, {end:.2} at the end",
                accuracy(outcomes, 1)
            ),
            match row.fault {
                FOE => "85.12 at 100, 82.44 at 150 (MoNNA)",
                _ => "86.04 at 100 (MoNNA)",
            },
            end >= accuracy(outcomes, 1) && lowest >= accuracy(outcomes, 1) - 0.5,
            "the attack still pulls",
        );
        report.explained(
            format!("{}: under 0.05 CPU s a step for mixing and attack", row.name()),
            format!("{seconds:.3}"),
            "about 0.5 CPU s a whole step",
            seconds < 0.05,
            "the pass over all pairs takes longer on this machine",
        );
    }
}

/// The smaller network on which baseline rules are compared.
const RULES: Arena = Arena { hidden: &[32], ..SETUP };

/// Steps of a run with a baseline rule.
const RULES_STEPS: usize = 100;

/// Neighbors per node in the sparse graph.
const DEGREE: usize = 8;

/// Compares every rule under three attacks: sign flip, ALIE at 1.5 deviations, and FOE searched against
/// nearest-neighbor averaging.
///
/// The result is a table without claims.
///
/// # Errors
/// If the data cannot be read or a run diverges.
pub fn rules(data: &Path, seeds: Range<u64>) -> Result<Claims> {
    let task = task(data, RULES)?;
    let parameters = Parameters { degree: Some(DEGREE), ..Parameters::default() };
    let graph = generate(Family::RandomRegular, RULES.nodes, parameters, 1)?;
    let neighbors: Vec<Vec<usize>> = (0..RULES.nodes).map(|node| graph.neighbors(node)).collect();
    let honest = RULES.nodes - RULES.faulty;
    let around = |node: &Vec<usize>| node.iter().filter(|&&j| j >= honest).count();
    let local = neighbors[..honest].iter().map(around).max().unwrap_or(0);

    let faulty = RULES.faulty;
    let median = GeometricMedian { iterations: 8, smoothing: 1e-3 };
    let krum = Krum { faulty, keep: 1 };
    let trimmed = TrimmedMean { faulty };
    let mixed = [Mean, Median, trimmed, median, krum];
    let clipping = CenteredClipping { radius: 0.3, iterations: 3 };
    let mut complete = mixed.to_vec();
    complete.extend([Krum { faulty, keep: honest }, clipping, Nna { faulty }]);
    complete.extend(mixed.iter().map(|rule| Nnm { faulty, rule }));
    let sparse = [Mean, Nna { faulty: local }, ClippedSum { faulty: local }];
    let on_complete = complete.into_iter().map(|rule| Defense::Rule { rule, graph: None });
    let on_sparse = sparse.map(|rule| Defense::Rule { rule, graph: Some(&neighbors) });
    let schemes = [Defense::Monna].into_iter().chain(on_complete).chain(on_sparse);

    let faults = [Threat::SignFlip, Threat::Fixed(Attack::Alie, 1.5), FOE];
    let mut report = Claims::default();
    report.notes.push(format!(
        "784-32-10 perceptron, step {RULES_STEPS}, worst honest node, mean of seeds {seeds:?}; the \
         sparse graph is random regular of degree {DEGREE}, an honest node has at most {local} \
         faulty neighbors there; FOE is searched against NNA"
    ));
    report.notes.push("rule, graph: sign flip, ALIE 1.5, searched FOE".into());
    let mut csv = vec!["rule,graph,fault,seed,step,node_0,worst_honest".to_string()];
    for scheme in schemes {
        let on = match scheme {
            Defense::Rule { graph: Some(_), .. } => "sparse",
            _ => "complete",
        };
        let name = scheme_name(scheme);
        let mut cells = Vec::new();
        for fault in faults {
            let mut worst = Vec::new();
            for seed in seeds.clone() {
                let outcome = run(&task, RULES, seed, RULES_STEPS, fault, scheme)?;
                let end = outcome.accuracy[outcome.accuracy.len() - 1];
                csv.push(format!(
                    "{name},{on},{},{seed},{RULES_STEPS},{end:.2},{:.2}",
                    fault_name(fault),
                    outcome.worst
                ));
                worst.push(outcome.worst);
            }
            cells.push(format!("{:.2}", mean(worst)));
        }
        let line = format!("{name}, {on}: {}", cells.join(", "));
        eprintln!("{line}");
        report.notes.push(line);
    }
    report.files.push(("rules.csv", csv));
    Ok(report)
}
