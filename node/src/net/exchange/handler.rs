//! The exchange protocol on one connection: one outgoing stream and one incoming stream.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::upgrade::ReadyUpgrade;
use libp2p::futures::{AsyncRead, AsyncWrite};
use libp2p::swarm::handler::ConnectionEvent;
use libp2p::swarm::{
    ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
};
use libp2p::{Stream, StreamProtocol};

use super::PROTOCOL;
use super::frame::{FrameDecoder, FrameError};
use super::outbox::{Outbox, TakenFrames};

/// Reads and writes the two streams of one connection.
///
/// A stream that was open and failed is not opened again. Frames may be lost with it, and the neighbor cannot notice
/// that. Instead the behaviour closes the connection, so that both ends see the link end. Only the opening itself is
/// retried, before any frame is sent.
pub(in super::super) struct Handler {
    frame_len_max: usize,
    outbox: Arc<Outbox>,
    outbound: Outbound,
    inbound: Inbound,
    openings_left: u32,
    surplus_left: u32,
    /// Events for the behaviour. At most the frames of one read of [`READ_LEN`] bytes, and a few more.
    events: VecDeque<ToBehaviour>,
}

/// An event that a connection reports to the behaviour.
#[derive(Debug)]
pub(in super::super) enum ToBehaviour {
    /// The peer has opened its stream, so it offers this connection as a link.
    Opened,
    Frame(Vec<u8>),
    /// The peer broke the protocol. Its stream is no longer read.
    Garbage(Garbage),
    /// The peer closed its stream after a whole frame.
    Ended,
    /// This node's stream is closed after its last frame.
    Finished,
    /// A stream broke or could not be opened.
    Failed(String),
    /// The peer does not speak the protocol. The connection may serve other protocols.
    Unsupported,
}

/// How a peer broke the exchange protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Garbage {
    /// The bytes are not a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer opened too many additional streams.
    #[error("opened stream after stream")]
    Streams,
}

enum Outbound {
    Wanted,
    Requested,
    Open { stream: Stream, buffer: Vec<u8>, written: usize, needs_flush: bool },
    Finishing(Stream),
    Closed,
}

enum Inbound {
    Waiting,
    Open { stream: Stream, decoder: FrameDecoder },
    Closed,
}

/// Attempts to open the outgoing stream, and the time for each.
const OPENINGS_MAX: u32 = 3;
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
/// Additional streams that a peer may open before it counts as hostile. All of them are dropped. A guess.
const SURPLUS_STREAMS_MAX: u32 = 4;
/// Bytes read from a stream at once. The buffer is on the stack, so an idle connection holds none.
const READ_LEN: usize = 8 * 1024;
/// Frames are joined into one write up to this length, because yamux splits writes at 16 KiB.
const WRITE_LEN: usize = 16 * 1024;
/// Writes and reads before the connection's other protocols run. A guess.
const STEPS_PER_POLL: usize = 16;

impl Handler {
    pub(super) fn new(frame_len_max: usize, outbox: Arc<Outbox>) -> Self {
        Self {
            openings_left: OPENINGS_MAX,
            surplus_left: SURPLUS_STREAMS_MAX,
            frame_len_max,
            outbox,
            outbound: Outbound::Wanted,
            inbound: Inbound::Waiting,
            events: VecDeque::new(),
        }
    }

    /// A handler that never offers its connection as a link, and drops the peer's stream.
    pub(super) fn passive(outbox: Arc<Outbox>) -> Self {
        Self { outbound: Outbound::Closed, inbound: Inbound::Closed, ..Self::new(0, outbox) }
    }

    fn on_inbound(&mut self, stream: Stream) {
        match self.inbound {
            Inbound::Waiting => {
                let decoder = FrameDecoder::new(self.frame_len_max);
                self.inbound = Inbound::Open { stream, decoder };
                self.events.push_back(ToBehaviour::Opened);
            }
            _ if self.surplus_left > 0 => self.surplus_left -= 1,
            Inbound::Open { .. } | Inbound::Closed => {
                self.events.push_back(ToBehaviour::Garbage(Garbage::Streams));
                self.inbound = Inbound::Closed;
            }
        }
    }

    fn on_opening_failed(&mut self, error: StreamUpgradeError<Infallible>) {
        self.openings_left = self.openings_left.saturating_sub(1);
        let event = match error {
            StreamUpgradeError::NegotiationFailed => ToBehaviour::Unsupported,
            StreamUpgradeError::Apply(never) => match never {},
            StreamUpgradeError::Timeout => ToBehaviour::Failed("opening a stream timed out".into()),
            StreamUpgradeError::Io(error) => {
                ToBehaviour::Failed(format!("cannot open a stream: {error}"))
            }
        };
        if matches!(event, ToBehaviour::Failed(_)) && self.openings_left > 0 {
            self.outbound = Outbound::Wanted;
        } else {
            self.outbound = Outbound::Closed;
            self.events.push_back(event);
        }
    }

    /// Writes once. Returns whether there was progress.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        match &mut self.outbound {
            Outbound::Open { stream, buffer, written, needs_flush } => {
                if *written == buffer.len() {
                    buffer.clear();
                    *written = 0;
                    match self.outbox.take(buffer, WRITE_LEN, cx) {
                        TakenFrames::Frames(_) => *needs_flush = true,
                        TakenFrames::Nothing | TakenFrames::Finished if *needs_flush => {
                            if Pin::new(stream).poll_flush(cx)?.is_pending() {
                                return Ok(false);
                            }
                            *needs_flush = false;
                            self.outbox.flushed();
                            // An idle link keeps no buffer.
                            *buffer = Vec::new();
                            return Ok(true);
                        }
                        TakenFrames::Nothing => return Ok(false),
                        TakenFrames::Finished => {
                            let Outbound::Open { stream, .. } =
                                std::mem::replace(&mut self.outbound, Outbound::Closed)
                            else {
                                unreachable!("matched above")
                            };
                            self.outbound = Outbound::Finishing(stream);
                            return Ok(true);
                        }
                    }
                }
                match Pin::new(stream).poll_write(cx, &buffer[*written..])? {
                    Poll::Ready(0) => Err(io::ErrorKind::WriteZero.into()),
                    Poll::Ready(n) => {
                        *written += n;
                        Ok(true)
                    }
                    Poll::Pending => Ok(false),
                }
            }
            Outbound::Finishing(stream) => match Pin::new(stream).poll_close(cx)? {
                Poll::Ready(()) => {
                    self.outbound = Outbound::Closed;
                    self.events.push_back(ToBehaviour::Finished);
                    Ok(true)
                }
                Poll::Pending => Ok(false),
            },
            Outbound::Wanted | Outbound::Requested | Outbound::Closed => Ok(false),
        }
    }

    /// Reads once. Returns whether there was progress.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        let Inbound::Open { stream, decoder } = &mut self.inbound else { return false };
        let mut bytes = [0; READ_LEN];
        let last = match Pin::new(stream).poll_read(cx, &mut bytes) {
            Poll::Pending => return false,
            Poll::Ready(Ok(0)) if decoder.is_between_frames() => ToBehaviour::Ended,
            Poll::Ready(Ok(0)) => ToBehaviour::Failed("stream ended inside a frame".into()),
            Poll::Ready(Err(error)) => ToBehaviour::Failed(format!("stream broke: {error}")),
            Poll::Ready(Ok(n)) => {
                let mut frames = VecDeque::new();
                let decoded = decoder.feed(&bytes[..n], &mut frames);
                self.events.extend(frames.into_iter().map(ToBehaviour::Frame));
                match decoded {
                    Ok(()) => return true,
                    Err(error) => ToBehaviour::Garbage(error.into()),
                }
            }
        };
        self.inbound = Inbound::Closed;
        self.events.push_back(last);
        true
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = ToBehaviour;
    type InboundProtocol = ReadyUpgrade<StreamProtocol>;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<Self::InboundProtocol> {
        SubstreamProtocol::new(ReadyUpgrade::new(PROTOCOL), ())
    }

    /// Keeps the connection while the outgoing stream is open or may still open. A peer that does not speak the
    /// protocol does not keep the connection open.
    fn connection_keep_alive(&self) -> bool {
        !matches!(self.outbound, Outbound::Closed)
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Self::InboundProtocol, Self::OutboundProtocol>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => self.on_inbound(opened.protocol),
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                let stream = opened.protocol;
                self.outbound =
                    Outbound::Open { stream, buffer: Vec::new(), written: 0, needs_flush: false };
            }
            ConnectionEvent::DialUpgradeError(failure) => self.on_opening_failed(failure.error),
            _ => {}
        }
    }

    /// Delivers frames that were read before it reads more. So a slow consumer stops the reading. Then the stream's
    /// window fills, and the peer waits.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, (), ToBehaviour>> {
        for _ in 0..STEPS_PER_POLL {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(event));
            }
            if matches!(self.outbound, Outbound::Wanted) {
                self.outbound = Outbound::Requested;
                let protocol = self.listen_protocol().with_timeout(OPENING_TIMEOUT);
                return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
            }
            let wrote = self.write(cx).unwrap_or_else(|error| {
                self.outbound = Outbound::Closed;
                self.events.push_back(ToBehaviour::Failed(format!("stream broke: {error}")));
                true
            });
            let read = self.read(cx);
            if !wrote && !read && self.events.is_empty() {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
