//! The local interface of a running node: a Unix domain socket, `control`, in its data directory.
//!
//! A connection carries one line of JSON with a [`Request`], and one with its [`Answer`]. Only programs of the node's
//! user can connect (mode 0600). The socket cannot be reached from the network.

/// The socket's name in the data directory.
pub const SOCKET_NAME: &str = "control";

/// Maximum length of a request or an answer, in bytes. A full roster of identities fits.
#[cfg(unix)]
const LINE_LEN_MAX: u64 = 1 << 20;

#[cfg(unix)]
pub use unix::{Socket, ask};

#[cfg(unix)]
mod unix {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixStream;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;
    use std::time::Duration;

    use anyhow::{Context, Result};
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;
    use tokio::sync::Semaphore;

    use super::{LINE_LEN_MAX, SOCKET_NAME};
    use crate::daemon::report::api::Handle;
    use crate::daemon::report::api::{Answer, Request};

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
            let listener = by_short_path(directory, |path| UnixListener::bind(path))?;
            let task = tokio::spawn(listen(listener, handle));
            let socket = Socket { path, task };
            std::fs::set_permissions(&socket.path, std::fs::Permissions::from_mode(0o600))?;
            Ok(socket)
        }
    }

    impl Drop for Socket {
        fn drop(&mut self) {
            self.task.abort();
            let _ = std::fs::remove_file(&self.path);
        }
    }

    /// Opens the socket of a directory. The system takes only short paths, so a long one goes through a temporary link.
    fn by_short_path<T>(
        directory: &Path,
        open: impl FnOnce(&Path) -> std::io::Result<T>,
    ) -> std::io::Result<T> {
        const PATH_LEN_MAX: usize = 100;
        let path = directory.join(SOCKET_NAME);
        if path.as_os_str().len() <= PATH_LEN_MAX {
            return open(&path);
        }
        let folder = tempfile::tempdir()?;
        let link = folder.path().join("node");
        std::os::unix::fs::symlink(directory.canonicalize()?, &link)?;
        open(&link.join(SOCKET_NAME))
    }

    async fn listen(listener: UnixListener, handle: Handle) {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, _)) => {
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

    async fn serve(stream: tokio::net::UnixStream, handle: Handle) -> std::io::Result<()> {
        let (reader, mut writer) = stream.into_split();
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

    /// Sends a request to the node that runs with this data directory.
    ///
    /// # Errors
    /// No node runs there, or its answer cannot be read.
    pub fn ask(directory: &Path, request: &Request) -> Result<Answer> {
        use std::io::ErrorKind::{ConnectionRefused, NotFound};
        let newest = crate::storage::file::newest(directory);
        let path = newest.join(SOCKET_NAME);
        let none = || format!("no node runs with data directory {}", directory.display());
        let mut stream = match by_short_path(&newest, |path| UnixStream::connect(path)) {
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
        reader.read_line(&mut line).with_context(broken)?;
        serde_json::from_str(&line).with_context(broken)
    }
}

/// Sends a request to the node that runs with this data directory.
///
/// # Errors
/// Always: this system has no Unix domain sockets.
#[cfg(not(unix))]
pub fn ask(
    directory: &std::path::Path,
    _: &super::api::Request,
) -> anyhow::Result<super::api::Answer> {
    anyhow::bail!("{}: this system has no Unix domain sockets", directory.display())
}
