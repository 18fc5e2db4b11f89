//! The bytes of a log.
//!
//! A header names the format and the run. Then come the entries. Each one has its length, the
//! length's complement, and the first eight bytes of its BLAKE3 hash.

use std::path::{Path, PathBuf};

use rumormill::base::codec;
use rumormill::base::id::RunId;
use rumormill::protocol::Entry;

use super::error::StoreError;

/// First bytes of the log; the last two are the version of its format.
pub(super) const MAGIC: [u8; 16] = *b"rumormill log 05";

/// Those of releases 0.1.0 to 0.4.0. Their logs have the same entries, but none with a verdict.
pub(super) const RELEASED_MAGIC: [u8; 16] = *b"rumormill log 04";

/// [`MAGIC`] and the run.
pub(super) const HEADER_LEN: usize = MAGIC.len() + 32;

/// The longest entry: a certified height of the largest roster and segments.
const ENTRY_LEN_MAX: usize = 256 << 20;

/// Length, its complement, checksum.
pub(super) const ENTRY_HEADER_LEN: usize = 16;

/// An entry of the log, and its place in the file.
#[derive(Clone, Debug, PartialEq)]
pub struct Logged {
    /// The byte at which the entry begins.
    pub offset: u64,
    /// The entry.
    pub entry: Entry,
}

/// Appends an entry in the log's format.
pub(super) fn push_entry(bytes: &mut Vec<u8>, payload: &[u8]) {
    let len = payload.len() as u32;
    bytes.extend(len.to_le_bytes());
    bytes.extend((!len).to_le_bytes());
    bytes.extend(&blake3::hash(payload).as_bytes()[..8]);
    bytes.extend(payload);
}

/// The entries of a log.
pub(super) struct ParsedLog {
    /// Each entry, and the length of its payload.
    pub(super) entries: Vec<(Logged, usize)>,
    /// The byte after the last whole entry.
    pub(super) end: usize,
}

pub(super) fn damaged(path: &Path, offset: u64, problem: String) -> StoreError {
    StoreError::Damaged { path: path.into(), offset, problem }
}

/// Reads the bytes of a run's log.
pub(super) fn parse(path: &Path, bytes: &[u8], run: RunId) -> Result<ParsedLog, StoreError> {
    let found = bytes.strip_prefix(&MAGIC).or(bytes.strip_prefix(&RELEASED_MAGIC));
    let found = found.and_then(|rest| rest.first_chunk());
    let found = RunId(*found.ok_or_else(|| unknown(path.into(), bytes))?);
    if found != run {
        return Err(StoreError::Run { path: path.into(), found, expected: run });
    }
    let mut entries = Vec::new();
    let mut start = HEADER_LEN;
    while start < bytes.len() {
        let rest = &bytes[start..];
        // After a power failure, some file systems leave zeros instead of the last data.
        if rest.iter().all(|&byte| byte == 0) {
            break;
        }
        if rest.len() >= 8 && word(rest, 0) != !word(rest, 4) {
            return Err(damaged(path, start as u64, "its length is not plausible".into()));
        }
        let Some(payload) = frame(rest) else { break };
        let entry = entry_of(&rest[..ENTRY_HEADER_LEN], payload)
            .map_err(|problem| damaged(path, start as u64, problem))?;
        entries.push((Logged { offset: start as u64, entry }, payload.len()));
        start += ENTRY_HEADER_LEN + payload.len();
    }
    Ok(ParsedLog { entries, end: start })
}

/// The error for a file that does not begin like a log of this version.
fn unknown(path: PathBuf, bytes: &[u8]) -> StoreError {
    let name = &MAGIC[..MAGIC.len() - 2];
    match bytes.strip_prefix(name).and_then(|rest| rest.get(..MAGIC.len() - name.len())) {
        Some(version) if !bytes.starts_with(&MAGIC) && !bytes.starts_with(&RELEASED_MAGIC) => {
            StoreError::Version { path, found: String::from_utf8_lossy(version).into_owned() }
        }
        _ => StoreError::Format { path },
    }
}

/// Decodes an entry, if its checksum is the one in the header.
pub(super) fn entry_of(header: &[u8], payload: &[u8]) -> Result<Entry, String> {
    if blake3::hash(payload).as_bytes()[..8] != header[8..] {
        return Err("its checksum does not match".into());
    }
    codec::decode::<Entry, ENTRY_LEN_MAX>(payload).map_err(|error| error.to_string())
}

/// The payload of the entry at the start of `bytes`; `None` if it is cut short.
fn frame(bytes: &[u8]) -> Option<&[u8]> {
    let len = word(bytes.get(..4)?, 0) as usize;
    bytes.get(ENTRY_HEADER_LEN..ENTRY_HEADER_LEN.checked_add(len)?)
}

pub(super) fn word(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}
