//! Pins bytes that data directories and tickets hold. They are written by hand, field by field.
//!
//! Whole logs, with their chain digests and snapshots, are pinned in `src/simulator/released.rs`.

use std::num::NonZeroU64;

use rumormill::base::codec;
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::keys::{Keys, Signature};
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::consensus::block::Control;
use rumormill::consensus::ticket::{Guest, Revocation, Terms};
use rumormill::protocol::Commitment;
use rumormill::run::credit::Credit;
use rumormill::run::manifest::Manifest;
use rumormill::run::name::SignedName;
use rumormill::run::stopping::Report;
use rumormill::sparse::plan::Timing;
use rumormill::sparse::progress::Progress;
use rumormill::sparse::ratings::Ratings;
use rumormill_node::project::listing::Listing;

/// A manifest with a script and buffers, as it is hashed.
const MANIFEST: &str = concat!(
    r#"{"version":20,"name":"n","seed":1,"model":"script","data":"d","data_hash":"","base_hash":"","data_mode":"private","#,
    r#""shards":"public","rounds":20,"time_limit_ms":9,"rounds_per_height":1,"batch":1,"step_24":7,"decay_from_permille":700,"#,
    r#""faulty":null,"founders":{"minimum":1},"key":"0000000000000000000000000000000000000000000000000000000000000000","#,
    r#""admission":"open","trial_s":3600,"lapse_s":86400,"lab":false,"method":"sparse","slots_per_round":4096,"redundancy":1,"#,
    r#""staleness":1,"step_auto":false,"scale_exponent":0,"scales":"","selection":"mean","window":20,"beta_permille":950,"#,
    r#""audit_permille":0,"sparse":{"tensors":[6,2],"buffers":3,"steps":100,"local_steps":5,"local_steps_max":1024,"group":4,"#,
    r#""monna":true}}"#
);

/// One with overlap, frozen parameters, early votes, shared code and the tickets of an earlier run.
const LATER_MANIFEST: &str = include_str!("../fixtures/released/0.4.0/manifest.json");

#[test]
fn a_manifest_is_hashed_as_its_json() {
    for json in [MANIFEST, LATER_MANIFEST.trim_end()] {
        let manifest: Manifest = serde_json::from_str(json).unwrap();
        assert_eq!(manifest.check(), Ok(()));
        assert_eq!(manifest.run_id().0, blake3::derive_key("rumormill v1 run", json.as_bytes()));
    }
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
fn the_commitment_of_a_script_ends_with_its_progress() {
    let before = [&[9; 32][..], &[2, 1], &[0; 24], &[128; 16]].concat();
    let after = [0, 2, 3, 1, 0, 0, 255, 255, 255, 255, 7, 0, 0, 0];
    let bytes = [&before[..], &after].concat();
    let commitment = Commitment::decode(&bytes).unwrap();
    let progress = Progress { phase: 2, done: 259, left: None, frozen: 7, has_exited: false };
    assert_eq!((commitment.progress, commitment.encode()), (Some(progress), bytes));
}

#[test]
fn names_and_credits_keep_their_bytes() {
    let keys = Keys::simulated(0);
    let Signature(signature) = keys.sign(&blake3::derive_key("rumormill v21 name", b"\x03Ben\x02"));
    let bytes = [&keys.id().0[..], b"\x03Ben\x02", &signature].concat();
    assert_eq!(codec::encode(&SignedName::new(&keys, "Ben".into(), 2)), bytes);
    assert_eq!(codec::encode(&Credit { steps: 300, left_out: 2 }), [251, 44, 1, 2]);
}

#[test]
fn a_listing_is_its_json() {
    let files = r#"[{"path":"a/b.py","len":3},{"path":"go.sh","len":1,"is_executable":true}]"#;
    let pieces = blake3::hash(b"abcd");
    let text =
        format!(r#"{{"command":["./go.sh"],"files":{files},"packed":1,"pieces":"{pieces}"}}"#);
    assert_eq!(serde_json::to_string(&Listing::parse(text.as_bytes()).unwrap()).unwrap(), text);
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
        &key.0[..],
        &[252, 3, 0, 5, 0],
        &signed(&creator, "rumormill v3 ticket", &issued),
        &signed(&ticket, "rumormill v20 pass", &[&bearer.0]),
    ];
    assert_eq!(codec::encode(&pass), bytes.concat());
    let signature = signed(&creator, "rumormill v20 revocation", &[&run.0, &key.0]);
    let revocation = Control::Revoke(Revocation::new(&run, &creator, key));
    assert_eq!(codec::encode(&revocation), [&[3][..], &key.0, &signature].concat());
}
