//! What a node says at its end, and its exit code.

use std::path::Path;

use anyhow::Result;
use rumormill::run::manifest::Manifest;

use crate::console::Unreachable;
use crate::daemon::error::TWO_HISTORIES;
use crate::daemon::report::measure::Measure;
use crate::daemon::report::members;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::setup::{Ending, NodeEnd};
use crate::launch::options::Options;
use crate::launch::save::report_failure;
use crate::storage::file::command_for;

/// A member of SPSA is told if more than one in this number of its probes came too late.
const LATE_PART: u64 = 5;

/// Prints the last lines, and returns the exit code.
pub(super) fn finish(
    args: &Options,
    run: &Manifest,
    directory: &Path,
    outcome: &NodeEnd,
) -> Result<u8> {
    let status = &outcome.status_report.status;
    let (all, is_told) = (&outcome.status_report.members, !args.with_parent);
    let members = all.iter().filter(|_| is_told).map(|line| line.own.clone()).collect();
    let line = NodeSummary { index: args.index, members, ..outcome.status_report.line.clone() };
    if is_told && all.len() > 1 && all[0].own.steps.is_some() {
        crate::console::tell(&members::table(all));
    }
    let measure = Measure::new(&run.model);
    line.findings.iter().for_each(|finding| say!("warning: {}", finding.text));
    if is_told {
        for member in &line.hardly_counted {
            let you = if member.node == line.peer_id { " (you)" } else { "" };
            say!("warning: {}", member.hardly_counted(&(member.label() + you)));
        }
        if run.spsa.is_some() && LATE_PART * line.dropped > line.probes.max(1) {
            say!(
                "warning: {:.0} % of this member's probes came too late to count, because its machine is too slow or its link \
                 too long for the others' rounds; a lower --gradient-rate on the other nodes slows the run down",
                100.0 * (line.dropped as f64 / line.probes as f64).min(1.0)
            );
        }
        line.of_classes().iter().for_each(|text| say!("warning: {text}"));
    }
    if args.json {
        crate::terminal::print(&(serde_json::to_string(&line)? + "\n"))?;
    } else if let Some(steps) = status.steps {
        // Stdout is the script's.
        say!(
            "the run is at {steps}; `{}` writes its model (hash {:.16})",
            command_for("export", directory),
            line.state_hash.as_deref().unwrap_or_default()
        );
    } else if outcome.ending == Ending::Certified {
        let rows = match run.has_own_rows() {
            true => "on this member's own held-out rows only: ",
            false => measure.rows(),
        };
        crate::terminal::print(&format!(
            "finished: {} rounds, {} member{}, model {}\n{}{}, \
             {} {} here\n",
            status.round,
            status.members,
            if status.members == 1 { "" } else { "s" },
            line.state_hash.as_deref().unwrap_or_default(),
            rows,
            measure.estimate(line.accuracy, line.loss, line.sample),
            line.probes,
            if line.length.is_some_and(|length| length.pace.is_some()) {
                "bytes of records made"
            } else if run.surrogate().is_some() {
                "calls made"
            } else {
                "projected gradients measured"
            }
        ))?;
        if measure != Measure::Value {
            say!(
                "`{}` writes the model for PyTorch, and `{}` measures it",
                command_for("export", directory),
                command_for("eval", directory)
            );
        }
    }
    if !status.differing.is_empty() {
        say!(
            "error: {} of this run had another history than this node: {}. {TWO_HISTORIES}",
            if status.differing.len() == 1 { "a member" } else { "members" },
            status.differing.join(", ")
        );
        return Ok(3);
    }
    match outcome.ending {
        Ending::Certified => Ok(line.failure.map_or(0, |failure| report_failure(failure, measure))),
        Ending::Stopped => {
            if !outcome.have_scripts_ended {
                tracing::info!(
                    "stopped in round {}; the same command goes on from there",
                    status.round
                );
            }
            Ok(line.failure.map_or(0, |failure| report_failure(failure, measure)))
        }
        Ending::Followed => Ok(0),
        Ending::TimedOut if !outcome.has_met_peers && status.members != 1 => Err(Unreachable(
            "no peer was reached in time; check that other nodes run with the same run.toml on \
                 the same network, name one with --peer ADDRESS, or use `rumormill join`"
                .into(),
        )
        .into()),
        Ending::TimedOut => {
            say!("error: time is up; still missing: {}", line.missing);
            Ok(3)
        }
    }
}
