//! A friend runs the project of its run: it is shown the project, is asked, and only then gets the rest of the files and the packages.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::{listed, printable};
use rumormill::protocol::stage::Stage;

use super::args::JoinArgs;
use super::stages::Stages;
use crate::config::amount::Bytes;
use crate::config::busy::busy;
use crate::console::usage;
use crate::daemon::runtime;
use crate::member::destination::Destination;
use crate::member::directory::{check_ticket, home};
use crate::member::plan::Launch;
use crate::member::project::{HASH_DIGITS, folder_in, shown};
use crate::project::changes::Changes;
use crate::project::listing::PIECE_LEN;
use crate::project::packages::Packages;
use crate::project::{Project, environment};
use crate::script::Workplace;
use crate::storage::file::{free_bytes, write_atomically};
use crate::storage::identity::DirectoryLock;
use crate::system::create_private_folder;
use crate::terminal::confirm;

/// The command that this friend runs, and where. `None` if the run has no project, or if the friend has a script of its own.
pub(super) fn enter(
    plan: &Launch,
    destination: &Destination,
    args: &JoinArgs,
    stages: &mut Stages,
) -> Result<Option<(Vec<String>, Workplace)>> {
    let own = &args.settings.inputs.script;
    let is_elsewhere = |word: &String| {
        (word.ends_with(".py") || word.ends_with(".sh")) && !Path::new(word).exists()
    };
    let is_wanted = own.is_empty() || args.trust.is_some() || own.iter().any(is_elsewhere);
    let Some(hash) = plan.file.run.code.as_ref().filter(|_| is_wanted && *own != ["-"]) else {
        return Ok(None);
    };
    let (folder, is_black_box) = (folder_in(&plan.directory), plan.file.run.is_black_box());
    let note = note_of(&folder);
    let trusted = note.as_ref().and_then(|note| std::fs::read_to_string(note).ok());
    let is_named = |hash: &String| args.trust.as_ref().is_some_and(|named| hash.starts_with(named));
    // A friend that has followed the creator still has the first project's hash in its command.
    let may_ask = trusted.as_ref() == Some(hash)
        || (plan.file.run.tickets_of.is_some() && std::io::stdin().is_terminal());
    if let Some(named) = args.trust.as_ref().filter(|_| !is_named(hash) && !may_ask) {
        stages.enter(Stage::Deciding);
        bail!(
            "--trust is {named}, but the run's code has the hash {}; nothing was run",
            &hash[..HASH_DIGITS]
        );
    }
    check_ticket(destination.ticket.as_ref(), &plan.file.run)?;
    let (_lock, mut earlier) = (DirectoryLock::acquire(&plan.directory)?, None);
    let project = match Project::open(&folder, hash) {
        Some(project) => project,
        None => {
            stages.enter(Stage::Fetching);
            earlier = Project::earlier(&folder).filter(|own| Some(&own.hash) == trusted.as_ref());
            note.iter().for_each(|note| _ = std::fs::remove_file(note));
            let listing = runtime()?.block_on(async { destination.visit()?.listing().await })?;
            Project::begin(&folder, &listing, hash)?
        }
    };
    let mut command = if own.is_empty() { project.listing.command.clone() } else { own.clone() };
    let is_trusted = trusted.as_ref() == Some(hash);
    if !(is_trusted && project.is_whole()) {
        fetch(&project, project.listing.packed_len(), destination, stages)?;
        // The bytes on the disk show what has changed, whatever the creator says.
        let changes = earlier.map(|old| {
            let rewritten = busy("comparing the project", || project.rewritten());
            Changes::between(&old.listing, &project.listing, &rewritten)
        });
        project.unpack()?;
        if !is_trusted {
            show(&project, &command, changes, is_black_box)?;
            if !is_named(hash) {
                ask(hash, stages)?;
            }
        }
        note.iter().try_for_each(|note| write_atomically(note, hash))?;
        fetch(&project, project.total_len(), destination, stages)?;
        project.finish()?;
    }
    // A friend that names a program by its path has its own environment.
    let place = if Path::new(&command[0]).is_absolute() {
        let (folder, tail) = (std::path::absolute(project.root())?, stages.tail.clone());
        Workplace { folder, environment: None, programs: None, tail }
    } else {
        stages.enter(Stage::Installing);
        environment::prepare(&project, &mut command, !is_black_box, &stages.tail)?
    };
    stages.tail.clear();
    say!("the script runs in {}, and what it saves is there", place.folder.display());
    Ok(Some((command, place)))
}

/// The file with the hash that the user has agreed to for this folder. It is not in the data directory, because that may come from
/// someone else.
fn note_of(folder: &Path) -> Option<PathBuf> {
    let (notes, folder) = (home().ok()?.join("trusted"), std::path::absolute(folder).ok()?);
    create_private_folder(&notes).ok()?;
    Some(notes.join(&blake3::hash(folder.as_os_str().as_encoded_bytes()).to_hex()[..HASH_DIGITS]))
}

/// Shows the project, or its `changes` since the one that the user has agreed to.
fn show(
    project: &Project,
    command: &[String],
    changes: Option<Changes>,
    is_black_box: bool,
) -> Result<()> {
    let (listing, hash) = (&project.listing, &project.hash[..HASH_DIGITS]);
    let line = crate::system::join(command).context("the command")?;
    let Packages { sources, lock, unread, .. } = Packages::of(listing, project.root());
    let mut packages = String::from(if is_black_box { "your own" } else { "torch and numpy" });
    packages
        .extend((!sources.is_empty()).then(|| format!(", and those of {}", sources.join(", "))));
    packages.extend(lock.map(|lock| format!(", as in {lock}")));
    packages.extend(
        (!unread.is_empty()).then(|| format!(", but not those of {}", listed(unread.into_iter()))),
    );
    let lacking =
        listed(listing.lacking.iter().map(|name| format!("{:?}", rumormill::data::excerpt(name))));
    let files = match changes {
        Some(changes) => format!("has changed the project:{}", changes.lines()),
        None => format!("shares these {}", shown(listing.files.iter())),
    };
    say!(
        "\nThe run's creator {files}\n{}command   {}\npackages  {packages}\nhash      {hash}\n\n\
         This runs somebody else's code on your machine, and it can do all that you can. Go on only if you trust that person.\n\
         You can read {} first, in {}",
        if lacking.is_empty() {
            lacking
        } else {
            format!("missing   {lacking}, which the creator cannot send\n")
        },
        printable(&line),
        if listing.packed == listing.files.len() { "the files" } else { "the small files" },
        project.root().display()
    );
    Ok(())
}

/// Fails unless the user agrees to run the project with this hash.
fn ask(hash: &str, stages: &mut Stages) -> Result<()> {
    stages.enter(Stage::Deciding);
    match confirm("Run it?")? {
        Some(true) => Ok(()),
        Some(false) => {
            stages.stop();
            bail!(
                "nothing was run or installed; to join with a script of your own, put its command after --"
            )
        }
        None => Err(usage(format!(
            "there is no terminal to ask in, so nothing was run; to run this code, add --trust {}",
            &hash[..HASH_DIGITS]
        ))),
    }
}

/// Fetches what is missing of the first `len` bytes of the project.
fn fetch(
    project: &Project,
    len: u64,
    destination: &Destination,
    stages: &mut Stages,
) -> Result<()> {
    let missing = busy("checking what is here of the project", || project.missing(len));
    if missing.is_empty() {
        return Ok(());
    }
    stages.enter(Stage::Fetching);
    let needed = len.min((missing.len() * PIECE_LEN) as u64);
    let free = free_bytes(project.folder()).unwrap_or(u64::MAX);
    ensure!(
        needed <= free,
        "the project needs {} more in {}, but {} are free; make room, or name a --data-dir on another disk",
        Bytes(needed as f64),
        project.folder().display(),
        Bytes(free as f64)
    );
    say!("fetching {} of the project", Bytes(needed as f64));
    runtime()?.block_on(async { destination.visit()?.project(project, missing).await })
}
