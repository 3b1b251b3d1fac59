//! The cluster identity in messages: in a report, and behind the address in a CONNECT request, where the C library and
//! earlier releases ignore it.

pub use dqlite_cluster::{ClusterId, ClusterIdentity, Origin, REPORT_ITEM, Relation, SURVIVORS_MAX};
use dqlite_protocol::extension::REPORT_AND_PARTS;
use dqlite_protocol::{request, response};

use super::client::Frame;
use crate::base::{NodeId, Reader, Writer};

/// The CONNECT request of a node with this identity.
#[must_use]
pub fn encode_connect(identity: &ClusterIdentity, id: NodeId, address: &str) -> Vec<u8> {
    let (mut body, mut message) = (Writer::new(), Writer::new());
    body.u64(id.0).text(address.as_bytes()).text(identity.encode().as_bytes());
    // Only an address of 32 GiB has no encoding.
    let Ok(words) = u32::try_from(body.len() / 8) else { return Vec::new() };
    message.u32(words).u8(request::CONNECT).u8(0).u16(0).bytes(body.as_slice());
    message.into_bytes()
}

/// The identity in a message, if that is a CONNECT request with one.
#[must_use]
pub fn of_connect(frame: &Frame<'_>) -> Option<ClusterIdentity> {
    let mut body = (frame.header.kind == request::CONNECT).then(|| Reader::new(frame.body))?;
    body.u64("id").and_then(|_| body.text("address")).ok()?;
    ClusterIdentity::decode(body.text("identity").ok()?)
}

/// The identity in a message, if that is a report with one.
#[must_use]
pub fn of_report(frame: &Frame<'_>) -> Option<ClusterIdentity> {
    ClusterIdentity::decode(report_item(frame, REPORT_ITEM)?)
}

/// The value of an item, if the message is a report with that item.
#[must_use]
pub fn report_item<'a>(frame: &Frame<'a>, item: &str) -> Option<&'a [u8]> {
    let mut body = (frame.header.kind == request::REPORT).then(|| Reader::new(frame.body))?;
    body.u64("items").ok()?;
    let mut items = std::iter::from_fn(|| body.text("name").ok().zip(body.text("value").ok()));
    Some(items.find(|(name, _)| *name == item.as_bytes())?.1)
}

/// Whether a message is the welcome of a node that answers REPORT.
#[must_use]
pub fn offers_report(frame: &Frame<'_>) -> bool {
    let mut body = Reader::new(frame.body);
    let offered = body.u64("heartbeat timeout").and_then(|_| body.u64("extensions"));
    frame.header.kind == response::WELCOME && offered.is_ok_and(|bits| bits & REPORT_AND_PARTS != 0)
}

#[cfg(test)]
mod tests;
