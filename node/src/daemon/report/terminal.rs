//! The view of a run in the terminal, for `rumormill watch` and `--ui`.

use std::time::Duration;

use anyhow::{Context, Result};
use ratatui::Frame;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::Line;
use ratatui::widgets::{
    Axis, Block, Cell, Chart, Dataset, Gauge, GraphType, Paragraph, Row, Table,
};
use tokio::runtime::Handle as Runtime;

use crate::console::{span, subject};
use crate::daemon::report::api::Handle;
use crate::daemon::report::curve::bounds;
use crate::daemon::report::measure::{Measure, Panel};
use crate::daemon::report::page;
use crate::daemon::report::point::Point;
use crate::daemon::report::view::{MemberState, MemberView, RunView};
use crate::storage::identity::ending;

/// Time between two looks at the node.
const PAUSE: Duration = Duration::from_secs(1);

/// Shows the run of these nodes, which are in this process, until it ends. `q` shows the usual lines instead, and Ctrl-C
/// stops the nodes.
///
/// # Errors
/// The terminal cannot be used.
pub(crate) fn show_nodes(runtime: &Runtime, nodes: &[Handle]) -> Result<()> {
    let wish = show("q leaves this view, Ctrl-C stops", || {
        runtime.block_on(page::view_of_all(nodes)).filter(|view| !view.is_finished)
    })?;
    match wish {
        KeyPress::Stop => nodes.iter().for_each(Handle::stop),
        KeyPress::Leave => say!("the run goes on; Ctrl-C stops it"),
        KeyPress::Stay => {}
    }
    Ok(())
}

/// What somebody at the keyboard wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyPress {
    Stay,
    Leave,
    Stop,
}

/// Shows views until there is none any more, or the user leaves.
pub(crate) fn show(help: &str, mut look: impl FnMut() -> Option<RunView>) -> Result<KeyPress> {
    let mut terminal = ratatui::try_init().context("cannot use this terminal")?;
    // The library never returns from reading a closed terminal, so nothing may wait for this thread.
    let (sender, keys) = std::sync::mpsc::sync_channel(0);
    std::thread::spawn(move || while sender.send(wish().unwrap_or(KeyPress::Leave)).is_ok() {});
    let last = loop {
        let Some(view) = look() else { break KeyPress::Stay };
        if terminal.draw(|frame| draw(frame, &view, help)).is_err() {
            break KeyPress::Stay;
        }
        if let Ok(key @ (KeyPress::Leave | KeyPress::Stop)) = keys.recv_timeout(2 * PAUSE) {
            break key;
        }
    };
    if ratatui::try_restore().is_err() {
        // Dropping it would complain on the closed terminal, and panic.
        std::mem::forget(terminal);
    }
    Ok(last)
}

/// Waits for a pause, or until the user presses a key.
fn wish() -> Result<KeyPress> {
    if !event::poll(PAUSE)? {
        return Ok(KeyPress::Stay);
    }
    let Event::Key(key) = event::read()? else { return Ok(KeyPress::Stay) };
    let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
    Ok(match key.code {
        KeyCode::Char('c') if is_control => KeyPress::Stop,
        KeyCode::Char('q') | KeyCode::Esc => KeyPress::Leave,
        _ => KeyPress::Stay,
    })
}

fn draw(frame: &mut Frame<'_>, view: &RunView, help: &str) {
    let rows = [
        Constraint::Length(2),
        Constraint::Length(1),
        Constraint::Min(8),
        Constraint::Length(view.members.len().min(12) as u16 + 2),
        Constraint::Length(1),
    ];
    let [head, progress, curves, members, foot] = Layout::vertical(rows).areas(frame.area());
    let quality = view.quality().unwrap_or_else(|| "the first measurement comes soon".into());
    let state = match &view.waits {
        _ if view.is_finished => "finished".into(),
        Some(reason) => format!("waits: {reason}"),
        None => "training".into(),
    };
    let title = format!("{}: {} · {state}", view.name, subject(&view.model, &view.data));
    frame.render_widget(Paragraph::new(vec![Line::from(title), Line::from(quality)]), head);
    let left = view.seconds_left.map(|left| format!(" · {} left", span(left))).unwrap_or_default();
    let done = if view.rounds > 0 { view.round as f64 / view.rounds as f64 } else { 0.0 };
    let label = format!("{}{left}", view.progress());
    let gauge = Gauge::default().ratio(done.clamp(0.0, 1.0)).label(label);
    frame.render_widget(gauge.gauge_style(Style::new().fg(Color::Blue)), progress);
    let halves = [Constraint::Percentage(50), Constraint::Percentage(50)];
    let [left, right] = Layout::horizontal(halves).areas(curves);
    let panels = Measure::new(&view.model).panels().into_iter();
    for ((panel, area), color) in panels.zip([left, right]).zip([Color::Blue, Color::Green]) {
        curve(frame, area, panel, &view.points, color);
    }
    let mut listed = Vec::from_iter(&view.members);
    listed.sort_by_key(|member| {
        !matches!(member.state, MemberState::Excluded | MemberState::Suspected)
    });
    let label =
        |member: &MemberView| member.own.name.clone().unwrap_or_else(|| ending(&member.own.node));
    let width = listed.iter().map(|member| Line::from(label(member)).width()).max().unwrap_or(0);
    let lines = listed.into_iter().take(12).map(|member| {
        let (name, color) = match member.state {
            MemberState::Working => ("working", Color::Blue),
            MemberState::Away => ("away", Color::Gray),
            MemberState::Suspected => ("left out", Color::Yellow),
            MemberState::Excluded => ("excluded", Color::Red),
        };
        let why = member.why.as_ref().map(|why| format!(" {why}")).unwrap_or_default();
        let here = if member.is_here { "this node" } else { "" };
        Row::new([
            Cell::from(label(member)),
            Cell::from(member.own.steps.map(|steps| format!("{steps} steps")).unwrap_or_default()),
            Cell::from(format!("{name}{why}")).style(Style::new().fg(color)),
            Cell::from(here),
        ])
    });
    let widths = [
        Constraint::Length(width as u16),
        Constraint::Length(14),
        Constraint::Min(20),
        Constraint::Length(10),
    ];
    let count = format!("members: {}", view.members.len());
    frame.render_widget(Table::new(lines, widths).block(Block::bordered().title(count)), members);
    let sent = format!("{:.1} MB sent · {help}", view.bytes_sent as f64 / 1e6);
    frame.render_widget(Paragraph::new(sent), foot);
}

fn curve(frame: &mut Frame<'_>, area: Rect, (title, value): Panel, points: &[Point], color: Color) {
    let x = [points.first(), points.last()].map(|point| point.map_or(0.0, |point| point.seconds));
    let y = bounds(points.iter().map(value));
    let clamped = |point: &Point| (point.seconds, value(point).clamp(y[0], y[1]));
    let line = Vec::from_iter(points.iter().map(clamped));
    let dataset = Dataset::default()
        .graph_type(GraphType::Line)
        .marker(ratatui::symbols::Marker::Braille)
        .style(Style::new().fg(color))
        .data(&line);
    let chart = Chart::new(vec![dataset])
        .block(Block::bordered().title(title))
        .x_axis(Axis::default().bounds(x).labels(x.map(span)))
        .y_axis(Axis::default().bounds(y).labels(y.map(|value| format!("{value:.2}"))));
    frame.render_widget(chart, area);
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::daemon::report::members::Contribution;

    #[test]
    fn the_screen_shows_the_curve_and_who_is_excluded() {
        let point = |step| Point { step, seconds: step as f64, loss: 2.0, ..Point::default() };
        let attacker = MemberView {
            own: Contribution {
                node: "12D3KooWCKF1d7GZpUjkxSCadYnYx77HePwkRqUMbRVgE3sitGHU".into(),
                steps: Some(12_345_678),
                ..Contribution::default()
            },
            weight: None,
            trust: None,
            audits: None,
            is_here: false,
            state: MemberState::Excluded,
            why: Some("from round 40 on, by audits".into()),
            fault: None,
            place: None,
        };
        let view = RunView {
            model: "mlp:32".into(),
            round: 50,
            rounds: 100,
            seconds_left: Some(90.0),
            points: vec![point(0), Point { loss: 0.5, accuracy: 0.9, ..point(50) }],
            members: vec![attacker],
            ..RunView::default()
        };
        for (width, height) in [(80, 24), (20, 6), (1, 1)] {
            let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
            terminal.draw(|frame| draw(frame, &view, "")).unwrap();
            let text = terminal.backend().to_string();
            if width == 80 {
                for part in [
                    "mlp:32",
                    "accuracy 90.00 %",
                    "1 min 30 s left",
                    "…bRVgE3sitGHU 12345678 steps excluded from round 40 on, by audits",
                ] {
                    assert!(text.contains(part), "{part} in\n{text}");
                }
            }
        }
    }
}
