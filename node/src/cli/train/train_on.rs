//! `share --train-on`: a new run from the last model, with the same key. So the same tickets count, and friends give the same command.
//!
//! Each node keeps the new run in the folder `continued` of its data directory.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::run::manifest::{Admission, Founders, Manifest};

use super::r#continue::{Sequel, follow, tell_changes};
use super::share::ShareArgs;
use crate::cli::common::directory::directory_or_default;
use crate::cli::model::replay::Replayed;
use crate::config::run_file::RunFile;
use crate::storage::checkpoint::write_base;
use crate::storage::file::{newest, oldest};
use crate::storage::identity::DirectoryLock;
use crate::storage::log::LOG_NAME;
use crate::storage::run_key;

/// The flag, as commands have it.
pub(crate) const FLAG: &str = "--train-on";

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
    let sequel = Sequel {
        key: keys.id(),
        signer: Some(&keys),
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
    next.check()?;
    tell_changes(run, &next);
    follow(&directory, old.file.node.clone(), &next, |path| {
        write_base(path, &next, &old.state).map(drop)
    })?;
    say!(
        "a new run goes on from the last model. Friends who wait follow it; others give the same command as before, or `rumormill resume`"
    );
    Ok(())
}

/// Writes the base model of the next run, if it is the last model of this data directory. Then it need not be fetched.
pub(super) fn write_own_base(directory: &Path, next: &Manifest, path: &Path) -> bool {
    let own = Replayed::read(directory, false)
        .ok()
        .filter(|own| own.prepared.task.hash_of(&own.state) == next.base_hash);
    own.is_some_and(|own| write_base(path, next, &own.state).is_ok())
}

/// How the user of this command trains on, after the run's end.
pub(super) fn advice(run: &Manifest, is_creator: bool) -> Option<String> {
    let mut words =
        Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let own = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let share = words[..own].iter().position(|word| word == "share").filter(|_| is_creator);
    if !run.ruleset().next_runs || (is_creator && share.is_none()) {
        return None;
    }
    let Some(share) = share else {
        return words
            .contains(&"join".into())
            .then(|| "if the run's creator trains on, the same command joins again".into());
    };
    if words.ends_with(&["-".into()])
        || words.iter().any(|word| ["--program=-", "--minimize=-"].contains(&&**word))
    {
        return Some("to train on from this model with the same friends, make the same call with train_on=True".into());
    }
    if !words[..own].contains(&FLAG.into()) {
        words.insert(share + 1, FLAG.into());
    }
    let line = crate::system::join(&words[1..])?;
    Some(format!("to train on from this model with the same friends: rumormill {line}"))
}
