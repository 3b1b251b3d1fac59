//! Logs that were restored by earlier releases, and the end of pending moves.

use super::harness::*;
use crate::base::{Index, NodeId, Term};
use crate::codec::membership::SnapshotMeta;
use crate::codec::moves::Moves;
use crate::codec::peer::Message;
use crate::consensus::Effect;

#[test]
fn a_peer_with_only_a_first_entry_gets_a_snapshot_from_a_leader_without_that_entry() {
    let meta = |index, term| SnapshotMeta {
        index: Index(index),
        term: Term(term),
        configuration: voters(&[1, 2, 3]),
        configuration_index: Index(1),
    };
    let mut node = leader();
    node.consensus.compact(meta(1, 1), Index(2));
    node.receive(2, result(2, 0, 2));
    node.propose(3);
    node.persist_all();
    node.receive(2, result(2, 0, 3));
    node.sent.clear();
    let probe = |node: &mut Node| {
        node.wait(HEARTBEAT);
        node.receive(3, result(2, 3, 1));
        for message in node.sent_to(3) {
            assert!(
                !matches!(&message, Message::AppendEntries(it) if it.prev_index == Index(1)),
                "{message:?}"
            );
        }
        node.take_news()
    };
    assert!(probe(&mut node).iter().any(|it| matches!(it, Effect::SnapshotWanted { covering: Index(2) })));
    node.consensus.compact(meta(3, 2), Index(2));
    let is_sent = |it: &Effect| matches!(it, Effect::SendSnapshot { to: NodeId(3), meta, .. } if meta.index == Index(3));
    assert!(probe(&mut node).iter().any(is_sent));
}

#[test]
fn moves_end_when_they_are_committed() {
    let mut node = leader();
    node.consensus.set_moves(Moves::decode("3\tnode-3\telsewhere\n").unwrap());
    node.receive(2, result(2, 0, 2));
    assert!(!node.consensus.end_moves());
    node.consensus.correct_own_address();
    node.poll();
    node.persist_all();
    assert!(!node.consensus.end_moves(), "a later leader may drop the entry");
    node.receive(2, result(2, 0, 3));
    assert_eq!([node.consensus.end_moves(), node.consensus.end_moves()], [true, false]);
}

#[test]
fn moves_of_unknown_members_last_until_the_log_is_current() {
    let mut node = leader();
    node.consensus.set_moves(Moves::decode("4\tnode-4\telsewhere\n").unwrap());
    assert!(!node.consensus.end_moves());
    node.receive(2, result(2, 0, 2));
    assert!(node.consensus.end_moves());
}

#[test]
fn the_address_of_an_only_member_supersedes_its_move() {
    let mut node = Node::bootstrap();
    node.consensus.set_moves(Moves::decode("1\tnode-1\telsewhere\n").unwrap());
    node.persist_all();
    node.propose(2);
    node.persist_all();
    assert!(node.consensus.end_moves());
    assert_eq!(node.consensus.address_of(&voters(&[1]).servers[0]), "node-1");
}
