//! Appends that are rejected or dropped, on both sides.

use super::harness::*;
use super::leases::follower;
use crate::base::{EntryKind, Index, NodeId};
use crate::codec::peer::Message;

#[test]
fn the_payloads_of_a_rejected_append_are_not_kept() {
    let mut node = follower(config(1));
    node.receive(2, append(2, (8, 2), 1, &[entry(9, 2, EntryKind::Command, bytes(9))]));
    assert_eq!(node.sent_to(2), [exact(2, 8, 2)]);
    let log = node.consensus.replica().log().unwrap();
    assert!(log.has_space_after(2, 8, 8), "they would count against the backlog");
}

#[test]
fn repeated_rejections_take_back_an_acknowledgement_only_if_the_peers_log_is_shorter() {
    for (last, stored) in [(10, 10), (9, 0)] {
        let mut node = leader_ahead_of_followers();
        node.receive(3, result(2, 0, 10));
        (0..3).for_each(|_| node.receive(3, result(2, 10, last)));
        assert_eq!(node.consensus.stored_by(NodeId(3)), Index(stored), "its log ends at {last}");
    }
}

/// For one heartbeat interval, node 2 answers heartbeats and drops all entries after entry 2.
fn drop_entries(node: &mut Node) {
    node.wait(HEARTBEAT);
    while !node.sent.is_empty() {
        for message in node.sent_to(2) {
            match message {
                Message::AppendEntries(it) if it.prev_index > Index(2) => {
                    node.receive(2, exact(2, it.prev_index.0, 2));
                }
                Message::AppendEntries(it) if it.entries.is_empty() => node.receive(2, exact(2, 0, 2)),
                _ => {}
            }
        }
    }
}

#[test]
fn a_leader_notices_that_the_voter_it_needs_has_dropped_its_entries_for_half_a_minute() {
    let mut node = leader();
    node.receive(2, exact(2, 0, 2));
    node.propose(3);
    node.persist_all();
    (0..55).for_each(|_| drop_entries(&mut node));
    assert!(!node.consensus.lacks_storing_majority());
    (0..10).for_each(|_| drop_entries(&mut node));
    assert!(node.consensus.lacks_storing_majority());
}
