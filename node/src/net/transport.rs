//! The transport: TCP with noise and yamux, QUIC, and DNS names. All bytes are counted.
//!
//! libp2p's own bandwidth metrics count inside the multiplexer. They miss handshakes, encryption and yamux headers.
//! Here TCP is counted at the socket, below all of these. The socket of QUIC is not accessible, so only the bytes in
//! its streams are counted. Packet headers, acknowledgements and handshakes are missing there.
//!
//! A connection on which nothing arrives for some seconds is closed. Both ends ping each other in shorter intervals, so
//! silence means that the path is broken.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent};
use libp2p::core::transport::{Boxed, global_only};
use libp2p::core::upgrade;
use libp2p::futures::{AsyncRead, AsyncWrite};
use libp2p::identity::Keypair;
use libp2p::{PeerId, Transport, noise, relay, tcp, yamux};

use super::heartbeat::Heartbeat;
use super::names::WithNames;
use super::throttle::{Throttle, Turn};

/// Bytes since the start over all connections, and the limit on those that are sent.
#[derive(Debug, Default)]
pub(super) struct ByteCounts {
    pub(super) incoming: AtomicU64,
    pub(super) outgoing: AtomicU64,
    throttle: Option<Throttle>,
}

impl ByteCounts {
    pub(super) fn new(up_limit_bytes_per_s: Option<f64>) -> ByteCounts {
        ByteCounts { throttle: up_limit_bytes_per_s.map(Throttle::new), ..ByteCounts::default() }
    }
}

/// Streams per connection. The protocols here need about six, requests a few more, and a relay one for every connection
/// that it carries. Each stream may make the other end hold a window of 256 KiB.
const STREAMS_MAX: usize = 128;

/// A handshake that takes longer is given up. This is enough for three round trips on any usable path.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

type Connected = (PeerId, StreamMuxerBox);

/// Builds the transport of a node. With a relay client it also supports relayed connections.
///
/// Call it inside a tokio runtime.
pub(super) fn build(
    keypair: &Keypair,
    counts: &Arc<ByteCounts>,
    silence_max: Duration,
    with_dns: bool,
    relay: Option<relay::client::Transport>,
) -> Result<Boxed<Connected>, noise::Error> {
    let (noise, yamux) = (noise::Config::new(keypair)?, multiplexer());
    let direct = tcp_and_quic(keypair, counts, silence_max, &noise, &yamux);
    let direct = if with_dns { WithNames::new(direct).boxed() } else { direct };
    Ok(match relay {
        Some(relay) => {
            let relayed = relay
                .upgrade(upgrade::Version::V1Lazy)
                .authenticate(noise)
                .multiplex(yamux)
                .timeout(HANDSHAKE_TIMEOUT)
                .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)));
            // The relayed transport comes first, because only it can tell relayed addresses from direct ones.
            relayed.or_transport(direct).map(|either, _| either.into_inner()).boxed()
        }
        None => direct,
    })
}

/// Builds a transport that dials only public addresses. So strangers cannot make it call the machines of a home.
pub(super) fn to_public_hosts(
    keypair: &Keypair,
    counts: &Arc<ByteCounts>,
    silence_max: Duration,
) -> Result<Boxed<Connected>, noise::Error> {
    let (noise, yamux) = (noise::Config::new(keypair)?, multiplexer());
    let direct = tcp_and_quic(keypair, counts, silence_max, &noise, &yamux);
    Ok(WithNames::new(global_only::Transport::new(direct).boxed()).boxed())
}

fn multiplexer() -> yamux::Config {
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(STREAMS_MAX);
    yamux
}

fn tcp_and_quic(
    keypair: &Keypair,
    counts: &Arc<ByteCounts>,
    silence_max: Duration,
    noise: &noise::Config,
    yamux: &yamux::Config,
) -> Boxed<Connected> {
    let tcp_counts = counts.clone();
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .map(move |inner, _| {
            let watchdog = Some(Watchdog::new(silence_max));
            Counted { inner, counts: tcp_counts.clone(), turn: Turn::default(), watchdog }
        })
        .upgrade(upgrade::Version::V1Lazy)
        .authenticate(noise.clone())
        .multiplex(yamux.clone())
        .timeout(HANDSHAKE_TIMEOUT)
        .map(move |(peer, muxer), _| {
            (peer, StreamMuxerBox::new(Heartbeat::new(muxer, silence_max / 2)))
        });
    with_quic(tcp.boxed(), keypair, counts, silence_max)
}

/// This build has only TCP.
#[cfg(not(feature = "quic"))]
fn with_quic(
    tcp: Boxed<Connected>,
    _: &Keypair,
    _: &Arc<ByteCounts>,
    _: Duration,
) -> Boxed<Connected> {
    tcp
}

#[cfg(feature = "quic")]
fn with_quic(
    tcp: Boxed<Connected>,
    keypair: &Keypair,
    counts: &Arc<ByteCounts>,
    silence_max: Duration,
) -> Boxed<Connected> {
    use libp2p::quic;

    let mut config = quic::Config::new(keypair);
    config.max_concurrent_stream_limit = STREAMS_MAX as u32;
    config.handshake_timeout = HANDSHAKE_TIMEOUT;
    config.max_idle_timeout = u32::try_from(silence_max.as_millis()).unwrap_or(u32::MAX);
    config.keep_alive_interval = silence_max / 3;
    let quic_counts = counts.clone();
    let quic = quic::tokio::Transport::new(config).map(move |(peer, inner), _| {
        (peer, StreamMuxerBox::new(CountedMuxer { inner, counts: quic_counts.clone() }))
    });
    tcp.or_transport(quic).map(|either, _| either.into_inner()).boxed()
}

/// Notices that nothing has arrived at a socket for too long.
struct Watchdog {
    silence_max: Duration,
    heard: Instant,
    timer: Pin<Box<tokio::time::Sleep>>,
}

impl Watchdog {
    fn new(silence_max: Duration) -> Self {
        let timer = Box::pin(tokio::time::sleep(silence_max));
        Self { silence_max, heard: Instant::now(), timer }
    }

    /// Passes on the result of a read, or fails. The read comes before the look at the clock. So if this process was
    /// stopped for a while, what arrived meanwhile counts.
    fn check<T>(&mut self, read: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if read.is_ready() {
            self.heard = Instant::now();
            return read;
        }
        while self.timer.as_mut().poll(cx).is_ready() {
            let due = self.heard + self.silence_max;
            if due <= Instant::now() {
                let said = format!("nothing arrived for {} s", self.silence_max.as_secs());
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, said)));
            }
            self.timer.as_mut().reset(due.into());
        }
        Poll::Pending
    }
}

/// A stream whose bytes are counted.
struct Counted<S> {
    turn: Turn,
    inner: S,
    counts: Arc<ByteCounts>,
    /// Only a TCP socket has one. QUIC notices silence by itself.
    watchdog: Option<Watchdog>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut read = Pin::new(&mut self.inner).poll_read(cx, buffer);
        if let Some(watchdog) = &mut self.watchdog {
            read = watchdog.check(read, cx);
        }
        let len = ready!(read)?;
        self.counts.incoming.fetch_add(len as u64, Ordering::Relaxed);
        Poll::Ready(Ok(len))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Counted { inner, counts, turn, .. } = &mut *self;
        let mut write =
            |cx: &mut Context<'_>, buffer: &[u8]| Pin::new(&mut *inner).poll_write(cx, buffer);
        let len = ready!(match &counts.throttle {
            Some(throttle) => turn.poll_write(throttle, cx, buffer, write),
            None => write(cx, buffer),
        })?;
        self.counts.outgoing.fetch_add(len as u64, Ordering::Relaxed);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

/// A connection whose streams are counted.
struct CountedMuxer<M> {
    inner: M,
    counts: Arc<ByteCounts>,
}

impl<M> CountedMuxer<M> {
    fn counted<S>(&self, inner: S) -> Counted<S> {
        Counted { inner, counts: self.counts.clone(), turn: Turn::default(), watchdog: None }
    }
}

impl<M> StreamMuxer for CountedMuxer<M>
where
    M: StreamMuxer + Unpin,
    M::Substream: Unpin,
{
    type Substream = Counted<M::Substream>;
    type Error = M::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::Substream, Self::Error>> {
        let stream = ready!(Pin::new(&mut self.inner).poll_inbound(cx))?;
        Poll::Ready(Ok(self.counted(stream)))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::Substream, Self::Error>> {
        let stream = ready!(Pin::new(&mut self.inner).poll_outbound(cx))?;
        Poll::Ready(Ok(self.counted(stream)))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamMuxerEvent, Self::Error>> {
        Pin::new(&mut self.inner).poll(cx)
    }
}
