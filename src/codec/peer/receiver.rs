//! The intended receiver's ID in CONNECT and DESCRIBE. An address may temporarily lead to a different member, and Raft
//! messages do not name their receiver, so a vote for one candidate could count for another.
//!
//! The text `to node ID` follows the request's fields and the cluster identity, and precedes the offer. The C library
//! ignores it.

use dqlite_formats::protocol::request;

use super::offer::extended;
use crate::base::{NodeId, Reader, Writer};
use crate::codec::client::Frame;

const PREFIX: &str = "to node ";

/// Adds the receiver to an encoded request.
pub fn with_receiver(request: Vec<u8>, receiver: NodeId) -> Vec<u8> {
    let mut text = Writer::with_capacity(32);
    text.text(format!("{PREFIX}{receiver}").as_bytes());
    extended(request, &text.into_bytes())
}

/// The receiver that a request names, if any.
pub fn receiver_of(frame: &Frame<'_>) -> Option<NodeId> {
    let mut body = Reader::new(frame.body);
    match frame.header.kind {
        request::CONNECT => _ = body.u64("id").and_then(|_| body.text("address")).ok()?,
        request::DESCRIBE => _ = body.u64("format").ok()?,
        _ => return None,
    }
    let mut texts = std::iter::from_fn(|| body.text("extension").ok()).take(2);
    let id = texts.find_map(|text| text.strip_prefix(PREFIX.as_bytes()))?;
    std::str::from_utf8(id).ok()?.parse().ok().map(NodeId)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::client::{FrameReader, Request};
    use crate::codec::identity::{self, ClusterId, ClusterIdentity, Origin};
    use crate::codec::peer::{encode_connect, has_offer, with_offer};

    #[test]
    fn the_receiver_changes_nothing_that_earlier_releases_read_and_no_address_is_taken_for_it() {
        let id = NodeId(2);
        let to = NodeId(u64::MAX);
        let address = "to node 3";
        let identity = ClusterIdentity::new(ClusterId(7), Origin::Founded);
        let plain = encode_connect(id, address).1;
        let known = identity::encode_connect(&identity, id, address);
        for (bytes, expected) in [
            (plain.clone(), (None, None, false)),
            (with_receiver(plain, to), (Some(to), None, false)),
            (with_offer(known.clone()), (None, Some(&identity), true)),
            (with_offer(with_receiver(known, to)), (Some(to), Some(&identity), true)),
        ] {
            let mut frames = FrameReader::new(1 << 10);
            frames.feed(&bytes);
            let frame = frames.next_frame().unwrap().unwrap();
            assert_eq!(
                (receiver_of(&frame), identity::of_connect(&frame).as_ref(), has_offer(&frame)),
                expected
            );
            assert_eq!(Request::decode(frame).unwrap(), Request::Connect { id, address: address.as_bytes() });
        }
    }
}
