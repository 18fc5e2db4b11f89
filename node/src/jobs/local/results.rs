//! The folder and the files that a run of `local` leaves.

use std::sync::Arc;

use crate::config::prepared::Prepared;
use crate::config::run_file::RunFile;
use crate::jobs::local::args::LocalArgs;
use crate::member::save::Keeper;
use crate::storage::models::RunFolder;

/// Where the results of this run are: its curve, its numbers and its model.
pub(super) struct Results {
    pub(super) keeper: Keeper,
    pub(super) folder: Option<RunFolder>,
}

impl Results {
    pub(super) fn open(args: &LocalArgs, prepared: &Prepared) -> Results {
        let file = RunFile {
            run: prepared.manifest.clone(),
            node: args.run.node_settings(),
            faults: None,
        };
        let keeper = Keeper {
            file,
            dataset: Arc::clone(&prepared.dataset),
            export: args.export.clone(),
            is_local: true,
        };
        if !keeper.is_kept() && args.export.is_none() {
            say!("this model is large, so only --export FOLDER would keep it");
        }
        Results { folder: keeper.new_folder(), keeper }
    }
}
