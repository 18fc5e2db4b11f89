//! Pins the bytes that protocol 21 has added to those in `protocol_20`. They are written by hand, field by field.
//!
//! Whole runs, with their chain digests and snapshots, are pinned in the simulator's `released` tests.

use rumormill::base::codec;
use rumormill::base::keys::{Keys, Signature};
use rumormill::protocol::Commitment;
use rumormill::protocol::message::Request;
use rumormill::run::credit::Credit;
use rumormill::run::manifest::Manifest;
use rumormill::run::name::SignedName;
use rumormill::sparse::progress::Progress;
use rumormill_node::project::listing::Listing;

/// A manifest with overlap, frozen parameters, early votes, shared code and the tickets of an earlier run, as it is hashed.
const MANIFEST: &str = include_str!("../fixtures/released/0.4.0/manifest.json");

#[test]
fn a_manifest_is_hashed_as_its_json() {
    let manifest: Manifest = serde_json::from_str(MANIFEST).unwrap();
    assert_eq!(manifest.check(), Ok(()));
    let text = MANIFEST.trim_end().as_bytes();
    assert_eq!(manifest.run_id().0, blake3::derive_key("rumormill v1 run", text));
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
fn names_and_requests_for_a_project_keep_their_bytes() {
    let keys = Keys::simulated(0);
    let Signature(signature) = keys.sign(&blake3::derive_key("rumormill v21 name", b"\x03Ben\x02"));
    let names = [&[10, 1][..], &keys.id().0, b"\x03Ben\x02", &signature].concat();
    for (request, bytes) in [
        (Request::Names(vec![SignedName::new(&keys, "Ben".into(), 2)]), &names[..]),
        (Request::Listing { offset: 5 }, &[11, 5]),
        (Request::Project { offset: 300 }, &[12, 251, 44, 1]),
    ] {
        assert_eq!(request.encode(), bytes, "{request:?}");
    }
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
