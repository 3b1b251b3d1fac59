//! Encodes the cluster identity in messages. It is an item of a report, and follows the address in a CONNECT request,
//! where the C library ignores it.

pub use dqlite_formats::cluster::{ClusterId, ClusterIdentity, Origin, REPORT_ITEM, Relation, SURVIVORS_MAX};
use dqlite_formats::protocol::extension::{REPORT_AND_PARTS, decode_offers, decode_report};
use dqlite_formats::protocol::frame::{begin, finish};
use dqlite_formats::protocol::{request, response};

use super::client::Frame;
use crate::base::{NodeId, Reader};

/// The CONNECT request of a node with this identity.
pub fn encode_connect(identity: &ClusterIdentity, id: NodeId, address: &str) -> Vec<u8> {
    let mut message = begin();
    message.u64(id.0).text(address.as_bytes()).text(identity.encode().as_bytes());
    // Encoding fails only for an address of 32 GiB.
    finish(message, request::CONNECT, 0).unwrap_or_default()
}

/// The identity in a message, if that is a CONNECT request with one.
pub fn of_connect(frame: &Frame<'_>) -> Option<ClusterIdentity> {
    if frame.header.kind != request::CONNECT {
        return None;
    }
    let mut body = Reader::new(frame.body);
    body.u64("id").and_then(|_| body.text("address")).ok()?;
    ClusterIdentity::decode(body.text("identity").ok()?)
}

/// The identity in a message, if that is a report with one.
pub fn of_report(frame: &Frame<'_>) -> Option<ClusterIdentity> {
    ClusterIdentity::decode(report_item(frame, REPORT_ITEM)?)
}

/// The value of an item, if the message is a report with that item.
pub fn report_item<'a>(frame: &Frame<'a>, item: &str) -> Option<&'a [u8]> {
    if frame.header.kind != response::REPORT {
        return None;
    }
    let items = decode_report(frame.body).ok()?;
    Some(items.into_iter().find(|(name, _)| *name == item.as_bytes())?.1)
}

/// Whether a message is the welcome of a node that answers REPORT.
pub fn offers_report(frame: &Frame<'_>) -> bool {
    frame.header.kind == response::WELCOME
        && decode_offers(frame.body).is_ok_and(|bits| bits & REPORT_AND_PARTS != 0)
}

#[cfg(test)]
mod tests;
