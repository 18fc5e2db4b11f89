//! Limits what all connections of a node send together.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

/// A stream writes at once what the limit allows in this time. So streams take turns, and pings are not held up for long.
const TURN: Duration = Duration::from_millis(50);

/// A limit on the bytes per second.
#[derive(Debug)]
pub(super) struct Throttle {
    bytes_per_s: f64,
    /// When a line of this speed would have sent all that was written.
    free_at: Mutex<Instant>,
}

impl Throttle {
    pub(super) fn new(bytes_per_s: f64) -> Throttle {
        Throttle { bytes_per_s, free_at: Mutex::new(Instant::now()) }
    }

    /// Notes written bytes. Returns when their stream may write again.
    fn spend(&self, bytes: usize, now: Instant) -> Instant {
        let mut free_at = self.free_at.lock();
        *free_at = now.max(*free_at) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s);
        *free_at - TURN
    }
}

/// The wait of one stream for its next turn.
#[derive(Default)]
pub(super) struct Turn(Option<Pin<Box<Sleep>>>);

impl Turn {
    /// Writes a part of the buffer when it is this stream's turn.
    pub(super) fn poll_write(
        &mut self,
        throttle: &Throttle,
        cx: &mut Context<'_>,
        buffer: &[u8],
        write: impl FnOnce(&mut Context<'_>, &[u8]) -> Poll<std::io::Result<usize>>,
    ) -> Poll<std::io::Result<usize>> {
        if let Some(wait) = &mut self.0 {
            ready!(wait.as_mut().poll(cx));
        }
        let room = (throttle.bytes_per_s * TURN.as_secs_f64()).ceil() as usize;
        let len = ready!(write(cx, &buffer[..buffer.len().min(room)]))?;
        let now = Instant::now();
        let next = throttle.spend(len, now);
        self.0 = (next > now).then(|| Box::pin(tokio::time::sleep_until(next)));
        Poll::Ready(Ok(len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_queue_up_and_idle_time_is_not_saved() {
        let throttle = Throttle::new(1000.0);
        let (second, now) = (Duration::from_secs(1), Instant::now());
        assert_eq!(throttle.spend(1000, now) + TURN, now + second);
        assert_eq!(throttle.spend(2000, now) + TURN, now + 3 * second);
        assert_eq!(throttle.spend(1000, now + 60 * second) + TURN, now + 61 * second);
    }
}
