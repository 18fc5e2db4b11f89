//! A second `share` that asks for something else than its run has: other files, another command, or public relays.
//!
//! A run's identity covers its project and who may join. So a new run goes on from the present model, with the same tickets.

use std::path::Path;

use anyhow::{Context, Result, bail};
use rumormill::run::manifest::{Admission, Manifest};

use super::args::ShareArgs;
use super::code::Offer;
use crate::config::busy::busy;
use crate::config::run_file::RunFile;
use crate::description::RunDescription;
use crate::jobs::train_on::TrainOn;
use crate::launch::command_line::is_in_background;
use crate::member::plan::Launch;
use crate::member::project::held;
use crate::prepare::script::{check_sizes, next_manifest};
use crate::project::changes::Changes;
use crate::script::Session;
use crate::storage::checkpoint::{path_in, write_base};
use crate::storage::file::{NEXT, oldest, write_atomically};
use crate::storage::log::LOG_NAME;
use crate::storage::run_key;
use crate::terminal::confirm;

/// Begins the next run if the user wants one: by `--train-on`, or because this command differs from the run of `plan`.
pub(super) fn go_on(args: &ShareArgs, plan: &Launch) -> Result<()> {
    let (run, file) = (&plan.file.run, args.run.display());
    let changed = changed_project(args, plan)?;
    let is_exposed = args.public_relays == Some(true) && !run.is_private();
    let mut differences = Vec::from_iter(changed.as_ref().map(|(_, text)| text.clone()));
    differences.extend(
        is_exposed.then(|| {
            format!("--public-relays needs a run by invitation, but that of {file} is open")
        }),
    );
    let is_possible = run_key::find(&args.run, run)?.is_some();
    let is_wanted = match () {
        // Friends keep the code that they have.
        () if args.train_on => args.with_code || is_exposed,
        () if differences.is_empty() || !is_possible || is_in_background() => false,
        () => {
            say!("{}", differences.join("\n"));
            let question = "Apply this change, and go on from the present model? Your friends' tickets stay valid.";
            // Without a terminal, this happens by itself only if nothing can be lost.
            confirm(question)?.unwrap_or_else(|| !path_in(&plan.directory).exists())
        }
    };
    let changed = changed
        .filter(|_| is_wanted && (args.with_code || !args.train_on))
        .ok_or(differences.len() > usize::from(is_exposed));
    if !is_wanted && (is_exposed || (args.with_code && run.code.is_none())) {
        let what = if is_exposed {
            "--public-relays is given, but the run is open"
        } else {
            "--with-code is given, but the run has no code"
        };
        bail!(
            "{what}; add --train-on to go on from the model of {file}, or name a new file, such as --run new.toml"
        );
    }
    if let Err(true) = changed {
        let is_shown = is_possible && !args.train_on && !is_in_background();
        say!(
            "warning: friends get the project as it was when it was shared; `--train-on --with-code` shares it anew{}",
            if is_shown { String::new() } else { format!(". {}", differences[0]) }
        );
    }
    if !is_wanted && !args.train_on {
        return Ok(());
    }
    let code = changed.ok().map(|(offer, _)| offer.share()).transpose()?;
    let gets_code = run.code.is_none() && code.is_some() && args.admission.is_none();
    let admission = (is_exposed || gets_code).then_some(Admission::Invited).or(args.admission);
    let next = TrainOn {
        run_path: &args.run,
        data_dir: args.options.data_dir.as_deref(),
        settings: RunDescription { admission, ..args.settings.clone() },
        members: args.members,
        code,
    };
    next.begin()
}

/// What this command would send, and how that differs from the run's project. `None` if it is the same.
fn changed_project(args: &ShareArgs, plan: &Launch) -> Result<Option<(Offer, String)>> {
    let (run, script) = (&plan.file.run, &args.settings.inputs.script);
    let Some(project) = held(run, &plan.directory) else {
        let text = match run.code {
            Some(_) => {
                "This machine no longer has the run's project, so new friends get it only if it is shared anew"
            }
            None => "--with-code is given, but the run has no code so far",
        };
        if run.code.is_some() && !args.with_code {
            say!("warning: {text}, with --with-code");
        }
        return args.with_code.then(|| Ok((Offer::new(args, None)?, text.into()))).transpose();
    };
    if !args.with_code && (script.is_empty() || *script == ["-"]) {
        return Ok(None);
    }
    let offer = match Offer::new(args, Some(&project.listing)) {
        Ok(offer) => offer,
        // Without the flag, any script may go on with the run.
        Err(error) if !args.with_code => {
            say!("warning: friends get the project as it was when it was shared; now {error:#}");
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let rewritten = busy("comparing the project", || project.rewritten());
    let changes = Changes::between(&project.listing, &offer.listing, &rewritten);
    Ok((!changes.is_empty())
        .then(|| (offer, format!("The project differs from that of the run:{}", changes.lines()))))
}

/// The runs of a data directory before that of `plan`, the last one first.
fn earlier(plan: &Launch) -> impl Iterator<Item = Manifest> {
    let folders = plan
        .directory
        .ancestors()
        .take_while(|folder| folder.ends_with(NEXT) && *folder != oldest(&plan.directory));
    folders
        .filter_map(Path::parent)
        .filter_map(|folder| Some(RunFile::read(&folder.join("run.toml")).ok()?.run))
}

/// Whether the run of `plan` has a new project, and has not started yet. Then its script may still have another model.
pub(super) fn is_fresh(plan: &Launch) -> bool {
    let is_revision = earlier(plan).next().is_some_and(|before| plan.file.run.revises(&before));
    is_revision && plan.run_path.is_some() && !plan.directory.join(LOG_NAME).exists()
}

/// Lets a [fresh](is_fresh) run begin with its script's weights, if the script has another model, or if nothing was trained so far.
pub(super) fn fit(plan: &mut Launch, path: &Path, session: &Session) -> Result<()> {
    let run = &plan.file.run;
    let is_trained = earlier(plan)
        .chain([run.clone()])
        .any(|own| own.continues.is_some_and(|from| from.height > 0));
    if is_trained && check_sizes(run, &session.description).is_ok() {
        return Ok(());
    }
    let (keys, from) =
        run_key::find(path, run)?.zip(run.continues).context("the run's key is missing")?;
    let (next, base) = next_manifest(run, session)?;
    plan.file.run = Manifest { continues: Some(from), ..next }.signed_by(&keys);
    plan.file.run.check()?;
    write_base(&plan.directory.join("base.safetensors"), &plan.file.run, &base)?;
    write_atomically(&plan.directory.join("run.toml"), plan.file.render()?)?;
    if is_trained {
        say!(
            "warning: the changed script has another model, so the new run begins with the script's weights. The old run stays in {}",
            plan.directory.parent().unwrap_or(path).display()
        );
    }
    Ok(())
}
