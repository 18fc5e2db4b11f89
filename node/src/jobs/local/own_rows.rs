//! `local --shards own`: each node has a file of its own.

use std::cmp::Reverse;

use anyhow::Result;
use rumormill::data::excerpt;
use rumormill::data::founders::Founder;
use rumormill::data::shard::Shards;
use rumormill::model::objective::Split;

use super::args::LocalArgs;
use crate::config::inputs::Inputs;
use crate::console::refuse_if;
use crate::daemon::report::summary::NodeSummary;
use crate::description::FoundersRows;
use crate::description::RunDescription;
use crate::launch::gain;
use crate::prepare::prepared::Prepared;

/// Refuses files that are not one per node.
pub(crate) fn check(args: &LocalArgs, nodes: usize) -> Result<()> {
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

/// The settings with which the run is made, with the summaries of all files. The file with the most columns and rows stands for the
/// creator, and the others add their columns. So the order of `--data` changes nothing. Only the label is named by the first one.
pub(super) fn with_founders(args: &LocalArgs) -> Result<RunDescription> {
    if !args.run.has_own_files() {
        return Ok(args.run.clone());
    }
    let (first, mut files) = (args.run.own_rows()?, args.own_inputs());
    let with = |inputs: &Inputs| {
        let mut run = args.run.clone();
        *run.inputs = inputs.clone();
        run
    };
    let as_creator = |inputs: &Inputs| {
        let label_column = inputs.label_column.clone().or(first.outline.head.label.clone());
        with(&Inputs { label_column, ..inputs.clone() }).own_rows().ok()
    };
    let size = |(_, own): &(usize, FoundersRows)| {
        let Founder { name, summary } = &own.founders[0];
        let columns = summary.columns.iter().filter(|column| column.values() > 0).count();
        (Reverse(columns), Reverse(summary.rows), name.clone())
    };
    let others = files.iter().enumerate().skip(1).filter(|_| !first.outline.content.is_text());
    let others = Vec::from_iter(others.filter_map(|(index, own)| Some((index, as_creator(own)?))));
    let mut all = Vec::from_iter([(0, first)].into_iter().chain(others));
    all.sort_by_cached_key(size);
    let (creator, mut rows) = all.remove(0);
    let run = with(&files[creator]);
    let additions = all.iter().filter(|(_, other)| rows.outline.widen(&other.outline)).count();
    let own = files.remove(creator);
    if additions > 0 {
        // The creator's summary needs the new columns, too.
        rows.founders.clear();
        files.insert(0, own);
    }
    for inputs in files {
        rows.add_rows(&inputs.source(&args.run.spec()?))?;
    }
    Ok(RunDescription { founders_rows: Some(rows), ..run })
}

/// The run as each node has it. `first` is that of the first node.
pub(super) fn members(args: &LocalArgs, first: &Prepared, nodes: usize) -> Result<Vec<Prepared>> {
    let mut members = vec![first.clone(); nodes];
    for (member, inputs) in members.iter_mut().zip(args.own_inputs()).skip(1) {
        *member = first.for_rows(&inputs)?;
        member.set_baseline(&member.evaluate_base(Split::Sample)?);
        member
            .dataset
            .notes()
            .iter()
            .for_each(|note| say!("{}: {note}", excerpt(&member.dataset.name)));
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
