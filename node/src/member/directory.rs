//! The data directory of a node: its default place, checks before the start, and the files that the node needs.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{Height, NodeId, RunId};
use rumormill::base::keys::Scheme;
use rumormill::consensus::genesis::Founding;
use rumormill::consensus::ledger::{Context as Statement, SegmentLimits};
use rumormill::consensus::ticket::Guest;
use rumormill::model::params::State;
use rumormill::protocol::Entry;
use rumormill::protocol::message::Part;
use rumormill::run::manifest::{Admission, Founders, Manifest};

use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::daemon::sync::download;
use crate::member::invitation;
use crate::net::Starts;
use crate::storage::checkpoint::{self, CheckpointDelta};
use crate::storage::file::{oldest, write_atomically, write_secret};
use crate::storage::identity::{FILE_NAME, Identity, peer_of};
use crate::storage::log::{LOG_NAME, Logged};
use crate::storage::resume::begins_at;

/// The file of a data directory whose scripts have ended together. A new start of the node removes it.
pub(crate) const ENDED_FILE: &str = "ended";

/// The data directory that the user has named, or the default one of a run. `run` is the short form of its identity.
pub(crate) fn directory_or_default(named: Option<&Path>, run: &str) -> Result<PathBuf> {
    match named {
        Some(directory) => Ok(directory.to_owned()),
        None => Ok(home()?.join(run)),
    }
}

/// The folder of all data directories.
pub(crate) fn home() -> Result<PathBuf> {
    let (variable, place) = crate::system::DATA_HOME;
    let base = match (std::env::var_os("XDG_DATA_HOME"), std::env::var_os(variable)) {
        (Some(data), _) if Path::new(&data).is_absolute() => PathBuf::from(data),
        (_, Some(home)) if !home.is_empty() => Path::new(&home).join(place),
        _ => bail!("neither XDG_DATA_HOME nor {variable} is set; name a folder with --data-dir"),
    };
    Ok(base.join("rumormill"))
}

/// If the run continues another one, keeps its base model for this node, and for nodes that join.
pub(crate) fn keep_base(
    file: &mut RunFile,
    directory: &Path,
    fetched: Option<Vec<u8>>,
) -> Result<()> {
    let kept = download::path_of(directory, Height(0), Part::Model);
    match fetched {
        Some(model) => {
            check_run_file(directory, file)?;
            write_atomically(&kept, model)?;
        }
        None if file.run.continues.is_none() || kept.exists() => {}
        None => {
            let named = file.node.inputs.base.as_ref().context(
                "this run continues another one, but its base model is not here; join with `rumormill join \
                 TICKET`, or name the file in node.base",
            )?;
            let model = std::fs::read(named).with_context(|| format!("node.base: {named}"))?;
            write_atomically(&kept, model)?;
        }
    }
    if file.run.continues.is_some() {
        file.node = file.node.clone().with_base(&kept);
    }
    Ok(())
}

/// The checkpoints from which the node may continue: the last one, and the one with which the log begins.
///
/// The first one that fits is used. Without one, the model is replayed, as far back as the log goes. A checkpoint from
/// before the log's beginning is of no use.
pub(crate) fn checkpoints_of(
    directory: &Path,
    log: &[Logged],
    run: RunId,
    base: &State,
) -> Vec<CheckpointDelta> {
    let first = begins_at(log).map(|height| checkpoint::base_path(directory, height));
    let paths = std::iter::once(checkpoint::path_in(directory)).chain(first);
    let begins = begins_at(log).unwrap_or(0);
    let read = |path: PathBuf| {
        let read = path.exists().then(|| checkpoint::read(&path, run, base))?;
        read.inspect_err(|error| tracing::warn!("{error:#}; the model is replayed without it"))
            .ok()
            .filter(|checkpoint| checkpoint.id.height >= begins)
            .map(|checkpoint| checkpoint.beyond(base))
    };
    paths.filter_map(read).collect()
}

/// The relays that the user has named, now or at an earlier start.
pub(crate) fn kept_relays(directory: &Path, named: &[Multiaddr]) -> Result<Vec<Multiaddr>> {
    let path = directory.join("relays");
    if named.is_empty() {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        return Ok(text.lines().filter_map(|line| line.parse().ok()).collect());
    }
    crate::system::create_private_folder(directory)
        .with_context(|| directory.display().to_string())?;
    let text: String = named.iter().map(|relay| format!("{relay}\n")).collect();
    write_atomically(&path, text)?;
    Ok(named.to_vec())
}

/// The first servers that a node asks in the public network. All nodes of a user share what they remember.
pub(crate) fn public_starts() -> Result<Starts> {
    let file = home().ok().map(|home| home.join("public-servers"));
    Ok(Starts::new(crate::config::address::bootstrap()?, file))
}

/// Whether the node borrows public relays, as the user has chosen now or at an earlier start.
pub(crate) fn kept_public_relays(directory: &Path, chosen: Option<bool>) -> Result<bool> {
    let path = oldest(directory).join("public-relays");
    match chosen {
        Some(true) if !path.exists() => {
            crate::system::create_private_folder(directory)
                .with_context(|| directory.display().to_string())?;
            write_atomically(&path, [])?;
        }
        Some(false) if path.exists() => {
            std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
        }
        _ => {}
    }
    Ok(path.exists())
}

/// Puts the data files where other nodes can fetch them, or takes them away.
pub(crate) fn share_data(directory: &Path, files: Option<Vec<u8>>) -> Result<()> {
    let [path, hashes] =
        [Part::Data, Part::DataPieces].map(|part| download::path_of(directory, Height(0), part));
    // They are computed again when a friend asks.
    let _ = std::fs::remove_file(hashes);
    match files {
        Some(files) => write_atomically(&path, files),
        None if path.exists() => {
            std::fs::remove_file(&path).with_context(|| path.display().to_string())
        }
        None => Ok(()),
    }
}

/// The ticket that a node has saved when it joined.
pub(crate) fn saved_ticket(directory: &Path) -> Result<Option<TicketLine>> {
    let path = directory.join("ticket");
    let read = || TicketLine::parse(&std::fs::read_to_string(&path)?);
    path.exists().then(read).transpose().with_context(|| path.display().to_string())
}

/// Refuses a ticket whose signature is not of this run. It covers the whole identity, of which the ticket's text has only the beginning.
pub(crate) fn check_ticket(ticket: Option<&TicketLine>, manifest: &Manifest) -> Result<()> {
    let Some(guest) = ticket.and_then(|ticket| Some(ticket.secret?.guest())) else { return Ok(()) };
    if !is_of_run(&guest, manifest) {
        bail!(
            "this ticket is for another run, not '{}'; ask the run's creator for a new one",
            crate::console::inline(&manifest.name)
        );
    }
    Ok(())
}

/// The ticket with which this node joins: the given one, or the one that was saved earlier. Also returns who has invited.
///
/// Without one, it is the invitation of the run file, which names no inviter.
pub(crate) fn guest(
    ticket: Option<&TicketLine>,
    directory: &Path,
    file: &RunFile,
) -> Result<(Option<Guest>, Option<PeerId>)> {
    let saved = if ticket.is_none() { saved_ticket(directory)? } else { None };
    if let Some(ticket) = ticket.or(saved.as_ref())
        && let Some(secret) = ticket.secret
    {
        check_ticket(Some(ticket), &file.run)?;
        write_secret(&directory.join("ticket"), &(ticket.to_text() + "\n"))?;
        return Ok((Some(secret.guest()), Some(ticket.inviter)));
    }
    if let Some(invitation) = &file.invitation {
        ensure!(
            is_of_run(&invitation.guest(), &file.run),
            "the invitation in the run file is for another run; copy the file from the run's creator again"
        );
        invitation::keep(directory, invitation)?;
    }
    Ok((invitation::kept(directory)?.map(|invitation| invitation.guest()), None))
}

fn is_of_run(guest: &Guest, run: &Manifest) -> bool {
    run.key.is_some_and(|key| guest.ticket.is_valid(&run.ticket_id(), Scheme::Ed25519, &key))
}

/// Fails early if the run does not admit this node. One that `is_invited` has a ticket or the run's
/// key.
pub(crate) fn check_admission(
    manifest: &Manifest,
    identity: &Identity,
    is_invited: bool,
) -> Result<()> {
    let is_founder = match &manifest.founders {
        Founders::Members(members) => members.contains(&identity.node_id()),
        Founders::Minimum(_) => false,
    };
    let is_stranger =
        !is_invited && !is_founder && !manifest.earlier_members.contains(&identity.node_id());
    match manifest.admission {
        Admission::Invited if is_stranger => bail!(
            "this run is for invited members: ask the run's creator for its run.toml, or for a ticket \
             and use `rumormill join TICKET`"
        ),
        Admission::Open if is_stranger => {
            tracing::info!(
                "this node has no ticket, so it gets no vote, and joins only a run that has started"
            );
            Ok(())
        }
        Admission::Closed if !is_founder => bail!(
            "this run is closed, and its run.toml does not name this node; its creator must \
             include {}",
            identity.node_id()
        ),
        _ => Ok(()),
    }
}

/// Refuses a ledger that another node wrote. Otherwise this node would sign records that it did not measure.
pub(crate) fn check_owner(
    directory: &Path,
    entries: &[Logged],
    manifest: &Manifest,
    identity: &Identity,
) -> Result<()> {
    let me = identity.node_id();
    let mut run = manifest.run_id();
    let mut members = match &manifest.founders {
        Founders::Members(members) => members.clone(),
        Founders::Minimum(_) => Vec::new(),
    };
    let name = |node: NodeId| peer_of(node).map_or(node.to_string(), |peer| peer.to_string());
    let refuse = |owner: Option<NodeId>| {
        bail!(
            "{} was written by {}, but {} is the key of {}: put the two that belong together into one \
             directory",
            directory.join(LOG_NAME).display(),
            owner.map_or("another node".into(), name),
            directory.join(FILE_NAME).display(),
            name(me)
        )
    };
    for Logged { entry, .. } in entries {
        match entry {
            Entry::Founded(founding) => {
                run = Founding::id(&run, &founding.founders);
                members.extend(&founding.founders);
            }
            Entry::Snapshot(snapshot, _) => {
                if let Some(founding) = snapshot.founding() {
                    run = Founding::id(&run, &founding.founders);
                }
                members.extend(snapshot.members());
            }
            Entry::Own { height, segment } => {
                let limits = SegmentLimits { rounds: 0, bytes_per_round: 0, report: 0 };
                let height = Height(*height);
                let context = Statement { run: &run, height, scheme: Scheme::Ed25519, limits };
                let signed_by = |node: &NodeId| segment.is_signed_by(&context, node);
                return match signed_by(&me) {
                    true => Ok(()),
                    false => refuse(members.into_iter().find(signed_by)),
                };
            }
            _ => {}
        }
    }
    Ok(())
}

/// Refuses a directory with the run file of another run. An unreadable run file is set aside.
pub(crate) fn check_run_file(directory: &Path, file: &RunFile) -> Result<()> {
    let path = directory.join("run.toml");
    if !path.exists() {
        return Ok(());
    }
    match RunFile::read(&path) {
        Ok(kept) if kept.run.run_id() == file.run.run_id() => {}
        Ok(kept) => bail!(
            "{} is of run {}, this is run {}; use another data directory",
            path.display(),
            kept.run.run_id(),
            file.run.run_id()
        ),
        Err(error) => {
            // It may be the file of another program.
            let aside = tempfile::Builder::new().prefix("run.toml.").tempfile_in(directory)?;
            let aside = aside.into_temp_path().keep()?;
            std::fs::rename(&path, &aside).with_context(|| path.display().to_string())?;
            tracing::warn!("{error:#}; it is now {}, and is written again", aside.display());
        }
    }
    Ok(())
}

/// Saves the run file next to the ledger, so that the directory explains itself.
pub(crate) fn keep_run_file(directory: &Path, file: &RunFile) -> Result<()> {
    let path = directory.join("run.toml");
    // A member's own rows may be in another file by now.
    if path.exists() && file.run.schema.is_none() {
        return Ok(());
    }
    write_atomically(&path, &file.render()?)
}
