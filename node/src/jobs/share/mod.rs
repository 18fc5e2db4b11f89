//! The jobs of `share`: it makes a run or goes on with one, and invites friends.

pub(crate) mod args;
mod code;
mod command;
pub(crate) mod contradiction;
mod gather;
mod invitation;
mod reach;
mod revision;
mod secrets;

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::data::shard::Shards;
use rumormill::run::manifest::{Admission, Manifest, MethodKind};
use rumormill_supervisor::{Aftermath, Found, Outcome};

use crate::config::gradient::GradientChoice;
use crate::config::node_settings::Participation;
use crate::config::run_file::RunFile;
use crate::console::refuse_if;
use crate::daemon::runtime;
use crate::description::FoundersRows;
use crate::description::RunDescription;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::jobs::init::{InitArgs, check_out, create};
use crate::jobs::share::contradiction::contradiction;
use crate::jobs::share::gather::Gathering;
use crate::jobs::share::invitation::{Invitation, exposure};
use crate::launch::earlier_model::with_earlier_model;
use crate::launch::options::Options;
use crate::launch::trainings::{Member, after_end, with_script};
use crate::launch::upgrade::upgrade;
use crate::member::directory::directory_or_default;
use crate::member::plan::Launch;
use crate::output::RunFiles;
use crate::script::Session;
use crate::storage::identity::Identity;
use crate::storage::run_key;
use args::ShareArgs;
pub(crate) use reach::{STRANGERS_LEARN, public_relays};

/// A run's creator.
pub(crate) struct Share {
    args: ShareArgs,
    /// The hash of a new run's project.
    code: Option<String>,
    /// A new run is made from the script's first weights, so this is `None` until its first step.
    member: Option<Member>,
}

impl Share {
    pub(crate) fn new(args: ShareArgs) -> Share {
        Share { args, code: None, member: None }
    }

    /// The member, in a new run if there is none yet. `None` if the user has stopped that.
    fn member(
        &mut self,
        sessions: &[Arc<Session>],
        remote: &Remote,
    ) -> Result<Option<&mut Member>> {
        if self.member.is_none() {
            self.member = creator(&self.args, self.code.take(), sessions, remote)?;
        }
        Ok(self.member.as_mut())
    }
}

impl Command for Share {
    fn prepare(&mut self, remote: &Remote) -> Result<Preparation> {
        let args = &self.args;
        let inputs = &args.settings.inputs;
        if args.run.exists() || args.train_on {
            revision::go_on(args, &newest(args)?)?;
            let mut plan = newest(args)?;
            let script = ScriptCommand::new(
                inputs.training_script(Some(&plan.file.run)),
                inputs,
                args.options.json,
            );
            // Flags that ask for another run are refused, also after this one's end.
            checked_run_file(args)?;
            let ended = after_end(&plan, &script.words, args.options.stay);
            if let Some(done @ Preparation::Done(_)) = ended {
                return Ok(done);
            }
            if plan.file.run.schema.is_some() {
                inputs.put_into(&mut plan.file.node.inputs);
            }
            upgrade(&mut plan, &args.options, remote)?;
            if let Some(ended) = ended {
                return Ok(ended);
            }
            if !revision::is_fresh(&plan) || script.words.is_empty() {
                return Ok(with_script(&plan, script));
            }
            return Ok(Preparation::Scripts(Box::new(script)));
        }
        RunFiles::of_new_run(&args.run, &with_earlier_model(&args.settings), [], false).check()?;
        if args.with_code {
            self.code = Some(code::Offer::new(args, None)?.share()?);
        }
        let script = ScriptCommand::new(inputs.training_script(None), inputs, args.options.json);
        Ok(if script.words.is_empty() {
            Preparation::Node
        } else {
            Preparation::Scripts(Box::new(script))
        })
    }

    fn find_run(
        &mut self,
        sessions: &[Arc<Session>],
        founders_wait: Time,
        remote: &Remote,
    ) -> Result<Found> {
        let member = self.member(sessions, remote)?.context("no run was made")?;
        member.find_run(&sessions[0], founders_wait)
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        self.member(sessions, remote)?.map_or(Ok(0), |member| member.run_node(sessions, remote))
    }

    fn report(&mut self, _: Outcome, _: Option<&anyhow::Error>) -> Result<Aftermath> {
        Ok(self.member.as_mut().map(Member::aftermath).unwrap_or_default())
    }
}

/// The node of an existing run file, in the last run that has gone on from it.
fn newest(args: &ShareArgs) -> Result<Launch> {
    Launch::new(RunFile::read(&args.run)?, Some(args.run.clone()), args.options.data_dir.as_deref())
}

/// The creator's member. `code` is the hash of a new run's project.
fn creator(
    args: &ShareArgs,
    code: Option<String>,
    sessions: &[Arc<Session>],
    remote: &Remote,
) -> Result<Option<Member>> {
    let with_session =
        || ShareArgs { settings: args.settings.with_session(sessions), ..args.clone() };
    let (file, has_told) = match args.run.exists() {
        true => (existing(&with_session())?, false),
        false => match make_run(&with_session(), code, remote)? {
            Some(made) => made,
            None => return Ok(None),
        },
    };
    let mut plan = Launch::new(file, Some(args.run.clone()), args.options.data_dir.as_deref())?;
    if let Some(session) = sessions.first().filter(|_| revision::is_fresh(&plan)) {
        revision::fit(&mut plan, &args.run, session)?;
        plan.is_new = true;
    }
    let (run, inputs) = (&plan.file.run, &mut plan.file.node.inputs);
    if run.schema.is_some() {
        refuse_if(
            args.with_data,
            "each member of this run keeps its rows on its machine; leave --with-data out",
        )?;
        args.settings.inputs.put_into(inputs);
    }
    inputs.take_commands(&args.settings.inputs);
    plan.shares_data = args.with_data;
    // Friends may come late, or may have been away at the end. But a command with a script ends as the script would.
    let stay = !args.no_stay && (args.options.stay || !run.has_scripts());
    let teller = (!has_told).then(|| {
        let (keys, exposed) = (
            run_key::find(&args.run, run)?,
            exposure(run.is_private(), args.with_data || run.code.is_some()),
        );
        let mut invitation =
            Invitation::new(args, run.ticket_id(), keys, &plan.directory, exposed)?;
        invitation.offer(run.code.as_deref());
        invitation.has_relay = !plan.file.node.part.relays.is_empty();
        invitation.teller(args, &plan.directory)
    });
    let teller = teller.transpose()?;
    let mut member = Member::new(plan, Options { stay, ..args.options.clone() })?;
    member.on_started = teller;
    Ok(Some(member))
}

/// The run file, if the flags do not contradict it.
fn checked_run_file(args: &ShareArgs) -> Result<RunFile> {
    let file = RunFile::read(&args.run)?;
    // After --train-on, the flags are those of the last run.
    let last = newest(args).and_then(|plan| plan.run_as_made()).ok();
    let last = last.filter(|run| run.tickets_of.is_some());
    let settings = RunDescription {
        from: args.settings.from.clone().filter(|_| last.is_none()),
        ..args.settings.clone()
    };
    let compared = RunFile { run: last.unwrap_or_else(|| file.run.clone()), ..file.clone() };
    if let Some(contradiction) = contradiction(&settings, args.members, &compared, &args.run)? {
        bail!(
            "{contradiction}; for a new run, name a new file, such as --run new.toml; --train-on makes one of another length from its model"
        );
    }
    if args.lab && !file.run.lab {
        bail!(
            "--lab: the run of {} allows no injected faults; for a new run, name a new file, such as --run new.toml",
            args.run.display()
        );
    }
    let admissions = [file.run.admission, compared.run.admission];
    if args.admission.is_some_and(|asked| !admissions.contains(&asked)) {
        bail!(
            "--admission differs from that of {}; for a new run, name a new file, such as --run new.toml",
            args.run.display()
        );
    }
    Ok(file)
}

pub(crate) fn existing(args: &ShareArgs) -> Result<RunFile> {
    let file = checked_run_file(args)?;
    if !args.train_on && !newest(args).is_ok_and(|plan| revision::is_fresh(&plan)) {
        say!("{} exists, so the run in that file is resumed", args.run.display());
    }
    Ok(file)
}

/// Makes a new run. Also returns whether its ticket was printed on the way. `None` if the user has stopped it.
fn make_run(
    args: &ShareArgs,
    code: Option<String>,
    remote: &Remote,
) -> Result<Option<(RunFile, bool)>> {
    let is_alone = args.admission == Some(Admission::Invited)
        && args.settings.shards != Shards::Own
        && !args.with_code;
    let members = args.members.unwrap_or(if is_alone { 1 } else { 2 });
    let mut part = Participation::default();
    args.options.part.put_into(&mut part);
    let probes = part.gradient == GradientChoice::Probe;
    let method = args.settings.method.or(probes.then_some(MethodKind::Subspace));
    let (key, run) = (Identity::generate(), RunDescription { method, ..args.settings.clone() });
    let mut init = InitArgs {
        out: args.run.clone(),
        members: Some(members),
        admission: args.admission,
        summary: Vec::new(),
        topology: None,
        rates: None,
        force: false,
        lab: args.lab,
        code,
        run,
    };
    let gathers = init.run.has_own_files() && members > 1;
    if gathers {
        check_out(&init)?;
        let Some(rows) = gather(args, &init, &key, remote)? else {
            say!("stopped before all members were there; no run was made, and its ticket is void");
            return Ok(None);
        };
        init.run.founders_rows = Some(rows);
    }
    let file = create(&init, &key)?;
    let start = match members {
        1 => "at once, and others join while it runs".into(),
        _ => format!("as soon as {members} nodes are present"),
    };
    say!(
        "made a new run, {}: {}; it starts {start}",
        args.run.display(),
        crate::console::subject(&file.run.model, &file.run.data)
    );
    Ok(Some((file, gathers)))
}

/// Prints the ticket of a run that is not made yet, and waits for the summaries of its founders' rows.
fn gather(
    args: &ShareArgs,
    init: &InitArgs,
    key: &Identity,
    remote: &Remote,
) -> Result<Option<FoundersRows>> {
    let rows = with_earlier_model(&init.run).own_rows()?;
    let run = Manifest::ticket_id_of(&key.node_id());
    let is_private = init.admission != Some(Admission::Open);
    let directory = directory_or_default(args.options.data_dir.as_deref(), &run.short())?;
    ensure!(
        !directory.join("run.toml").exists(),
        "{} is of another run; use another data directory",
        directory.display()
    );
    let members = init.members.unwrap_or(1);
    say!(
        "the run is made when {members} members are there, from summaries of their rows; --members sets their number"
    );
    let keys = Some(Keys::from_seed(key.seed()));
    let teller = Invitation::new(args, run, keys, &directory, exposure(is_private, false))?
        .teller(args, &directory)?;
    let gathering =
        Gathering { rows, members, key: key.node_id(), is_private, friends: Default::default() };
    runtime()?.block_on(gathering.wait(&directory, &args.options, teller, remote))
}
