//! What a study says about one variant: in the terminal, as JSON, and in the report.

use std::fmt::Write;

use anyhow::Result;
use rumormill::data::listed;
use serde::Serialize;

use super::design::{Design, Question, Tried};
use super::judgment::{Judgment, Reference};
use super::rule::StudyRule;
use super::runner::Runner;
use super::trial::{Case, Kind, Results, Variant};
use crate::description::roles::{briefly, label, spelled};
use crate::verdict::criterion::Grade;
use crate::verdict::outcome::{End, Outcome};

/// A defense has done harm if it costs more than this part of what an attack may cost.
const HARM_SHARE: f64 = 0.5;

/// The scores of one kind of run, over the seeds that have finished.
#[derive(Serialize)]
pub(super) struct Scores {
    pub(super) run: Kind,
    mean: f64,
    min: f64,
    max: f64,
    /// The part of the honest nodes' rounds in which they were left out, with the worst seed. An own
    /// rule does not tell that.
    honest_left_out: Option<f64>,
    #[serde(skip)]
    pub(super) outcomes: Vec<Outcome>,
}

/// A case that was judged.
#[derive(Serialize)]
pub(super) struct CaseLine {
    pub(super) attack: String,
    pub(super) liars: usize,
    faulty: String,
    pub(super) grade: Grade,
    pub(super) end: End,
    pub(super) cost: f64,
    reference: Reference,
    pub(super) limit: Option<f64>,
}

/// The verdict on one rule and one distribution of the rows.
#[derive(Serialize)]
pub(super) struct Answer {
    pub(super) rule: StudyRule,
    pub(super) shards: String,
    pub(super) ingredients: String,
    pub(super) grade: Grade,
    pub(super) reason: String,
    /// The fewest liars that have broken the run, if any have.
    fewest_liars: Option<usize>,
    /// The case that `scores` and `findings` describe.
    #[serde(skip)]
    pub(super) main: Option<Case>,
    pub(super) scores: Vec<Scores>,
    pub(super) findings: Vec<String>,
    pub(super) cases: Vec<CaseLine>,
    pub(super) undefended: Option<CaseLine>,
}

/// The title of the last of [`Scores::cells`].
pub(super) const LEFT_OUT: &str = "honest nodes left out";

pub(super) fn liars_text(count: usize) -> String {
    if count == 1 { "1 liar".into() } else { format!("{count} liars") }
}

impl CaseLine {
    fn new(design: &Design, case: &Case, judgment: &Judgment) -> CaseLine {
        let Judgment { grade, end, cost, reference, limit, .. } = *judgment;
        let faulty = spelled(&design.topology, &case.liars);
        CaseLine {
            attack: case.name.clone(),
            liars: case.liars.len(),
            faulty,
            grade,
            end,
            cost,
            reference,
            limit,
        }
    }

    /// Its text in a table.
    pub(super) fn cell(&self, design: &Design) -> String {
        let cost = design.criterion.scale.number(self.cost);
        match (self.end, self.grade) {
            (End::Stalled, _) => "stalls".into(),
            (End::Split, _) => "splits".into(),
            (End::Diverged, _) => "diverges".into(),
            (_, Grade::Fails) => format!("{cost} fails"),
            (_, Grade::Unclear) => format!("{cost} unclear"),
            _ => cost,
        }
    }
}

impl Scores {
    fn new(design: &Design, case: &Case, run: Kind, results: &Results) -> Option<Scores> {
        let found =
            design.seeds.iter().filter_map(|&seed| results.get(&case.trial(run, seed).key()));
        let outcomes = Vec::from_iter(found.cloned());
        let scores = || outcomes.iter().map(|outcome| outcome.score);
        let mean = scores().sum::<f64>() / outcomes.len() as f64;
        let liars = case.trial(run, 0).faulty();
        Some(Scores {
            honest_left_out: outcomes.iter().map(|it| it.left_out_share(&liars)).reduce(f64::max),
            run,
            mean,
            min: scores().reduce(f64::min)?,
            max: scores().reduce(f64::max)?,
            outcomes,
        })
    }

    /// Its mean, its worst and its best score, and how often honest nodes were left out, for a table.
    pub(super) fn cells(&self, design: &Design) -> [String; 4] {
        let scale = &design.criterion.scale;
        let [mean, worst, best] = [self.mean, self.min, self.max].map(|score| scale.cell(score));
        let left_out = match self.honest_left_out.map(|share| 100.0 * share) {
            None => "not known".into(),
            Some(0.0) => "never".into(),
            Some(percent) => format!("{:.1}% of rounds", percent.max(0.1)),
        };
        [mean, worst, best, left_out]
    }
}

impl Answer {
    pub(super) fn new(
        runner: &Runner,
        design: &Design,
        variant: Variant,
        results: &Results,
    ) -> Result<Answer> {
        let mut plan = runner.first_plan(variant)?;
        let tried = design.cases(variant, results);
        let lines =
            tried.iter().filter_map(|(case, own)| Some(CaseLine::new(design, case, own.as_ref()?)));
        let cases = Vec::from_iter(lines);
        let main = design.main_case(&tried);
        let mut answer = Answer {
            rule: runner.rule(variant)?,
            shards: runner.shards(variant).to_string(),
            ingredients: runner.ingredients(variant)?,
            grade: Grade::Unclear,
            reason:
                "The study has not finished all its runs. Run the same command again to resume it."
                    .into(),
            fewest_liars: cases
                .iter()
                .filter(|judgment| judgment.grade == Grade::Fails)
                .map(|judgment| judgment.liars)
                .min(),
            main: main.cloned(),
            scores: Vec::new(),
            findings: Vec::new(),
            cases,
            undefended: None,
        };
        let Some(case) = main else { return Ok(answer) };
        let kinds = Kind::ALL.into_iter().filter(|&kind| case.trial(kind, 0).kind == kind);
        answer.scores = kinds.filter_map(|run| Scores::new(design, case, run, results)).collect();
        for scores in answer.scores.iter_mut().filter(|scores| scores.run.has_rule()) {
            scores.honest_left_out.take_if(|_| answer.rule.file().is_some());
        }
        let Some(judgment) = design.judge(case, Kind::Attacked, results) else { return Ok(answer) };
        let worst = &results[&case.trial(Kind::Attacked, judgment.seed).key()];
        plan.liars.clone_from(&case.liars);
        let tolerance = plan.tolerance();
        // An own rule returns numbers, and does not tell whom it has left out.
        if answer.rule.file().is_none() {
            let seed = judgment.seed;
            let run = case.trial(Kind::Attacked, seed).kind.name(true);
            answer.findings.push(match worst.breach(&design.topology, &case.liars) {
                Some(_) => format!("In the {run} run with seed {seed}:"),
                None => format!("In the {run} run with seed {seed}, which has the highest cost:"),
            });
            answer.findings.extend(worst.findings(&design.topology, &case.liars));
        }
        if case.liars.is_empty() {
            answer.grade = judgment.grade;
            answer.reason = judgment.reason;
            return Ok(answer);
        }
        if answer.rule.file().is_none() {
            answer.findings.push(tolerance.of_rule());
        }
        answer.findings.push(tolerance.of_graph());
        if let Some(own) = design
            .judge(case, Kind::Undefended, results)
            .filter(|judgment| judgment.limit.is_some())
        {
            let cost = design.criterion.scale.cost(own.cost);
            answer.findings.push(match (own.end, own.grade) {
                (End::Finished, Grade::Holds) => format!(
                    "Without a defense, the attack costs {cost} with the worst seed, which is within the limit."
                ),
                (End::Finished, _) => format!("Without a defense, the attack costs {cost} with the worst seed."),
                (end, _) => format!("Without a defense, {end}."),
            });
            answer.undefended = Some(CaseLine::new(design, case, &own));
        }
        (answer.grade, answer.reason) = match design.question {
            Question::Search(_) if judgment.limit.is_some() => {
                of_search(design, &tried, case, &judgment)
            }
            Question::Each(_) => {
                let grade = answer.cases.iter().map(|case| case.grade).max();
                let reason = format!("The worst attack is {}. {}", case.name, judgment.reason);
                (grade.unwrap_or(judgment.grade), reason)
            }
            _ => (judgment.grade, judgment.reason),
        };
        for caveat in
            [answer.harmless_attack(case), answer.harmful_defense(design)].iter().flatten()
        {
            answer.reason += &format!(" {caveat}");
        }
        Ok(answer)
    }

    /// Says so if the attack is harmless even without a defense.
    fn harmless_attack(&self, case: &Case) -> Option<String> {
        let undefended = self.undefended.as_ref()?;
        // No run lacks the defense against those that break the protocol.
        let lies = case.liars.values().all(|attack| attack.fault().kind.is_value());
        (lies && undefended.grade == Grade::Holds && self.grade == Grade::Holds).then(|| {
            format!("But {} is harmless even without a defense, so it is no test.", case.name)
        })
    }

    /// Says so if the attacked runs end clearly higher without a defense.
    fn harmful_defense(&self, design: &Design) -> Option<String> {
        let undefended = self.undefended.as_ref().filter(|it| it.end == End::Finished)?;
        let mean = |run| Some(self.scores.iter().find(|scores| scores.run == run)?.mean);
        let harm = mean(Kind::Undefended)? - mean(Kind::Attacked)?;
        (harm > HARM_SHARE * undefended.limit?).then(|| {
            let harm = design.criterion.scale.cost(harm);
            format!(
                "The defense did harm: without it, the attacked runs end higher by {harm} in the mean."
            )
        })
    }

    /// What tells it from the other answers of its study, if there are any.
    pub(super) fn variant_note(&self, design: &Design) -> String {
        match design.variants.len() {
            1 => String::new(),
            _ => format!(" (rule {}, shards {})", self.rule, self.shards),
        }
    }

    /// The numbers of liars that were tried, in order.
    pub(super) fn counts(&self) -> Vec<usize> {
        let counts =
            std::collections::BTreeSet::from_iter(self.cases.iter().map(|case| case.liars));
        counts.into_iter().collect()
    }

    /// Its tables and findings, for the terminal.
    pub(super) fn details(&self, design: &Design) -> Result<String> {
        let mut text = String::new();
        if !matches!(design.question, Question::Given(_)) && !self.cases.is_empty() {
            const TITLE: &str = "cost with the worst seed";
            let width = self
                .cases
                .iter()
                .map(|case| case.attack.chars().count())
                .fold(TITLE.len(), usize::max);
            let counts = self.counts();
            write!(text, "{TITLE:width$}")?;
            for &count in &counts {
                write!(text, " {:>13}", liars_text(count))?;
            }
            for row in self.cases.chunk_by(|a, b| a.attack == b.attack) {
                write!(text, "\n{:width$}", row[0].attack)?;
                for &count in &counts {
                    let case = row.iter().find(|case| case.liars == count);
                    write!(text, " {:>13}", case.map_or("-".into(), |case| case.cell(design)))?;
                }
            }
            text += "\n\n";
        }
        if let Some(case) = &self.main
            && !self.scores.is_empty()
        {
            let title = format!("held-out {}", design.criterion.scale.name());
            if !case.liars.is_empty() {
                writeln!(text, "--faulty {}", briefly(&design.topology, &case.liars))?;
            }
            writeln!(text, "{title:22} {:>8} {:>8} {:>8}   {LEFT_OUT}", "mean", "worst", "best")?;
            for scores in &self.scores {
                let [mean, worst, best, left_out] = scores.cells(design);
                let name = scores.run.name(design.criterion.has_liars);
                writeln!(text, "{name:22} {mean:>8} {worst:>8} {best:>8}   {left_out}")?;
            }
            text += "\n";
        }
        for finding in &self.findings {
            writeln!(text, "{finding}")?;
        }
        Ok(text)
    }
}

/// The verdict of a search. The defense must hold against as many liars as the run is meant to
/// tolerate, and at least against one.
fn of_search(
    design: &Design,
    tried: &[Tried],
    main: &Case,
    judgment: &Judgment,
) -> (Grade, String) {
    let needed = design.tolerated.max(1);
    let within = tried.iter().filter(|(case, _)| case.liars.len() <= needed);
    let grade =
        within.filter_map(|(_, own)| Some(own.as_ref()?.grade)).max().unwrap_or(Grade::Unclear);
    let needed = liars_text(needed);
    let verdict = match grade {
        Grade::Holds => format!("The run withstands {needed} with each attack that was tried."),
        Grade::Fails => format!("To hold, the run must withstand {needed}."),
        _ => {
            format!("With up to {needed}, a cost is above the limit, but may be chance.")
        }
    };
    let found = match judgment.grade {
        Grade::Fails => format!(
            "It breaks {}with {} ({}: {}). In that case: {}",
            if grade == Grade::Fails { "" } else { "only " },
            liars_text(main.liars.len()),
            main.name,
            listed(main.liars.keys().map(|&node| label(&design.topology, node))),
            judgment.reason
        ),
        _ => {
            format!("No attack by up to {} has clearly broken it.", liars_text(design.liars_max()))
        }
    };
    (grade, format!("{verdict} {found}"))
}
