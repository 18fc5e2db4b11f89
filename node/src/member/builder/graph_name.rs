//! The key of a node that has a name in its run's graph.

use anyhow::{Result, ensure};
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::Graph;

use crate::console::{refuse_if, usage};
use crate::member::hosts::place_named;
use crate::member::plan::Launch;
use crate::storage::file::oldest;
use crate::storage::identity::Identity;
use crate::storage::log::LOG_NAME;
use crate::storage::run_key;

/// The key in a data directory. A new one stands for the `name` in the run's graph, if there is one.
pub(crate) fn identity_as(plan: &Launch, name: Option<&str>) -> Result<Identity> {
    let directory = &plan.directory;
    let run = &plan.file.run;
    let Some(graph) = &run.graph else {
        // The name may be one in the graph of the run before.
        let is_successor = run.continues.is_some_and(|from| from != Continuation::OF_FILE);
        refuse_if(
            name.is_some() && !is_successor,
            "--as names a node of the run's graph, but this run has none; use --member-name, or make a run with `rumormill init --topology FILE`",
        )?;
        return Identity::load_or_create(directory);
    };
    let has_run = directory.join(LOG_NAME).exists() || oldest(directory) != directory;
    if name.is_none() && has_run && Identity::exists(directory) {
        return Identity::load_or_create(directory);
    }
    let Some(name) = name.or_else(|| name_of_creator(plan, graph)) else {
        return Err(usage(format!(
            "the members of this run are the nodes of a graph; say with --as which one this is: {}",
            crate::console::node_names(&graph.names)
        )));
    };
    place_named(graph, "--as", name)?;
    if !Identity::exists(directory) {
        let mut keys = std::iter::repeat_with(Identity::generate);
        keys.find(|key| graph.name_of(&key.node_id()) == name).expect("endless").save(directory)?;
    }
    let identity = Identity::load_or_create(directory)?;
    let own = graph.name_of(&identity.node_id());
    ensure!(
        own == name,
        "--as {name}: the key in {} stands for the node {own}; give {name} an empty folder with --data-dir",
        directory.display()
    );
    Ok(identity)
}

/// The name of the host that has run `continue`, if this node has the new run's key. All other
/// hosts keep their keys.
fn name_of_creator<'a>(plan: &Launch, graph: &'a Graph) -> Option<&'a str> {
    run_key::find(plan.run_path.as_ref()?, &plan.file.run).ok()??;
    let keys: Vec<_> = graph.keys.iter().map(|(_, key)| *key).collect();
    match graph.vacancies(&keys).free[..] {
        [place] => Some(&graph.names[place]),
        _ => None,
    }
}
