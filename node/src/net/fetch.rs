//! Requests and responses: a length and raw bytes. The length is checked before the bytes are read.
//!
//! They carry what a node asks for once, such as a manifest or a part of the history. Each request opens its own
//! stream, which costs about 800 bytes over TCP. So they are too expensive for continuous data.

use std::io;
use std::time::Duration;

use libp2p::StreamProtocol;
use libp2p::futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use libp2p::request_response;
use tokio::time::timeout;

/// The protocol name that both ends negotiate.
pub(super) const PROTOCOL: StreamProtocol = StreamProtocol::new("/rumormill/fetch/2");

/// Maximum time for a request and its response. It suffices for a megabyte at 10 kbit/s.
pub(super) const WHOLE_TIME_MAX: Duration = Duration::from_secs(900);

/// Number of bytes that count as progress.
const PIECE: usize = 1 << 14;

/// Reads and writes messages up to the given lengths.
#[derive(Debug, Clone)]
pub(super) struct RawCodec {
    pub(super) request_len_max: usize,
    pub(super) response_len_max: usize,
    /// Maximum time for each [`PIECE`] of a message.
    pub(super) patience: Duration,
}

/// A message longer than this node accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("message of {len} bytes, at most {max} are allowed")]
pub struct TooLong {
    /// The announced length.
    pub len: u64,
    /// The limit.
    pub max: usize,
}

/// The length in front of a message, little endian.
const LEN_BYTES: usize = 4;

async fn read<T>(io: &mut T, len_max: usize, patience: Duration) -> io::Result<Vec<u8>>
where
    T: AsyncRead + Unpin + Send,
{
    let mut len = [0; LEN_BYTES];
    timeout(patience, io.read_exact(&mut len)).await??;
    let len = u64::from(u32::from_le_bytes(len));
    if len > len_max as u64 {
        return Err(io::Error::new(io::ErrorKind::InvalidData, TooLong { len, max: len_max }));
    }
    // Memory grows with the bytes that arrive, not with the announced length.
    let mut message = Vec::new();
    for start in (0..len as usize).step_by(PIECE) {
        message.resize((start + PIECE).min(len as usize), 0);
        timeout(patience, io.read_exact(&mut message[start..])).await??;
    }
    Ok(message)
}

async fn write<T>(io: &mut T, message: &[u8], patience: Duration) -> io::Result<()>
where
    T: AsyncWrite + Unpin + Send,
{
    let len = u32::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    io.write_all(&len.to_le_bytes()).await?;
    for piece in message.chunks(PIECE) {
        // The reader makes room for several pieces at a time.
        timeout(4 * patience, io.write_all(piece)).await??;
    }
    Ok(())
}

impl request_response::Codec for RawCodec {
    type Protocol = StreamProtocol;
    type Request = Vec<u8>;
    type Response = Vec<u8>;

    async fn read_request<T>(&mut self, _: &StreamProtocol, io: &mut T) -> io::Result<Vec<u8>>
    where
        T: AsyncRead + Unpin + Send,
    {
        read(io, self.request_len_max, self.patience).await
    }

    async fn read_response<T>(&mut self, _: &StreamProtocol, io: &mut T) -> io::Result<Vec<u8>>
    where
        T: AsyncRead + Unpin + Send,
    {
        read(io, self.response_len_max, self.patience).await
    }

    async fn write_request<T>(
        &mut self,
        _: &StreamProtocol,
        io: &mut T,
        request: Vec<u8>,
    ) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        write(io, &request, self.patience).await
    }

    async fn write_response<T>(
        &mut self,
        _: &StreamProtocol,
        io: &mut T,
        response: Vec<u8>,
    ) -> io::Result<()>
    where
        T: AsyncWrite + Unpin + Send,
    {
        write(io, &response, self.patience).await
    }
}
