//! A segment: an origin's signed records of one height, and the part of them that a neighbor lacks.

use bincode::{Decode, Encode};
use rumormill_base::id::{Height, NodeId, Origin, RunId};
use rumormill_base::keys::{Keys, Scheme, Signature};

/// One bit that a member signs with its records. Only the training method knows what it means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Tag(pub bool);

/// A signed prefix of an origin's records of one height.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Segment {
    /// Bytes per round, from the height's first round on. The last count is not zero.
    pub counts: Vec<u16>,
    /// The records, which only the training method can read, all rounds one after the other.
    pub bytes: Vec<u8>,
    /// The origin says that it will add no more records to this segment.
    pub closed: bool,
    /// It is the same in the whole segment.
    pub tag: Tag,
    /// The origin's signature over domain, run, origin, height and all fields above.
    pub signature: Signature,
}

/// The part of a segment that a neighbor lacks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SegmentDelta {
    /// The height.
    pub height: u64,
    /// The origin.
    pub origin: u16,
    /// Length of the prefix that the receiver is known to hold, in bytes.
    pub offset: u32,
    /// The round, within the height, of the first byte of the delta.
    pub first_round: u16,
    /// Byte counts of the whole segment, from `first_round` on.
    pub counts: Vec<u16>,
    /// The bytes after the offset.
    pub bytes: Vec<u8>,
    /// The origin will add no more records ([`Segment::closed`]).
    pub closed: bool,
    /// The tag of the segment.
    pub tag: Tag,
    /// The origin's signature over the whole segment ([`Segment::signature`]).
    pub signature: Signature,
}

/// The limits of a segment, from the manifest.
#[derive(Clone, Copy, Debug)]
pub struct SegmentLimits {
    /// Rounds in the height.
    pub rounds: usize,
    /// Maximum number of bytes in one round.
    pub bytes_per_round: usize,
    /// Maximum number of bytes in the report, which follows the last round like one more round.
    pub report: usize,
}

impl SegmentLimits {
    /// Maximum number of entries in a segment's counts.
    pub(super) fn counts_max(&self) -> usize {
        self.rounds + 1
    }
}

/// What a statement belongs to, and how it is signed.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// The run.
    pub run: &'a RunId,
    /// The height.
    pub height: Height,
    /// How statements are signed.
    pub scheme: Scheme,
    /// Bounds on a segment.
    pub limits: SegmentLimits,
}

/// BLAKE3 of a segment's records, from which a proposal's digest is made. If there are no records, `tag` makes
/// no difference.
pub fn segment_hash(tag: Tag, counts: &[u16], bytes: &[u8]) -> [u8; 32] {
    let tag = if bytes.is_empty() { Tag::default() } else { tag };
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[tag.0.into()]).update(&(counts.len() as u64).to_le_bytes());
    for count in counts {
        hasher.update(&count.to_le_bytes());
    }
    hasher.update(bytes);
    *hasher.finalize().as_bytes()
}

/// Whether `prefix` is [`counts_of_prefix`] of `counts`, without making it.
fn is_counts_of_prefix(prefix: &[u16], counts: &[u16], len: usize) -> bool {
    // All rounds but the last one that has bytes are whole; the last may be cut short.
    match prefix.split_last() {
        None => len == 0,
        Some((last, whole)) => {
            let before: usize = whole.iter().map(|&count| usize::from(count)).sum();
            *last > 0
                && counts.len() > whole.len()
                && counts[..whole.len()] == *whole
                && counts[whole.len()] >= *last
                && before + usize::from(*last) == len
        }
    }
}

/// The canonical counts of the first `len` bytes: no trailing zeros.
pub fn counts_of_prefix(counts: &[u16], len: usize) -> Vec<u16> {
    let mut left = len;
    let mut prefix = Vec::with_capacity(counts.len());
    for &count in counts {
        if left == 0 {
            break;
        }
        let taken = left.min(usize::from(count));
        prefix.push(taken as u16);
        left -= taken;
    }
    prefix
}

fn statement(context: &Context<'_>, origin: &NodeId, closed: bool, hash: &[u8; 32]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v2 segment");
    hasher.update(&context.run.0);
    hasher.update(&origin.0);
    hasher.update(&context.height.0.to_le_bytes());
    hasher.update(&[u8::from(closed)]);
    hasher.update(hash);
    *hasher.finalize().as_bytes()
}

impl Segment {
    /// Signs a prefix of this node's own records.
    pub fn sign(
        context: &Context<'_>,
        keys: &Keys,
        tag: Tag,
        counts: Vec<u16>,
        bytes: Vec<u8>,
        closed: bool,
    ) -> Segment {
        let hash = segment_hash(tag, &counts, &bytes);
        let signature = keys.sign(&statement(context, &keys.id(), closed, &hash));
        Segment { counts, bytes, closed, tag, signature }
    }

    /// Whether counts fit the bytes and the limits, in canonical form.
    pub fn fits(&self, limits: SegmentLimits) -> bool {
        counts_fit(&self.counts, self.bytes.len(), limits)
    }

    /// Number of bytes that are records: all bytes before the report.
    pub fn records(&self, limits: SegmentLimits) -> usize {
        self.counts.iter().take(limits.rounds).map(|&count| usize::from(count)).sum()
    }

    /// Whether `origin` signed this statement.
    pub fn is_signed_by(&self, context: &Context<'_>, origin: &NodeId) -> bool {
        let hash = segment_hash(self.tag, &self.counts, &self.bytes);
        let digest = statement(context, origin, self.closed, &hash);
        context.scheme.verify(origin, &digest, &self.signature)
    }

    /// Whether the first statement is a prefix of the second.
    pub(super) fn is_prefix_of(&self, longer: &Segment) -> bool {
        (longer.tag == self.tag || self.bytes.is_empty())
            && longer.bytes.starts_with(&self.bytes)
            && is_counts_of_prefix(&self.counts, &longer.counts, self.bytes.len())
    }

    /// Whether two statements of one origin cannot both be honest.
    pub fn contradicts(&self, other: &Segment) -> bool {
        !(self.is_prefix_of(other) || other.is_prefix_of(self))
    }

    /// The part that a neighbor lacks if it holds the first `offset` bytes. If the offset is beyond the segment, this
    /// is the whole segment.
    pub fn delta(&self, height: u64, origin: Origin, offset: usize) -> SegmentDelta {
        let offset = if offset > self.bytes.len() { 0 } else { offset };
        let first_round = self.round_at(offset);
        SegmentDelta {
            height,
            origin: origin.0,
            offset: offset as u32,
            first_round: first_round as u16,
            counts: self.counts.get(first_round..).unwrap_or_default().to_vec(),
            bytes: self.bytes[offset..].to_vec(),
            closed: self.closed,
            tag: self.tag,
            signature: self.signature,
        }
    }

    /// The round of the first byte after `offset`. If there is none, the last round.
    pub(super) fn round_at(&self, offset: usize) -> usize {
        let mut before = 0;
        let mut start = 0;
        for (round, &count) in self.counts.iter().enumerate() {
            start = round;
            before += usize::from(count);
            if before > offset {
                break;
            }
        }
        start
    }
}

fn counts_fit(counts: &[u16], len: usize, limits: SegmentLimits) -> bool {
    let most =
        |part: usize| if part < limits.rounds { limits.bytes_per_round } else { limits.report };
    counts.len() <= limits.counts_max()
        && counts.last() != Some(&0)
        && counts.iter().enumerate().all(|(index, &count)| usize::from(count) <= most(index))
        && counts.iter().map(|&count| usize::from(count)).sum::<usize>() == len
}
