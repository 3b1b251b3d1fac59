use super::*;
use crate::codec::client::{FrameReader, Request};
use crate::codec::peer;

#[test]
fn a_connect_request_has_the_identity_behind_what_others_read() {
    let identity = ClusterIdentity::new(ClusterId(5), Origin::Founded);
    let with = encode_connect(&identity, NodeId(2), "a:1");
    let without = peer::encode_connect(NodeId(2), "a:1").1;
    for (bytes, expected) in [(with, Some(identity)), (without, None)] {
        let mut frames = FrameReader::new(1 << 20);
        frames.feed(&bytes);
        let frame = frames.next_frame().unwrap().unwrap();
        assert_eq!(of_connect(&frame), expected);
        assert!(matches!(Request::decode(frame), Ok(Request::Connect { id: NodeId(2), address: b"a:1" })));
    }
}
