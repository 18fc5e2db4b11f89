//! `report.html`: one page without scripts or outside resources.

use std::fmt::Write;

use anyhow::Result;
use rumormill_topology::draw::svg_with_faults;
use rumormill_topology::format::escape_xml as escape;

use super::answer::{Answer, CaseLine, liars_text};
use super::design::Design;
use super::trial::{Case, Kind};
use crate::daemon::report::view::Measure;
use crate::verdict::criterion::Grade;
use crate::verdict::figures::{self, Cell, Series};

const HEAD: &str = include_str!("report.html");

/// The page. `setting` describes the study, and `command` repeats it.
pub(super) fn html(
    design: &Design,
    answers: &[Answer],
    setting: &str,
    command: &str,
) -> Result<String> {
    let mut page = format!("{HEAD}<p class=note>{}</p>\n", escape(setting));
    for answer @ Answer { grade, reason, .. } in answers {
        let variant = answer.variant_note(design);
        writeln!(
            page,
            "<p class='verdict {grade:?}'><b>{grade}{variant}:</b> {}</p>",
            escape(reason)
        )?;
    }
    writeln!(page, "<p class=note>{}</p>", escape(&design.criterion.sentence()))?;
    for answer in answers {
        if let Some(case) = &answer.main {
            page += &main_case(design, answer, case)?;
        }
        if !answer.cases.is_empty() {
            writeln!(page, "<h2>Attacks by liars{}</h2>", answer.variant_note(design))?;
            page += &heat_map(design, answer)?;
        }
    }
    writeln!(page, "<h2>Repeat this study</h2>\n<pre>{}</pre>", escape(command))?;
    Ok(page)
}

/// The graph, the curves, the scores and the findings of a case.
fn main_case(design: &Design, answer: &Answer, case: &Case) -> Result<String> {
    let measure = design.criterion.scale.measure;
    let mut series = Vec::new();
    let mut rows = String::new();
    for scores in &answer.scores {
        let color = match scores.run {
            Kind::Clean => figures::GRAY,
            Kind::Silent => figures::GREEN,
            Kind::Attacked => figures::BLUE,
            Kind::Undefended => figures::RED,
        };
        series.push(Series {
            name: scores.run.name(),
            color,
            runs: scores.outcomes.iter().collect(),
        });
        write!(rows, "<tr><td>{}<td>{}", scores.run.name(), scores.cells(design).join("<td>"))?;
    }
    let mut findings = String::new();
    for finding in &answer.findings {
        writeln!(findings, "<li>{}", escape(finding))?;
    }
    Ok(format!(
        "<h2>{liars}: {attack}{variant}</h2>\n<p class=note>{ingredients}</p>\n<div class=pair>\n\
         <figure>{graph}<figcaption>Faulty nodes are red, with a dashed border.</figcaption></figure>\n\
         <figure>{curves}<figcaption>A line is the mean of the seeds, and its band reaches from the worst one to the best.\
         </figcaption></figure>\n\
         <table><tr><th>{measure}<th>mean<th>worst<th>best{rows}</table>\n<ul>{findings}</ul>\n</div>\n",
        liars = liars_text(case.liars.len()),
        attack = escape(&case.name),
        variant = answer.variant_note(design),
        ingredients = escape(&answer.ingredients),
        graph = svg_with_faults(&design.topology, &Vec::from_iter(case.liars.keys().copied())),
        curves = figures::curves(&series, measure)?,
        measure = measure.name(),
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
