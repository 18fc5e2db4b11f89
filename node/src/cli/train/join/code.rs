//! A friend runs the project of its run: it is shown the project, is asked, and only then gets the rest of the files and the packages.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::printable;

use super::{Destination, JoinArgs};
use crate::cli::common::directory::{check_ticket, home};
use crate::cli::common::project::{HASH_DIGITS, folder_in, shown};
use crate::cli::runtime;
use crate::cli::train::launch::Launch;
use crate::config::amount::Bytes;
use crate::config::busy::busy;
use crate::console::{confirm, usage};
use crate::project::listing::PIECE_LEN;
use crate::project::{Project, environment};
use crate::script::Workplace;
use crate::storage::file::{free_bytes, write_atomically};
use crate::storage::identity::DirectoryLock;
use crate::system::create_private_folder;

/// The command that this friend runs, and where. `None` if the run has no project, or if the friend has a script of its own.
pub(super) fn enter(
    plan: &Launch,
    destination: &Destination,
    args: &JoinArgs,
) -> Result<Option<(Vec<String>, Workplace)>> {
    let own = &args.settings.inputs.script;
    let is_elsewhere = |word: &String| {
        (word.ends_with(".py") || word.ends_with(".sh")) && !Path::new(word).exists()
    };
    let is_wanted = own.is_empty() || args.trust.is_some() || own.iter().any(is_elsewhere);
    let Some(hash) = plan.file.run.code.as_ref().filter(|_| is_wanted && *own != ["-"]) else {
        return Ok(None);
    };
    if let Some(trusted) = args.trust.as_ref().filter(|trusted| !hash.starts_with(*trusted)) {
        bail!(
            "--trust is {trusted}, but the run's code has the hash {}; nothing was run",
            &hash[..HASH_DIGITS]
        );
    }
    check_ticket(destination.ticket.as_ref(), &plan.file.run)?;
    let (_lock, folder) = (DirectoryLock::acquire(&plan.directory)?, folder_in(&plan.directory));
    let note = note_of(&folder);
    let project = match Project::open(&folder, hash) {
        Some(project) => project,
        None => {
            note.iter().for_each(|note| _ = std::fs::remove_file(note));
            let listing = runtime()?.block_on(async { destination.visit()?.listing().await })?;
            Project::begin(&folder, &listing, hash)?
        }
    };
    let mut command = if own.is_empty() { project.listing.command.clone() } else { own.clone() };
    let is_trusted = note
        .as_ref()
        .is_some_and(|note| std::fs::read_to_string(note).is_ok_and(|known| known == *hash));
    if !(is_trusted && project.is_whole()) {
        fetch(&project, project.listing.packed_len(), destination)?;
        project.unpack()?;
        if !is_trusted {
            ask(&project, &command, args.trust.is_some())?;
            note.iter().try_for_each(|note| write_atomically(note, hash))?;
        }
        fetch(&project, project.total_len(), destination)?;
        project.finish()?;
    }
    // A friend that names a program by its path has its own environment.
    let place = match Path::new(&command[0]).is_absolute() {
        true => Workplace { folder: std::path::absolute(project.root())?, environment: None },
        false => environment::prepare(&project, &mut command)?,
    };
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

/// Shows the project, and fails unless the user agrees, or `has_agreed` by a flag.
fn ask(project: &Project, command: &[String], has_agreed: bool) -> Result<()> {
    let (listing, hash) = (&project.listing, &project.hash[..HASH_DIGITS]);
    let line = crate::system::join(command).context("the command")?;
    let packages = Some(environment::sources(project).join(", ")).filter(|names| !names.is_empty());
    say!(
        "\nThe run's creator shares these {}\ncommand   {}\npackages  torch and numpy{}\nhash      {hash}\n\n\
         This runs somebody else's code on your machine, and it can do all that you can. Go on only if you trust that person.\n\
         You can read {} first, in {}",
        shown(listing.files.iter()),
        printable(&line),
        packages.map(|names| format!(", and those of {names}")).unwrap_or_default(),
        if listing.packed == listing.files.len() { "the files" } else { "the small files" },
        project.root().display()
    );
    match if has_agreed { Some(true) } else { confirm("Run it?")? } {
        Some(true) => Ok(()),
        Some(false) => bail!(
            "nothing was run or installed; to join with a script of your own, put its command after --"
        ),
        None => Err(usage(format!(
            "there is no terminal to ask in, so nothing was run; to run this code, add --trust {hash}"
        ))),
    }
}

/// Fetches what is missing of the first `len` bytes of the project.
fn fetch(project: &Project, len: u64, destination: &Destination) -> Result<()> {
    let missing = busy("checking what is here of the project", || project.missing(len));
    if missing.is_empty() {
        return Ok(());
    }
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
