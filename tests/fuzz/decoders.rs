//! Decoders of bytes from others, which must never panic.
//!
//! The fuzz targets in this folder and the suite's `decoders` tests share [`TARGETS`]. The samples are real encodings
//! from a small run, which takes a few milliseconds here.

use std::collections::{BTreeMap, VecDeque};

use rumormill::aggregation::quorum::Duty;
use rumormill::base::codec;
use rumormill::base::id::{Height, NodeId, Origin, Round, RunId, Slot};
use rumormill::base::keys::{Keys, Scheme};
use rumormill::base::time::Time;
use rumormill::baselines::peer;
use rumormill::consensus::blob::Blob;
use rumormill::consensus::block::{CertifiedBlock, Control};
use rumormill::consensus::ledger::{Context, Segment, SegmentDelta, SegmentLimits};
use rumormill::consensus::simplex::Question;
use rumormill::data::cells::{Columns, Missing};
use rumormill::data::file::Found;
use rumormill::data::schema::{Outline, Schema};
use rumormill::data::source::{Content, DataSource};
use rumormill::data::summary::Summary;
use rumormill::data::{idx, libsvm, tabular};
use rumormill::model::params::{State, TensorSpec};
use rumormill::protocol::message::{Frame, Part, Request, Response};
use rumormill::protocol::{Config, Entry, Input, Output, Protocol};
use rumormill::run::manifest::{Adaptive, BlackBox, Founders, Manifest, Subspace, Surrogate};
use rumormill::search::{self, Search};
use rumormill::sparse::codec::{Codec, record_len};
use rumormill::sparse::gram::Comparison;
use rumormill::sparse::job;
use rumormill::sparse::judge::{self, Claim, Memory};
use rumormill::sparse::settings::Sparse;
use rumormill::sparse::update::Update;
use rumormill::subspace::learning_rate::Distance;

/// A decoder: its name, a check that runs it on bytes, and real encodings.
pub struct Target {
    pub name: &'static str,
    pub check: fn(&[u8]),
    pub samples: fn() -> Vec<Vec<u8>>,
}

/// All decoders of bytes from peers or files, except files that only the node itself uses.
pub const TARGETS: [Target; 20] = [
    Target { name: "frame", check: frame, samples: || trained().frames },
    Target { name: "request", check: request, samples: requests },
    Target { name: "response", check: response, samples: || trained().responses },
    Target { name: "entry", check: entry, samples: || packets(&trained().entries, 0) },
    Target { name: "restore", check: restore, samples: || vec![pack(&trained().entries)] },
    Target {
        name: "protocol",
        check: |bytes| converse(closed_manifest(), bytes),
        samples: || conversations(&closed_manifest()),
    },
    Target {
        name: "sparse",
        check: |bytes| converse(sparse_manifest(), bytes),
        samples: || conversations(&sparse_manifest()),
    },
    Target { name: "record", check: record, samples: || vec![(0..=255).collect()] },
    Target { name: "calls", check: calls, samples: call_records },
    Target { name: "vector", check: vector, samples: vector_frames },
    Target { name: "manifest", check: manifest, samples: || vec![manifest_text()] },
    Target { name: "idx", check: idx_file, samples: idx_files },
    Target { name: "csv", check: csv_table, samples: csv_files },
    Target { name: "table", check: any_table, samples: json_files },
    Target { name: "delta", check: delta_log, samples: || vec![DELTA_ACTIONS.into()] },
    Target { name: "summary", check: summary, samples: summaries },
    Target { name: "libsvm", check: |bytes| drop(libsvm::parse(bytes)), samples: libsvm_files },
    Target {
        name: "start",
        check: |bytes| drop(rumormill::data::start::parameters(bytes)),
        samples: || vec![b"name,value,sigma\npawn,1.5,0.25\nrook -5\n".into()],
    },
    Target { name: "gguf", check: gguf, samples: gguf_files },
    Target { name: "topology", check: topology, samples: topologies },
];

/// The target with this name.
pub fn target(name: &str) -> &'static Target {
    TARGETS.iter().find(|target| target.name == name).expect("a target of this name")
}

const NODES: u64 = 4;

const DELTA_ACTIONS: &str = r#"{"metaData": {"configuration": {"delta.columnMapping.mode": "none"}}}
{"add": {"path": "a%201.parquet"}} {"add": {"path": "b.parquet"}} {"remove": {"path": "b.parquet"}}"#;

/// Whatever the log of a Delta table says, only files of its folder are read.
fn delta_log(bytes: &[u8]) {
    let files = ["t/a 1.parquet", "t/b.parquet"].map(std::path::PathBuf::from);
    let found = rumormill::data::folder::table("t".as_ref(), &|path| {
        Ok(match path.to_str() {
            Some("t") => Found::Folder(files.to_vec()),
            Some("t/_delta_log") => Found::Folder(vec![path.join("00.json")]),
            _ => Found::bytes(bytes.to_vec()),
        })
    });
    assert!(found.unwrap_or_default().files.iter().all(|path| files.contains(path)));
}

/// A decoded frame must stay the same after encoding and decoding.
fn frame(bytes: &[u8]) {
    if let Ok(frame) = Frame::decode(bytes) {
        assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
    }
}

fn request(bytes: &[u8]) {
    if let Ok(request) = Request::decode(bytes) {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }
}

fn response(bytes: &[u8]) {
    if let Ok(response) = Response::decode(bytes) {
        assert_eq!(Response::decode(&response.encode()), Ok(response));
    }
}

fn entry(bytes: &[u8]) {
    if let Ok(entry) = codec::decode::<Entry, { 1 << 20 }>(bytes) {
        // Compares bytes, because sums of audits may be NaN, which is not equal to itself.
        let bytes = codec::encode(&entry);
        let again = codec::decode::<Entry, { 1 << 20 }>(&bytes).expect("it was encoded here");
        assert!(codec::encode(&again) == bytes, "{entry:?} is not {again:?}");
    }
}

/// Restores a new node from log entries with any content. Then the node must run.
fn restore(bytes: &[u8]) {
    let mut node = node(0, open_manifest());
    for packet in unpack(bytes).into_iter().take(64) {
        if let Ok(entry) = codec::decode::<Entry, { 1 << 20 }>(packet) {
            let _ = node.restore(entry, None, &|_| None, &mut Vec::new());
        }
    }
    drive(&mut node, Time::ZERO);
}

/// Gives a node any messages from its neighbors after the run has begun.
///
/// Signatures are corrected, so that the search also finds defects behind the signature check.
fn converse(manifest: Manifest, bytes: &[u8]) {
    let mut node = node(0, manifest);
    let mut out = Vec::new();
    let mut now = Time::ZERO;
    for peer in 1..NODES {
        let from = Keys::simulated(peer).id();
        node.handle(Input::Connected(from), now, &mut out);
        let manifest = Box::new(node.manifest().clone());
        let bytes = Frame::Hello { manifest, start: None, answer: false }.encode();
        node.handle(Input::Frame { from, bytes }, now, &mut out);
    }
    for packet in unpack(bytes).into_iter().take(64) {
        let Some((&first, rest)) = packet.split_first() else { continue };
        let from = Keys::simulated(1 + u64::from(first & 3) % (NODES - 1)).id();
        now = now + Time::from_millis(u64::from(first >> 4) * 100);
        let input = match first & 4 {
            0 => Input::Frame { from, bytes: signed_again(&node, rest) },
            _ => match Response::decode(rest) {
                Ok(response) => Input::Response { from, response: Some(response) },
                Err(_) => continue,
            },
        };
        node.handle(input, now, &mut out);
        now = drive(&mut node, now);
    }
}

/// Wakes the node a few times and answers its requests.
fn drive(node: &mut Protocol, mut now: Time) -> Time {
    let mut out = Vec::new();
    for _ in 0..4 {
        node.handle(Input::Wake, now, &mut out);
        for answer in std::mem::take(&mut out).into_iter().filter_map(measured) {
            now = now + Time::from_millis(1);
            node.handle(answer, now, &mut out);
        }
        if let Some(due) = node.deadline() {
            now = now.max(due);
        }
    }
    now
}

/// The trainer's answer to a request.
fn measured(output: Output) -> Option<Input> {
    match output {
        Output::Measure(assignment) | Output::Repeat(assignment) => {
            let grad =
                |slot: &Slot| ((assignment.round.0 * 7 + u64::from(slot.0) * 3) % 11) as f64 / 10.0;
            let grads = assignment.slots.iter().map(grad).collect();
            Some(Input::Gradients { assignment, grads })
        }
        Output::Train(job) => {
            let record = Blob::new(
                job.round.0,
                vec![job.owner.0[0] | 1; record_len(&TENSORS, job.plan.group_log2)],
            );
            Some(Input::Trained(job::Trained {
                round: job.round,
                steps: job.steps,
                ratings: Default::default(),
                is_harmed: false,
                own_loop: None,
                record: Some(record),
            }))
        }
        Output::Distance => Some(Input::Distance(Distance {
            rms: 0.01,
            parameters: 64,
            shortened: 1.0,
            share: 1.0,
        })),
        _ => None,
    }
}

/// Signs the statements of a frame again, with the keys of the nodes that they name, where possible.
fn signed_again(node: &Protocol, bytes: &[u8]) -> Vec<u8> {
    let Ok(Frame::Exchange(mut exchange)) = Frame::decode(bytes) else { return bytes.to_vec() };
    let run = node.rules().genesis_id;
    let limits = SegmentLimits { rounds: 0, bytes_per_round: 0, report: 0 };
    let keys = |origin: u16| (u64::from(origin) < NODES).then(|| Keys::simulated(origin.into()));
    let sign = |height: u64, keys: &Keys, segment: &Segment| {
        let context =
            Context { run: &run, height: Height(height), scheme: Scheme::Simulated, limits };
        let Segment { counts, bytes, closed, tag, .. } = segment.clone();
        Segment::sign(&context, keys, tag, counts, bytes, closed).signature
    };
    for delta in &mut exchange.segments {
        let (Some(keys), 0) = (keys(delta.origin), delta.offset) else { continue };
        let SegmentDelta { first_round, counts, bytes, closed, tag, signature, .. } = delta.clone();
        let mut whole = vec![0; usize::from(first_round.min(64))];
        whole.extend(counts);
        let segment = Segment { counts: whole, bytes, closed, tag, signature };
        delta.signature = sign(delta.height, &keys, &segment);
    }
    for evidence in &mut exchange.evidence {
        let Some(keys) = keys(evidence.origin) else { continue };
        evidence.first.signature = sign(evidence.height, &keys, &evidence.first);
        evidence.second.signature = sign(evidence.height, &keys, &evidence.second);
    }
    for (height, control) in &mut exchange.controls {
        let height = Height(*height);
        *control = match *control {
            Control::Join { id, invitation, .. } => {
                Control::join(&run, height, &Keys::Simulated(id), invitation)
            }
            Control::Leave { id, .. } => Control::leave(&run, height, &Keys::Simulated(id), None),
            Control::Revoke(_) => continue,
            Control::Hand { id, to, .. } => {
                Control::leave(&run, height, &Keys::Simulated(id), Some(to))
            }
        };
    }
    let chain = node.digest();
    for said in &mut exchange.ballots {
        let question = Question { run: &run, height: Height(said.height), chain: &chain };
        for (origin, signature) in &mut said.signatures {
            if let Some(keys) = keys(*origin) {
                *signature = question.sign(&keys, said.view, said.kind, signature.model).signature;
            }
        }
    }
    Frame::Exchange(exchange).encode()
}

/// Any bytes are records of the sparse method. MoNNA weighs them, and their update can be undone exactly.
fn record(bytes: &[u8]) {
    let Some((&[group, power_8, len], bytes)) =
        bytes.split_first_chunk().filter(|(_, rest)| !rest.is_empty())
    else {
        return;
    };
    let (tensors, draws, round) = (
        vec![TensorSpec::new("a", &[5 * usize::from(len)]), TensorSpec::new("b", &[3])],
        RunId([0; 32]),
        Round(0),
    );
    let base = State::from_base(tensors, vec![0.25; 5 * usize::from(len) + 3]).expect("finite");
    let (codec, mut bytes) = (
        Codec::new(&base.layout().sizes(), group % 8, &draws, round),
        bytes.iter().copied().cycle(),
    );
    let blobs = [(); 4].map(|()| Blob::new(0, bytes.by_ref().take(codec.record_len()).collect()));
    let comparison = Comparison { codec, records: blobs.to_vec(), buffers: 0, buffer_octaves: 2 };
    let claim = |at| Claim { steps: 1, is_drawn: true, record: Some(at), ..Claim::default() };
    let (members, mut memory) = (Vec::from([0, 1, 2, 3].map(Origin)), [Memory::default(); 4]);
    let verdict = judge::judge(
        &judge::Round {
            fit: &Default::default(),
            duty: &Duty { voters: members.clone(), members, tolerance: None },
            claims: &[0, 1, 2, 3].map(claim),
            products: &comparison.run().of(&blobs.each_ref().map(Blob::id)).expect("compared"),
            height: 0,
            planned_steps: 1,
            fragment: Default::default(),
            parameters: base.layout().dim(),
            has_output_bias: true,
        },
        &mut memory,
    );
    assert!(memory.iter().all(|own| own.trust.is_some_and(f32::is_finite)), "{memory:?}");
    let weighted = |own: &judge::Ruling| Some((blobs[own.origin.index()].clone(), own.weight?));
    let records = verdict.members.iter().filter_map(weighted).collect();
    let (update, mut state) = (
        Update {
            draws,
            round,
            fragment: Default::default(),
            group_log2: group % 8,
            power_8,
            gain: 1.4,
            block_clip: Some(3.0),
            references: usize::from(power_8 % 4) + 1,
            buffer_octaves: Some(2),
            records,
        },
        base.clone(),
    );
    update.apply(&mut state, false, 1);
    update.apply(&mut state, true, 1);
    assert_eq!(state, base);
}

/// Gives a node of a vector algorithm any messages from its neighbor.
fn vector(bytes: &[u8]) {
    let mut now = Time::ZERO;
    for monna in [false, true] {
        let mut peer = vector_peer(0, monna);
        let mut out = Vec::new();
        let from = Keys::simulated(1).id();
        peer.handle(peer::PeerInput::Connected(from), now, &mut out);
        for packet in unpack(bytes).into_iter().take(64) {
            let bytes = packet.to_vec();
            peer.handle(peer::PeerInput::Frame { from, bytes }, now, &mut out);
            peer.handle(peer::PeerInput::Gradient(vec![0.5; 3]), now, &mut out);
            now = now + Time::from_millis(10);
            peer.handle(peer::PeerInput::Wake, now, &mut out);
        }
    }
}

fn manifest(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(manifest) = toml::from_str::<Manifest>(text) else { return };
    let _ = manifest.difference(&open_manifest());
    if manifest.check().is_ok() {
        let _ = (manifest.run_id(), manifest.heights(), manifest.rounds_total());
        let _ = Protocol::new(manifest, Keys::simulated(0), Config::default());
    }
}

fn csv_table(bytes: &[u8]) {
    for missing in [Missing::Error, Missing::Drop, Missing::Mean] {
        let columns = Columns { missing, ..Columns::default() };
        let _ = tabular::parse(bytes, false, &columns);
        let _ = tabular::parse(bytes, true, &columns);
    }
}

fn source(content: Content) -> DataSource {
    DataSource {
        data: "file".into(),
        test: None,
        format: None,
        content,
        columns: Columns::default(),
    }
}

/// A file of whatever format its bytes show: JSON, a workbook, Parquet or an archive.
fn any_table(bytes: &[u8]) {
    for content in [Content::Classes, Content::Targets] {
        let _ = source(content).load(&|_| Ok(Found::bytes(bytes.to_vec())));
    }
}

fn json_files() -> Vec<Vec<u8>> {
    let row = |row: usize| {
        format!(r#"{{"x": {row}.5, "city": "c{}", "on": null, "label": {}}}"#, row % 3, row % 2)
    };
    let rows = Vec::from_iter((0..12).map(row));
    vec![rows.join("\n").into_bytes(), format!("[{}]", rows.join(",")).into_bytes()]
}

/// An outline and a summary from other founders settle a schema, with which a member reads its file.
fn summary(bytes: &[u8]) {
    let Ok((outline, summary)) = serde_json::from_slice::<(Outline, Summary)>(bytes) else {
        return;
    };
    let (source, look) =
        (source(Content::Classes), |_: &std::path::Path| Ok(Found::bytes(json_files().remove(0))));
    if !outline.is_valid() {
        return;
    }
    let own = source.summarize(&outline, &look).ok().map(|(own, _)| own);
    let summaries = Vec::from_iter(
        own.into_iter().chain([summary]).filter_map(|summary| summary.checked(&outline).ok()),
    );
    if let Some(schema) = Schema::settle(outline, &summaries).ok().filter(Schema::is_valid) {
        let _ = source.load_own(&schema, &look);
    }
}

fn summaries() -> Vec<Vec<u8>> {
    let both = source(Content::Classes).outline(&|_| Ok(Found::bytes(json_files().remove(0))));
    vec![serde_json::to_vec(&both.expect("a table")).expect("JSON")]
}

fn idx_file(bytes: &[u8]) {
    let _ = idx::parse_images(bytes);
    let _ = idx::parse_labels(bytes);
}

/// Reads a model, and widens the numbers of all its tensors.
fn gguf(bytes: &[u8]) {
    let look = |_: &std::path::Path| Ok(Found::bytes(bytes.to_vec()));
    if let Ok(folder) = rumormill_language::Folder::read("model.gguf".as_ref(), &look) {
        let _ = folder.tokenizer.encode(&["It's 12  words".into()], 16);
        for (name, shape) in folder.shapes() {
            let _ = folder.values(name, shape, &mut Vec::new());
        }
    }
}

fn topology(bytes: &[u8]) {
    use rumormill_topology::format::{Format, parse};
    let text = String::from_utf8_lossy(bytes);
    for format in Format::ALL.iter().copied().map(Some).chain([None]) {
        let _ = parse(&text, format);
    }
}

// Real encodings.

const RUN_KEY: u64 = 99;

fn closed_manifest() -> Manifest {
    Manifest {
        rounds: 8,
        rounds_per_height: 2,
        founders: Founders::Members((0..NODES).map(|i| Keys::simulated(i).id()).collect()),
        subspace: Subspace {
            slots_per_round: 32,
            step_auto: true,
            audit_permille: 500,
            ..Subspace::default()
        },
        ..Manifest::template()
    }
}

const TENSORS: [u64; 2] = [300, 7];

fn sparse_manifest() -> Manifest {
    let mut sparse = Sparse::new(TENSORS.into(), 3, false);
    sparse.fit.direct_neighbors_max = 16;
    closed_manifest().with_sparse(sparse)
}

fn open_manifest() -> Manifest {
    let key = Some(Keys::simulated(RUN_KEY).id());
    Manifest { founders: Founders::Minimum(NODES as u16), key, ..closed_manifest() }
}

fn node(index: u64, manifest: Manifest) -> Protocol {
    let run_key = (index == 0).then(|| Keys::simulated(RUN_KEY));
    let config = Config { clock_seed: [index as u8 + 1; 32], run_key, ..Config::default() };
    Protocol::new(manifest, Keys::simulated(index), config).expect("a good manifest")
}

/// Everything that a small run sends and writes.
#[derive(Default)]
pub struct Trained {
    /// All frames in the order in which they were sent.
    pub frames: Vec<Vec<u8>>,
    /// Frames to the first node, each with its sender, for [`converse`].
    pub packets: Vec<Vec<u8>>,
    /// One response of each kind.
    pub responses: Vec<Vec<u8>>,
    /// The log of the first node.
    pub entries: Vec<Vec<u8>>,
}

/// A run of four nodes that are all neighbors.
fn run(manifest: &Manifest) -> Trained {
    let mut nodes: BTreeMap<NodeId, Protocol> =
        (0..NODES).map(|i| (Keys::simulated(i).id(), node(i, manifest.clone()))).collect();
    let ids: Vec<NodeId> = (0..NODES).map(|i| Keys::simulated(i).id()).collect();
    let mut trained = Trained::default();
    let mut history: Vec<CertifiedBlock> = Vec::new();
    let mut queue: VecDeque<(NodeId, Input)> = VecDeque::new();
    for &a in &ids {
        queue.extend(ids.iter().filter(|&&b| b != a).map(|&b| (a, Input::Connected(b))));
    }
    let mut now = Time::ZERO;
    while !nodes.values().all(Protocol::is_finished) && now < Time::from_millis(120_000) {
        let (to, input) = queue.pop_front().unwrap_or_else(|| {
            now = now + Time::from_millis(1);
            let mut due: Vec<_> = nodes.iter().map(|(id, node)| (node.deadline(), *id)).collect();
            due.sort();
            let next = due.iter().find(|(due, _)| due.is_some()).copied();
            let (due, id) = next.unwrap_or((None, ids[0]));
            now = now.max(due.unwrap_or(now));
            (id, Input::Wake)
        });
        let mut out = Vec::new();
        nodes.get_mut(&to).expect("a node").handle(input, now, &mut out);
        for output in out {
            match output {
                Output::Send { to: there, bytes } | Output::SendPiece { to: there, bytes } => {
                    let from = ids.iter().position(|id| *id == to).expect("a node") as u8;
                    if there == ids[0] {
                        trained.packets.push([&[from.wrapping_sub(1) & 3][..], &bytes].concat());
                    }
                    trained.frames.push(bytes.clone());
                    queue.push_back((there, Input::Frame { from: to, bytes }));
                }
                Output::Record(entry) if to == ids[0] => {
                    trained.entries.push(codec::encode(&entry));
                    if let Entry::Decided(stored, _) = entry {
                        history.push(stored.block);
                    }
                }
                other => queue.extend(measured(other).map(|answer| (to, answer))),
            }
        }
    }
    assert!(nodes.values().all(Protocol::is_finished), "the sample run ends");
    let founding = nodes[&ids[0]].state().founding().cloned();
    let headers = nodes[&ids[0]].deciding().sync.headers(Height(0));
    let manifest = Box::new(manifest.clone());
    let all = [
        Response::Manifest(manifest),
        Response::Founders(founding),
        Response::History(history),
        Response::HistoryFrom(300),
        Response::Headers(headers),
        Response::Checkpoint { total: 1 << 20, bytes: vec![7; 64] },
        Response::Nothing,
        Response::Twin,
    ];
    trained.responses = all.iter().map(Response::encode).collect();
    trained
}

/// The samples of an open run, which begins with its founders.
fn trained() -> Trained {
    run(&open_manifest())
}

fn requests() -> Vec<Vec<u8>> {
    let checkpoint = Request::Checkpoint { certified: 16, part: Part::Model, offset: 1 << 20 };
    let (history, headers) = (Request::History { from: 300 }, Request::Headers { from: 2 });
    let here = Request::Here { process: 1 << 40 };
    let name = rumormill::run::name::SignedName::new(&Keys::simulated(1), "Köln".into(), 0);
    let (names, project) = (Request::Names(vec![name]), Request::Project { offset: 1 << 20 });
    let all =
        [Request::Manifest, Request::Founders, history, headers, checkpoint, here, names, project];
    all.iter().map(Request::encode).collect()
}

/// Messages to the first node of a run with named members, in pieces, and each response.
fn conversations(manifest: &Manifest) -> Vec<Vec<u8>> {
    let Trained { packets, responses, .. } = run(manifest);
    let mut all: Vec<Vec<u8>> = packets.chunks(24).map(pack).collect();
    all.extend(responses.iter().map(|bytes| pack(&[[&[4][..], bytes].concat()])));
    all
}

/// Joins packets, each with its length before it.
pub fn pack<T: AsRef<[u8]>>(packets: &[T]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for packet in packets {
        bytes.extend((packet.as_ref().len() as u16).to_le_bytes());
        bytes.extend(packet.as_ref());
    }
    bytes
}

fn unpack(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut packets = Vec::new();
    while let Some((len, rest)) = bytes.split_first_chunk::<2>() {
        let len = usize::from(u16::from_le_bytes(*len)).min(rest.len());
        packets.push(&rest[..len]);
        bytes = &rest[len..];
    }
    packets
}

/// Every `skip + 1`-th packet of a list.
fn packets(all: &[Vec<u8>], skip: usize) -> Vec<Vec<u8>> {
    all.iter().step_by(skip + 1).cloned().collect()
}

fn vector_peer(index: u64, monna: bool) -> peer::Peer {
    use rumormill::baselines::{acid, monna as rule};
    let ids: Vec<NodeId> = (0..2).map(|i| Keys::simulated(i).id()).collect();
    let schedule = peer::StepSchedule::Linear { step: 0.1 };
    let algorithm = match monna {
        false => {
            peer::Algorithm::Acid { constants: acid::Constants::PLAIN, schedule, momentum: 0.0 }
        }
        true => peer::Algorithm::Monna {
            config: rule::Config { nodes: 2, faulty: 0, beta: 0.9 },
            schedule,
        },
    };
    let settings = peer::Settings {
        run: RunId([9; 32]),
        me: ids[index as usize],
        members: ids.clone(),
        edges: [(ids[1 - index as usize], 1.0)].into(),
        algorithm,
        unit: Time::from_millis(10),
        duration: 20.0,
        precision: peer::Precision::F64,
        clock_seed: [index as u8 + 1; 32],
        start: vec![0.0; 3],
    };
    peer::Peer::new(settings).expect("good settings")
}

/// The messages that two nodes of a vector algorithm send each other.
fn vector_frames() -> Vec<Vec<u8>> {
    let ids: Vec<NodeId> = (0..2).map(|i| Keys::simulated(i).id()).collect();
    let talk = |monna: bool| {
        let mut peers = [vector_peer(0, monna), vector_peer(1, monna)];
        let mut said = Vec::new();
        let mut now = Time::ZERO;
        let mut queue: VecDeque<(usize, peer::PeerInput)> = VecDeque::new();
        queue.push_back((0, peer::PeerInput::Connected(ids[1])));
        queue.push_back((1, peer::PeerInput::Connected(ids[0])));
        for _ in 0..200 {
            let (to, input) = queue.pop_front().unwrap_or_else(|| {
                now = now + Time::from_millis(5);
                queue.push_back((1, peer::PeerInput::Wake));
                (0, peer::PeerInput::Wake)
            });
            let mut out = Vec::new();
            peers[to].handle(input, now, &mut out);
            for output in out {
                match output {
                    peer::PeerOutput::Send { bytes, .. } => {
                        if to == 1 {
                            said.push(bytes.clone());
                        }
                        let from = ids[to];
                        queue.push_back((1 - to, peer::PeerInput::Frame { from, bytes }));
                    }
                    peer::PeerOutput::Gradient { .. } => {
                        queue.push_back((to, peer::PeerInput::Gradient(vec![0.25; 3])));
                    }
                    _ => {}
                }
            }
        }
        pack(&said)
    };
    vec![talk(false), talk(true)]
}

fn manifest_text() -> Vec<u8> {
    toml::to_string(&open_manifest()).expect("a manifest is a table").into_bytes()
}

fn idx_files() -> Vec<Vec<u8>> {
    let header = |magic: u32, extents: &[u32]| {
        let numbers = [&[magic][..], extents].concat();
        numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<u8>>()
    };
    let images = [header(0x0803, &[3, 2, 2]), (0..12).collect()].concat();
    let labels = [header(0x0801, &[3]), vec![0, 1, 2]].concat();
    vec![images, labels]
}

fn csv_files() -> Vec<Vec<u8>> {
    let texts = ["a,b,kind\n1,2.5,x\n-3e4,0,y\n", "1;2;x\r\n3;4;y\r\n", "\"a\",1\n\"b\",2\n"];
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

fn libsvm_files() -> Vec<Vec<u8>> {
    let texts = ["+1 1:0.5 3:-2e1\n-1 2:1\n", "3 1:1 # note\n1 4:0.25\n"];
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

fn gguf_files() -> Vec<Vec<u8>> {
    let files: [&[u8]; 2] = [
        include_bytes!("../../node/language/src/tests/gguf/llama.gguf"),
        include_bytes!("../../node/language/src/tests/gguf/qwen2.gguf"),
    ];
    files.map(<[u8]>::to_vec).to_vec()
}

fn topologies() -> Vec<Vec<u8>> {
    use rumormill_topology::format::{Format, write};
    use rumormill_topology::{Attributes, TopologyBuilder};
    let mut builder = TopologyBuilder::new();
    let nodes: Vec<_> =
        ["a", "b c", "7"].iter().map(|name| builder.add_node(name).expect("new")).collect();
    let rated = Attributes { rate: Some(2.5), latency_ms: Some(10.0), loss: Some(0.125) };
    for (a, b) in [(0, 1), (1, 2), (2, 0)] {
        builder.add_edge(nodes[a], nodes[b], rated).expect("new");
    }
    let graph = builder.finish().expect("connected").0;
    let written = Format::ALL.iter().copied().filter_map(|format| write(&graph, format).ok());
    let mut all: Vec<Vec<u8>> = written.map(String::into_bytes).collect();
    all.push(b">>graph6<<DQc\n".to_vec());
    all
}

/// All members of a search send this record, in several heights.
fn calls(bytes: &[u8]) {
    let Some(record) = search::record::Record::from_bytes(bytes) else { return };
    let adaptive = Adaptive { start: vec![0.0; 2], noise: 0.0, surrogate: Some(Surrogate::Full) };
    let settings = BlackBox::new(&[1.0; 2], 0, 4).adapting(adaptive, 0, 4);
    let mut manifest = Manifest::template().with_black_box(settings);
    manifest.subspace.audit_permille = 50;
    let problem = search::Problem::new(&manifest).expect("it has a search");
    let records: Vec<_> = (0..4).map(|origin| (Origin(origin), record.clone())).collect();
    let mut search = Search::first(&problem);
    for height in 0..3 {
        search.advance(&problem, height, records.len(), &records);
        assert!(search.is_plausible(&problem, records.len()));
    }
}

fn call_records() -> Vec<Vec<u8>> {
    let mut record = search::record::Record::default();
    record.status = search::record::Status::Working;
    record.repeats = vec![(1, 0.5)];
    for index in 0..8 {
        let place = search::record::Place { plan: 0, index };
        record.add(place, search::Coded { byte: 30 * index as u8, exact: None });
    }
    vec![record.to_bytes()]
}
