//! The local interface of a running node: a channel, `control`, in its data directory.
//!
//! A connection carries one line of JSON with a [`Request`], and one with its [`Answer`]. Only programs of the node's
//! user can connect. The channel cannot be reached from the network.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;

use crate::daemon::report::api::{Answer, Handle, Request};
use crate::system::{self, Listener};

/// The socket's name in the data directory.
pub const SOCKET_NAME: &str = "control";

/// Maximum length of a request or an answer, in bytes. A full roster of identities fits.
const LINE_LEN_MAX: u64 = 1 << 20;

/// Maximum number of connections that are served at a time.
const CONNECTIONS_MAX: usize = 8;

/// Maximum time for a connection, and for writing a request.
const PATIENCE: Duration = Duration::from_secs(10);

/// The socket of a running node. It is removed when this value is dropped.
pub struct Socket {
    path: PathBuf,
    task: tokio::task::JoinHandle<()>,
}

impl Socket {
    /// Listens in a data directory whose lock is held.
    ///
    /// # Errors
    /// The system refused.
    pub fn open(directory: &Path, handle: Handle) -> std::io::Result<Socket> {
        let path = directory.join(SOCKET_NAME);
        // This process holds the directory's lock. So an existing socket is left over from a node that has ended.
        let _ = std::fs::remove_file(&path);
        let task = tokio::spawn(listen(Listener::bind_anywhere(&path)?, handle));
        Ok(Socket { path, task })
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.task.abort();
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn listen(mut listener: Listener, handle: Handle) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        match listener.accept().await {
            Ok(stream) => {
                let handle = handle.clone();
                tokio::spawn(async move {
                    // A client that is too slow or hangs up gets no answer.
                    let _ = tokio::time::timeout(PATIENCE, serve(stream, handle)).await;
                    drop(place);
                });
            }
            // Most likely the process has too many open files. That passes.
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite, handle: Handle) -> std::io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let mut line = Vec::new();
    let mut reader = tokio::io::BufReader::new(reader.take(LINE_LEN_MAX));
    reader.read_until(b'\n', &mut line).await?;
    let answer = match serde_json::from_slice::<Request>(&line) {
        Ok(request) => handle.ask(request).await,
        Err(error) => Some(Answer::Refused { reason: format!("not a request: {error}") }),
    };
    let ended = || Answer::Refused { reason: "the node is ending".into() };
    let mut text = serde_json::to_vec(&answer.unwrap_or_else(ended))?;
    text.push(b'\n');
    writer.write_all(&text).await
}

/// The node has accepted a connection, but has not answered in time.
#[derive(Debug, thiserror::Error)]
#[error("the node with data directory {} does not answer; it may be suspended or overloaded. `rumormill list` shows its process", .0.display())]
pub(crate) struct Unanswered(PathBuf);

/// Sends a request to the node that runs with this data directory.
///
/// # Errors
/// No node runs there, or its answer cannot be read.
pub fn ask(directory: &Path, request: &Request) -> Result<Answer> {
    use std::io::ErrorKind::{ConnectionRefused, NotFound, TimedOut, WouldBlock};
    let path = crate::storage::file::newest(directory).join(SOCKET_NAME);
    let none = || format!("no node runs with data directory {}", directory.display());
    let mut stream = match system::connect(&path) {
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => {
            anyhow::bail!("{}; `rumormill list` shows your runs", none())
        }
        connected => connected.with_context(none)?,
    };
    let broken = || format!("the node at {} does not answer", path.display());
    let (reading, writing) = (Some(2 * PATIENCE), Some(PATIENCE));
    stream.set_read_timeout(reading).with_context(broken)?;
    stream.set_write_timeout(writing).with_context(broken)?;
    let text = serde_json::to_string(request)? + "\n";
    stream.write_all(text.as_bytes()).with_context(broken)?;
    let mut line = String::new();
    let mut reader = BufReader::new(stream.take(LINE_LEN_MAX));
    match reader.read_line(&mut line) {
        Err(error) if matches!(error.kind(), TimedOut | WouldBlock) => {
            anyhow::bail!(Unanswered(directory.into()))
        }
        read => read.with_context(broken)?,
    };
    serde_json::from_str(&line).with_context(broken)
}
