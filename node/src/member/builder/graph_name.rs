//! The key of a node that has a name in its run's graph.

use std::path::Path;

use anyhow::{Result, ensure};
use rumormill::data::listed;
use rumormill::run::manifest::Manifest;

use crate::console::{refuse_if, usage};
use crate::storage::identity::Identity;
use crate::storage::log::LOG_NAME;

/// The key in a data directory. A new one stands for the `name` in the run's graph, if there is one.
pub(super) fn identity_as(
    directory: &Path,
    run: &Manifest,
    name: Option<&str>,
) -> Result<Identity> {
    let Some(graph) = &run.graph else {
        refuse_if(
            name.is_some(),
            "--as names a node of the run's graph, but this run has none; use --member-name, or make a run with `rumormill init --topology FILE`",
        )?;
        return Identity::load_or_create(directory);
    };
    let names = listed(graph.names.iter().cloned());
    let Some(name) = name else {
        refuse_if(
            !(Identity::exists(directory) && directory.join(LOG_NAME).exists()),
            format!(
                "the members of this run are the nodes of a graph; say with --as which one this is: {names}"
            ),
        )?;
        return Identity::load_or_create(directory);
    };
    if !graph.names.iter().any(|known| known == name) {
        return Err(usage(format!(
            "--as {name}: the run's graph has no such node; its names are {names}"
        )));
    }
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
