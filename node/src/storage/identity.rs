//! A node's identity: an Ed25519 key in its data directory. Also the directory's lock.
//!
//! The file `identity.key` is one line of text: `rumormill-ed25519-seed-1`, a space, and the 32 bytes of the seed as 64
//! hexadecimal digits. Only its owner can read it. It is written whole or not at all: first under another name, then
//! flushed to the disk, then renamed if no identity exists yet.
//!
//! The lock keeps two daemons from using one directory. Otherwise they could sign different things with one key. The
//! operating system holds the lock, and releases it however the process ends.

use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Once;

use anyhow::{Context, Result, anyhow, ensure};
use libp2p::PeerId;
use libp2p::identity::{Keypair, PublicKey, ed25519};
use rumormill::base::id::NodeId;

use super::file::folder_of;
use crate::system;

/// The name of the key's file in the data directory.
pub const FILE_NAME: &str = "identity.key";

/// The name of the lock's file in the data directory.
pub const LOCK_FILE_NAME: &str = "lock";

const TAG: &str = "rumormill-ed25519-seed-1";

/// Maximum number of bytes that are read. A valid file is shorter.
const FILE_LEN_MAX: u64 = 256;

/// A node's secret key.
#[derive(Clone)]
pub struct Identity {
    seed: [u8; 32],
    keypair: ed25519::Keypair,
}

/// Why this process cannot use the data directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds it.
    #[error(
        "the data directory {} is in use by another node; choose another one with --data-dir, or \
         stop that node", directory.display()
    )]
    InUse {
        /// The directory.
        directory: PathBuf,
    },
    /// The lock file cannot be made or locked.
    #[error("cannot lock {}: {source}", path.display())]
    Io {
        /// The lock file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

/// Random bytes from the system.
pub fn random_bytes() -> [u8; 32] {
    *Identity::generate().seed()
}

impl Identity {
    /// Reads the identity in `directory`, or makes one there on the first start. If two processes
    /// do so at once, both get the same.
    ///
    /// # Errors
    /// If the file is there and is unreadable, damaged or open to others, or cannot be created.
    pub fn load_or_create(directory: &Path) -> Result<Self> {
        if !Self::exists(directory) {
            Self::generate().save(directory)?;
        }
        // Another process may have written its file first. Then that file counts.
        Self::load(&directory.join(FILE_NAME))
    }

    /// Reads the identity in `directory`. If there is none, returns a new one and does not save it.
    ///
    /// The identity is missing, for example, in a copy that was made for verification by others.
    ///
    /// # Errors
    /// If the file is there and is unreadable, damaged or open to others.
    pub fn load_or_any(directory: &Path) -> Result<Self> {
        let path = directory.join(FILE_NAME);
        if path.exists() { Self::load(&path) } else { Ok(Self::generate()) }
    }

    /// Whether a directory holds an identity, readable or not.
    pub fn exists(directory: &Path) -> bool {
        directory.join(FILE_NAME).exists()
    }

    /// Writes the identity into a directory, and creates the directory if needed. An existing identity stays.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn save(&self, directory: &Path) -> Result<()> {
        crate::system::create_private_folder(directory)
            .with_context(|| format!("cannot create the identity in {}", directory.display()))?;
        self.save_as(&directory.join(FILE_NAME))
    }

    /// Writes the identity to a file of any name, readable by its owner only.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn save_as(&self, path: &Path) -> Result<()> {
        create(path, self).with_context(|| format!("cannot create the identity {}", path.display()))
    }

    /// Reads an identity from its file.
    ///
    /// # Errors
    /// If the file is missing, unreadable, damaged or open to others.
    pub fn load(path: &Path) -> Result<Self> {
        let shown = path.display();
        let failed = |source| anyhow!("cannot read the identity {shown}: {source}");
        let file = File::open(path).map_err(failed)?;
        // systemd grants a service its credentials by an access list, which looks like access for a group.
        let is_credential = std::env::var_os("CREDENTIALS_DIRECTORY")
            .is_some_and(|folder| !folder.is_empty() && path.starts_with(folder));
        if let Some(mode) =
            open_to_others(&file).map_err(failed)?.filter(|mode| !(is_credential && *mode == 0o440))
        {
            ensure!(
                keeps_no_modes(folder_of(path)),
                "the identity {shown} is accessible to other users (mode {mode:03o}); if none of them has read it, \
                 run chmod 600 {shown}"
            );
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                say!(
                    "warning: the drive of {shown} keeps no modes, so other users of this machine may read this secret key; if there \
                     are any, work on another drive"
                );
            });
        }
        let mut text = Vec::new();
        file.take(FILE_LEN_MAX).read_to_end(&mut text).map_err(failed)?;
        parse(&text)
            .map(Self::from_seed)
            .map_err(|found| anyhow!("the identity {shown} is damaged: {found}; restore it from a backup, or move it away to start \
                 as a new node"))
    }

    /// A new identity from the system's randomness.
    pub fn generate() -> Self {
        let secret = ed25519::SecretKey::generate();
        let seed = secret.as_ref().try_into().expect("an Ed25519 seed has 32 bytes");
        Self::from_seed(seed)
    }

    /// The identity of a seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        let mut copy = seed;
        let secret =
            ed25519::SecretKey::try_from_bytes(&mut copy).expect("any 32 bytes are a seed");
        Self { seed, keypair: secret.into() }
    }

    /// The 32 bytes that everything else follows from. A program that has them can act as this node.
    pub fn seed(&self) -> &[u8; 32] {
        &self.seed
    }

    /// The key for libp2p.
    pub fn to_keypair(&self) -> Keypair {
        self.keypair.clone().into()
    }

    /// The name for the protocol: the public key itself.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.keypair.public().to_bytes())
    }

    /// The name for libp2p.
    pub fn peer_id(&self) -> PeerId {
        self.to_keypair().public().to_peer_id()
    }
}

/// Shows the public name, never the secret.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.peer_id())
    }
}

/// The node behind a libp2p name, if that holds an Ed25519 key.
pub fn node_of(peer: PeerId) -> Option<NodeId> {
    // Ed25519 keys are short enough that the name holds the key itself, not its hash.
    const IDENTITY_HASH: u64 = 0;
    let hash = peer.as_ref();
    if hash.code() != IDENTITY_HASH {
        return None;
    }
    let key = PublicKey::try_decode_protobuf(hash.digest()).ok()?.try_into_ed25519().ok()?;
    Some(NodeId(key.to_bytes()))
}

/// The libp2p name of a node; `None` if its id is no public key.
pub fn peer_of(node: NodeId) -> Option<PeerId> {
    let key = ed25519::PublicKey::try_from_bytes(&node.0).ok()?;
    Some(PublicKey::from(key).to_peer_id())
}

fn parse(text: &[u8]) -> Result<[u8; 32], String> {
    let text = std::str::from_utf8(text).map_err(|_| "not text".to_owned())?;
    if text.is_empty() {
        return Err("empty".into());
    }
    let digits = text
        .strip_prefix(TAG)
        .and_then(|rest| rest.strip_prefix(' '))
        .ok_or_else(|| format!("does not begin with {TAG:?}"))?;
    let digits = digits.strip_suffix('\n').ok_or("ends early or is too long")?;
    if digits.len() != 64 {
        return Err(format!("{} digits instead of 64", digits.len()));
    }
    hex::FromHex::from_hex(digits).map_err(|_| "not hexadecimal".into())
}

/// Writes the file under a temporary name. Then renames it, if the final name is still free.
fn create(path: &Path, identity: &Identity) -> io::Result<()> {
    let directory = folder_of(path);
    let line = format!("{TAG} {}\n", hex::encode(identity.seed));
    // Every process and thread has its own temporary name, so that none writes into another's file.
    let (process, node) = (std::process::id(), identity.node_id());
    let unfinished = directory.join(format!("{FILE_NAME}.{process}.{node:?}"));
    let written = (|| {
        let mut file = system::private_file(&unfinished)?;
        file.write_all(line.as_bytes())?;
        file.sync_all()?;
        drop(file);
        match fs::hard_link(&unfinished, path) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            // Some file systems have no hard links. There the last of several first starts wins.
            Err(_) => fs::rename(&unfinished, path),
        }
    })();
    // If this fails, an unused file stays behind.
    let _ = fs::remove_file(&unfinished);
    written?;
    system::confirm(&[], directory)
}

/// Whether even a new private file in this folder is open to others, as on FAT, or on a Windows drive in WSL.
fn keeps_no_modes(folder: &Path) -> bool {
    let file = tempfile::NamedTempFile::new_in(folder);
    file.and_then(|file| open_to_others(file.as_file())).is_ok_and(|mode| mode.is_some())
}

/// The permission bits, if they give other users access.
fn open_to_others(file: &File) -> io::Result<Option<u32>> {
    Ok(system::open_to_others(&file.metadata()?))
}

/// The exclusive right to use a data directory. It ends when this value is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    /// An open file holds the lock.
    file: File,
}

impl Drop for DirectoryLock {
    /// Closing the file is not enough while another thread starts a process, which has a copy for a moment.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl DirectoryLock {
    /// Locks the directory, and creates it if needed.
    ///
    /// # Errors
    /// If another process holds it, or the lock file cannot be made.
    pub fn acquire(directory: &Path) -> Result<Self, LockError> {
        let path = directory.join(LOCK_FILE_NAME);
        let failed = |source| LockError::Io { path: path.clone(), source };
        crate::system::create_private_folder(directory).map_err(failed)?;
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(Self { file }),
            Err(TryLockError::WouldBlock) => Err(LockError::InUse { directory: directory.into() }),
            Err(TryLockError::Error(source)) => Err(failed(source)),
        }
    }
}

/// The end of a node's libp2p name, which is enough for people and for `rumormill leave --to`.
pub(crate) fn short_name(node: &NodeId) -> String {
    ending(&name_of(node))
}

/// The end of a libp2p name, by which people tell nodes apart.
pub(crate) fn ending(name: &str) -> String {
    format!("…{}", name.get(name.len().saturating_sub(SHORT_LEN)..).unwrap_or(name))
}

/// Number of characters in a short name.
const SHORT_LEN: usize = 12;

/// A node's libp2p name.
pub(crate) fn name_of(node: &NodeId) -> String {
    peer_of(*node).map_or_else(|| node.to_string(), |peer| peer.to_string())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn directory() -> tempfile::TempDir {
        tempfile::tempdir().unwrap()
    }

    #[test]
    fn the_second_start_finds_the_first_ones_identity() {
        let directory = directory();
        let below = directory.path().join("made/on/the/way");
        let first = Identity::load_or_create(&below).unwrap();
        let second = Identity::load_or_create(&below).unwrap();
        assert_eq!(first.seed(), second.seed());
        let files: Vec<_> = fs::read_dir(&below).unwrap().map(|f| f.unwrap().file_name()).collect();
        assert_eq!(files, [FILE_NAME], "nothing unfinished stays");
    }

    #[test]
    fn simultaneous_first_starts_agree() {
        let directory = directory();
        let seeds: Vec<_> = std::thread::scope(|scope| {
            let start = || *Identity::load_or_create(directory.path()).unwrap().seed();
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(start)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(seeds.iter().all(|seed| *seed == seeds[0]));
    }

    #[cfg(unix)]
    #[test]
    fn the_file_is_for_its_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let directory = directory();
        Identity::load_or_create(directory.path()).unwrap();
        let path = directory.path().join(FILE_NAME);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let error = Identity::load_or_create(directory.path()).unwrap_err().to_string();
        assert!(error.contains("mode 644") && error.contains("chmod 600"), "{error}");
    }

    #[test]
    fn a_damaged_file_is_named_and_left_alone() {
        let directory = directory();
        Identity::load_or_create(directory.path()).unwrap();
        let path = directory.path().join(FILE_NAME);
        let whole = fs::read(&path).unwrap();
        let mut not_hex = whole.clone();
        not_hex[TAG.len() + 5] = b'x';
        let long = [whole.clone(), whole.clone()].concat();
        let damaged = [&b""[..], &whole[..10], &whole[..whole.len() - 1], &not_hex, &long, b"\xff"];
        for bytes in damaged {
            fs::write(&path, bytes).unwrap();
            let error = Identity::load_or_create(directory.path()).unwrap_err();
            assert!(error.to_string().contains("is damaged"), "{error}");
            assert!(error.to_string().contains(FILE_NAME), "{error}");
            assert_eq!(fs::read(&path).unwrap(), bytes);
        }
    }

    #[test]
    fn names_convert_both_ways() {
        let identity = Identity::from_seed([7; 32]);
        assert_eq!(node_of(identity.peer_id()), Some(identity.node_id()));
        assert_eq!(peer_of(identity.node_id()), Some(identity.peer_id()));
        // A random libp2p name is a hash of no key.
        assert_eq!(node_of(PeerId::random()), None);
    }

    /// RFC 8032, section 7.1, test 1.
    #[test]
    fn a_seed_gives_its_public_key() {
        let hex = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
        let seed = parse(format!("{TAG} {hex}\n").as_bytes()).unwrap();
        let public = Identity::from_seed(seed).node_id().to_string();
        assert_eq!(public, "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a");
    }

    #[test]
    fn a_directory_has_one_holder() {
        let directory = directory();
        let lock = DirectoryLock::acquire(directory.path()).unwrap();
        let error = DirectoryLock::acquire(directory.path()).unwrap_err();
        assert_matches!(error, LockError::InUse { .. });
        drop(lock);
        DirectoryLock::acquire(directory.path()).unwrap();
    }
}
