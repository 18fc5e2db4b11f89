//! `report.html`, one page without scripts or outside resources, and each of its plots as a file.

use std::fmt::Write;

use anyhow::Result;
use rumormill_topology::draw::svg_with_faults;
use rumormill_topology::format::escape_xml as escape;

use super::answer::{Answer, CaseLine, LEFT_OUT, liars_text};
use super::design::Design;
use super::trial::{Case, Kind};
use crate::daemon::report::chart;
use crate::daemon::report::measure::Measure;
use crate::verdict::criterion::Grade;
use crate::verdict::figures::{self, Cell, Series};

/// The beginning of a report, up to its heading.
pub(super) const HEAD: &str = include_str!("report.html");

/// The names and contents of files.
pub(super) type Files = Vec<(String, Vec<u8>)>;

/// The plots of one variant.
struct Plots<'a> {
    files: &'a mut Files,
    /// What tells their files from those of other variants.
    suffix: String,
}

impl Plots<'_> {
    /// Keeps a text as a file, and returns it for the page.
    fn keep(&mut self, stem: &str, extension: &str, text: String) -> String {
        self.files.push((format!("{stem}{}.{extension}", self.suffix), text.clone().into()));
        text
    }
}

/// The page and its plots. `setting` describes the study, and `command` repeats it.
pub(super) fn files(
    design: &Design,
    answers: &[Answer],
    setting: &str,
    command: &str,
) -> Result<Files> {
    let mut files = Files::new();
    let mut page = format!("{HEAD}<h1>Does this network withstand faulty nodes?</h1>\n");
    writeln!(page, "<p class=note>{}</p>", escape(setting))?;
    for answer @ Answer { grade, reason, .. } in answers {
        let variant = escape(&answer.variant_note(design));
        writeln!(
            page,
            "<p class='verdict {grade:?}'><b>{grade}{variant}:</b> {}</p>",
            escape(reason)
        )?;
    }
    writeln!(page, "<p class=note>{}</p>", escape(&design.criterion.sentence()))?;
    for (number, answer) in (1..).zip(answers) {
        let suffix = if answers.len() > 1 { format!("-{number}") } else { String::new() };
        let mut plots = Plots { files: &mut files, suffix };
        if let Some(case) = &answer.main {
            page += &main_case(design, answer, case, &mut plots)?;
        }
        if !answer.cases.is_empty() && design.criterion.has_liars {
            writeln!(page, "<h2>Attacks by liars{}</h2>", escape(&answer.variant_note(design)))?;
            page += &plots.keep("attacks", "svg", heat_map(design, answer)?);
        }
    }
    writeln!(page, "<h2>Repeat this study</h2>\n<pre>{}</pre>", escape(command))?;
    files.push(("report.html".into(), page.into()));
    Ok(files)
}

/// The graph, the curves, the scores and the findings of a case.
fn main_case(
    design: &Design,
    answer: &Answer,
    case: &Case,
    plots: &mut Plots<'_>,
) -> Result<String> {
    let measure = design.criterion.scale.measure;
    let mut series = Vec::new();
    let mut rows = String::new();
    for scores in &answer.scores {
        let color = match scores.run {
            Kind::Clean => chart::GRAY,
            Kind::Silent => chart::GREEN,
            Kind::Attacked => chart::BLUE,
            Kind::Undefended => chart::RED,
        };
        series.push(Series {
            name: scores.run.name(design.criterion.has_liars),
            color,
            runs: scores.outcomes.iter().collect(),
        });
        write!(
            rows,
            "<tr><td>{}<td>{}",
            scores.run.name(design.criterion.has_liars),
            scores.cells(design).join("<td>")
        )?;
    }
    let mut findings = String::new();
    for finding in &answer.findings {
        writeln!(findings, "<li>{}", escape(finding))?;
    }
    plots.keep("curves", "csv", figures::curves_csv(&series)?);
    let faulty = Vec::from_iter(case.liars.keys().copied());
    Ok(format!(
        "<h2>{liars}: {attack}{variant}</h2>\n<p class=note>{ingredients}</p>\n<div class=pair>\n\
         <figure>{graph}<figcaption>Faulty nodes are red, with a dashed border.</figcaption></figure>\n\
         <figure>{curves}<figcaption>A line is the mean of the seeds, and its band reaches from the worst one to the best. \
         curves{suffix}.svg has this plot, and curves{suffix}.csv its numbers.\
         </figcaption></figure>\n\
         <table><tr><th>{measure}<th>mean<th>worst<th>best<th>{LEFT_OUT}{rows}</table>\n<ul>{findings}</ul>\n</div>\n",
        liars = liars_text(case.liars.len()),
        attack = escape(&case.name),
        variant = escape(&answer.variant_note(design)),
        suffix = plots.suffix.clone(),
        ingredients = escape(&answer.ingredients),
        graph = plots.keep("graph", "svg", svg_with_faults(&design.topology, &faulty)),
        curves = plots.keep(
            "curves",
            "svg",
            figures::curves(&series, measure, figures::Axis::Rounds, None)?
        ),
        measure = design.criterion.scale.name(),
    ))
}

fn heat_map(design: &Design, answer: &Answer) -> Result<String> {
    let counts = answer.counts();
    let cell = |case: &CaseLine, row: String| {
        // A cost at the limit is pale, and a failure is at least half as dark as the worst ones.
        let heat = case.limit.map_or(0.0, |limit| case.cost / limit / 5.0);
        Cell {
            row,
            column: counts.partition_point(|count| *count < case.liars),
            text: case.cell(design),
            heat: if case.grade == Grade::Fails { heat.max(0.5) } else { heat },
        }
    };
    let mut cells = Vec::from_iter(answer.cases.iter().map(|case| cell(case, case.attack.clone())));
    cells.extend(
        answer.undefended.iter().map(|case| cell(case, format!("{}, no defense", case.attack))),
    );
    let title = match design.criterion.scale.measure {
        Measure::Accuracy => "Points of accuracy lost with the worst seed".into(),
        measure => format!("{} lost with the worst seed", measure.name()),
    };
    figures::heat_map(
        &title,
        &Vec::from_iter(counts.iter().map(|&count| liars_text(count))),
        &cells,
    )
}
