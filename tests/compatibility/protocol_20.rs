//! Pins the bytes that protocol 20 has added to those in `golden`. They are written by hand, field by field.
//!
//! Whole runs, with their chain digests and snapshots, are pinned in the simulator's `released` tests.

use std::num::NonZeroU64;

use rumormill::base::codec;
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::keys::{Keys, Signature};
use rumormill::consensus::blob::{Blob, BlobId, Piece};
use rumormill::consensus::block::Control;
use rumormill::consensus::ticket::{Guest, Revocation, Terms};
use rumormill::protocol::Commitment;
use rumormill::protocol::message::{Frame, Misfit, Part, Refusal, Request, Response, Transfer};
use rumormill::run::manifest::Manifest;
use rumormill::run::stopping::Report;
use rumormill::sparse::plan::Timing;
use rumormill::sparse::ratings::Ratings;

/// A manifest with a script and buffers, as it is hashed and sent.
const MANIFEST: &str = concat!(
    r#"{"version":20,"name":"n","seed":1,"model":"script","data":"d","data_hash":"","base_hash":"","data_mode":"private","#,
    r#""shards":"public","rounds":20,"time_limit_ms":9,"rounds_per_height":1,"batch":1,"step_24":7,"decay_from_permille":700,"#,
    r#""faulty":null,"founders":{"minimum":1},"key":"0000000000000000000000000000000000000000000000000000000000000000","#,
    r#""admission":"open","trial_s":3600,"lapse_s":86400,"lab":false,"method":"sparse","slots_per_round":4096,"redundancy":1,"#,
    r#""staleness":1,"step_auto":false,"scale_exponent":0,"scales":"","selection":"mean","window":20,"beta_permille":950,"#,
    r#""audit_permille":0,"sparse":{"tensors":[6,2],"buffers":3,"steps":100,"local_steps":5,"local_steps_max":1024,"group":4,"#,
    r#""monna":true}}"#
);

#[test]
fn a_manifest_is_hashed_as_its_json_and_travels_in_an_envelope() {
    let manifest: Manifest = serde_json::from_str(MANIFEST).unwrap();
    assert_eq!(manifest.check(), Ok(()));
    assert_eq!(manifest.run_id().0, blake3::derive_key("rumormill v1 run", MANIFEST.as_bytes()));
    let number = |value: u16| [&[251][..], &value.to_le_bytes()].concat();
    let envelope = [
        &b"\x14\x01n\x01\x06script\x01d\0\0\0\x03all"[..],
        &number(400),
        &[8],
        &number(4096),
        &[1, 2],
        &number(256),
        &[252, 0, 0, 64, 0, 0],
        &number(700),
        &[0],
        &number(MANIFEST.len() as u16),
        MANIFEST.as_bytes(),
        &[0, 20],
        &number(950),
        &[0, 1, 1, 1],
        &[0; 33],
        &number(3600),
        &[252, 0x80, 0x51, 1, 0, 0, 0, 0],
    ];
    assert_eq!(codec::encode(&manifest), envelope.concat());
}

#[test]
fn a_commitment_is_root_steps_times_report_minibatch_and_ratings() {
    let commitment = Commitment {
        gain: 0,
        seeds: 0,
        is_harmed: false,
        root: Some([9; 32]),
        steps: 0x0102,
        timing: Timing { step_s: 0.5, latency_s: 0.25, byte_s: 2.0 },
        report: Report { loss: 1.5, elapsed_s: 8.0 },
        minibatch: 0x0304_0506,
        ratings: Ratings::new([Some(1.0), None, Some(-0.5)].into_iter()),
        progress: None,
    };
    let floats = [0.5, 0.25, 2.0, 1.5, 8.0].map(f32::to_le_bytes).concat();
    let bytes = [&[9; 32][..], &[2, 1], &floats, &[6, 5, 4, 3], &[127, 128, 192], &[128; 13]];
    assert_eq!(commitment.encode(), bytes.concat());
    assert_eq!(Commitment::decode(&bytes.concat()).unwrap().encode(), bytes.concat());
}

#[test]
fn a_record_is_named_by_the_merkle_root_of_its_pieces() {
    let bytes = Vec::from_iter((0..20_000).map(|index| (index % 251) as u8));
    let leaf = |piece: &[u8]| blake3::derive_key("rumormill v20 piece", piece);
    let leaves = Vec::from_iter(bytes.chunks(8192).map(leaf));
    let parent = |pair: [[u8; 32]; 2]| blake3::derive_key("rumormill v20 pieces", &pair.concat());
    let root = parent([parent([leaves[0], leaves[1]]), leaves[2]]);
    let blob = Blob::new(5, bytes);
    assert_eq!(blob.id(), BlobId { height: 5, len: 20_000, root });
    assert_eq!(blob.piece(1).unwrap().proof, [leaves[0], leaves[2]]);
}

#[test]
fn transfers_are_their_fields_in_order() {
    let id = BlobId { height: 5, len: 300, root: [9; 32] };
    let piece = Piece { id, index: 2, proof: vec![[8; 32]], bytes: vec![7, 6] };
    let named = [&[5, 251, 44, 1][..], &[9; 32]].concat();
    for (transfer, before, after) in [
        (Transfer::Have(vec![(id, vec![0b101])]), &[3, 0, 1][..], vec![1, 5]),
        (Transfer::Ask(vec![id]), &[3, 1, 1], vec![]),
        (Transfer::Want(vec![(id, vec![4, 0])]), &[3, 2, 1], vec![2, 4, 0]),
        (Transfer::Piece(piece), &[3, 3], [&[2, 1][..], &[8; 32], &[2, 7, 6]].concat()),
    ] {
        assert_eq!(Frame::Transfer(transfer).encode(), [before, &named, &after].concat());
    }
}

#[test]
fn requests_and_responses_keep_their_numbers() {
    let checkpoint = |part| Request::Checkpoint { certified: 16, part, offset: 0 };
    for (request, bytes) in [
        (checkpoint(Part::Pieces), &[4, 16, 3, 0][..]),
        (checkpoint(Part::DataPieces), &[4, 16, 4, 0]),
        (Request::Addresses, &[7]),
        (Request::Summary("{}".into()), b"\x08\x02{}"),
        (Request::Unfit(Misfit::Columns), &[9, 0]),
        (Request::Unfit(Misfit::Labels), &[9, 1]),
        (Request::Unfit(Misfit::Data), &[9, 2]),
        (Request::Unfit(Misfit::Model), &[9, 3]),
    ] {
        assert_eq!(request.encode(), bytes, "{request:?}");
    }
    let addresses = Response::Addresses(vec![(NodeId([1; 32]), vec![vec![4]])]);
    for (response, bytes) in [
        (Response::Private, &[8][..]),
        (addresses, &[&[9, 1][..], &[1; 32], &[1, 1, 4]].concat()),
        (Response::Refused(Refusal::Foreign), &[10, 0]),
        (Response::Refused(Refusal::UsedUp), &[10, 1]),
        (Response::Refused(Refusal::Expired), &[10, 2]),
        (Response::Refused(Refusal::Withdrawn), &[10, 3]),
        (Response::Refused(Refusal::Removed), &[10, 4]),
        (Response::Gathering { outline: Some("{}".into()), missing: 2 }, b"\x0b\x01\x02{}\x02"),
    ] {
        assert_eq!(response.encode(), bytes, "{response:?}");
    }
}

#[test]
fn passes_and_revocations_are_signed_over_these_statements() {
    let (run, creator, ticket) = (RunId([7; 32]), Keys::simulated(0), Keys::simulated(1));
    let signed = |keys: &Keys, domain: &str, parts: &[&[u8]]| {
        let Signature(bytes) = keys.sign(&blake3::derive_key(domain, &parts.concat()));
        bytes
    };
    let (key, bearer) = (ticket.id(), NodeId([2; 32]));
    let terms = Terms { uses: 3, expires: NonZeroU64::new(5) };
    let pass = Guest::new(&run, &creator, ticket.clone(), terms).pass(&bearer);
    let issued = [&run.0[..], &key.0, &[3, 0], &5_u64.to_le_bytes()];
    let bytes = [
        &[6][..],
        &key.0,
        &[252, 3, 0, 5, 0],
        &signed(&creator, "rumormill v3 ticket", &issued),
        &signed(&ticket, "rumormill v20 pass", &[&bearer.0]),
    ];
    assert_eq!(Request::Pass(pass).encode(), bytes.concat());
    let signature = signed(&creator, "rumormill v20 revocation", &[&run.0, &key.0]);
    let revocation = Control::Revoke(Revocation::new(&run, &creator, key));
    assert_eq!(codec::encode(&revocation), [&[3][..], &key.0, &signature].concat());
}
