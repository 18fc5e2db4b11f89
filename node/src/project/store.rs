//! A project on disk, as pieces of one stream.
//!
//! Its folder has `listing.json`, and `packed` with the bytes of the packed files. So scripts and people may change those files. The others
//! may be large, and are read where they lie: in `files` at a friend, and in the folder that `origin` names at the creator.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Once;

use anyhow::{Context, Result, ensure};
use rumormill::base::progress;

use super::listing::{
    BYTES_MAX, Entry, LISTING_LEN_MAX, Listing, PACKED_LEN_MAX, PIECE_LEN, is_code,
};
use crate::storage::file::{folder_of, write_atomically};
use crate::system::create_private_folder;

const LISTING: &str = "listing.json";
const PACKED: &str = "packed";
const ORIGIN: &str = "origin";
const FILES: &str = "files";

/// This file exists once all pieces are there.
const WHOLE: &str = "whole";

/// A project that this machine holds, or is fetching.
#[derive(Debug)]
pub struct Project {
    /// Its command and files.
    pub listing: Listing,
    /// The hash of its listing, hexadecimal.
    pub hash: String,
    folder: PathBuf,
    /// The folder of its files.
    root: PathBuf,
    /// Where each file ends in the stream.
    ends: Vec<u64>,
    /// Whether the user was told that a file has changed.
    told: Once,
}

/// Some bytes of a piece: their file, their offset there, and their place in the piece.
type Span = (PathBuf, u64, Range<usize>);

impl Project {
    fn new(folder: &Path, bytes: &[u8]) -> Result<Project> {
        let (listing, hash) = (Listing::parse(bytes)?, blake3::hash(bytes).to_hex().to_string());
        let origin = std::fs::read_to_string(folder.join(ORIGIN));
        let root = origin.map_or_else(|_| folder.join(FILES), PathBuf::from);
        let mut end = 0;
        let ends = listing.files.iter().map(|file| (end += file.len, end).1).collect();
        Ok(Project { listing, hash, folder: folder.to_owned(), root, ends, told: Once::new() })
    }

    fn read(folder: &Path) -> Option<Project> {
        Project::new(folder, &std::fs::read(folder.join(LISTING)).ok()?).ok()
    }

    /// The project of a folder, if it has this hash.
    pub(crate) fn open(folder: &Path, hash: &str) -> Option<Project> {
        Project::read(folder).filter(|project| project.hash == hash)
    }

    /// Hashes the files of a listing, which lie in `root`, and keeps their project below `projects`, in a folder that is named by its hash.
    pub(crate) fn create(projects: &Path, root: &Path, mut listing: Listing) -> Result<Project> {
        let files = &mut listing.files;
        let total = files.iter().map(|file| file.len).sum::<u64>();
        ensure!(total <= BYTES_MAX, "a project has at most {} GiB; include less", BYTES_MAX >> 30);
        files.sort_by_key(|file| (!is_code(&file.path) || file.len > PIECE_LEN as u64, file.len));
        let mut packed_len = 0;
        let packed = files
            .iter()
            .take_while(|file| (packed_len += file.len, packed_len <= PACKED_LEN_MAX).1)
            .count();
        let (mut stream, mut piece, mut pieces, mut copy) =
            (0, Vec::new(), String::new(), Vec::new());
        for (index, Entry { path, len, .. }) in files.iter().enumerate() {
            let unreadable = || format!("cannot read {path}");
            let (mut file, end) =
                (File::open(root.join(path)).with_context(unreadable)?, stream + len);
            while stream < end {
                let (from, more) =
                    (piece.len(), (end - stream).min((PIECE_LEN - piece.len()) as u64));
                piece.resize(from + more as usize, 0);
                file.read_exact(&mut piece[from..]).with_context(unreadable)?;
                copy.extend_from_slice(if index < packed { &piece[from..] } else { &[] });
                stream += more;
                if piece.len() == PIECE_LEN || stream == total {
                    pieces += &blake3::hash(&std::mem::take(&mut piece)).to_hex();
                    progress::report(
                        "the bytes",
                        (stream >> 10) as usize,
                        (total >> 10).max(1) as usize,
                    );
                }
            }
        }
        let bytes = serde_json::to_vec(&Listing { packed, pieces, ..listing })?;
        ensure!(
            bytes.len() as u64 <= LISTING_LEN_MAX,
            "the list of files is too long; put the data into archives"
        );
        Listing::parse(&bytes).context("the project cannot be shared")?;
        let folder = projects.join(&*blake3::hash(&bytes).to_hex());
        create_private_folder(&folder).with_context(|| folder.display().to_string())?;
        let origin = root.to_str().context("the path of this folder is not UTF-8; rename it")?;
        for (name, bytes) in
            [(ORIGIN, origin.as_bytes()), (PACKED, &copy), (LISTING, &bytes), (WHOLE, &[])]
        {
            write_atomically(&folder.join(name), bytes)?;
        }
        Project::new(&folder, &bytes)
    }

    /// Begins to fetch the project with this listing and hash into a folder. Of an earlier project there, only the files stay that this
    /// one has, too. So large data need not come again.
    pub(crate) fn begin(folder: &Path, bytes: &[u8], hash: &str) -> Result<Project> {
        ensure!(
            blake3::hash(bytes).to_hex().as_str() == hash,
            "the node has sent other code than its run was made with; nothing was run"
        );
        let project = Project::new(folder, bytes).context("the run's project is refused")?;
        create_private_folder(&project.root).with_context(|| folder.display().to_string())?;
        project.check_names()?;
        let _ = std::fs::remove_file(folder.join(WHOLE));
        let wanted = BTreeSet::from_iter(project.listing.files.iter().map(|file| &file.path));
        for Entry { path, .. } in
            Project::read(folder).map(|old| old.listing.files).unwrap_or_default()
        {
            let path = Some(&path)
                .filter(|path| !wanted.contains(path))
                .map(|path| project.root.join(path));
            if let Some(path) = path.filter(|path| path.exists() && project.contains(path)) {
                std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
            }
        }
        write_atomically(&folder.join(LISTING), bytes)?;
        Ok(project)
    }

    /// Fails if this disk would take two of its files for one.
    fn check_names(&self) -> Result<()> {
        for [first, second] in self.listing.alike() {
            let trial = tempfile::tempdir_in(&self.folder)
                .with_context(|| self.folder.display().to_string())?;
            std::fs::create_dir_all(trial.path().join(first)).with_context(|| first.to_owned())?;
            ensure!(
                !trial.path().join(second).exists(),
                "the disk of {} cannot keep {first} and {second} apart; ask the run's creator to rename one, or name a --data-dir on \
                 another disk",
                self.folder.display()
            );
        }
        Ok(())
    }

    /// The project that a folder has had so far, if it was complete.
    pub(crate) fn earlier(folder: &Path) -> Option<Project> {
        Project::read(folder).filter(Project::is_whole)
    }

    /// The folder of its files.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The folder of its listing.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The file of its listing.
    pub(crate) fn listing_path(&self) -> PathBuf {
        self.folder.join(LISTING)
    }

    /// Whether all pieces have come.
    pub(crate) fn is_whole(&self) -> bool {
        self.folder.join(WHOLE).exists()
    }

    /// The number of bytes in its stream.
    pub(crate) fn total_len(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// The hashes of its pieces, one after the other.
    pub(crate) fn hashes(&self) -> Vec<u8> {
        hex::decode(&self.listing.pieces).expect("the listing was checked")
    }

    fn spans(&self, piece: usize) -> impl Iterator<Item = Span> + '_ {
        let from = (piece as u64).saturating_mul(PIECE_LEN as u64);
        let (first, to) =
            (self.ends.partition_point(|end| *end <= from), from.saturating_add(PIECE_LEN as u64));
        let files = self.listing.files.iter().zip(&self.ends).enumerate().skip(first);
        files.take_while(move |(_, (file, end))| *end - file.len < to).map(
            move |(index, (file, end))| {
                let (start, begin) = (end - file.len, from.max(end - file.len));
                let within = (begin - from) as usize..(to.min(*end) - from) as usize;
                match index < self.listing.packed {
                    true => (self.folder.join(PACKED), begin, within),
                    false => (self.root.join(&file.path), begin - start, within),
                }
            },
        )
    }

    /// A piece, if it is here and has its hash.
    fn piece(&self, piece: usize) -> Option<Vec<u8>> {
        let hash = self.listing.pieces.as_bytes().chunks(2 * blake3::OUT_LEN).nth(piece)?;
        let mut bytes = Vec::new();
        for (path, offset, within) in self.spans(piece).filter(|(.., within)| !within.is_empty()) {
            bytes.resize(within.end, 0);
            let mut file = File::open(path).ok()?;
            file.seek(SeekFrom::Start(offset))
                .and_then(|_| file.read_exact(&mut bytes[within]))
                .ok()?;
        }
        (blake3::hash(&bytes).to_hex().as_bytes() == hash).then_some(bytes)
    }

    /// The piece at this offset, for a peer. The user is told once if its files have changed.
    pub(crate) fn serve(&self, offset: u64) -> Option<Vec<u8>> {
        let is_start = offset < self.total_len() && offset.is_multiple_of(PIECE_LEN as u64);
        let index = is_start.then_some((offset / PIECE_LEN as u64) as usize)?;
        self.piece(index).or_else(|| {
            let paths = self.spans(index).map(|(path, ..)| path).filter(|path| path.starts_with(&self.root));
            let names = rumormill::data::listed(paths.map(|path| path.display().to_string()));
            self.told.call_once(|| {
                tracing::warn!("friends cannot fetch the project from this node, because one of these has changed: {names}; put it back")
            });
            None
        })
    }

    /// The pieces within this number of bytes that are not here.
    pub(crate) fn missing(&self, len: u64) -> BTreeSet<usize> {
        let pieces = progress::through("the pieces", 0..len.div_ceil(PIECE_LEN as u64) as usize);
        pieces.filter(|piece| self.piece(*piece).is_none()).collect()
    }

    /// Whether no link on the way to this path leads out of the project's folder. An earlier script may have made one.
    fn contains(&self, path: &Path) -> bool {
        let existing = path.ancestors().find(|path| path.symlink_metadata().is_ok());
        let both =
            existing.and_then(|path| path.canonicalize().ok()).zip(self.folder.canonicalize().ok());
        both.is_some_and(|(real, folder)| real.starts_with(folder))
    }

    fn writable(&self, path: &Path) -> io::Result<File> {
        if !self.contains(path) {
            return Err(io::Error::other(
                "a link there leads out of the project's folder; remove it",
            ));
        }
        std::fs::create_dir_all(folder_of(path))?;
        File::options().write(true).create(true).truncate(false).open(path)
    }

    /// Writes a piece that has its hash.
    pub(crate) fn write(&self, piece: usize, bytes: &[u8]) -> Result<()> {
        self.spans(piece).try_for_each(|(path, offset, within)| {
            let write = |mut file: File| {
                file.seek(SeekFrom::Start(offset)).and_then(|_| file.write_all(&bytes[within]))
            };
            self.writable(&path)
                .and_then(write)
                .with_context(|| format!("cannot write {}", path.display()))
        })
    }

    /// The packed files with their bytes.
    fn packed(&self) -> impl Iterator<Item = (&Entry, Vec<u8>)> {
        let all = std::fs::read(self.folder.join(PACKED)).unwrap_or_default();
        self.listing.files[..self.listing.packed].iter().zip(&self.ends).map(move |(file, end)| {
            (file, all.get((end - file.len) as usize..*end as usize).unwrap_or_default().to_vec())
        })
    }

    /// The files that have other bytes in the project's folder than in its stream. Of those that are not packed, all within a piece that
    /// differs count, and this reads them all.
    pub(crate) fn rewritten(&self) -> BTreeSet<String> {
        let has_changed = |(file, bytes): &(&Entry, Vec<u8>)| {
            std::fs::read(self.root.join(&file.path)).ok().as_ref() != Some(bytes)
        };
        let (packed, pieces) = (self.packed().filter(has_changed), self.missing(self.total_len()));
        let others = self.listing.files.iter().zip(&self.ends).skip(self.listing.packed);
        let others = others.filter(|(file, end)| {
            let [first, last] =
                [*end - file.len, end.saturating_sub(1)].map(|at| at as usize / PIECE_LEN);
            file.len > 0 && pieces.range(first..=last).next().is_some()
        });
        packed
            .map(|(file, _)| file)
            .chain(others.map(|(file, _)| file))
            .map(|file| file.path.clone())
            .collect()
    }

    /// Writes the packed files, once their pieces are here.
    pub(crate) fn unpack(&self) -> Result<()> {
        self.packed().try_for_each(|(file, bytes)| self.close(file, &bytes))
    }

    /// Completes the other files, once all pieces are here.
    pub(crate) fn finish(&self) -> Result<()> {
        self.listing.files[self.listing.packed..]
            .iter()
            .try_for_each(|file| self.close(file, &[]))?;
        for path in self.listing.folders.iter().map(|path| self.root.join(path)) {
            ensure!(
                self.contains(&path),
                "a link at {} leads out of the project's folder; remove it",
                path.display()
            );
            std::fs::create_dir_all(&path)
                .with_context(|| format!("cannot make {}", path.display()))?;
        }
        write_atomically(&self.folder.join(WHOLE), [])
    }

    /// Writes the first bytes of a file, and gives it its length and its mode.
    fn close(&self, entry: &Entry, bytes: &[u8]) -> Result<()> {
        let path = self.root.join(&entry.path);
        let close = |mut file: File| {
            if entry.is_executable {
                crate::system::give_to_owner(&path)?;
            }
            file.write_all(bytes).and_then(|()| file.set_len(entry.len))
        };
        self.writable(&path)
            .and_then(close)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The project of these files, each with its length.
    fn offered(folder: &Path, files: &[(&str, usize)]) -> Project {
        let entry = |&(path, len): &(&str, usize)| {
            let whole = folder.join("mine").join(path);
            std::fs::create_dir_all(folder_of(&whole)).unwrap();
            std::fs::write(whole, path.repeat(len / path.len() + 1).split_at(len).0).unwrap();
            Entry { path: path.into(), len: len as u64, is_executable: false }
        };
        let files = files.iter().map(entry).collect();
        let listing = Listing { command: vec!["python".into()], files, ..Listing::default() };
        Project::create(folder, &folder.join("mine"), listing).unwrap()
    }

    fn begun(folder: &Path, from: &Project) -> Project {
        Project::begin(
            &folder.join("theirs"),
            &std::fs::read(from.listing_path()).unwrap(),
            &from.hash,
        )
        .unwrap()
    }

    /// Fetches at most so many pieces. Returns how many were missing.
    fn fetch(to: &Project, from: &Project, most: usize) -> Result<usize> {
        let missing = to.missing(to.total_len());
        for piece in missing.iter().rev().take(most) {
            to.write(*piece, &from.serve((piece * PIECE_LEN) as u64).context("not served")?)?;
        }
        if missing.len() <= most {
            to.unpack().and_then(|()| to.finish())?;
        }
        Ok(missing.len())
    }

    const LARGE: usize = PACKED_LEN_MAX as usize + 5;

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_download_goes_on_after_a_break_and_a_later_project_keeps_the_data() {
        let folder = &tempfile::tempdir().unwrap();
        let files = [("train.py", 100), ("empty", 0), ("old.py", 3), ("data/rows.bin", LARGE)];
        let mine = offered(folder.path(), &files);
        // What is packed is served as it was.
        std::fs::write(mine.root().join("old.py"), "new").unwrap();
        assert_eq!(Vec::from_iter(mine.rewritten()), ["old.py"]);
        let theirs = begun(folder.path(), &mine);
        assert_eq!([20, 20].map(|most| fetch(&theirs, &mine, most).unwrap()), [33, 13]);
        let read = |project: &Project, path| std::fs::read(project.root().join(path)).ok();
        for (path, _) in files {
            assert_eq!(read(&theirs, path) == read(&mine, path), path != "old.py", "{path}");
        }
        let later = offered(folder.path(), &[("train.py", 7), files[3]]);
        let theirs = begun(folder.path(), &later);
        assert!(!theirs.is_whole() && read(&theirs, "old.py").is_none());
        assert!(fetch(&theirs, &later, 20).unwrap() <= 1 && theirs.is_whole());
        assert_eq!(read(&theirs, "train.py").unwrap(), b"train.p");
    }

    #[test]
    fn changed_files_and_other_listings_are_refused() {
        let folder = &tempfile::tempdir().unwrap();
        let mine = offered(folder.path(), &[("rows.bin", LARGE)]);
        File::options()
            .write(true)
            .open(mine.root().join("rows.bin"))
            .unwrap()
            .write_all(b"x")
            .unwrap();
        assert_eq!(Vec::from_iter(mine.rewritten()), ["rows.bin"]);
        assert!(mine.serve(0).is_none() && mine.serve(PIECE_LEN as u64).is_some());
        assert!(
            [1, u64::MAX - PIECE_LEN as u64 + 1]
                .into_iter()
                .all(|offset| mine.serve(offset).is_none())
        );
        let other = std::fs::read_to_string(mine.listing_path()).unwrap().replace("python", "sh");
        let error = Project::begin(&folder.path().join("theirs"), other.as_bytes(), &mine.hash)
            .unwrap_err();
        assert!(error.to_string().contains("other code") && !folder.path().join("theirs").exists());
    }

    #[cfg(unix)]
    #[test]
    fn no_link_leads_a_download_out_of_its_folder() {
        for (link, target) in [("data", "outside"), ("train.py", "outside/new.py")] {
            let folder = &tempfile::tempdir().unwrap();
            let mine = offered(folder.path(), &[("train.py", 9), ("data/deep/rows.bin", 9)]);
            let (theirs, outside) = (begun(folder.path(), &mine), folder.path().join("outside"));
            std::fs::create_dir(&outside).unwrap();
            std::os::unix::fs::symlink(folder.path().join(target), theirs.root().join(link))
                .unwrap();
            assert!(
                format!("{:#}", fetch(&theirs, &mine, 9).unwrap_err()).contains("a link there")
            );
            assert_eq!(outside.read_dir().unwrap().count(), 0);
        }
    }
}
