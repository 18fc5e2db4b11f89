//! Pins the bytes on which nodes of one protocol version agree, and feeds decoders with damaged input.
//!
//! Golden values change only with the protocol version. An independent Python program computed the values of the run's
//! identity, of directions and of signatures. It uses the `blake3` package, and its own ChaCha8 and bincode varints,
//! written from their specifications. The frames are also written by hand here, field by field.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rumormill::base::codec;
use rumormill::base::id::{Height, NodeId, Round, RunId, Slot};
use rumormill::base::keys::{Keys, Scheme, Signature};
use rumormill::base::sample::{KeyedRng, minibatch};
use rumormill::base::time::Time;
use rumormill::consensus::block::{CertifiedBlock, ChainDigest, Control, Proposal, voters_digest};
use rumormill::consensus::genesis::{Founding, Presence};
use rumormill::consensus::header::Header;
use rumormill::consensus::ledger::{
    Context, Evidence, Ledger, Segment, SegmentDelta, SegmentLimits,
};
use rumormill::consensus::result::SignedResult;
use rumormill::consensus::simplex::{Ballot, Question, VoteKind, VoteSignature};
use rumormill::consensus::tally::{Tally, VoteRequest};
use rumormill::consensus::ticket::{Guest, Terms};
use rumormill::model::direction::Page;
use rumormill::protocol::message::{
    Ballots, Exchange, Frame, Have, Part, Request, Response, Stage, Start, Sums,
};
use rumormill::protocol::{Config, Entry, Event, Input, Offence, Output, Protocol};
use rumormill::run::manifest::{Founders, Manifest, Subspace};
use rumormill::spsa::lb8;
use rumormill::subspace::job::Assignment;
use rumormill::subspace::projected_gradient::Gradient;

const RUN: RunId = RunId([7; 32]);

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A run with two founders and short rounds.
fn manifest() -> Manifest {
    Manifest {
        rounds: 16,
        rounds_per_height: 4,
        founders: Founders::Members(vec![Keys::simulated(0).id(), Keys::simulated(1).id()]),
        subspace: Subspace { slots_per_round: 8, scale_exponent: -2, ..Subspace::default() },
        ..Manifest::template()
    }
}

fn segment() -> Segment {
    let context = Context {
        run: &RUN,
        height: Height(3),
        scheme: Scheme::Simulated,
        limits: SegmentLimits { rounds: 4, bytes_per_round: 16, report: 0 },
    };
    let (counts, bytes) = (vec![2, 0, 3], vec![0x60, 0xe1, 0x00, 0x80, 0x7f]);
    Segment::sign(&context, &Keys::simulated(1), Gradient::Backprop.into(), counts, bytes, false)
}

fn exchange() -> Exchange {
    Exchange {
        sequence: 200,
        stage: Stage::Answer,
        full: true,
        ask_full: false,
        certified: 300,
        common: 4,
        tag: [1, 2, 3, 4],
        have: vec![Have { height: 3, lens: vec![(0, 5), (1, 251)] }],
        segments: vec![segment().delta(3, rumormill::base::id::Origin(1), 2)],
        wish: VoteRequest::Rest(Tally::default()),
        ballots: Vec::new(),
        proposals: Vec::new(),
        controls: Vec::new(),
        evidence: Vec::new(),
        wanted: vec![(3, 1)],
        sums: Vec::new(),
    }
}

/// The signature of [`segment`]: a keyed hash, then 32 zeros.
const SEGMENT_SIGNATURE: &str = "2f441fe0513d8bc9b94644fa2a8633cd7fdf988bd526b2ce1184d9783adf12c8";

#[test]
fn a_segment_is_signed_over_domain_run_origin_height_counts_and_bytes() {
    assert_eq!(hex(&segment().signature.0), SEGMENT_SIGNATURE.to_owned() + &"00".repeat(32));
}

#[test]
fn a_segment_delta_is_its_fields_as_varints() {
    let expected = [
        "03",       // height
        "01",       // origin
        "02",       // offset: the first round's two bytes are held
        "02",       // the round of the first byte sent
        "0103",     // one count: three
        "0300807f", // three bytes
        "00",       // not closed
        "01",       // by a backward pass
        SEGMENT_SIGNATURE,
        &"00".repeat(32),
    ];
    let delta = segment().delta(3, rumormill::base::id::Origin(1), 2);
    assert_eq!(hex(&codec::encode(&delta)), expected.concat());
    assert_eq!(codec::decode::<SegmentDelta, 4096>(&codec::encode(&delta)), Ok(delta));
}

#[test]
fn an_exchange_is_its_fields_in_order() {
    let delta = hex(&codec::encode(&exchange().segments[0]));
    let expected = [
        "02",       // the third kind of frame
        "c8",       // sequence, a plain byte
        "01",       // answer
        "01",       // full
        "00",       // does not ask for a full one
        "fb2c01",   // certified: 300 in two bytes
        "04",       // the height of the tag
        "01020304", // tag, without a length
        "01",       // one have:
        "03",       //   height
        "02",       //   two lengths:
        "0005",     //     5 of origin 0
        "01fbfb00", //     251 of origin 1: the first number that takes two bytes
        "01",       // one segment:
        &delta,     //
        "01",       // wants the rest of the decision:
        "00",       //   it lacks the proposed value,
        "0000",     //   and has heard no votes and no finals
        "00",       // no ballots
        "00",       // no proposals
        "00",       // no control records
        "00",       // no evidence
        "01",       // one segment wanted whole:
        "0301",     //   height and origin
        "00",       // no sums
    ];
    let frame = Frame::Exchange(exchange());
    assert_eq!(hex(&frame.encode()), expected.concat());
    assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
}

#[test]
fn hello_carries_the_version_and_the_json_whose_hash_is_the_run() {
    let json = serde_json::to_vec(&manifest()).unwrap();
    assert_eq!(manifest().run_id().0, blake3::derive_key("rumormill v1 run", &json));
    let hello = Frame::Hello { manifest: Box::new(manifest()), start: None, answer: true };
    let len = (json.len() as u16).to_le_bytes();
    assert_eq!(hello.encode(), [&[0, 26, 251][..], &len, &json, &[0, 1]].concat());
}

#[test]
fn a_run_of_protocol_15_is_the_hash_of_its_binary_layout() {
    assert_eq!(
        Manifest { version: 15, ..manifest() }.run_id().to_string(),
        "d41bc780e76f8660707415627faca6fb90d3ca76c7ed2fbff4d3b67579e5ba00"
    );
}

#[test]
fn directions_are_pinned() {
    let signs = Page::new(&RUN, Round(3), 0).signs(0);
    let found = |block: usize| signs[block][..4].iter().map(|kind| format!("{kind:08x}"));
    let found_in = |block: usize| found(block).collect::<Vec<String>>();
    assert_eq!(found_in(4), ["7d7c9d25", "d68e8f3c", "270d033c", "af81eb47"]);
    assert_eq!(found_in(5), ["c0a72147", "dcec3ae0", "4bcfa9c0", "7f9275c6"]);
}

#[test]
fn minibatches_are_pinned() {
    let mut rows = [0; 6];
    minibatch(&RUN, &NodeId([9; 32]), Round(3), 12_000, &mut rows);
    assert_eq!(rows, [8666, 643, 7542, 9110, 1724, 5039]);
}

/// Computed by hand from the definition. Code 96 is the scale itself, and eight codes are an octave. 127 is the highest
/// code, the top bit is the sign, and 128 means that there is no value.
#[test]
fn bytes_of_grads_are_pinned() {
    let cases = [
        (0.0, 0x00),
        (0.25, 0x60),
        (-0.25, 0xe0),
        (0.5, 0x68),
        (0.125, 0x58),
        (-1.0, 0xf0),
        (1e9, 0x7f),
        (-1e9, 0xff),
        (1e-9, 0x00),
        (f64::INFINITY, 0x80),
        (f64::NAN, 0x80),
    ];
    for (value, byte) in cases {
        assert_eq!(lb8::encode(value, -2), byte, "{value}");
    }
    assert_eq!(lb8::decode(0x60, -2), Some(0.25));
    assert_eq!(lb8::decode(0xf0, -2), Some(-1.0));
    assert_eq!(lb8::decode(0x80, -2), None);
    for byte in (0..=255_u8).filter(|&byte| byte != lb8::ABSTAIN) {
        let value = lb8::decode(byte, 5).expect("only one byte abstains");
        assert_eq!(lb8::encode(f64::from(value), 5), byte, "{byte:#x} is {value}");
    }
}

/// One frame of every kind, with every list filled.
fn frames() -> Vec<Frame> {
    let keys = Keys::simulated(1);
    let signature = keys.sign(&[5; 32]);
    let ballots = vec![Ballots {
        height: 3,
        view: 300,
        kind: VoteKind::Final([8; 32]),
        signatures: vec![
            (0, VoteSignature { model: None, signature }),
            (1, VoteSignature { model: Some([9; 32]), signature }),
        ],
    }];
    let guest = Guest::new(&RUN, &Keys::simulated(8), Keys::simulated(7), Terms::lasting(300));
    let invitation = Some(guest.invite(&RUN, &keys.id()));
    let evidence = Evidence { height: 3, origin: 1, first: segment(), second: segment() };
    let full = Exchange {
        ballots,
        proposals: vec![(3, Arc::new(proposal().0))],
        controls: vec![
            (3, Control::join(&RUN, Height(3), &keys, invitation)),
            (3, Control::leave(&RUN, Height(3), &keys, None)),
        ],
        evidence: vec![evidence],
        sums: vec![Sums { height: 3, sums: vec![(0, 5, [3; 8])] }],
        ..exchange()
    };
    let founders = vec![Keys::simulated(0).id(), keys.id()];
    let founding = Some(Founding::sign(&RUN, &keys, founders));
    let present = vec![Presence { id: keys.id(), beat: 1 << 40, signature }];
    let start = Start { genesis_id: RUN, creator: keys.id(), members: 3 };
    vec![
        Frame::Hello { manifest: Box::new(manifest()), start: Some(start), answer: false },
        Frame::Start { present, founding },
        Frame::Exchange(exchange()),
        Frame::Exchange(full),
    ]
}

/// A result that one voter has signed.
fn result_frame() -> Frame {
    let mut result = SignedResult { certified: 300, model: [9; 32], signatures: Vec::new() };
    result.signatures.push((2, Keys::simulated(0).sign(&result.signed_digest(&RUN))));
    Frame::Result { result, handovers: Vec::new() }
}

/// A proposal, and a voter's ballot on it.
fn proposal() -> (Proposal, Ballot) {
    let mut ledger = Ledger::new(2);
    ledger.set_certified(rumormill::base::id::Origin(1), Some(segment()));
    let control = Control::join(&RUN, Height(3), &Keys::simulated(4), None);
    let voters = [0, 1].map(|voter| (voter, Keys::simulated(voter.into()).id()));
    let proposal = Proposal {
        voters: voters_digest(&voters),
        ..Proposal::new(&ledger, vec![control], 1 << 31)
    };
    let chain = ChainDigest([6; 32]);
    let question = Question { run: &RUN, height: Height(3), chain: &chain };
    let ballot = question.sign(&Keys::simulated(0), 2, VoteKind::Final(proposal.digest()), None);
    (proposal, ballot)
}

/// The expected value is from another program that follows the definition (`blake3`, and a keyed hash for a signature).
#[test]
fn a_last_word_names_run_height_history_view_and_set() {
    let (proposal, ballot) = proposal();
    assert_eq!(
        hex(&proposal.digest()),
        "1f45687976ee47aaa3f3639000d4f9efa857fa77f152a1b3ae34523e4cc4db3d"
    );
    assert_eq!(
        hex(&ballot.signature.signature.0[..32]),
        "d2ddc4aebb6e88f44d663d4bd9905fc0d27136597d546370e16e1da8749069d4"
    );
}

fn certified_height() -> CertifiedBlock {
    let (proposal, ballot) = proposal();
    CertifiedBlock {
        height: 3,
        segments: Arc::new(vec![rumormill::consensus::block::CertifiedSegment {
            origin: 1,
            tag: segment().tag,
            counts: segment().counts,
            bytes: segment().bytes,
        }]),
        equivocators: vec![0],
        controls: proposal.controls,
        clock: proposal.clock,
        voters: proposal.voters,
        view: ballot.view,
        finals: vec![(0, ballot.signature)],
    }
}

fn header() -> Header {
    let (proposal, ballot) = proposal();
    Header {
        height: 3,
        chain: ChainDigest([6; 32]),
        body: proposal.body(),
        voters: vec![(0, Keys::simulated(0).id())],
        view: ballot.view,
        finals: vec![(0, ballot.signature)],
    }
}

fn responses() -> Vec<Response> {
    let Frame::Start { founding, .. } = frames().remove(1) else { unreachable!() };
    vec![
        Response::Manifest(Box::new(manifest())),
        Response::Founders(founding),
        Response::History(vec![certified_height()]),
        Response::HistoryFrom(1 << 33),
        Response::Headers(vec![header()]),
        Response::Checkpoint { total: 1 << 33, bytes: vec![4, 5, 6] },
        Response::Nothing,
    ]
}

#[test]
fn what_is_encoded_is_decoded() {
    for frame in frames().into_iter().chain([result_frame()]) {
        assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
    }
    let checkpoint = Request::Checkpoint { certified: 16, part: Part::Model, offset: 1 << 40 };
    let (history, headers) = (Request::History { from: 1 << 40 }, Request::Headers { from: 9 });
    for request in [Request::Manifest, Request::Founders, history, headers, checkpoint] {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }
    for response in responses() {
        assert_eq!(Response::decode(&response.encode()), Ok(response));
    }
}

/// Damages a few bytes: flips, cuts, repeats, and inserted large numbers.
fn mutate(bytes: &mut Vec<u8>, rng: &mut KeyedRng) {
    for _ in 0..=rng.index(4) {
        let index = rng.index(bytes.len() as u32 + 1) as usize;
        match rng.index(6) {
            0 => bytes.truncate(index),
            1 => bytes.insert(index, rng.next_u32() as u8),
            // The varint markers of numbers with two, four, eight and sixteen bytes.
            2 => bytes.insert(index, 251 + rng.index(5) as u8),
            3 => bytes.extend_from_within(index..),
            _ => {
                if let Some(byte) = bytes.get_mut(index) {
                    *byte ^= 1 << rng.index(8);
                }
            }
        }
    }
}

#[test]
fn decoders_take_any_bytes_without_panic() {
    let mut seeds: Vec<Vec<u8>> = frames().iter().map(Frame::encode).collect();
    seeds.push(result_frame().encode());
    seeds.extend(responses().iter().map(Response::encode));
    seeds.push(Request::History { from: 1 << 40 }.encode());
    for seed in 0..40_000 {
        let mut rng = KeyedRng::from_seed("rumormill test mutation", seed, 0);
        let mut bytes = seeds[rng.index(seeds.len() as u32) as usize].clone();
        if seed % 8 == 0 {
            bytes = (0..rng.index(200)).map(|_| rng.next_u32() as u8).collect();
        }
        mutate(&mut bytes, &mut rng);
        let decoded = catch_unwind(|| {
            if let Ok(frame) = Frame::decode(&bytes) {
                assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
            }
            let _ = Request::decode(&bytes);
            let _ = Response::decode(&bytes);
        });
        assert!(decoded.is_ok(), "seed {seed}: {}", hex(&bytes));
    }
}

/// A message between the two nodes of a [`Pair`].
enum Parcel {
    Frame(Vec<u8>),
    Request(Request),
    Response(Option<Response>),
    Gradients(Assignment),
}

/// Two protocol values, and a wire between them that may damage messages.
struct Pair {
    nodes: [Protocol; 2],
    history: [Vec<CertifiedBlock>; 2],
    /// For each node: arrival times and messages.
    inbox: [VecDeque<(Time, Parcel)>; 2],
    now: Time,
    rng: KeyedRng,
    /// Number of damaged messages out of 16.
    damaged: u32,
    offences: usize,
    equivocations: usize,
}

impl Pair {
    fn new(manifest: &Manifest, seed: u64) -> Pair {
        let node = |index: u64| {
            let config = Config {
                clock_seed: [index as u8 + 1; 32],
                run_key: (index == 0).then(|| Keys::simulated(9)),
                linger: Time::from_millis(600_000),
                ..Config::default()
            };
            Protocol::new(manifest.clone(), Keys::simulated(index), config).unwrap()
        };
        let mut pair = Pair {
            nodes: [node(0), node(1)],
            history: Default::default(),
            inbox: Default::default(),
            now: Time::ZERO,
            rng: KeyedRng::from_seed("rumormill test wire", seed, 0),
            damaged: 0,
            offences: 0,
            equivocations: 0,
        };
        pair.connect();
        pair
    }

    fn connect(&mut self) {
        for node in 0..2 {
            let other = self.nodes[1 - node].id();
            self.handle(node, Input::Disconnected(other));
        }
        for node in 0..2 {
            self.inbox[node].retain(|(_, parcel)| matches!(parcel, Parcel::Gradients(..)));
            let other = self.nodes[1 - node].id();
            self.handle(node, Input::Connected(other));
        }
    }

    fn handle(&mut self, node: usize, input: Input) {
        let mut outputs = Vec::new();
        self.nodes[node].handle(input, self.now, &mut outputs);
        let mut reconnect = false;
        for output in outputs {
            match output {
                Output::Send { bytes, .. } => self.send(1 - node, Parcel::Frame(bytes)),
                Output::Store(_)
                | Output::Load(_)
                | Output::SendPiece { .. }
                | Output::Train(_)
                | Output::TrainOn(..)
                | Output::Pause(_)
                | Output::Compare(_) => {
                    unreachable!("this run has no blobs")
                }
                Output::Pass { .. } => unreachable!("frames are bytes here"),
                Output::Request { request, .. } => self.send(1 - node, Parcel::Request(request)),
                Output::Measure(assignment) | Output::Repeat(assignment) => {
                    let due = self.now + Time::from_millis(2);
                    self.inbox[node].push_back((due, Parcel::Gradients(assignment)));
                }
                Output::Distance | Output::Validate(_) | Output::Judge(_) | Output::Call(_) => {
                    unreachable!("learning rate and length are fixed")
                }
                Output::Skip { from, .. } => self.handle(node, Input::SyncFailed { from }),
                Output::Record(Entry::Decided(stored, _)) => {
                    let height = stored.block;
                    self.history[node].truncate(height.height as usize);
                    self.history[node].push(height);
                }
                Output::Misbehaved { offence, .. } => {
                    self.offences += 1;
                    reconnect |= matches!(offence, Offence::Undecodable(_));
                }
                // The daemon closes the link, and one of the nodes dials again later.
                Output::Refused { .. } => reconnect = true,
                Output::Event(Event::Equivocation { .. }) => self.equivocations += 1,
                Output::Record(_) | Output::Apply(_) | Output::Trail(_) | Output::Event(_) => {}
            }
        }
        if reconnect {
            self.connect();
        }
    }

    /// Puts a message on the wire, and damages some of them.
    fn send(&mut self, to: usize, parcel: Parcel) {
        let damage = self.rng.index(16) < self.damaged;
        let parcel = match parcel {
            Parcel::Frame(mut bytes) if damage => {
                mutate(&mut bytes, &mut self.rng);
                Parcel::Frame(bytes)
            }
            Parcel::Response(Some(response)) if damage => {
                let mut bytes = response.encode();
                mutate(&mut bytes, &mut self.rng);
                Parcel::Response(Response::decode(&bytes).ok())
            }
            parcel => parcel,
        };
        self.inbox[to].push_back((self.now + Time::from_millis(1), parcel));
    }

    /// Advances both nodes by one millisecond.
    fn tick(&mut self) {
        self.now = self.now + Time::from_millis(1);
        for node in 0..2 {
            let other = self.nodes[1 - node].id();
            let waiting = std::mem::take(&mut self.inbox[node]);
            let (due, later): (Vec<_>, _) =
                waiting.into_iter().partition(|(due, _)| *due <= self.now);
            self.inbox[node] = VecDeque::from(later);
            for (_, parcel) in due {
                match parcel {
                    Parcel::Frame(bytes) => self.handle(node, Input::Frame { from: other, bytes }),
                    Parcel::Request(request) => {
                        let response = self.answer(node, &request);
                        self.send(1 - node, Parcel::Response(Some(response)));
                    }
                    Parcel::Response(response) => {
                        self.handle(node, Input::Response { from: other, response });
                    }
                    Parcel::Gradients(assignment) => {
                        let grad = |slot: &Slot| {
                            ((assignment.round.0 * 7 + u64::from(slot.0) * 3) % 11) as f64 / 10.0
                        };
                        let grads = assignment.slots.iter().map(grad).collect();
                        self.handle(node, Input::Gradients { assignment, grads });
                    }
                }
            }
            self.handle(node, Input::Wake);
        }
    }

    fn answer(&self, node: usize, request: &Request) -> Response {
        match request {
            Request::Manifest => Response::Manifest(Box::new(self.nodes[node].manifest().clone())),
            Request::Founders => Response::Founders(self.nodes[node].state().founding().cloned()),
            Request::Headers { from } => {
                Response::Headers(self.nodes[node].deciding().sync.headers(Height(*from)))
            }
            Request::Checkpoint { .. }
            | Request::Here { .. }
            | Request::Pass(_)
            | Request::Summary(_)
            | Request::Unfit(_)
            | Request::Names(_)
            | Request::Stage(_)
            | Request::Revoked(_)
            | Request::Upgrade
            | Request::Finished(_)
            | Request::Listing { .. }
            | Request::Project { .. }
            | Request::Addresses => Response::Nothing,
            Request::History { from } => {
                let from = usize::try_from(*from).unwrap_or(usize::MAX);
                Response::History(self.history[node].iter().skip(from).take(4).cloned().collect())
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.nodes.iter().all(Protocol::is_finished)
    }

    /// Damages messages for `for_ms` milliseconds. Then the wire works again, and both nodes must finish.
    fn run(&mut self, damaged: u32, for_ms: u64) {
        self.damaged = damaged;
        for _ in 0..for_ms {
            self.tick();
        }
        self.damaged = 0;
        self.connect();
        for _ in 0..600_000 {
            if self.is_finished() {
                return;
            }
            self.tick();
        }
    }
}

#[test]
#[ignore = "sweeps: takes long"]
fn a_wire_that_damages_frames_neither_stops_nor_divides_two_nodes() {
    let key = Some(Keys::simulated(9).id());
    let open = Manifest { founders: Founders::Minimum(2), key, ..manifest() };
    let mut offences = 0;
    for seed in 0..300 {
        let manifest = if seed % 2 == 0 { manifest() } else { open.clone() };
        let mut pair = Pair::new(&manifest, seed);
        let ran = catch_unwind(AssertUnwindSafe(|| pair.run(1 + seed as u32 % 8, 1_500)));
        assert!(ran.is_ok(), "seed {seed}: a node panicked");
        let missing = [pair.nodes[0].missing(), pair.nodes[1].missing()];
        assert!(pair.is_finished(), "seed {seed}, at {:?}: {missing:?}", pair.now);
        assert_eq!(pair.nodes[0].digest(), pair.nodes[1].digest(), "seed {seed}");
        assert_eq!(pair.equivocations, 0, "seed {seed}: damage is nobody's contradiction");
        offences += pair.offences;
    }
    assert!(offences > 100, "the wire did damage something: {offences}");
}

/// Well-formed frames with false contents count as offenses of the peer. They have no other effect.
#[test]
fn frames_of_another_time_and_place_change_nothing() {
    let mut pair = Pair::new(&manifest(), 1);
    let peer = pair.nodes[1].id();
    for _ in 0..40 {
        pair.tick();
        for frame in frames().into_iter().skip(1) {
            pair.handle(0, Input::Frame { from: peer, bytes: frame.encode() });
        }
        pair.handle(0, Input::Response { from: peer, response: Some(responses().remove(2)) });
    }
    assert!(pair.offences > 0);
    pair.run(0, 0);
    assert!(pair.is_finished(), "{}", pair.nodes[0].missing());
    assert_eq!(pair.nodes[0].digest(), pair.nodes[1].digest());
    assert_eq!(pair.equivocations, 0);
}

#[test]
fn signatures_are_64_plain_bytes() {
    assert_eq!(codec::encode(&Signature([3; 64])), [3; 64]);
}
