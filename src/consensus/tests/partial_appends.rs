//! A follower that lags at an election: who gets old entries in pieces, and what that must not break.

use super::application::return_entries;
use super::harness::{
    ELECTION, HEARTBEAT, Node, Stored, append, bytes, config, elected, entry, exact, result, servers, voters,
};
use super::legacy_peers::short;
use super::snapshots::head;
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Role, Term};
use crate::codec::peer::Message;
use crate::consensus::Effect;
use crate::consensus::inbound::READ_PROBES_FROM;

/// The entry with which the leader begins term 2.
const FIRST: u64 = 21;

fn old(index: u64) -> Entry {
    entry(index, 1, EntryKind::Command, bytes(index))
}

/// Node 1 leads three. Its appends end after four entries, where they may.
fn leader() -> Node {
    let mut stored = Stored::fresh(&voters(&[1, 2, 3]));
    stored.entries.extend((2..FIRST).map(old));
    let mut node = elected(stored);
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(1 << 20, 32);
    node.sent.clear();
    node
}

/// Node 2 has all, and it is committed. Node 3 has one entry, and says so as a node of this library.
fn leader_of_one_that_lags() -> Node {
    let mut node = leader();
    node.receive(2, result(2, 0, FIRST));
    node.sent.clear();
    node.receive(3, exact(2, FIRST - 1, 1));
    node
}

/// Node 3 answers as a C node now. It had the piece already, and behind it entries that were never committed.
fn leader_of_one_restarted_on_c() -> Node {
    let mut node = leader_of_one_that_lags();
    node.wait(HEARTBEAT);
    node.sent.clear();
    node.receive(3, result(2, 0, FIRST + 3));
    node
}

/// The index before each append to node 3, its end, and its commit index.
fn appends(node: &mut Node) -> Vec<(u64, u64, u64)> {
    let told = |message| match message {
        Message::AppendEntries(it) => {
            (it.prev_index.0, it.prev_index.0 + it.entries.len() as u64, it.commit.0)
        }
        other => panic!("an append expected, found {other:?}"),
    };
    node.sent_to(3).into_iter().map(told).collect()
}

#[test]
fn a_node_of_this_library_gets_pieces_that_commit_nothing_behind_them() {
    let mut node = leader_of_one_that_lags();
    assert_eq!(appends(&mut node), [(1, 5, 5)]);
    node.receive(3, exact(2, 0, 5));
    assert_eq!(appends(&mut node), [(5, 9, 9), (9, 13, 13), (13, 17, 17), (17, FIRST, FIRST)]);
}

#[test]
fn a_c_node_gets_all_at_once_also_beside_one_that_takes_pieces() {
    let mut node = leader();
    node.receive(2, exact(2, FIRST - 1, 1));
    node.sent.clear();
    node.receive(3, result(2, FIRST - 1, 1));
    assert_eq!(appends(&mut node), [(1, FIRST, 1)]);
}

/// A heartbeat behind the last entry would be refused, and all that is on its way would be sent again.
#[test]
fn a_heartbeat_between_pieces_is_accepted() {
    let mut node = leader_of_one_that_lags();
    node.receive(3, exact(2, 0, 5));
    node.sent.clear();
    node.receive(2, result(2, 0, FIRST));
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(1 << 20, 1 << 10);
    node.wait(HEARTBEAT);
    assert_eq!(appends(&mut node), [(5, 5, 0)]);
}

#[test]
fn a_node_that_was_restarted_on_the_c_library_is_not_believed_before_a_handshake() {
    let mut node = leader_of_one_restarted_on_c();
    assert_eq!(node.progress(3).matched, 0);
    let sent = appends(&mut node);
    let [(before, ..), (1, FIRST, FIRST), (after, ..)] = sent[..] else { panic!("{sent:?}") };
    assert!(before >= READ_PROBES_FROM && after >= READ_PROBES_FROM);
    node.receive(3, result(2, before, 1));
    node.receive(3, result(2, after, 1));
    node.receive(3, result(2, 0, FIRST));
    assert_eq!(node.progress(3).matched, FIRST);
}

#[test]
fn a_piece_that_was_made_before_the_peer_answered_as_a_c_node_stays_here() {
    let mut node = leader();
    // The last answer is a late one of its earlier process.
    for answer in [exact(2, FIRST - 1, 1), result(2, 7, 1), exact(2, 7, 1)] {
        node.consensus.handle_peer(NodeId(3), "node-3", answer, node.now);
    }
    node.poll();
    assert_eq!(appends(&mut node), []);
}

/// Of a sole voter each commit index counts as the newest.
#[test]
fn a_stand_by_that_gets_pieces_is_not_up_to_date() {
    let members = servers(&[(1, Role::Voter), (2, Role::StandBy)]);
    let mut node = Node::start(config(2), Stored::fresh(&members));
    let hears = |node: &mut Node, message| {
        node.receive(1, message);
        node.persist_all();
        node.wait(ELECTION / 2);
        node.consensus.up_to_date_at().is_some()
    };
    for index in 2..5 {
        assert!(!hears(&mut node, append(2, (index - 1, 1), index, &[old(index)])));
        assert!(!hears(&mut node, append(2, (index, 1), 0, &[])));
    }
    assert_eq!(node.applied_numbers(), [2, 3, 4]);
    // The heartbeats of a leader before raft 0.17 do count.
    hears(&mut node, append(2, (4, 1), 4, &[]));
    assert!(hears(&mut node, append(2, (4, 1), 4, &[])));
}

#[test]
fn a_c_node_that_is_up_to_date_does_not_end_the_pieces() {
    for answer in [result(2, 0, FIRST), short(2, 0, FIRST)] {
        let mut node = leader();
        // The answer has made raft-rs ask for entries, and they are read while the other node answers.
        node.consensus.replica_mut().raw_for_test().unwrap().mut_store().forget_payloads();
        node.receive(3, exact(2, FIRST - 1, 1));
        assert_eq!(node.take_news().pop(), Some(Effect::ReadEntries { first: Index(2), last: Index(5) }));
        node.receive(2, answer);
        // Once for the application, once for the peer.
        for _ in 0..2 {
            return_entries(&mut node, Index(2), Index(5));
        }
        assert!(matches!(appends(&mut node)[..], [(1, 5, _)]));
    }
}

#[test]
fn a_handshake_whose_append_is_lost_proves_nothing() {
    let mut node = leader_of_one_restarted_on_c();
    let sent = appends(&mut node);
    node.consensus.handle_send_failed(NodeId(3));
    node.receive(3, result(2, sent[0].0, FIRST + 3));
    node.receive(3, result(2, sent[2].0, FIRST + 3));
    node.receive(3, result(2, 0, FIRST + 3));
    assert_eq!(node.progress(3).matched, 0);
}

/// The leader has restarted, and needs this node for its first commit.
#[test]
fn pieces_that_are_not_committed_leave_the_memory_when_they_are_durable() {
    let mut node = Node::start(config(2), Stored::fresh(&voters(&[1, 2, 3])));
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(16, 16);
    for index in 2..FIRST {
        node.receive(1, append(2, (index - 1, 1), 1, &[old(index)]));
        node.persist_all();
    }
    assert_eq!(node.consensus.cached_bytes(), 16);
    // What replaces them stays until it is durable.
    let others: Vec<Entry> = (5..15).map(|index| Entry { term: Term(2), ..old(index) }).collect();
    node.receive(3, append(3, (4, 1), 1, &others));
    assert_eq!(node.consensus.cached_bytes(), 80);
    node.persist_all();
    node.receive(3, append(3, (14, 2), 15, &[Entry { term: Term(3), ..old(15) }]));
    node.persist_all();
    while let Some(Effect::ReadEntries { first, last }) = node.take_news().pop() {
        return_entries(&mut node, first, last);
    }
    assert_eq!(node.applied_numbers(), (2..=15).collect::<Vec<_>>());
}

#[test]
fn a_large_piece_that_is_committed_is_applied_from_memory() {
    let mut node = Node::start(config(2), Stored::fresh(&voters(&[1, 2, 3])));
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(16, 16);
    node.receive(1, append(2, (1, 1), 9, &(2..=9).map(old).collect::<Vec<_>>()));
    node.persist_all();
    assert_eq!(node.applied_numbers(), (2..=9).collect::<Vec<_>>());
}

#[test]
fn no_more_pieces_are_read_for_a_peer_until_it_acknowledges_those_in_flight() {
    let mut node = leader_of_one_that_lags();
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().forget_payloads();
    node.sent.clear();
    node.take_news();
    let mut ends_after = |stored| {
        node.receive(3, exact(2, 0, stored));
        while let Some(Effect::ReadEntries { first, last }) = node.news.pop() {
            return_entries(&mut node, first, last);
        }
        appends(&mut node).into_iter().map(|(_, end, _)| end).max()
    };
    assert_eq!([ends_after(5), ends_after(9)], [Some(17), Some(FIRST)]);
}

#[test]
fn a_peer_whose_snapshot_has_failed_three_times_gets_the_far_larger_entries() {
    let last = FIRST + 1;
    let mut node = leader();
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(32 << 20, 32);
    node.consensus.propose(EntryKind::Command, Payload::from_bytes(&vec![0; 17 << 20])).unwrap();
    node.poll();
    node.persist_all();
    node.receive(2, exact(2, 0, FIRST));
    node.receive(2, exact(2, 0, last));
    node.consensus.compact(head(2, last, 2, &voters(&[1, 2, 3])).meta, Index(1));
    node.consensus.set_snapshot_size(8);
    node.sent.clear();
    let mut failures = 0;
    let gets_entries = (0..30).any(|_| {
        node.receive(3, exact(2, FIRST - 1, 1));
        if node.take_news().iter().any(|it| matches!(it, Effect::SendSnapshot { .. })) {
            node.consensus.handle_snapshot_sent(NodeId(3), Err("no room".to_owned()));
            failures += 1;
        }
        node.wait(HEARTBEAT);
        node.receive(2, exact(2, 0, last));
        appends(&mut node).iter().any(|(prev, end, _)| end > prev)
    });
    assert_eq!((gets_entries, failures), (true, 3));
}
