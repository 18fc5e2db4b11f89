//! Frames that stay in the process.
//!
//! A simulation of a thousand nodes would spend nine tenths of its time for frames on copying records into bytes and
//! back. A [`Passed`] frame shares the sender's segments instead. Its length is the one that its bytes would have, so
//! traffic is counted as usual. The receiver does not check the signatures again, so only honest nodes pass frames.

use std::sync::Arc;

use crate::base::codec::{encoded_len, varint_len};
use crate::consensus::ledger::SegmentRef;
use crate::protocol::message::{Exchange, Frame};

/// A frame of an exchange as a value.
#[derive(Clone, Debug)]
pub struct Passed(Arc<FrameContent>);

/// The content of a frame. It is behind one pointer, because queues also hold small values.
#[derive(Clone, Debug)]
struct FrameContent {
    /// Everything but the segments.
    rest: Exchange,
    segments: Vec<SegmentRef>,
    encoded_len: usize,
}

impl Passed {
    pub(in crate::protocol) fn new(rest: Exchange, segments: Vec<SegmentRef>) -> Passed {
        assert!(rest.segments.is_empty(), "segments are passed beside the exchange");
        let frame = Frame::Exchange(rest);
        let encoded_len = encoded_len(&frame) - varint_len(0)
            + varint_len(segments.len())
            + segments.iter().map(SegmentRef::encoded_len).sum::<usize>();
        let Frame::Exchange(rest) = frame else { unreachable!("made above") };
        Passed(Arc::new(FrameContent { rest, segments, encoded_len }))
    }

    pub(in crate::protocol) fn into_parts(self) -> (Exchange, Vec<SegmentRef>) {
        let FrameContent { rest, segments, .. } = Arc::unwrap_or_clone(self.0);
        (rest, segments)
    }

    /// The length of [`Passed::encode`]. Traffic is counted by it.
    pub fn encoded_len(&self) -> usize {
        self.0.encoded_len
    }
}
