//! The memory through which a node and a script or program pass weights.
//!
//! Linux has files in memory. Windows keeps temporary files in memory while it has room. macOS would write them to the disk, so
//! scripts get POSIX shared memory there.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use memmap2::{MmapOptions, MmapRaw};
use parking_lot::Mutex;
use tempfile::NamedTempFile;

/// How the name of such a file begins. The number of its process follows.
const FILE_PREFIX: &str = "rumormill-weights-";

/// The folder of Linux whose files are in memory.
const IN_MEMORY: &str = "/dev/shm";

/// Number of bytes that are written at once to make room in a file.
const ZEROS: usize = 1 << 20;

/// A file in memory if this number of bytes fits there, and otherwise in the temporary folder. Containers have only 64 MB.
pub(crate) fn new_file(len: u64) -> io::Result<NamedTempFile> {
    let (mut builder, prefix) =
        (tempfile::Builder::new(), format!("{FILE_PREFIX}{}-", std::process::id()));
    builder.prefix(&prefix);
    remove_stale_files(&if cfg!(windows) { std::env::temp_dir() } else { IN_MEMORY.into() });
    if cfg!(unix)
        && fs4::available_space(IN_MEMORY).is_ok_and(|room| room >= len)
        && let Ok(file) = builder.tempfile_in(IN_MEMORY)
    {
        return Ok(file);
    }
    builder.tempfile()
}

/// Removes the files of nodes that were killed while their files had names.
fn remove_stale_files(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let owner = name.to_str().and_then(|name| {
            name.strip_prefix(FILE_PREFIX)?.split_once('-')?.0.parse::<u32>().ok()
        });
        if owner.is_some_and(super::has_ended) {
            // That of another user stays.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Bytes that a script maps into its memory. Messages settle who may write when.
pub(crate) struct Shared {
    medium: Mutex<Medium>,
    name: Name,
}

enum Medium {
    /// On a full disk, writing to a file fails with an error. Writing to its map would kill the node.
    File(File),
    /// Only Linux promises that a file and its map agree.
    Mapped(MmapRaw),
}

enum Name {
    File(tempfile::TempPath),
    #[cfg_attr(windows, expect(dead_code, reason = "Windows has no POSIX shared memory"))]
    Memory(PathBuf),
}

impl Shared {
    /// A file of `len` bytes, of which the first `reserved` have their room at once. It is in memory if `room` bytes are free there.
    pub(crate) fn file(len: usize, reserved: usize, room: u64) -> io::Result<Shared> {
        let (mut file, path) = new_file(room)?.into_parts();
        // On a full disk, a write to a hole in the file would kill the script.
        let zeros = vec![0; ZEROS.min(reserved)];
        let mut starts = (0..reserved).step_by(ZEROS);
        starts.try_for_each(|at| file.write_all(&zeros[..ZEROS.min(reserved - at)]))?;
        file.set_len(len as u64)?;
        let medium = match cfg!(target_os = "linux") {
            true => Medium::File(file),
            false => Medium::Mapped(MmapOptions::new().len(len).map_raw(&file)?),
        };
        Ok(Shared { medium: Mutex::new(medium), name: Name::File(path) })
    }

    /// POSIX shared memory of `len` bytes.
    #[cfg(unix)]
    fn memory(len: usize) -> io::Result<Shared> {
        use rustix::shm::{Mode, OFlags};
        // macOS takes names of up to 31 letters.
        let random = libp2p::identity::ed25519::SecretKey::generate();
        let path = PathBuf::from(format!("/rumormill-{}", hex::encode(&random.as_ref()[..8])));
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR;
        let file = File::from(rustix::shm::open(&path, flags, Mode::RUSR | Mode::WUSR)?);
        let name = Name::Memory(path);
        file.set_len(len as u64)?;
        let map = MmapOptions::new().len(len).map_raw(&file)?;
        Ok(Shared { medium: Mutex::new(Medium::Mapped(map)), name })
    }

    /// POSIX shared memory of `len` bytes, if this system has no files in memory.
    pub(crate) fn instead_of_file(len: usize) -> Option<Shared> {
        #[cfg(unix)]
        if !Path::new(IN_MEMORY).is_dir() {
            return Shared::memory(len).ok();
        }
        let _ = len;
        None
    }

    /// The name by which a script opens it, and whether that is the name of POSIX shared memory.
    pub(crate) fn name(&self) -> (&Path, bool) {
        match &self.name {
            Name::File(path) => (path, false),
            Name::Memory(path) => (path, true),
        }
    }

    /// Removes the name, so that no `kill -9` leaves the bytes behind. Windows refuses while a script has them, and is asked again at the end.
    pub(crate) fn remove_name(&self) {
        self.name.remove();
    }

    /// Reads from this byte on.
    pub(crate) fn read(&self, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        match &mut *self.medium.lock() {
            Medium::File(file) => {
                file.seek(SeekFrom::Start(at as u64)).and_then(|_| file.read_exact(bytes))
            }
            Medium::Mapped(map) => {
                let from = within(map, at, bytes.len())?;
                // SAFETY: the range is within the map, which no reference points into. Any bytes are valid.
                #[expect(unsafe_code, reason = "macOS can only map its shared memory")]
                unsafe {
                    from.copy_to_nonoverlapping(bytes.as_mut_ptr(), bytes.len());
                }
                Ok(())
            }
        }
    }

    /// Writes from this byte on.
    pub(crate) fn write(&self, at: usize, bytes: &[u8]) -> io::Result<()> {
        match &mut *self.medium.lock() {
            Medium::File(file) => {
                file.seek(SeekFrom::Start(at as u64)).and_then(|_| file.write_all(bytes))
            }
            Medium::Mapped(map) => {
                let to = within(map, at, bytes.len())?;
                // SAFETY: the range is within the map, which is writable, and which no reference points into.
                #[expect(unsafe_code, reason = "macOS can only map its shared memory")]
                unsafe {
                    to.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                }
                Ok(())
            }
        }
    }
}

/// The start of a range of bytes, if the map has all of them.
fn within(map: &MmapRaw, at: usize, len: usize) -> io::Result<*mut u8> {
    let fits = at.checked_add(len).is_some_and(|end| end <= map.len());
    fits.then(|| map.as_mut_ptr().wrapping_add(at)).ok_or(io::ErrorKind::UnexpectedEof.into())
}

impl Name {
    fn remove(&self) {
        match self {
            Name::File(path) => _ = std::fs::remove_file(path),
            #[cfg(unix)]
            Name::Memory(path) => _ = rustix::shm::unlink(path),
            #[cfg(windows)]
            Name::Memory(_) => {}
        }
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        self.remove();
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn another_process_sees_the_bytes_until_the_name_is_removed() {
        for shared in [Shared::memory(8).unwrap(), Shared::file(8, 4, 8).unwrap()] {
            let path = match shared.name() {
                (name, true) => Path::new(IN_MEMORY).join(name.strip_prefix("/").unwrap()),
                (path, false) => path.into(),
            };
            shared.write(5, b"abc").unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), b"\0\0\0\0\0abc");
            File::options().write(true).open(&path).unwrap().write_all(b"xy").unwrap();
            shared.remove_name();
            let mut bytes = [9; 3];
            shared.read(0, &mut bytes).unwrap();
            assert_eq!((&bytes, path.exists()), (b"xy\0", false));
            assert!(shared.read(6, &mut bytes).is_err());
        }
    }
}
