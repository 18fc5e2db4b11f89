//! Tells the other end of a TCP connection that this end is there.
//!
//! A ping waits for its answer. On a slow line, that answer may queue behind a download for half a minute. The downloading end
//! would be silent meanwhile, and lose its connection. So it also opens a stream and resets it, which needs no answer.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent, StreamMuxerExt};
use tokio::time::{Instant, Interval, MissedTickBehavior};

/// A connection that is never silent for longer than an interval.
pub(super) struct Heartbeat<M> {
    inner: M,
    interval: Interval,
}

impl<M> Heartbeat<M> {
    pub(super) fn new(inner: M, period: Duration) -> Self {
        let mut interval = tokio::time::interval_at(Instant::now() + period, period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Heartbeat { inner, interval }
    }
}

impl<M: StreamMuxer + Unpin> StreamMuxer for Heartbeat<M> {
    type Substream = M::Substream;
    type Error = M::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<M::Substream, M::Error>> {
        self.inner.poll_inbound_unpin(cx)
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<M::Substream, M::Error>> {
        self.inner.poll_outbound_unpin(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), M::Error>> {
        self.inner.poll_close_unpin(cx)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamMuxerEvent, M::Error>> {
        while self.interval.poll_tick(cx).is_ready() {
            drop(self.inner.poll_outbound_unpin(cx)?);
        }
        self.inner.poll_unpin(cx)
    }
}
