//! What a friend fetches before its node starts: the manifest, the base model, and shared data. A founder with a file of its own first
//! sends a summary of it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill::base::id::Height;
use rumormill::data::schema::Outline;
use rumormill::data::source::{DIGITS, DataSource};
use rumormill::data::summary::SUMMARY_LEN_MAX;
use rumormill::data::{excerpt, listed, printable};
use rumormill::model::objective::ModelSpec;
use rumormill::protocol::message::{Misfit, Part, Request, Response};
use rumormill::run::manifest::Manifest;
use rumormill_supervisor::{DEADLINES, Step, duration};

use super::args::JoinArgs;
use crate::config::busy::busy;
use crate::config::data_files::{self, DATA_LEN_MAX, SETTINGS_LEN_MAX};
use crate::config::inputs::Inputs;
use crate::config::look::look;
use crate::config::node_settings::NodeSettings;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::runtime;
use crate::daemon::sync::download::{keep_data, path_of};
use crate::driver::{Remote, Superseded};
use crate::launch::save::has_ended;
use crate::member::destination::Destination;
use crate::member::next_run::follow_if_trained_on;
use crate::member::plan::Launch;
use crate::member::rows::{COPY, Unfit, unfit};
use crate::member::visit::Visit;
use crate::prepare::own_rows::tell_withheld;
use crate::prepare::script::own_base;
use crate::script::Session;
use crate::storage::checkpoint::write_base;
use crate::upgrade::NO_HISTORY;

/// Time between two questions to a creator that waits for founders.
const PAUSE: Duration = Duration::from_millis(500);

/// After this time without its answer, a friend is told.
const SILENCE: Duration = Duration::from_secs(5);

/// Fetches the run from its node.
pub(super) fn fetch(destination: &Destination, args: &JoinArgs, remote: &Remote) -> Result<Launch> {
    say!("asking the node that invites about its run…");
    let (inputs, has_data) = (&args.settings.inputs, args.settings.inputs.has("data"));
    let mut members = Vec::new();
    let (manifest, base, data) = runtime()?.block_on(async {
        let mut visit = destination.visit()?;
        let run = manifest(&mut visit, inputs, remote).await?;
        remote.reach(Step::Fetching);
        let found = run.ticket_id().short();
        if let Some(expected) = destination.ticket.as_ref().map(TicketLine::run).filter(|expected| *expected != found) {
            bail!("the node that invites takes part in run {found} now, but the ticket is for run {expected}: ask for a new ticket");
        }
        check_weights(run.model.starts_with("language"), inputs)?;
        let (mut base, mut data) = (None, None);
        if run.continues.is_some() && (!run.has_scripts() || (inputs.script.is_empty() && run.code.is_none())) {
            base = Some(visit.download_base().await?);
        }
        if run.data != DIGITS && !run.has_own_rows() {
            // A machine that has the files needs only the settings by which they are read.
            data = visit.download(Part::Data, if has_data { SETTINGS_LEN_MAX } else { DATA_LEN_MAX as u64 }).await?;
        }
        // The node that invites may be gone by the time that a script has loaded.
        if run.has_scripts() && let Ok(Response::Addresses(known)) = visit.ask(&Request::Addresses).await {
            members = known;
        }
        visit.leave().await;
        Ok((run, base, data))
    })?;
    let file = RunFile::new(manifest, NodeSettings::default());
    let mut plan = Launch { base, ..Launch::new(file, None, args.options.data_dir.as_deref())? };
    if let Err(error) = AddressBook::add_members(&plan.directory, members) {
        tracing::warn!("the other members' addresses were not saved: {error:#}");
    }
    let folder = plan.directory.join(COPY);
    let data = data.unwrap_or_default();
    if !data.is_empty() && data_files::unpack(&data, &folder, &mut plan.file.node.inputs)? {
        if let Err(error) = keep_data(&plan.directory, &data) {
            tracing::warn!("later friends will get no data from this node: {error:#}");
        }
        tracing::info!("the training data were fetched into {}", folder.display());
    } else if !has_data {
        check_data(&plan.file.run).map_err(|error| Unfit { misfit: Misfit::Data, error })?;
    }
    Ok(plan)
}

/// The node in the run in which the creator trains the model further, if the inviting node has such a one. Otherwise, this is the same node.
pub(super) fn newest(plan: Launch, destination: &Destination) -> Result<Launch> {
    // Any other node follows when it meets the new run. One with a script would have to be started again for that.
    let may_be_over = plan.file.run.has_scripts() || has_ended(&plan.directory);
    if !may_be_over || destination.ticket.is_none() {
        return Ok(plan);
    }
    follow_if_trained_on(plan, destination)
}

/// Gets the base model of a run with scripts, unless it is here. A script with the creator's seed has it already.
pub(super) fn base_of_script(
    plan: &mut Launch,
    session: &Session,
    destination: &Destination,
) -> Result<()> {
    let (run, path) = (&plan.file.run, path_of(&plan.directory, Height(0), Part::Model));
    let is_named =
        plan.file.node.inputs.base.as_ref().is_some_and(|named| Path::new(named).exists());
    if plan.base.is_some() || path.exists() || is_named || !run.has_scripts() {
        return Ok(());
    }
    if let Some(base) = own_base(session, run) {
        std::fs::create_dir_all(&plan.directory)
            .with_context(|| plan.directory.display().to_string())?;
        return write_base(&path, run, &base).map(drop);
    }
    plan.base = Some(runtime()?.block_on(async {
        let (mut visit, run) = (destination.visit()?, &mut plan.file.run);
        // While this script has started, the creator's may have gone on to a later training.
        if let Response::Manifest(next) = visit.ask(&Request::Manifest).await?
            && next.check().is_ok()
            && next.is_next_of(run)
        {
            ensure!(!next.revises(run), Superseded);
            *run = *next;
        }
        let base = visit.download_base().await?;
        visit.leave().await;
        anyhow::Ok(base)
    })?);
    Ok(())
}

/// The manifest of the host's run. While that is not made yet, this sends a summary of this machine's rows, and waits.
async fn manifest(visit: &mut Visit, inputs: &Inputs, remote: &Remote) -> Result<Manifest> {
    let (mut summary, mut told) = (None, None);
    loop {
        let mut answer = match told {
            Some(_) => ask_again(visit).await?,
            None => visit.ask(&Request::Manifest).await?,
        };
        if let Response::Gathering { outline: Some(outline), .. } = &answer {
            let (of, summary) = match &summary {
                Some(known) => known,
                None => &*summary.insert((outline.clone(), summarize(outline, inputs)?)),
            };
            ensure!(
                of == outline,
                "the run's creator has changed its columns; join again to send it a new summary"
            );
            answer = visit.ask(&Request::Summary(summary.clone())).await?;
        }
        match answer {
            Response::Manifest(manifest) => {
                manifest.check()?;
                ensure!(!manifest.is_of_earlier_release(), NO_HISTORY);
                let doubtful = manifest
                    .schema
                    .iter()
                    .filter(|_| told.is_some())
                    .flat_map(|schema| &schema.doubtful);
                let names = listed(doubtful.map(|name| excerpt(name)));
                if !names.is_empty() {
                    say!(
                        "warning: the members' files differ in {names}, maybe by units or codes; the run's creator is shown how, and \
                         `rumormill look {}` shows yours",
                        inputs.data
                    );
                }
                return Ok(*manifest);
            }
            Response::Gathering { missing, .. } if told.replace(missing) != Some(missing) => {
                visit.patience = duration(DEADLINES.making);
                remote.reach(Step::Founding);
                match missing {
                    0 => say!("all members are there; the run is being made"),
                    _ => say!(
                        "the run's creator has a summary of your rows; members that are still missing: {missing}"
                    ),
                }
            }
            Response::Gathering { .. } => {}
            Response::Mismatch(mismatch) => {
                bail!(
                    "{} does not fit the run: {}",
                    inputs.data,
                    printable(&mismatch.replace('\n', " "))
                )
            }
            _ => ensure!(told.is_some(), "the node that invites does not tell its run"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks a creator that was waiting for founders. It does not answer while it makes its run.
async fn ask_again(visit: &mut Visit) -> Result<Response> {
    let mut answer = std::pin::pin!(visit.ask(&Request::Manifest));
    if let Ok(answer) = tokio::time::timeout(SILENCE, &mut answer).await {
        return answer;
    }
    say!(
        "the run's creator does not answer: it is making the run, or it is gone; waiting for it for up to {}",
        crate::console::span(DEADLINES.making.as_secs_f64())
    );
    answer.await
}

/// The summary of this machine's rows for a run with this outline. Both are JSON.
fn summarize(outline: &str, inputs: &Inputs) -> Result<String> {
    let outline = serde_json::from_str(outline).ok().filter(Outline::is_valid);
    let outline = outline.context("the node that invites describes its columns wrongly; install the same version on both machines")?;
    check_weights(outline.content.is_text(), inputs)?;
    let source = DataSource { content: outline.content, ..inputs.source(&"softmax".parse()?) };
    let read = busy("reading the data", || source.summarize(&outline, &look));
    let (summary, notes) = read.map_err(|error| unfit(error.into(), true))?;
    notes.iter().filter(|note| note.starts_with("warning")).for_each(|note| say!("{note}"));
    tell_withheld(&summary);
    let json = serde_json::to_string(&summary)?;
    ensure!(
        json.len() <= SUMMARY_LEN_MAX,
        "the summary of {} has more than {SUMMARY_LEN_MAX} bytes; the run needs fewer columns",
        inputs.data
    );
    Ok(json)
}

fn check_weights(is_language: bool, inputs: &Inputs) -> Result<()> {
    let error = anyhow!(
        "this run tunes a pretrained model, which every node needs: ask for its folder or its name on the hub, and start with --weights PATH"
    );
    ensure!(!is_language || inputs.weights.is_some(), Unfit { misfit: Misfit::Model, error });
    Ok(())
}

/// Says which file is missing.
fn check_data(run: &Manifest) -> Result<()> {
    ensure!(
        run.schema.is_none(),
        "each member of this run has rows of its own; name your file with --data"
    );
    ensure!(
        run.data == DIGITS || run.model.parse().is_ok_and(|spec: ModelSpec| spec.is_users()),
        "this run trains on '{}', which this machine does not have: ask for the file and start with --data PATH, or let your friend \
         start with `rumormill share --with-data`",
        crate::console::inline(&run.data)
    );
    Ok(())
}
