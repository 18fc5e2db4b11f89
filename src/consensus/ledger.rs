//! The ledger: which member measured which byte along which shared direction.
//!
//! An origin's records of one height are a [`Segment`]: its bytes in the order of its assignment, the byte count of each
//! round, and one Ed25519 signature over the whole prefix. The position of a byte gives its round and slot, so a record
//! takes one byte on the wire.
//!
//! Segments only grow. Of two honest statements of one origin about one height, one is a prefix of the other. If
//! neither is, both together are [`Evidence`] of equivocation. Then the origin's records of that height do not count
//! any more.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bincode::{Decode, Encode};
use rumormill_base::codec::varint_len;
use rumormill_base::id::{NodeId, Origin};
use rumormill_base::keys::Signature;

mod segment;

pub use self::segment::{
    Context, Segment, SegmentDelta, SegmentLimits, Tag, counts_of_prefix, segment_hash,
};

/// Two signed statements of one origin about one height that cannot both be honest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Evidence {
    /// The height that both statements are about.
    pub height: u64,
    /// The origin that signed both.
    pub origin: u16,
    /// The statement held first.
    pub first: Segment,
    /// The statement that contradicts it.
    pub second: Segment,
}

/// What an insertion did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inserted {
    /// The origin's segment grew by this many records.
    Extended(usize),
    /// Nothing was new. This number of records were duplicates.
    Duplicate(usize),
    /// The delta starts beyond the held prefix, or does not fit it. So the segment is needed from its start. Nothing
    /// was changed, and no node is at fault.
    NeedsWhole,
    /// The origin contradicted itself; the ledger keeps the evidence and drops the segment.
    Equivocation,
}

/// Why a statement was refused. The ledger is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InsertError {
    /// The origin is not in the roster of that height.
    #[error("origin {0} is not in the roster")]
    UnknownOrigin(u16),
    /// Counts and bytes do not fit the limits or each other.
    #[error("segment of origin {0} breaks its limits")]
    Limits(u16),
    /// A whole statement carries a signature that is not its origin's.
    #[error("segment of origin {0} is not signed by it")]
    Signature(u16),
    /// The claimed evidence proves nothing.
    #[error("evidence against origin {0} proves nothing")]
    NoEvidence(u16),
}

/// A segment as ledgers hold it. Ledgers with the same segment share it.
///
/// The order of the fields matters for speed. A simulation of many nodes mostly waits for memory, and the first fields
/// answer most questions about a segment.
#[derive(Debug)]
#[repr(C)]
pub struct StoredSegment {
    /// All versions of a segment that its own node made share this value. Of two such versions, the shorter one is a
    /// prefix of the longer one. So nodes of one process need not compare their bytes.
    line: Option<Arc<()>>,
    recent: Recent,
    segment: Segment,
    hash: OnceLock<[u8; 32]>,
}

/// Number of last bytes of a segment that [`Recent`] keeps.
const RECENT: usize = 8;

/// The end of a segment.
#[derive(Debug)]
struct Recent {
    /// The segment's length and whether it is closed.
    len: u32,
    closed: bool,
    /// The last bytes. If there are fewer, zeros come first.
    bytes: [u8; RECENT],
    /// Their rounds within the height.
    rounds: [u16; RECENT],
}

impl Recent {
    fn new(segment: &Segment) -> Recent {
        let len = segment.bytes.len();
        let mut recent = Recent {
            len: len as u32,
            closed: segment.closed,
            bytes: [0; RECENT],
            rounds: [0; RECENT],
        };
        let rounds = segment.counts.iter().enumerate().rev();
        let rounds =
            rounds.flat_map(|(round, &count)| std::iter::repeat_n(round as u16, count.into()));
        let last = segment.bytes.iter().rev().zip(rounds).take(RECENT);
        for (index, (&byte, round)) in (0..RECENT).rev().zip(last) {
            (recent.bytes[index], recent.rounds[index]) = (byte, round);
        }
        recent
    }
}

impl PartialEq for StoredSegment {
    fn eq(&self, other: &StoredSegment) -> bool {
        self.segment == other.segment
    }
}

/// Encoded as the segment alone.
impl Encode for StoredSegment {
    fn encode<E: bincode::enc::Encoder>(
        &self,
        encoder: &mut E,
    ) -> Result<(), bincode::error::EncodeError> {
        self.segment.encode(encoder)
    }
}

impl<Context> Decode<Context> for StoredSegment {
    fn decode<D: bincode::de::Decoder<Context = Context>>(
        decoder: &mut D,
    ) -> Result<StoredSegment, bincode::error::DecodeError> {
        Ok(StoredSegment::with_line(Decode::decode(decoder)?, None))
    }
}

bincode::impl_borrow_decode!(StoredSegment);

impl StoredSegment {
    fn new(segment: Segment) -> Arc<StoredSegment> {
        Arc::new(StoredSegment::with_line(segment, None))
    }

    fn with_line(segment: Segment, line: Option<Arc<()>>) -> StoredSegment {
        StoredSegment { line, recent: Recent::new(&segment), segment, hash: OnceLock::new() }
    }

    /// The number of its bytes.
    fn len(&self) -> usize {
        self.recent.len as usize
    }

    /// Whether it is closed.
    pub fn is_closed(&self) -> bool {
        self.recent.closed
    }

    /// The bytes after the first `offset`, each with its round within the height. `None` if there are none, or more
    /// than `RECENT`.
    pub fn recent(&self, offset: usize) -> Option<impl Iterator<Item = (usize, u8)> + Clone> {
        let new = self.len().checked_sub(offset).filter(|new| (1..=RECENT).contains(new))?;
        let Recent { bytes, rounds, .. } = &self.recent;
        let rounds = rounds[RECENT - new..].iter().map(|&round| usize::from(round));
        Some(rounds.zip(bytes[RECENT - new..].iter().copied()))
    }

    /// Whether this is a prefix of a later statement of the same origin.
    fn is_prefix_of(&self, longer: &StoredSegment) -> bool {
        match (&self.line, &longer.line) {
            (Some(own), Some(other)) if Arc::ptr_eq(own, other) => self.len() <= longer.len(),
            _ => self.segment.is_prefix_of(&longer.segment),
        }
    }

    /// The segment.
    pub fn segment(&self) -> &Segment {
        &self.segment
    }

    /// [`segment_hash`] of the first `len` bytes. The hash of the whole segment is computed once.
    pub fn hash_of_prefix(&self, len: usize) -> [u8; 32] {
        let Segment { counts, bytes, tag, .. } = &self.segment;
        if len == bytes.len() {
            return *self.hash.get_or_init(|| segment_hash(*tag, counts, bytes));
        }
        segment_hash(*tag, &counts_of_prefix(counts, len), &bytes[..len])
    }
}

/// A segment that a neighbor is told of, from an offset on. Its bytes are only copied when it becomes a
/// [`SegmentDelta`].
#[derive(Clone, Debug)]
pub struct SegmentRef {
    /// The height.
    pub height: u64,
    /// The origin.
    pub origin: Origin,
    /// Number of bytes that the neighbor is known to hold, at most the segment's length.
    pub offset: usize,
    /// The segment, signed by its origin.
    pub held: Arc<StoredSegment>,
}

impl SegmentRef {
    /// The delta that goes over the wire.
    pub fn delta(&self) -> SegmentDelta {
        self.held.segment.delta(self.height, self.origin, self.offset)
    }

    /// The length of the delta's encoding.
    pub fn encoded_len(&self) -> usize {
        let len = self.held.len();
        let counted = |counts: &[u16]| counts.iter().map(|&count| varint_len(count.into())).sum();
        let (first_round, counts, counts_len): (usize, usize, usize) =
            match self.held.recent(self.offset) {
                // Every count takes one byte.
                Some(mut recent) if len <= 250 => {
                    let (first, _) = recent.next().expect("there is one at least");
                    let last = recent.last().map_or(first, |(last, _)| last);
                    (first, last + 1 - first, last + 1 - first)
                }
                _ => {
                    let first = self.held.segment.round_at(self.offset);
                    let counts = self.held.segment.counts.get(first..).unwrap_or_default();
                    (first, counts.len(), counted(counts))
                }
            };
        let new = len - self.offset;
        let numbers = [self.origin.index(), self.offset, first_round, counts, new];
        varint_len(self.height as usize)
            + numbers.map(varint_len).iter().sum::<usize>()
            + counts_len
            + new
            + size_of::<bool>()
            + varint_len(0)
            + size_of::<Signature>()
    }
}

/// Statements that are known to be signed by their origin, so that other ledgers of the process need not check them
/// again. Each run needs its own value, because the context of signatures is not compared.
///
/// Up to [`VERSIONS_MAX`] statements per origin are kept, in [`HEIGHTS_MAX`] heights.
#[derive(Debug, Default)]
pub struct VerifiedSegments {
    heights: BTreeMap<u64, Vec<Vec<Arc<StoredSegment>>>>,
}

/// Maximum number of statements that are remembered per origin and height. Mostly there is one per round.
const VERSIONS_MAX: usize = 32;

/// Number of heights for which statements are remembered. A node holds fewer heights.
const HEIGHTS_MAX: usize = 20;

impl VerifiedSegments {
    /// The statement that a delta completes, if it was checked before.
    fn find(&self, delta: &SegmentDelta) -> Option<&Arc<StoredSegment>> {
        let versions = self.heights.get(&delta.height)?.get(usize::from(delta.origin))?;
        let (offset, first_round) = (delta.offset as usize, usize::from(delta.first_round));
        versions.iter().rev().find(|held| {
            let segment = &held.segment;
            // Eight bytes tell nearly all versions apart, and are compared at once.
            segment.signature.0[..8] == delta.signature.0[..8]
                && segment.signature == delta.signature
                && (segment.closed, segment.tag) == (delta.closed, delta.tag)
                && segment.bytes.len() == offset + delta.bytes.len()
                && segment.bytes[offset..] == delta.bytes
                && segment.counts.get(first_round..) == Some(&delta.counts)
        })
    }

    fn remember(&mut self, height: u64, origin: Origin, held: &Arc<StoredSegment>) {
        let by_origin = self.heights.entry(height).or_default();
        if by_origin.len() <= origin.index() {
            by_origin.resize(origin.index() + 1, Vec::new());
        }
        let versions = &mut by_origin[origin.index()];
        if versions.len() == VERSIONS_MAX {
            versions.remove(0);
        }
        versions.push(Arc::clone(held));
        if self.heights.len() > HEIGHTS_MAX {
            self.heights.pop_first();
        }
    }
}

/// All records of one height that a node holds.
///
/// The roster bounds its size. For each origin there is at most one segment of `K·E` bytes with its report, and one
/// piece of evidence.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// By origin; an empty segment is not kept.
    segments: Vec<Option<Arc<StoredSegment>>>,
    /// The lengths of `segments`, for comparisons with what neighbors hold.
    lens: Vec<u32>,
    closed_later: Vec<u16>,
    /// Origins that contradicted themselves, with the proof.
    evidence: BTreeMap<Origin, Evidence>,
    /// Origins with a changed segment, in the order of the changes.
    changes: Vec<u16>,
}

impl Ledger {
    /// An empty ledger for a roster of `roster_len`.
    pub fn new(roster_len: usize) -> Ledger {
        Ledger {
            segments: vec![None; roster_len],
            lens: vec![0; roster_len],
            closed_later: vec![0; roster_len],
            evidence: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// The segment held of `origin`. `None` if there is none, or the origin contradicted itself.
    pub fn segment(&self, origin: Origin) -> Option<&Segment> {
        self.held(origin).map(|held| &held.segment)
    }

    /// The segment held of `origin`, with its hash.
    pub fn held(&self, origin: Origin) -> Option<&Arc<StoredSegment>> {
        self.segments.get(origin.index()).and_then(Option::as_ref)
    }

    /// Number of bytes held of `origin`.
    pub fn len_of(&self, origin: Origin) -> usize {
        self.lens.get(origin.index()).map_or(0, |&len| len as usize)
    }

    /// Number of bytes held, by origin.
    pub fn lens(&self) -> &[u32] {
        &self.lens
    }

    /// By origin: 1 if the held segment was closed after its last bytes came, otherwise 0. Only then can a neighbor have these
    /// bytes from this node without knowing that they are the last ones.
    pub fn closed_later(&self) -> &[u16] {
        &self.closed_later
    }

    /// A number that changes whenever the ledger changes.
    pub fn version(&self) -> usize {
        self.changes.len()
    }

    /// Origins with a changed segment, in the order of the changes. A derived value notes how many of them it includes.
    pub fn changes(&self) -> &[u16] {
        &self.changes
    }

    fn put(&mut self, origin: Origin, held: Option<Arc<StoredSegment>>) {
        let len = held.as_ref().map_or(0, |held| held.recent.len);
        let has_grown = std::mem::replace(&mut self.lens[origin.index()], len) < len;
        self.closed_later[origin.index()] =
            (!has_grown && held.as_ref().is_some_and(|held| held.is_closed())).into();
        self.segments[origin.index()] = held;
        self.changes.push(origin.0);
    }

    /// Number of origins in the roster of this height.
    pub fn roster_len(&self) -> usize {
        self.segments.len()
    }

    /// Proofs of equivocation, by origin.
    pub fn evidence(&self) -> &BTreeMap<Origin, Evidence> {
        &self.evidence
    }

    /// Replaces this node's own segment with a newly signed one.
    ///
    /// # Panics
    /// If the new segment does not extend the held one.
    pub fn set_own(&mut self, origin: Origin, segment: Segment) {
        assert!(
            self.segment(origin).is_none_or(|held| held.is_prefix_of(&segment)),
            "an own segment only ever grows"
        );
        let line = self.held(origin).and_then(|held| held.line.clone()).unwrap_or_default();
        self.put(origin, Some(Arc::new(StoredSegment::with_line(segment, Some(line)))));
    }

    /// Shares a segment that its origin has signed with other ledgers of this process.
    pub fn share(&self, height: u64, origin: Origin, checked: &mut VerifiedSegments) {
        if let Some(Some(held)) = self.segments.get(origin.index()) {
            checked.remember(height, origin, held);
        }
    }

    /// Replaces a segment with the part that a certificate covers.
    pub fn set_certified(&mut self, origin: Origin, segment: Option<Segment>) {
        self.put(origin, segment.map(StoredSegment::new));
    }

    /// Takes a delta that completes a statement whose signature was checked before. Returns `None` if there is no such
    /// statement, or if the held segment is not a prefix of it. Then [`Ledger::insert`] decides.
    pub fn insert_checked(
        &mut self,
        delta: &SegmentDelta,
        checked: &VerifiedSegments,
    ) -> Option<Inserted> {
        let found = checked.find(delta)?;
        self.insert_held(Origin(delta.origin), delta.offset as usize, found)
    }

    /// Takes a segment that is known to be signed by its origin, like [`Ledger::insert_checked`]. The neighbor sent it
    /// from `offset` on.
    pub fn insert_held(
        &mut self,
        origin: Origin,
        offset: usize,
        found: &Arc<StoredSegment>,
    ) -> Option<Inserted> {
        if origin.index() >= self.segments.len() || self.evidence.contains_key(&origin) {
            return None;
        }
        let new_len = found.len();
        let mut before = 0;
        if let Some(held) = &self.segments[origin.index()] {
            before = held.len();
            let closes = found.is_closed() && !held.is_closed();
            if !held.is_prefix_of(found) {
                return None;
            }
            if new_len == before && !closes {
                return Some(Inserted::Duplicate(new_len - offset));
            }
        } else if new_len == 0 {
            return None;
        }
        if offset > before {
            return None;
        }
        self.put(origin, Some(Arc::clone(found)));
        Some(Inserted::Extended(new_len - before))
    }

    /// Inserts what a neighbor sent of `origin`'s segment.
    ///
    /// # Errors
    /// The statement breaks a limit or is not signed by its origin; nothing was changed.
    pub fn insert(
        &mut self,
        context: &Context<'_>,
        id: &NodeId,
        delta: SegmentDelta,
    ) -> Result<Inserted, InsertError> {
        let origin = Origin(delta.origin);
        if origin.index() >= self.segments.len() {
            return Err(InsertError::UnknownOrigin(delta.origin));
        }
        if self.evidence.contains_key(&origin) {
            return Ok(Inserted::Duplicate(delta.bytes.len()));
        }
        let held = self.segment(origin);
        let offset = delta.offset as usize;
        let held_len = held.map_or(0, |segment| segment.bytes.len());
        if offset > held_len {
            return Ok(Inserted::NeedsWhole);
        }
        let first_round = usize::from(delta.first_round);
        let mut counts = match held {
            Some(segment) if offset > 0 => {
                // Before the delta's first round, the counts are those of the held prefix.
                counts_of_prefix(&segment.counts, offset)
            }
            _ => Vec::new(),
        };
        let most = context.limits.counts_max();
        if first_round > most || delta.counts.len() > most {
            return Err(InsertError::Limits(delta.origin));
        }
        counts.resize(first_round, 0);
        counts.extend(&delta.counts);
        let mut bytes = held.map_or_else(Vec::new, |segment| segment.bytes[..offset].to_vec());
        bytes.extend(&delta.bytes);
        let SegmentDelta { closed, tag, signature, .. } = delta;
        let candidate = Segment { counts, bytes, closed, tag, signature };
        if !candidate.fits(context.limits) {
            // Counts that do not add up may come from another prefix than the one held.
            return match offset {
                0 => Err(InsertError::Limits(delta.origin)),
                _ => Ok(Inserted::NeedsWhole),
            };
        }
        self.insert_candidate(context, id, origin, candidate, offset)
    }

    fn insert_candidate(
        &mut self,
        context: &Context<'_>,
        id: &NodeId,
        origin: Origin,
        candidate: Segment,
        offset: usize,
    ) -> Result<Inserted, InsertError> {
        let new_len = candidate.bytes.len();
        let held = self.segment(origin);
        if let Some(segment) = held {
            let news = new_len > segment.bytes.len() || (candidate.closed && !segment.closed);
            if !news && !candidate.contradicts(segment) {
                return Ok(Inserted::Duplicate(new_len - offset));
            }
        } else if new_len == 0 && !candidate.closed {
            return Ok(Inserted::Duplicate(0));
        }
        if !candidate.is_signed_by(context, id) {
            return match offset {
                0 => Err(InsertError::Signature(origin.0)),
                _ => Ok(Inserted::NeedsWhole),
            };
        }
        match held {
            Some(segment) if segment.contradicts(&candidate) => {
                let evidence = Evidence {
                    height: context.height.0,
                    origin: origin.0,
                    first: segment.clone(),
                    second: candidate,
                };
                self.put(origin, None);
                self.evidence.insert(origin, evidence);
                Ok(Inserted::Equivocation)
            }
            // A shorter statement that says "closed" although a longer one exists.
            Some(segment) if segment.bytes.len() > new_len => {
                Ok(Inserted::Duplicate(new_len - offset))
            }
            segment => {
                let before = segment.map_or(0, |segment| segment.bytes.len());
                self.put(origin, Some(StoredSegment::new(candidate)));
                Ok(Inserted::Extended(new_len - before))
            }
        }
    }

    /// Takes evidence found by another node. Returns whether it is new.
    ///
    /// # Errors
    /// The two statements do not contradict each other, or are not both signed by the origin.
    pub fn insert_evidence(
        &mut self,
        context: &Context<'_>,
        id: &NodeId,
        evidence: Evidence,
    ) -> Result<bool, InsertError> {
        let origin = Origin(evidence.origin);
        if origin.index() >= self.segments.len() {
            return Err(InsertError::UnknownOrigin(evidence.origin));
        }
        if self.evidence.contains_key(&origin) {
            return Ok(false);
        }
        let proves = evidence.height == context.height.0
            && evidence.first.fits(context.limits)
            && evidence.second.fits(context.limits)
            && evidence.first.contradicts(&evidence.second)
            && evidence.first.is_signed_by(context, id)
            && evidence.second.is_signed_by(context, id);
        if !proves {
            return Err(InsertError::NoEvidence(evidence.origin));
        }
        self.put(origin, None);
        self.evidence.insert(origin, evidence);
        Ok(true)
    }

    /// Puts back evidence from this node's own log. It was checked before it was written.
    pub fn restore_evidence(&mut self, evidence: Evidence) {
        let origin = Origin(evidence.origin);
        if origin.index() < self.segments.len() {
            self.put(origin, None);
            self.evidence.entry(origin).or_insert(evidence);
        }
    }

    /// Notes that a certified set names `origin` as one that contradicted itself. The evidence need not be sent again,
    /// because a quorum has checked it.
    pub fn mark_equivocator(&mut self, origin: Origin, height: u64) {
        let nothing = || Segment {
            counts: Vec::new(),
            bytes: Vec::new(),
            closed: true,
            tag: Tag::default(),
            signature: Signature([0; 64]),
        };
        self.put(origin, None);
        self.evidence.entry(origin).or_insert_with(|| Evidence {
            height,
            origin: origin.0,
            first: nothing(),
            second: nothing(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_base::id::{Height, RunId};
    use rumormill_base::keys::{Keys, Scheme};

    const RUN: RunId = RunId([1; 32]);

    fn context() -> Context<'static> {
        Context {
            run: &RUN,
            height: Height(3),
            scheme: Scheme::Simulated,
            limits: SegmentLimits { rounds: 4, bytes_per_round: 8, report: 0 },
        }
    }

    /// The keys of origin 0.
    fn keys() -> Keys {
        Keys::simulated(0)
    }

    fn segment(counts: &[u16], first: u8) -> Segment {
        let len: u16 = counts.iter().sum();
        let bytes = (0..len).map(|i| first.wrapping_add(i as u8)).collect();
        Segment::sign(&context(), &keys(), Tag(false), counts.to_vec(), bytes, false)
    }

    /// Inserts a segment of origin 0 from `offset` on.
    fn insert(
        ledger: &mut Ledger,
        segment: &Segment,
        offset: usize,
    ) -> Result<Inserted, InsertError> {
        ledger.insert(&context(), &keys().id(), segment.delta(3, Origin(0), offset))
    }

    #[test]
    fn a_segment_arrives_in_deltas_of_any_cut() {
        let whole = segment(&[3, 0, 5, 2], 7);
        let grown = |by| if by == 0 { Inserted::Duplicate(0) } else { Inserted::Extended(by) };
        for cut in 0..=10_usize {
            let mut ledger = Ledger::new(1);
            let prefix = segment(&counts_of_prefix(&whole.counts, cut), 7);
            assert_eq!(insert(&mut ledger, &prefix, 0), Ok(grown(cut)), "cut {cut}");
            assert_eq!(insert(&mut ledger, &whole, cut), Ok(grown(10 - cut)), "cut {cut}");
            assert_eq!(ledger.segment(Origin(0)), Some(&whole), "cut {cut}");
        }
    }

    #[test]
    fn what_is_told_has_the_length_of_its_delta() {
        for counts in [&[][..], &[3, 0, 5, 2], &[0, 0, 8], &[1, 0, 249], &[300, 260, 251]] {
            let held = StoredSegment::new(segment(counts, 7));
            for offset in 0..=held.segment.bytes.len() {
                let held = Arc::clone(&held);
                let reference = SegmentRef { height: 300, origin: Origin(251), offset, held };
                assert_eq!(
                    reference.encoded_len(),
                    rumormill_base::codec::encode(&reference.delta()).len()
                );
            }
        }
    }

    #[test]
    fn recent_bytes_are_those_of_the_segment() {
        for counts in [&[][..], &[2], &[3, 0, 5, 2], &[0, 0, 8], &[1, 0, 0, 1, 1]] {
            let held = StoredSegment::new(segment(counts, 7));
            let rounds = held.segment.counts.iter().enumerate();
            let rounds =
                rounds.flat_map(|(round, &count)| std::iter::repeat_n(round, count.into()));
            let all: Vec<_> = rounds.zip(held.segment.bytes.iter().copied()).collect();
            for offset in 0..=all.len() + 1 {
                let expected = all.get(offset..).filter(|new| (1..=RECENT).contains(&new.len()));
                let recent = held.recent(offset).map(Iterator::collect::<Vec<_>>);
                assert_eq!(recent.as_deref(), expected, "{counts:?} from {offset}");
            }
        }
    }

    #[test]
    fn duplicate_delta_leaves_ledger_unchanged() {
        let mut ledger = Ledger::new(1);
        let whole = segment(&[4], 0);
        insert(&mut ledger, &whole, 0).unwrap();
        assert_eq!(insert(&mut ledger, &whole, 0), Ok(Inserted::Duplicate(4)));
        assert_eq!(ledger.len_of(Origin(0)), 4);
    }

    #[test]
    fn two_contradicting_statements_are_evidence_that_convinces_others() {
        let (one, other) = (segment(&[4], 0), segment(&[4], 9));
        let mut ledger = Ledger::new(1);
        insert(&mut ledger, &one, 0).unwrap();
        assert_eq!(insert(&mut ledger, &other, 0), Ok(Inserted::Equivocation));
        assert_eq!(ledger.segment(Origin(0)), None);
        let proof = ledger.evidence()[&Origin(0)].clone();
        let mut elsewhere = Ledger::new(1);
        assert_eq!(elsewhere.insert_evidence(&context(), &keys().id(), proof.clone()), Ok(true));
        let mut forged = proof;
        forged.second = forged.first.clone();
        let refused = Ledger::new(1).insert_evidence(&context(), &keys().id(), forged);
        assert_eq!(refused, Err(InsertError::NoEvidence(0)));
    }

    #[test]
    fn a_moved_round_boundary_is_a_contradiction() {
        assert!(segment(&[4], 0).contradicts(&segment(&[2, 2], 0)));
        assert!(!segment(&[4], 0).contradicts(&segment(&[4, 2], 0)));
        assert!(!segment(&[2], 0).contradicts(&segment(&[4, 2], 0)));
    }

    #[test]
    fn another_way_of_measuring_is_a_contradiction() {
        let other = Segment { tag: Tag(true), ..segment(&[4, 2], 0) };
        assert!(segment(&[4], 0).contradicts(&other));
        assert!(!other.is_signed_by(&context(), &keys().id()));
    }

    #[test]
    fn a_delta_against_another_prefix_asks_for_the_whole_before_evaluation() {
        let mut ledger = Ledger::new(1);
        let held = segment(&[4], 0);
        insert(&mut ledger, &held, 0).unwrap();
        let other = segment(&[6], 9);
        assert_eq!(insert(&mut ledger, &other, 4), Ok(Inserted::NeedsWhole));
        assert_eq!(insert(&mut ledger, &other, 5), Ok(Inserted::NeedsWhole));
    }

    #[test]
    fn forged_overlong_and_foreign_statements_are_refused() {
        let mut ledger = Ledger::new(1);
        let forged =
            Segment::sign(&context(), &Keys::simulated(1), Tag(false), vec![1], vec![0], false);
        assert_eq!(insert(&mut ledger, &forged, 0), Err(InsertError::Signature(0)));
        let (long, many) = (segment(&[9], 0), segment(&[1, 1, 1, 1, 0, 1], 0));
        assert_eq!(insert(&mut ledger, &long, 0), Err(InsertError::Limits(0)));
        assert_eq!(insert(&mut ledger, &many, 0), Err(InsertError::Limits(0)));
        let result = ledger.insert(&context(), &keys().id(), many.delta(3, Origin(5), 0));
        assert_eq!(result, Err(InsertError::UnknownOrigin(5)));
    }
}
