//! Which transactions a node takes in parts. The C library and release 11 cannot apply such entries.
//!
//! A node says it in CONNECT, with a text between the receiver's ID and the offer of extensions. Others ignore the text.

use dqlite_formats::protocol::request;

use super::offer::extended;
use crate::base::{Reader, Writer};
use crate::codec::client::Frame;

/// The transactions that a node takes in parts, from the fewest to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TakesParts {
    Never,
    /// Those that do not fit one entry. The node has no memory budget, and keeps a log that the C library reads.
    IfNeeded,
    /// All that are staged. The node has a memory budget.
    IfLarge,
}

const TEXTS: [(TakesParts, &[u8]); 2] =
    [(TakesParts::IfNeeded, b"parts if needed"), (TakesParts::IfLarge, b"parts if large")];

impl TakesParts {
    /// What a node of this library takes.
    pub fn of_this_library(has_budget: bool) -> Self {
        if has_budget { Self::IfLarge } else { Self::IfNeeded }
    }

    /// Adds this to an encoded CONNECT request.
    pub fn added_to(self, connect: Vec<u8>) -> Vec<u8> {
        let Some((_, text)) = TEXTS.iter().find(|(takes, _)| *takes == self) else { return connect };
        let mut words = Writer::with_capacity(16);
        words.text(text);
        extended(connect, &words.into_bytes())
    }

    /// What the sender of a CONNECT request takes.
    pub fn of_connect(frame: &Frame<'_>) -> Self {
        let mut body = Reader::new(frame.body);
        if frame.header.kind != request::CONNECT || body.u64("id").and_then(|_| body.text("address")).is_err()
        {
            return Self::Never;
        }
        let mut texts = std::iter::from_fn(|| body.text("extension").ok()).take(3);
        let found = texts.find_map(|text| TEXTS.iter().find(|(_, known)| *known == text));
        found.map_or(Self::Never, |(takes, _)| *takes)
    }
}

#[cfg(test)]
mod tests {
    use super::TakesParts;
    use crate::base::NodeId;
    use crate::codec::client::FrameReader;
    use crate::codec::identity::{self, ClusterId, ClusterIdentity, Origin};
    use crate::codec::peer::{encode_connect, has_offer, receiver_of, with_offer, with_receiver};

    #[test]
    fn the_text_hides_no_other_extension_and_no_address_is_taken_for_it() {
        let identity = ClusterIdentity::new(ClusterId(7), Origin::Founded);
        let address = "parts if large";
        for takes in [TakesParts::Never, TakesParts::IfNeeded, TakesParts::IfLarge] {
            let known = identity::encode_connect(&identity, NodeId(2), address);
            for (connect, is_known) in [(known, true), (encode_connect(NodeId(2), address).1, false)] {
                let connect = takes.added_to(with_receiver(connect, NodeId(3)));
                let mut frames = FrameReader::new(1 << 10);
                frames.feed(&if is_known { with_offer(connect) } else { connect });
                let frame = frames.next_frame().unwrap().unwrap();
                assert_eq!((TakesParts::of_connect(&frame), receiver_of(&frame)), (takes, Some(NodeId(3))));
                assert_eq!((identity::of_connect(&frame).is_some(), has_offer(&frame)), (is_known, is_known));
            }
        }
    }
}
