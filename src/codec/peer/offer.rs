//! Negotiation of this library's extensions to the peer protocol: page deltas, and receipts for long appends.
//!
//! The connecting node offers them with one word at the end of CONNECT, which the C library
//! ignores. A node that knows the word answers with one byte, the only one that ever travels backwards. The agreement
//! ends with its connection, so a peer that restarts on another library never gets an extension.

use dqlite_formats::protocol::request;

use crate::base::Reader;
use crate::codec::client::Frame;

const OFFER: &[u8; 8] = b"peer-v3\0";

const PARTS: u8 = 1;
const DELTAS: u8 = 2;

/// The answer to an offer: what the connecting node may send on this connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfferAnswer {
    pub takes_deltas: bool,
    /// Only a node that takes transactions in parts itself is told so. Any other would not know the byte.
    pub takes_parts: bool,
}

impl OfferAnswer {
    pub fn encode(self) -> [u8; 1] {
        [u8::from(self.takes_deltas) * DELTAS + u8::from(self.takes_parts) * PARTS]
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let &[byte @ 1..=3] = bytes else { return None };
        Some(Self { takes_deltas: byte & DELTAS != 0, takes_parts: byte & PARTS != 0 })
    }
}

/// Adds the offer to an encoded CONNECT request. The request must already have a cluster identity, or the offer would
/// be read as one.
pub fn with_offer(connect: Vec<u8>) -> Vec<u8> {
    extended(connect, OFFER)
}

/// Adds whole words to an encoded request.
pub(super) fn extended(mut request: Vec<u8>, more: &[u8]) -> Vec<u8> {
    if let (Some(words), Ok(added)) = (request.first_chunk_mut(), u32::try_from(more.len() / 8)) {
        *words = u32::from_le_bytes(*words).saturating_add(added).to_le_bytes();
        request.extend_from_slice(more);
    }
    request
}

/// Whether a message is a CONNECT request with the offer.
pub fn has_offer(frame: &Frame<'_>) -> bool {
    let mut body = Reader::new(frame.body);
    frame.header.kind == request::CONNECT
        && body.u64("id").and_then(|_| body.text("address")).is_ok()
        && body.rest().ends_with(OFFER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;
    use crate::codec::client::{FrameReader, Request};
    use crate::codec::identity::{self, ClusterId, ClusterIdentity, Origin};
    use crate::codec::peer::encode_connect;

    #[test]
    fn an_offer_changes_neither_the_request_nor_the_identity_and_no_address_is_taken_for_one() {
        let id = NodeId(2);
        let identity = ClusterIdentity::new(ClusterId(7), Origin::Founded);
        for (bytes, offers, expected) in [
            (with_offer(identity::encode_connect(&identity, id, "peer-v3")), true, Some(&identity)),
            (identity::encode_connect(&identity, id, "peer-v3"), false, Some(&identity)),
            (encode_connect(id, "peer-v3").1, false, None),
        ] {
            let mut frames = FrameReader::new(1 << 10);
            frames.feed(&bytes);
            let frame = frames.next_frame().unwrap().unwrap();
            assert_eq!((has_offer(&frame), identity::of_connect(&frame).as_ref()), (offers, expected));
            assert_eq!(Request::decode(frame).unwrap(), Request::Connect { id, address: b"peer-v3" });
        }
    }
}
