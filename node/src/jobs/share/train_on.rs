//! `share --train-on`: a new run from the last model, with the same key. So the same tickets count, and friends give the same command.
//!
//! Each node keeps the new run in the folder `continued` of its data directory.

use anyhow::{Context, Result, ensure};
use rumormill::run::manifest::{Admission, Founders, Manifest};

use super::args::ShareArgs;
use crate::config::run_file::RunFile;
use crate::member::directory::directory_or_default;
use crate::member::next_run::{Sequel, follow, tell_changes};
use crate::member::replay::Replayed;
use crate::storage::checkpoint::write_base;
use crate::storage::file::{newest, oldest};
use crate::storage::identity::DirectoryLock;
use crate::storage::log::LOG_NAME;
use crate::storage::{revoked, run_key};

/// Makes the creator's next run. It has the project of this hash, and this admission, if these are given.
pub(super) fn begin(
    args: &ShareArgs,
    code: Option<String>,
    admission: Option<Admission>,
) -> Result<()> {
    let first = RunFile::read(&args.run).context("--train-on")?.run;
    ensure!(
        first.ruleset().next_runs,
        "--train-on: this run is of rumormill 0.3 or older; `rumormill continue` goes on from its model"
    );
    let keys = run_key::find(&args.run, &first)?.with_context(|| {
        format!(
            "{} is missing, or it is the key of another run: only the run's creator can train on",
            run_key::path_of(&args.run).display()
        )
    })?;
    let mut directory = newest(&directory_or_default(
        args.options.data_dir.as_deref(),
        &first.ticket_id().short(),
    )?);
    let last =
        RunFile::read(&directory.join("run.toml")).map_or_else(|_| first.clone(), |file| file.run);
    let (code, admission) = (code.or(last.code), admission.unwrap_or(last.admission));
    if oldest(&directory) != directory && !directory.join(LOG_NAME).exists() {
        // That run's script has failed before its node started.
        drop(DirectoryLock::acquire(&directory)?);
        std::fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
        directory.pop();
    }
    let _lock = DirectoryLock::acquire(&directory)?;
    let old = Replayed::read(&directory, false)
        .context("--train-on needs the --data-dir of the run's node")?;
    let run = &old.file.run;
    if old.id.height == 0 && (&code, admission) == (&run.code, run.admission) {
        return Ok(());
    }
    let founders = match &run.founders {
        Founders::Minimum(founders) => *founders,
        Founders::Members(_) => 1,
    };
    let steps = run
        .sparse
        .as_ref()
        .map_or(run.rounds * u64::from(run.local_steps()), |sparse| sparse.steps);
    let revoked = revoked::read(&directory)?;
    let sequel = Sequel {
        revoked: &revoked,
        key: keys.id(),
        members: args.members.unwrap_or(founders),
        asked_steps: args.settings.rounds,
    };
    let mut next =
        Manifest { tickets_of: Some(first.ticket_id().to_string()), ..sequel.of(&old, steps)? };
    if let Some(seconds) = args.settings.seconds {
        next.time_limit_ms = (1000.0 * seconds).ceil() as u64;
    }
    if let Some((own, calls)) = next.black_box.as_mut().zip(args.settings.evaluations) {
        (own.evaluations, next.rounds) = (calls, calls / 2);
    }
    next.code = code;
    if next.admission == Admission::Open {
        next.admission = admission;
    }
    let next = next.signed_by(&keys);
    next.check()?;
    tell_changes(run, &next);
    follow(&directory, old.file.node.clone(), &next, |path| {
        write_base(path, &next, &old.state).map(drop)
    })?;
    say!(
        "a new run goes on from the last model. Friends who wait follow it; others run the same command as before"
    );
    Ok(())
}
