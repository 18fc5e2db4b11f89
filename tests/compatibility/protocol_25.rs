//! The bytes of the frames that protocol 25 has added.

use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;
use rumormill::consensus::result::SignedResult;
use rumormill::protocol::message::Frame;

/// A result that one voter has signed.
pub(super) fn result_frame() -> Frame {
    let mut result = SignedResult { certified: 300, model: [9; 32], signatures: Vec::new() };
    let signature = Keys::simulated(0).sign(&result.signed_digest(&RunId([1; 32])));
    result.signatures.push((2, signature));
    Frame::Result { result, handovers: Vec::new() }
}

#[test]
fn a_signed_result_keeps_its_bytes() {
    let bytes = result_frame().encode();
    let head = [&[5, 251, 44, 1][..], &[9; 32], &[1, 2]].concat();
    assert_eq!((&bytes[..head.len()], bytes.len()), (&head[..], head.len() + 64 + 1));
    assert_eq!(Frame::decode(&bytes), Ok(result_frame()));
}
