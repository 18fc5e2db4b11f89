//! `local --shards own`: each node has a file of its own.

use anyhow::Result;
use rumormill::data::excerpt;
use rumormill::data::shard::Shards;
use rumormill::model::objective::Split;

use super::args::LocalArgs;
use crate::cli::train::gain;
use crate::config::inputs::Inputs;
use crate::config::own_rows::FoundersRows;
use crate::config::prepared::Prepared;
use crate::console::refuse_if;
use crate::daemon::report::summary::NodeSummary;

/// The inputs of each node, if each has a file.
pub(super) fn inputs(args: &LocalArgs) -> Vec<Inputs> {
    let files = args.run.inputs.all("data").into_iter().filter(|_| args.run.shards == Shards::Own);
    files.map(|data| Inputs { data, ..Inputs::clone(&args.run.inputs) }).collect()
}

/// Refuses files that are not one per node.
pub(super) fn check(args: &LocalArgs, nodes: usize) -> Result<()> {
    let (files, is_own) = (args.run.inputs.all("data").len(), args.run.shards == Shards::Own);
    refuse_if(
        files > 1 && !is_own,
        "--data is given several times; with --shards own, each of these files is that of one node",
    )?;
    if !is_own || !args.run.inputs.script.is_empty() {
        return Ok(());
    }
    refuse_if(
        args.run.inputs.program.is_some(),
        "--shards own: all nodes of `local` have the same program; use `share` and `join`",
    )?;
    refuse_if(
        !args.algorithm.is_record_set(),
        "--shards own is not for the vector algorithms; leave --algorithm out",
    )?;
    refuse_if(
        files != nodes,
        format!(
            "--shards own needs --data FILE once for each node, but there are {nodes} nodes and {files} files"
        ),
    )
}

/// The summaries of all nodes' files. The first one has the run's columns.
pub(super) fn summaries(args: &LocalArgs) -> Result<Option<FoundersRows>> {
    if !args.run.has_own_files() {
        return Ok(None);
    }
    let mut rows = args.run.own_rows()?;
    for inputs in inputs(args).iter().skip(1) {
        rows.add_rows(&inputs.source(&args.run.spec()?))?;
    }
    Ok(Some(rows))
}

/// The run as each node has it. `first` is that of the first node.
pub(super) fn members(args: &LocalArgs, first: &Prepared, nodes: usize) -> Result<Vec<Prepared>> {
    let mut members = vec![first.clone(); nodes];
    for (member, inputs) in members.iter_mut().zip(inputs(args)).skip(1) {
        *member = first.for_rows(&inputs)?;
        member.set_baseline(&member.evaluate_base(Split::Sample)?);
        member
            .dataset
            .notes()
            .iter()
            .for_each(|note| eprintln!("{}: {note}", excerpt(&member.dataset.name)));
    }
    Ok(members)
}

/// Says what joining has brought each honest node, and notes it in its result.
pub(super) fn tell_gains(members: &[Prepared], lines: &mut [NodeSummary]) {
    for (Prepared { manifest, dataset, .. }, line) in members.iter().zip(lines) {
        if manifest.has_own_rows() && !line.faulty && !line.stopped {
            line.accuracy_alone = gain::tell(dataset, manifest, (line.accuracy, line.loss));
        }
    }
}
