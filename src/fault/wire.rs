//! Breaches of the protocol: what a faulty node sends instead of its frames.
//!
//! A [`ProtocolAttack`] stands between an honest protocol value and its links. It reads the entries of the node's log
//! ([`ProtocolAttack::record`]). It rewrites frames ([`ProtocolAttack::frames`]) and certified history ([`ProtocolAttack::history`]). It
//! signs with the node's own key, so only the protocol's checks can detect it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::FaultKind;
use crate::base::codec::FRAME_LEN_MAX;
use crate::base::id::{Height, NodeId, Origin, RunId};
use crate::base::keys::{Keys, Scheme, Signature};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::consensus::block::{ChainDigest, Control, Proposal};
use crate::consensus::genesis::Gathering;
use crate::consensus::ledger::{Context, Segment, SegmentDelta, SegmentLimits};
use crate::consensus::simplex::{Question, VoteKind, VoteSignature};
use crate::protocol::message::{Ballots, Exchange, Frame, Have, Sums, Transfer};
use crate::protocol::{Entry, StoredHeight};
use crate::run::manifest::Manifest;

/// Heights of the node's own log that the saboteur remembers. A node exchanges fewer.
const HEIGHTS_MAX: usize = 20;

/// Number of old frames that are kept, to be sent again.
const FRAMES_MAX: usize = 200;

/// Number of nodes that [`FaultKind::Flood`] makes up per frame and height.
const INVENTED: usize = 16;

/// How many heights ahead the records of [`FaultKind::FarRound`] are. It is beyond every window.
const FAR_HEIGHTS: u64 = 1000;

/// Number of signatures of a height after which the node restores its backup. The backup holds only the first one.
const BACKUP_VERSIONS: u32 = 2;

/// The node's own records of a height, as its log has them.
struct OwnSegment {
    first: Segment,
    latest: Segment,
    /// Number of signatures so far.
    versions: u32,
}

/// A node that breaks the protocol.
pub struct ProtocolAttack {
    kind: FaultKind,
    manifest: Manifest,
    run: RunId,
    keys: Keys,
    rng: KeyedRng,
    /// At most [`HEIGHTS_MAX`].
    own: BTreeMap<u64, OwnSegment>,
    /// Heights that this node voted on. At most [`HEIGHTS_MAX`].
    voted: BTreeSet<u64>,
    /// At most [`FRAMES_MAX`].
    old: Vec<Vec<u8>>,
    /// The node's own votes of the latest height, which are held back.
    held: Vec<Ballots>,
    /// Pieces that are held back, by neighbor. At most [`FRAMES_MAX`] for each.
    late: BTreeMap<usize, Vec<Vec<u8>>>,
}

impl ProtocolAttack {
    /// A node with one fault. Kinds that do not concern frames change nothing. The node's signatures name `run`.
    pub fn new(
        kind: FaultKind,
        manifest: Manifest,
        run: RunId,
        keys: Keys,
        rng: KeyedRng,
    ) -> ProtocolAttack {
        let (own, voted, old) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        ProtocolAttack {
            kind,
            run,
            manifest,
            keys,
            rng,
            own,
            voted,
            old,
            held: Vec::new(),
            late: BTreeMap::new(),
        }
    }

    /// Reads an entry that the protocol writes into its log.
    pub fn record(&mut self, entry: &Entry) {
        match entry {
            Entry::Own { height, segment } => {
                let first =
                    || OwnSegment { first: segment.clone(), latest: segment.clone(), versions: 0 };
                let own = self.own.entry(*height).or_insert_with(first);
                own.latest = segment.clone();
                own.versions += 1;
                if self.own.len() > HEIGHTS_MAX {
                    self.own.pop_first();
                }
            }
            Entry::Broadcast { height, .. } => {
                self.voted.insert(*height);
                if self.voted.len() > HEIGHTS_MAX {
                    self.voted.pop_first();
                }
            }
            _ => {}
        }
    }

    /// The frames that a neighbor gets instead of `bytes`.
    ///
    /// `me` is the node's position in the roster, and `to` is the neighbor's. Some faults treat odd and even positions
    /// differently. `chain` is the digest of the certified history.
    pub fn frames(
        &mut self,
        me: Option<Origin>,
        to: usize,
        chain: &ChainDigest,
        bytes: Vec<u8>,
    ) -> Vec<Vec<u8>> {
        if self.kind == FaultKind::Silent {
            return Vec::new();
        }
        let mut exchange = match Frame::decode(&bytes) {
            Ok(Frame::Exchange(exchange)) => exchange,
            Ok(Frame::Hello { manifest, start, answer }) if self.kind == FaultKind::WrongRun => {
                let seed = manifest.seed.wrapping_add(1);
                let manifest = Box::new(Manifest { seed, ..*manifest });
                return vec![Frame::Hello { manifest, start, answer }.encode()];
            }
            Ok(Frame::Start { mut present, founding }) if self.kind == FaultKind::Flood => {
                let run = self.manifest.run_id();
                present.extend((0..INVENTED).map(|_| {
                    let keys = self.invented();
                    let mut gathering = Gathering::new(run, 1);
                    gathering.beat(&keys, 1, Time::ZERO);
                    gathering.present(Time::ZERO).remove(0)
                }));
                return vec![Frame::Start { present, founding }.encode()];
            }
            Ok(Frame::Transfer(transfer)) => return self.transfer(to, transfer, bytes),
            _ => return vec![bytes],
        };
        // No member has this position.
        let me = me.map_or(u16::MAX, |origin| origin.0);
        match self.kind {
            FaultKind::Equivocation if to % 2 == 1 => {
                self.replace_own(&mut exchange, me, |saboteur, height, own| {
                    let bytes = own.latest.bytes.iter().map(|byte| byte ^ 1).collect();
                    Some(saboteur.sign(height, &own.latest, own.latest.counts.clone(), bytes))
                });
            }
            FaultKind::RestoredBackup => {
                self.replace_own(&mut exchange, me, |saboteur, height, own| {
                    let lost = own.versions > BACKUP_VERSIONS;
                    lost.then(|| saboteur.continue_from_backup(height, own))
                });
            }
            FaultKind::Overlong => {
                let beyond = self.manifest.subspace.slots_per_round as usize + 1;
                self.replace_own(&mut exchange, me, |saboteur, height, own| {
                    let Segment { mut counts, mut bytes, .. } = own.latest.clone();
                    let last = counts.last_mut()?;
                    *last = last.saturating_add(u16::try_from(beyond).unwrap_or(u16::MAX));
                    let len = counts.iter().map(|&count| usize::from(count)).sum();
                    bytes.resize(len, 0);
                    Some(saboteur.sign(height, &own.latest, counts, bytes))
                });
            }
            FaultKind::Withhold if to % 3 != 1 => {
                exchange.segments.retain(|delta| delta.origin != me);
            }
            FaultKind::Forge => self.forge(&mut exchange),
            FaultKind::Replay => return self.replay(bytes),
            FaultKind::LatePiece if self.rng.index(8) == 0 => {
                return self.late.remove(&to).into_iter().flatten().chain([bytes]).collect();
            }
            FaultKind::Malformed => return malformed(&exchange, bytes, &mut self.rng),
            FaultKind::Oversize if self.rng.index(4) == 0 => {
                return vec![vec![2; FRAME_LEN_MAX + 1]];
            }
            FaultKind::FarRound => self.far_round(&mut exchange, me),
            FaultKind::FalseVote if to % 2 == 1 => self.false_vote(&mut exchange, me, chain),
            FaultKind::LateVote => self.late_vote(&mut exchange, me),
            FaultKind::Flood => {
                for height in [exchange.certified, exchange.certified + 1] {
                    for _ in 0..INVENTED {
                        let keys = self.invented();
                        let wish = Control::join(&self.run, Height(height), &keys, None);
                        exchange.controls.push((height, wish));
                    }
                }
            }
            FaultKind::LateReveal => {
                let voted = &self.voted;
                exchange.segments.retain(|delta| {
                    delta.origin != me || (to % 2 == 1 && voted.contains(&delta.height))
                });
                for have in &mut exchange.have {
                    have.lens.retain(|entry| entry.0 != me);
                }
                if exchange.segments.is_empty() && to % 2 == 1 {
                    exchange.ask_full = true;
                }
            }
            _ => {}
        }
        vec![Frame::Exchange(exchange).encode()]
    }

    /// The frames that a neighbor gets instead of one about blobs.
    fn transfer(&mut self, to: usize, transfer: Transfer, bytes: Vec<u8>) -> Vec<Vec<u8>> {
        match (self.kind, transfer) {
            (FaultKind::LostPiece, Transfer::Piece(_)) => Vec::new(),
            (FaultKind::Withhold, Transfer::Piece(_)) if to % 3 != 1 => Vec::new(),
            (FaultKind::LatePiece, Transfer::Piece(_)) => {
                let late = self.late.entry(to).or_default();
                late.extend((late.len() < FRAMES_MAX).then_some(bytes));
                Vec::new()
            }
            (FaultKind::FalsePiece, Transfer::Piece(mut piece)) => {
                piece.bytes.iter_mut().take(1).for_each(|byte| *byte ^= 1);
                vec![Frame::Transfer(Transfer::Piece(piece)).encode()]
            }
            (FaultKind::Replay, _) => self.replay(bytes),
            (FaultKind::Malformed, _) => {
                let (mut spoiled, index) =
                    (bytes.clone(), self.rng.index(bytes.len().min(64) as u32));
                spoiled[index as usize] = self.rng.next_u32() as u8;
                vec![spoiled, bytes]
            }
            _ => vec![bytes],
        }
    }

    /// The certified history that other nodes get instead of `heights`.
    pub fn history(&mut self, heights: Vec<StoredHeight>) -> Vec<StoredHeight> {
        match self.kind {
            FaultKind::FalseHistory => {
                heights.into_iter().map(|height| falsify(height, &mut self.rng)).collect()
            }
            FaultKind::Silent => Vec::new(),
            _ => heights,
        }
    }

    /// The part of a checkpoint that other nodes get instead of `bytes`.
    pub fn checkpoint(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        match self.kind {
            FaultKind::FalseHistory => {
                // The last byte belongs to the model's values, not to the header.
                if let Some(last) = bytes.last_mut() {
                    *last ^= 1;
                }
                bytes
            }
            FaultKind::Silent => Vec::new(),
            _ => bytes,
        }
    }

    /// Replaces the node's own segments by those that `other` returns.
    fn replace_own(
        &self,
        exchange: &mut Exchange,
        me: u16,
        other: impl Fn(&ProtocolAttack, u64, &OwnSegment) -> Option<Segment>,
    ) {
        for delta in exchange.segments.iter_mut().filter(|delta| delta.origin == me) {
            let own = self.own.get(&delta.height);
            if let Some(segment) = own.and_then(|own| other(self, delta.height, own)) {
                *delta = segment.delta(delta.height, Origin(me), 0);
            }
        }
    }

    /// Signs `counts` and `bytes` instead of the records of segment `original`.
    fn sign(&self, height: u64, original: &Segment, counts: Vec<u16>, bytes: Vec<u8>) -> Segment {
        // Only receivers check these limits.
        let limits = SegmentLimits { rounds: 0, bytes_per_round: 0, report: 0 };
        let scheme = self.keys.scheme();
        let context = Context { run: &self.run, height: Height(height), scheme, limits };
        Segment::sign(&context, &self.keys, original.tag, counts, bytes, original.closed)
    }

    /// The first signed prefix with other records after it. A node signs this after its log was restored to that point.
    fn continue_from_backup(&self, height: u64, own: &OwnSegment) -> Segment {
        let kept = own.first.bytes.len();
        let bytes = own.latest.bytes.iter().enumerate();
        let bytes =
            bytes.map(|(index, &byte)| if index < kept { byte } else { byte ^ 1 }).collect();
        self.sign(height, &own.latest, own.latest.counts.clone(), bytes)
    }

    fn forge(&mut self, exchange: &mut Exchange) {
        let rng = &mut self.rng;
        let mut spoil = |signature: &mut Signature| {
            if rng.index(4) == 0 {
                signature.0[rng.index(32) as usize] ^= 1;
            }
        };
        exchange.segments.iter_mut().for_each(|delta| spoil(&mut delta.signature));
        let signatures = exchange.ballots.iter_mut().flat_map(|ballots| &mut ballots.signatures);
        signatures.for_each(|signature| spoil(&mut signature.1.signature));
    }

    fn replay(&mut self, bytes: Vec<u8>) -> Vec<Vec<u8>> {
        self.old.push(bytes.clone());
        let again = self.old[self.rng.index(self.old.len() as u32) as usize].clone();
        if self.old.len() > FRAMES_MAX {
            self.old.swap_remove(self.rng.index(FRAMES_MAX as u32) as usize);
        }
        vec![bytes, again]
    }

    /// Adds the node's latest records, signed for other heights.
    fn far_round(&mut self, exchange: &mut Exchange, me: u16) {
        let Some(own) = self.own.last_key_value().map(|(_, own)| own.latest.clone()) else {
            return;
        };
        let ahead = exchange.certified.saturating_add(FAR_HEIGHTS);
        let behind = exchange.certified.saturating_sub(u64::from(self.rng.index(64)));
        for height in [ahead, u64::MAX, behind] {
            let segment = self.sign(height, &own, own.counts.clone(), own.bytes.clone());
            let delta: SegmentDelta = segment.delta(height, Origin(me), 0);
            exchange.have.push(Have { height, lens: vec![(me, delta.bytes.len() as u32)] });
            exchange.segments.push(delta);
        }
    }

    /// The keys of a node that does not exist.
    fn invented(&mut self) -> Keys {
        let seed = u64::from(self.rng.next_u32()) << 32 | u64::from(self.rng.next_u32());
        match self.keys.scheme() {
            Scheme::Simulated => Keys::simulated(seed),
            Scheme::Ed25519 => Keys::from_seed(blake3::hash(&seed.to_le_bytes()).as_bytes()),
        }
    }

    /// Holds back the node's own votes and sends them at random times, to whichever neighbor is next.
    fn late_vote(&mut self, exchange: &mut Exchange, me: u16) {
        for ballots in &mut exchange.ballots {
            let own = ballots
                .signatures
                .iter()
                .filter(|signature| signature.0 == me)
                .copied()
                .collect::<Vec<_>>();
            ballots.signatures.retain(|signature| signature.0 != me);
            if !own.is_empty() {
                self.held.retain(|held| held.height == ballots.height);
                self.held.push(Ballots { signatures: own, ..ballots.clone() });
            }
        }
        exchange.ballots.retain(|ballots| !ballots.signatures.is_empty());
        if self.rng.index(8) == 0 {
            exchange.ballots.extend(self.held.iter().cloned());
        }
    }

    /// Contradicts what the other half was sent. As a leader, the node makes another proposal. It skips what it finished,
    /// and it finishes what it skipped.
    fn false_vote(&self, exchange: &mut Exchange, me: u16, chain: &ChainDigest) {
        let height = exchange.certified;
        let question = Question { run: &self.run, height: Height(height), chain };
        let mut own = Vec::new();
        for ballots in exchange.ballots.iter_mut().filter(|ballots| ballots.height == height) {
            let before = ballots.signatures.len();
            ballots.signatures.retain(|signature| signature.0 != me);
            if ballots.signatures.len() < before {
                own.push((ballots.view, ballots.kind));
            }
        }
        for (view, kind) in own {
            let kind = match kind {
                VoteKind::Vote(digest) => {
                    let led =
                        exchange.proposals.iter().find(|(_, proposal)| proposal.digest() == digest);
                    let other = led.map(|(_, proposal)| {
                        Arc::new(Proposal {
                            clock: proposal.clock.wrapping_add(1),
                            ..(**proposal).clone()
                        })
                    });
                    let kind = VoteKind::Vote(
                        other.as_ref().map_or([view as u8; 32], |proposal| proposal.digest()),
                    );
                    exchange.proposals.extend(other.map(|proposal| (height, proposal)));
                    kind
                }
                VoteKind::Final(_) => VoteKind::Skip,
                VoteKind::Skip => VoteKind::Final([view as u8; 32]),
            };
            let signatures = vec![(me, question.sign(&self.keys, view, kind, None).signature)];
            exchange.ballots.push(Ballots { height, view, kind, signatures });
        }
    }
}

fn falsify(mut stored: StoredHeight, rng: &mut KeyedRng) -> StoredHeight {
    if !stored.verdict.is_empty() && rng.index(2) == 0 {
        let at = rng.index(stored.verdict.len() as u32) as usize;
        Arc::make_mut(&mut stored.verdict)[at] ^= 1;
        return stored;
    }
    let height = &mut stored.block;
    match rng.index(6) {
        0 => height.clock = u64::MAX,
        1 => height.finals.truncate(1),
        2 => height.height = u64::MAX - u64::from(rng.index(3)),
        3 => {
            let segment = Arc::make_mut(&mut height.segments).first_mut();
            if let Some(byte) = segment.and_then(|segment| segment.bytes.first_mut()) {
                *byte ^= 1;
            }
        }
        4 => Arc::make_mut(&mut height.segments).reverse(),
        _ => {
            if let Some(&first) = height.finals.first() {
                height.finals.iter_mut().for_each(|last| *last = first);
            }
        }
    }
    stored
}

fn malformed(exchange: &Exchange, bytes: Vec<u8>, rng: &mut KeyedRng) -> Vec<Vec<u8>> {
    let mut other = exchange.clone();
    let far = u64::MAX - u64::from(rng.index(4));
    match rng.index(9) {
        0 => return vec![(0..rng.index(200)).map(|_| rng.next_u32() as u8).collect()],
        1 => return vec![vec![2; FRAME_LEN_MAX + 7]],
        2 => {
            let mut bytes = bytes;
            let index = rng.index(bytes.len() as u32) as usize;
            bytes[index] = rng.next_u32() as u8;
            return vec![bytes];
        }
        3 => {
            for delta in &mut other.segments {
                match rng.index(5) {
                    0 => delta.height = far,
                    1 => delta.origin = u16::MAX,
                    2 => delta.offset = rng.next_u32(),
                    3 => delta.first_round = rng.next_u32() as u16,
                    _ => delta.counts = vec![u16::MAX; 3000],
                }
            }
        }
        4 => {
            other.certified = far;
            other.tag = [7; 4];
        }
        5 => {
            let lens = vec![(rng.next_u32() as u16, u32::MAX); 1000];
            other.have = [0, 1, far].map(|height| Have { height, lens: lens.clone() }).to_vec();
            other.wanted = (0..1000).map(|i| (i % 5, i as u16)).collect();
        }
        6 => {
            let sums = (0..4000).map(|i| ((i % 4) as u16, i % 64, [0; 8])).collect();
            other.sums = vec![Sums { height: other.certified, sums }];
        }
        7 => {
            let signature = VoteSignature { model: Some([1; 32]), signature: Signature([0; 64]) };
            let kind = [VoteKind::Vote([0; 32]), VoteKind::Skip, VoteKind::Final([0; 32])]
                [rng.index(3) as usize];
            let ballots = |height, view| Ballots {
                height,
                view,
                kind,
                signatures: vec![(0, signature); 100],
            };
            other.ballots =
                vec![ballots(far, 1), ballots(0, 0), ballots(other.certified, rng.next_u32())];
        }
        _ => {
            let signature = Signature([0; 64]);
            let id = NodeId([rng.next_u32() as u8; 32]);
            other.controls = vec![(far, Control::Join { id, invitation: None, signature })];
        }
    }
    vec![Frame::Exchange(other).encode()]
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::consensus::block::CertifiedBlock;
    use crate::consensus::block::CertifiedSegment;
    use crate::protocol::message::Stage;
    use crate::subspace::projected_gradient::Gradient;

    /// Positions of the saboteur and of one neighbor in each half.
    const ME: Option<Origin> = Some(Origin(0));
    const HALVES: [usize; 2] = [1, 2];

    const CHAIN: ChainDigest = ChainDigest([8; 32]);

    fn proposal() -> Proposal {
        let (equivocators, controls) = (Vec::new(), Vec::new());
        Proposal {
            lens: vec![4, 1],
            equivocators,
            controls,
            clock: 7,
            records: [3; 32],
            voters: [4; 32],
        }
    }

    fn keys() -> Keys {
        Keys::simulated(0)
    }

    fn limits() -> SegmentLimits {
        let manifest = Manifest::template();
        SegmentLimits {
            rounds: 8,
            bytes_per_round: manifest.subspace.slots_per_round as usize,
            report: 0,
        }
    }

    fn context(run: &RunId, height: u64) -> Context<'_> {
        Context { run, height: Height(height), scheme: keys().scheme(), limits: limits() }
    }

    fn segment(height: u64, bytes: &[u8]) -> Segment {
        let run = Manifest::template().run_id();
        let counts = vec![bytes.len() as u16];
        Segment::sign(
            &context(&run, height),
            &keys(),
            Gradient::Probe.into(),
            counts,
            bytes.to_vec(),
            false,
        )
    }

    /// A saboteur that has signed two, then three, then four records of height 3.
    fn saboteur(kind: FaultKind) -> ProtocolAttack {
        let rng = KeyedRng::from_seed("rumormill v1 test", 1, 0);
        let mut saboteur = ProtocolAttack::new(
            kind,
            Manifest::template(),
            Manifest::template().run_id(),
            keys(),
            rng,
        );
        for bytes in [&[1, 2][..], &[1, 2, 3], &[1, 2, 3, 4]] {
            saboteur.record(&Entry::Own { height: 3, segment: segment(3, bytes) });
        }
        saboteur
    }

    fn exchange() -> Exchange {
        let signature = |byte| VoteSignature { model: None, signature: Signature([byte; 64]) };
        let other = segment(3, &[9]).delta(3, Origin(1), 0);
        Exchange {
            common: 3,
            have: vec![Have { height: 3, lens: vec![(0, 4), (1, 1)] }],
            segments: vec![segment(3, &[1, 2, 3, 4]).delta(3, Origin(0), 0), other],
            ballots: vec![Ballots {
                height: 3,
                view: 1,
                kind: VoteKind::Vote(proposal().digest()),
                signatures: vec![(0, signature(1)), (1, signature(2))],
            }],
            proposals: vec![(3, Arc::new(proposal()))],
            ..Exchange::empty(Stage::Open, 3)
        }
    }

    fn sent(saboteur: &mut ProtocolAttack, to: usize) -> Vec<Vec<u8>> {
        saboteur.frames(ME, to, &CHAIN, Frame::Exchange(exchange()).encode())
    }

    /// The one exchange that the neighbor gets.
    fn sent_to(saboteur: &mut ProtocolAttack, to: usize) -> Exchange {
        let frames = sent(saboteur, to);
        assert_eq!(frames.len(), 1);
        match Frame::decode(&frames[0]) {
            Ok(Frame::Exchange(exchange)) => exchange,
            other => panic!("{other:?}"),
        }
    }

    /// The saboteur's own statement about a height in an exchange, with a valid signature.
    fn own(exchange: &Exchange, height: u64) -> Option<Segment> {
        let delta = exchange.segments.iter().find(|d| (d.origin, d.height) == (0, height))?;
        let SegmentDelta { counts, bytes, closed, tag, signature, .. } = delta.clone();
        let segment = Segment { counts, bytes, closed, tag, signature };
        let run = Manifest::template().run_id();
        assert!(segment.is_signed_by(&context(&run, height), &keys().id()));
        Some(segment)
    }

    #[test]
    fn values_and_sockets_change_no_frame() {
        for kind in FaultKind::all() {
            if kind.is_value() || kind.needs_sockets() {
                assert_eq!(sent_to(&mut saboteur(kind), 1), exchange(), "{kind}");
            }
        }
    }

    #[test]
    fn equivocation_signs_one_thing_for_one_half_and_another_for_the_other() {
        let mut saboteur = saboteur(FaultKind::Equivocation);
        let [a, b] = HALVES.map(|to| own(&sent_to(&mut saboteur, to), 3).unwrap());
        assert!(a.contradicts(&b));
    }

    #[test]
    fn silence_is_total() {
        let mut saboteur = saboteur(FaultKind::Silent);
        assert!(sent(&mut saboteur, 1).is_empty());
        let manifest = Box::new(Manifest::template());
        let hello = Frame::Hello { manifest, start: None, answer: true }.encode();
        assert!(saboteur.frames(ME, 1, &CHAIN, hello).is_empty());
    }

    #[test]
    fn withheld_records_reach_a_third() {
        let mut saboteur = saboteur(FaultKind::Withhold);
        let seen = [0, 1, 2].map(|to| own(&sent_to(&mut saboteur, to), 3).is_some());
        assert_eq!(seen, [false, true, false]);
    }

    #[test]
    fn replays_are_frames_that_were_sent() {
        let mut saboteur = saboteur(FaultKind::Replay);
        for sequence in 0..=255 {
            let frame = Frame::Exchange(Exchange { sequence, ..exchange() }).encode();
            let frames = saboteur.frames(ME, 1, &CHAIN, frame.clone());
            assert_eq!((frames.len(), &frames[0]), (2, &frame));
            assert_matches!(Frame::decode(&frames[1]), Ok(Frame::Exchange(_)));
        }
        assert!(saboteur.old.len() <= FRAMES_MAX);
    }

    #[test]
    fn forged_signatures_come_now_and_then() {
        let mut saboteur = saboteur(FaultKind::Forge);
        let honest = exchange();
        let forged = (0..100)
            .filter(|_| {
                sent_to(&mut saboteur, 1).segments[0].signature != honest.segments[0].signature
            })
            .count();
        assert!((5..60).contains(&forged), "{forged}");
    }

    #[test]
    fn the_hello_of_another_run_differs_in_its_seed() {
        let mut saboteur = saboteur(FaultKind::WrongRun);
        let ours = Manifest::template();
        let hello =
            Frame::Hello { manifest: Box::new(ours.clone()), start: None, answer: true }.encode();
        match Frame::decode(&saboteur.frames(ME, 1, &CHAIN, hello)[0]) {
            Ok(Frame::Hello { manifest, answer: true, .. }) => {
                assert_eq!(ours.difference(&manifest).unwrap().field, "seed");
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(sent_to(&mut saboteur, 1), exchange());
    }

    #[test]
    fn far_records_are_signed_for_heights_that_nobody_has_open() {
        let far = sent_to(&mut saboteur(FaultKind::FarRound), 1);
        assert!(own(&far, 3 + FAR_HEIGHTS).is_some() && own(&far, u64::MAX).is_some());
        assert_eq!(far.segments.len(), exchange().segments.len() + 3);
    }

    #[test]
    fn an_overlong_round_is_signed_and_breaks_the_limits() {
        let overlong = own(&sent_to(&mut saboteur(FaultKind::Overlong), 1), 3).unwrap();
        assert!(!overlong.fits(limits()));
        let roomy = SegmentLimits { rounds: 8, bytes_per_round: usize::from(u16::MAX), report: 0 };
        assert!(overlong.fits(roomy), "only the limit is broken");
    }

    #[test]
    fn malformed_frames_differ_and_never_fail_to_be_made() {
        let mut saboteur = saboteur(FaultKind::Malformed);
        let honest = Frame::Exchange(exchange()).encode();
        let same = (0..200).filter(|_| sent(&mut saboteur, 1)[0] == honest).count();
        assert!(same < 20, "{same}");
    }

    #[test]
    fn oversized_frames_are_beyond_what_is_decoded() {
        let mut saboteur = saboteur(FaultKind::Oversize);
        let frames: Vec<_> = (0..40).flat_map(|_| sent(&mut saboteur, 1)).collect();
        let large = frames.iter().filter(|frame| frame.len() > FRAME_LEN_MAX).count();
        assert!((1..30).contains(&large), "{large}");
        assert!(frames.iter().all(|f| f.len() < 1000 || Frame::decode(f).is_err()));
    }

    #[test]
    fn late_records_are_shown_to_one_half_when_they_are_acknowledged() {
        let mut saboteur = saboteur(FaultKind::LateReveal);
        let shown = |saboteur: &mut ProtocolAttack| {
            HALVES.map(|to| own(&sent_to(saboteur, to), 3).is_some())
        };
        assert_eq!(shown(&mut saboteur), [false, false]);
        let run = Manifest::template().run_id();
        let question = Question { run: &run, height: Height(3), chain: &CHAIN };
        let ballot = question.sign(&keys(), 1, VoteKind::Vote(proposal().digest()), None);
        saboteur.record(&Entry::Broadcast { height: 3, ballot });
        assert_eq!(shown(&mut saboteur), [true, false]);
    }

    #[test]
    fn a_false_voter_proposes_another_set_to_each_half() {
        let mut saboteur = saboteur(FaultKind::FalseVote);
        let [a, b] = HALVES.map(|to| {
            let Exchange { ballots, proposals, .. } = sent_to(&mut saboteur, to);
            let own = ballots
                .iter()
                .find(|ballots| ballots.signatures.iter().any(|signature| signature.0 == 0));
            let kind = own.expect("it votes").kind;
            assert!(
                proposals.iter().any(|(_, proposal)| VoteKind::Vote(proposal.digest()) == kind)
            );
            kind
        });
        assert_ne!(a, b);
    }

    #[test]
    fn false_history_differs_and_survives_empty_heights() {
        let signature =
            |byte| VoteSignature { model: Some([7; 32]), signature: Signature([byte; 64]) };
        let segment = CertifiedSegment {
            origin: 0,
            tag: Gradient::Probe.into(),
            counts: vec![2],
            bytes: vec![1, 2],
        };
        let full = CertifiedBlock {
            height: 0,
            segments: Arc::new(vec![segment.clone(), CertifiedSegment { origin: 1, ..segment }]),
            equivocators: Vec::new(),
            controls: Vec::new(),
            clock: 4,
            voters: [5; 32],
            view: 1,
            finals: vec![(0, signature(1)), (1, signature(2))],
        };
        let empty = CertifiedBlock { segments: Arc::default(), finals: Vec::new(), ..full.clone() };
        let mut saboteur = saboteur(FaultKind::FalseHistory);
        for _ in 0..50 {
            assert_ne!(saboteur.history(vec![full.clone().into()])[0].block, full);
            assert_eq!(saboteur.history(vec![empty.clone().into()]).len(), 1);
        }
    }

    #[test]
    fn a_restored_backup_goes_on_otherwise_from_what_it_knew() {
        let mut saboteur = saboteur(FaultKind::RestoredBackup);
        let second = own(&sent_to(&mut saboteur, 1), 3).unwrap();
        assert_eq!(second.bytes[..2], [1, 2]);
        assert!(second.contradicts(&segment(3, &[1, 2, 3])));
        assert!(!second.contradicts(&segment(3, &[1, 2])));
    }
}
