//! `rumormill continue`: a new run from the model of one that cannot go on.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rumormill::run::manifest::Founders;

use crate::config::gradient::GradientChoice;
use crate::config::run_file::RunFile;
use crate::console::{inline, refuse_if};
use crate::description::RunDescription;
use crate::member::hosts::{missing_hosts, place_named};
use crate::member::next_run::founders;
use crate::member::replay::Replayed;
use crate::output::{RunFiles, files_of_node, originals_of_node};
use crate::prepare::successor::tell_changes;
use crate::storage::identity::Identity;
use crate::storage::run_key;

/// Begin a new run from the last model of an old one: if too many voters are gone for good, or for more rounds
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ContinueArgs {
    /// Data directory of a node of the old run
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: PathBuf,
    /// File of the old run. If the old run's key is next to it, members of the old run follow automatically
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// File to write for the new run. Its key and its base model are written next to it
    #[arg(long, default_value = "continued.toml", value_name = "FILE")]
    pub out: PathBuf,
    /// Number of nodes that found the new run and vote in it; others need a ticket for a vote
    /// [default: 1; with a graph, its hosts that are left]
    #[arg(long)]
    pub members: Option<u16>,
    /// Hosts of the graph that are gone, besides those that the old run has missed at its end
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub without: Vec<String>,
    /// Hosts of the graph that stay, although the old run has missed them at its end
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub with: Vec<String>,
    /// Gradients per node in the new run (default: those that the old run had left, with its validation rows and its time limit)
    #[arg(long, visible_alias = "max-steps")]
    pub rounds: Option<u64>,
    /// Replace existing files, except for those of the old run
    #[arg(long)]
    pub force: bool,
}

/// Runs the command.
pub(crate) fn run(args: &ContinueArgs) -> Result<u8> {
    let mut inputs = files_of_node(&args.data_dir);
    inputs.extend([args.run.clone(), run_key::path_of(&args.run)]);
    let files = RunFiles::new(&args.out, &inputs, originals_of_node(&args.data_dir), args.force);
    files.check()?;
    let old = Replayed::read(&args.data_dir, false)?;
    let steps = old.steps_left();
    ensure!(
        steps > 0 || args.rounds.is_some(),
        "the old run has no rounds left; set the number of rounds of the new one with --rounds"
    );
    let left_out = left_out(args, &old)?;
    let own_key = old.protocol.id();
    let id = old.id.clone();
    let key = Identity::generate();
    let mut predecessor = old.into_predecessor(&args.data_dir, key.node_id(), steps)?;
    let mut own_name = None;
    if let Some(graph) = &predecessor.file.run.graph {
        // This host gets a new data directory, so its old node must not claim its name, too.
        let is_kept = |host: &_| *host != own_key && !left_out.contains(&graph.place_of(host));
        predecessor.members.retain(is_kept);
        predecessor.left_out.extend(left_out);
        own_name = Some(graph.name_of(&own_key).to_owned());
    }
    let founders = founders(&predecessor, args.members)?.unwrap_or(Founders::Minimum(1));
    let predecessor = Arc::new(predecessor);
    let description = RunDescription {
        predecessor: Some(Arc::clone(&predecessor)),
        rounds: args.rounds,
        ..RunDescription::default()
    };
    let prepared = description.prepare(founders, 1, 1, GradientChoice::Auto)?;
    let old_key = run_key::find(&args.run, &predecessor.file.run)?;
    let manifest = match &old_key {
        Some(old_key) => prepared.manifest.signed_by(old_key),
        None => prepared.manifest,
    };
    tell_changes(&predecessor.file.run, &manifest);
    let base = files.write_base(&manifest, &prepared.task.base)?;
    let new = RunFile::new(manifest, predecessor.file.node.clone().with_base(&base));
    files.write(&new, &key)?;
    say!(
        "wrote {} (run {}): it goes on from the model after {} heights ({} rounds) of run {}",
        args.out.display(),
        new.run.run_id().short(),
        id.height,
        id.round,
        id.run.short()
    );
    tell_start(args, &new, own_name.as_deref());
    let invite = format!("`rumormill invite --run {}` prints one", args.out.display());
    if old_key.is_some() {
        say!(
            "members of the old run follow automatically when they meet a node of the new one; others need a ticket: {invite}"
        );
    } else {
        say!(
            "{} is missing, so no node follows automatically; other members need a ticket: {invite}",
            run_key::path_of(&args.run).display()
        );
    }
    Ok(0)
}

/// The places of the hosts that the old run has missed, as the user's flags correct them.
fn left_out(args: &ContinueArgs, old: &Replayed) -> Result<BTreeSet<usize>> {
    let Some(graph) = &old.file.run.graph else {
        refuse_if(
            !args.with.is_empty() || !args.without.is_empty(),
            "--with and --without name hosts of the run's graph, but this run has none",
        )?;
        return Ok(BTreeSet::new());
    };
    let mut left_out = missing_hosts(&old.protocol, graph, &args.data_dir);
    for name in &args.with {
        refuse_if(args.without.contains(name), format!("--with and --without both name {name}"))?;
        left_out.remove(&place_named(graph, "--with", name)?);
    }
    for name in &args.without {
        let place = place_named(graph, "--without", name)?;
        refuse_if(
            place == graph.place_of(&old.protocol.id()),
            format!(
                "--without {name}: {} is that host's data directory; name one of a host that stays",
                args.data_dir.display()
            ),
        )?;
        left_out.insert(place);
    }
    Ok(left_out)
}

/// Says how the new run is started. `own_name` is this host's name in the old run's graph.
fn tell_start(args: &ContinueArgs, new: &RunFile, own_name: Option<&str>) {
    let out = args.out.display();
    if own_name.is_some() {
        say!(
            "if the hosts are wrong, repeat this command with --with NAME or --without NAME, and \
             --force, before you start the new run"
        );
    }
    match own_name {
        Some(name) if new.run.graph.is_some() => {
            let name = inline(name);
            let quoted = crate::system::join(std::slice::from_ref(&name)).unwrap_or(name);
            say!("start it with `rumormill node --run {out} --as {quoted}`");
        }
        _ if new.run.has_scripts() => {
            say!("start it with `rumormill share --run {out} -- python train.py`");
        }
        _ => say!("start it with `rumormill node --run {out}`"),
    }
}
