//! `--train-on`: a successor with the same key, members and graph. So the same tickets count, and
//! the other members give the same command as before.
//!
//! Each node keeps the new run in the folder `continued` of its data directory.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rumormill::run::manifest::{Admission, Founders, Manifest};

use crate::config::gradient::GradientChoice;
use crate::config::run_file::RunFile;
use crate::description::{Predecessor, RunDescription};
use crate::member::next_run::{follow, founders};
use crate::member::plan::Launch;
use crate::member::replay::Replayed;
use crate::prepare::successor::tell_changes;
use crate::storage::checkpoint::write_base;
use crate::storage::file::oldest;
use crate::storage::identity::DirectoryLock;
use crate::storage::log::LOG_NAME;
use crate::storage::run_key;

/// What a run's creator asks of its next run.
pub(crate) struct TrainOn<'a> {
    /// The run file, next to which the key is.
    pub(crate) run_path: &'a Path,
    /// The data directory of the creator's node, if the user has named it.
    pub(crate) data_dir: Option<&'a Path>,
    /// Another length or admission.
    pub(crate) settings: RunDescription,
    /// Another number of founders.
    pub(crate) members: Option<u16>,
    /// The hash of another project.
    pub(crate) code: Option<String>,
}

impl TrainOn<'_> {
    /// Saves the next run in the creator's data directory.
    pub(crate) fn begin(self) -> Result<()> {
        let first = RunFile::read(self.run_path).context("--train-on")?;
        let plan = Launch::new(first, None, self.data_dir)?;
        let made = plan.run_as_made()?;
        let Launch { file: RunFile { run: last, .. }, mut directory, .. } = plan;
        let key_path = run_key::path_of(self.run_path);
        let keys = run_key::find(self.run_path, &last)?.with_context(|| {
            format!(
                "{} is missing, or it is the key of another run: only the run's creator can train on. \
                 Other members repeat their command without --train-on",
                key_path.display()
            )
        })?;
        if oldest(&directory) != directory && !directory.join(LOG_NAME).exists() {
            if last.is_upgrade() {
                // The other members may train there, so it must not be replaced.
                say!("the last run has not started since its upgrade, so it is resumed");
                return Ok(());
            }
            // That run's script has failed before its node started.
            drop(DirectoryLock::acquire(&directory)?);
            std::fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
            directory.pop();
        }
        let _lock = DirectoryLock::acquire(&directory)?;
        ensure!(
            run_key::take(self.run_path, &last)?.is_some(),
            "another node on this machine holds {}; stop that node first",
            key_path.display()
        );
        let replayed = Replayed::read(&directory, false)
            .context("--train-on needs the --data-dir of the run's node")?;
        // An upgrade has changed nothing that the creator has asked for.
        let asked = if last.is_upgrade() { made.clone() } else { replayed.file.run.clone() };
        let steps = steps_of(&asked);
        // The command that has made a successor is given again after a stop. A run of scripts may
        // have no end, so there the same command means a further run.
        let may_be_repeated =
            made.tickets_of.is_some() && !last.has_scripts() && !replayed.protocol.is_finished();
        let predecessor = Arc::new(replayed.into_predecessor(&directory, keys.id(), steps)?);
        let old = &predecessor.file.run;
        let founders = founders(&predecessor, self.members)?;
        let founders = founders.unwrap_or_else(|| same_founders(&asked, &predecessor));
        // A run that was open stays so only if its user has chosen that.
        let kept_admission = Some(last.admission).filter(|kept| *kept != Admission::Open);
        let description = RunDescription {
            predecessor: Some(Arc::clone(&predecessor)),
            admission: self.settings.admission.or(kept_admission),
            ..self.settings
        };
        let run = description.prepare(founders, 1, 1, GradientChoice::Auto)?;
        let next = Manifest { code: self.code.or(last.code), ..run.manifest }.signed_by(&keys);
        next.check()?;
        let is_untrained = predecessor.height == 0 && !old.is_upgrade();
        let asked = Manifest { admission: old.admission, ..asked };
        if (is_untrained || may_be_repeated) && has_same_terms(&asked, &next) {
            say!("the last run has these settings and is not finished, so it is resumed");
            return Ok(());
        }
        tell_changes(old, &next);
        let file = RunFile::new(next.clone(), predecessor.file.node.clone());
        follow(&directory, file, |path| write_base(path, &next, &run.task.base).map(drop))?;
        say!(
            "a new run goes on from the last model. Friends who wait follow it; others run the same command as before"
        );
        Ok(())
    }
}

/// The steps that a run has for each member.
fn steps_of(run: &Manifest) -> u64 {
    match &run.sparse {
        Some(sparse) => sparse.steps,
        None => run.rounds * u64::from(run.local_steps()),
    }
}

/// The founders that were `asked` for, without those that the predecessor has removed.
fn same_founders(asked: &Manifest, predecessor: &Predecessor) -> Founders {
    let mut founders = asked.founders.clone();
    if let Founders::Members(members) = &mut founders {
        members.retain(|id| predecessor.members.contains(id));
    }
    founders
}

/// Whether two runs agree in everything that the creator can ask of the next one.
fn has_same_terms(old: &Manifest, next: &Manifest) -> bool {
    old.code == next.code
        && old.admission == next.admission
        && old.founders == next.founders
        && steps_of(old) == steps_of(next)
        && old.time_limit_ms == next.time_limit_ms
}
