//! `rumormill withdraw` and `rumormill remove`: the run's creator revokes a ticket or a member.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::keys::{Keys, Scheme};
use rumormill::consensus::ticket::Revocation;

use crate::cli::admin::peers::members_of;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::daemon::report::api::Request;
use crate::daemon::report::control::ask;
use crate::daemon::report::members::Contribution;
use crate::member::directory::directory_or_default;
use crate::member::invitation;
use crate::storage::file::command_for;
use crate::storage::file::newest;
use crate::storage::identity::{FILE_NAME, Identity, name_of, node_of};
use crate::storage::{revoked, run_key};

/// Withdraw tickets of your run, so that nobody joins with them any more. Members stay
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WithdrawArgs {
    /// The ticket [default: all that `share` and `invite` have printed here, and the invitation in
    /// all copies of the run file]
    ticket: Option<String>,
    #[command(flatten)]
    run: OwnRun,
}

/// Remove a member from your run. Its records no longer count, and the others no longer talk to it.
/// All tickets so far are withdrawn, so that it cannot come back
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Its name as `rumormill peers` shows it, or the end of its peer id
    member: String,
    #[command(flatten)]
    run: OwnRun,
}

#[derive(Clone, Debug, clap::Args)]
struct OwnRun {
    /// Run file. The run's key must be next to it
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    run: PathBuf,
    /// Data directory of your node
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

/// What the creator of a run has.
struct Creator {
    run: RunId,
    keys: Keys,
    directory: PathBuf,
    run_file: PathBuf,
    /// The key of the invitation in that file.
    invitation: Option<NodeId>,
}

impl Creator {
    fn find(OwnRun { run: path, data_dir }: &OwnRun) -> Result<Creator> {
        let RunFile { run: manifest, invitation, .. } = RunFile::read(path)?;
        let keys = run_key::find(path, &manifest)?.with_context(|| {
            format!("{} is missing, or it is the key of another run: only the run's creator can do this", run_key::path_of(path).display())
        })?;
        let run = manifest.ticket_id();
        let directory = newest(&directory_or_default(data_dir.as_deref(), &run.short())?);
        ensure!(
            directory.join(FILE_NAME).exists(),
            "{} is no data directory of a node; name yours with --data-dir",
            directory.display()
        );
        let invitation = invitation.map(|secret| secret.guest().ticket.key);
        Ok(Creator { run, keys, directory, run_file: path.clone(), invitation })
    }

    /// The keys of all tickets so far, of the run file's invitation, and of the one with which the
    /// node was started.
    fn tickets(&self) -> Result<Vec<NodeId>> {
        let mut keys = revoked::tickets(&self.directory);
        keys.extend(self.invitation);
        keys.extend(invitation::kept(&self.directory)?.map(|secret| secret.guest().ticket.key));
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// Revokes these keys. Returns when that takes effect.
    fn revoke(&self, keys: &[NodeId]) -> Result<&'static str> {
        revoked::add(
            &self.directory,
            keys.iter().map(|key| Revocation::new(&self.run, &self.keys, *key)),
        )?;
        if self.invitation.is_some_and(|key| keys.contains(&key)) {
            invitation::renew(&self.run_file, &self.keys)?;
        }
        match ask(&self.directory, &Request::Revoke) {
            Ok(answer) => answer.accepted().map(|_| "with the run's next decision"),
            Err(_) => Ok("when your node runs again"),
        }
    }

    /// Tells the user how new members can still join.
    fn new_ways_in(&self) -> String {
        let path = self.run_file.display();
        let copy = match self.invitation {
            Some(_) => format!(", and a new copy of {path} admits others, too"),
            None => String::new(),
        };
        format!("`rumormill invite --run {path}` prints a new one{copy}")
    }
}

/// Runs `rumormill withdraw`.
pub(crate) fn withdraw(args: &WithdrawArgs) -> Result<u8> {
    let creator = Creator::find(&args.run)?;
    let keys = match &args.ticket {
        None => creator.tickets()?,
        Some(text) => {
            let word = text.split_whitespace().last().unwrap_or_default();
            let ticket = TicketLine::parse(&TicketLine::found_in(word))?
                .secret
                .map(|secret| secret.guest().ticket);
            let ticket = ticket.filter(|ticket| {
                ticket.is_valid(&creator.run, Scheme::Ed25519, &creator.keys.id())
            });
            vec![ticket.context("this is no ticket that the key of this run has signed")?.key]
        }
    };
    say!(
        "tickets that are withdrawn {}: {}; {}",
        creator.revoke(&keys)?,
        keys.len(),
        creator.new_ways_in()
    );
    Ok(0)
}

/// Runs `rumormill remove`.
pub(crate) fn remove(args: &RemoveArgs) -> Result<u8> {
    let (creator, name) = (Creator::find(&args.run)?, args.member.trim_start_matches('…'));
    let members =
        members_of(&creator.directory).unwrap_or_default().into_iter().map(|line| line.own);
    let is_named =
        |own: &Contribution| own.node.ends_with(name) || own.name.as_deref() == Some(name);
    let named = members.filter(|own| !name.is_empty() && is_named(own)).map(|own| own.node);
    let named = std::collections::BTreeSet::from_iter(named.chain([name.to_owned()]));
    let member =
        match Vec::from_iter(named.iter().filter_map(|whole| node_of(whole.parse().ok()?)))[..] {
            [member] => member,
            [] => bail!(
                "no member is named {name:?}; `{}` lists them",
                command_for("peers", &creator.directory)
            ),
            _ => bail!("several members end with {name:?}; give more of the name"),
        };
    let own = Identity::load(&creator.directory.join(FILE_NAME))?.node_id();
    ensure!(
        member != own,
        "that is your own node; `{}` gives up its vote",
        command_for("leave", &creator.directory)
    );
    // Nothing says which tickets the member has seen.
    let keys = [vec![member], creator.tickets()?].concat();
    say!(
        "{} is removed {}, and keeps the model so far. The other members stay, but all earlier tickets are now invalid; {}",
        name_of(&member),
        creator.revoke(&keys)?,
        creator.new_ways_in()
    );
    Ok(0)
}
