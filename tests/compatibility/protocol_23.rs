//! Pins the frames that protocol 23 has added. They are written by hand, field by field.

use rumormill::consensus::blob::BlobId;
use rumormill::protocol::message::{Frame, Transfer};

#[test]
fn frames_of_direct_delivery_are_their_fields_in_order() {
    assert_eq!(Frame::Direct { height: Some(300) }.encode(), [4, 1, 251, 44, 1]);
    assert_eq!(Frame::Direct { height: None }.encode(), [4, 0]);
    let push = Transfer::Push(BlobId { height: 5, len: 300, root: [9; 32] });
    assert_eq!(Frame::Transfer(push).encode(), [&[3, 4, 5, 251, 44, 1][..], &[9; 32]].concat());
}
