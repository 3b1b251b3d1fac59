//! Broken invariants, as in a shipped build: the node stops before it acts on one, and the other members go on.

use raft::StateRole;

use super::cluster::Cluster;
use super::harness::*;
use crate::base::{BrokenInvariant, EntryKind, NodeId};
use crate::codec::peer::Message;
use crate::consensus::{Effect, SeededBug};

/// Node 1 of three voters.
fn start_with(bug: SeededBug) -> Node {
    BrokenInvariant::plan();
    SeededBug::seed(Some(bug));
    let node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    SeededBug::seed(None);
    node
}

fn assert_stopped(node: &mut Node, text: &str) {
    assert_eq!(node.take_news().last(), Some(&Effect::Unavailable { text: text.to_owned() }));
    assert_eq!(node.consensus.unavailable(), Some(text));
}

#[test]
fn a_vote_that_is_not_durable_is_not_sent() {
    let mut node = start_with(SeededBug::CheckedEarlyVotes);
    node.receive(2, Message::RequestVote(asks(2, 2, (1, 1), false)));
    assert_stopped(
        &mut node,
        "broken invariant (a term and vote are durable before a message is sent): expected term 2 and the vote for \
         node 2 on disk, found no completed write of them",
    );
    assert_eq!((node.sent.len(), node.queue.len()), (0, 0));
}

#[test]
fn a_second_leadership_of_one_term_sends_and_stores_nothing() {
    BrokenInvariant::plan();
    let mut node = leader();
    node.wait(3 * ELECTION);
    assert!(!node.consensus.is_leader());
    node.sent.clear();
    let raft = &mut node.consensus.replica_mut().raw_for_test().unwrap().raft;
    raft.become_follower(2, 0);
    raft.state = StateRole::Candidate;
    node.receive(2, vote(2, true, Some(false)));
    node.receive(3, vote(2, true, Some(false)));
    assert_stopped(&mut node, "broken invariant (no term is led twice): expected a term above 2, found 2");
    assert_eq!((node.sent.len(), node.queue.len()), (0, 0));
}

#[test]
fn entries_after_a_gap_are_not_applied() {
    let mut node = start_with(SeededBug::SkippedEntry);
    let entries = [2, 3].map(|index| entry(index, 2, EntryKind::Command, bytes(index)));
    node.receive(2, append(2, (1, 1), 3, &entries));
    node.persist_all();
    assert_stopped(
        &mut node,
        "broken invariant (entries are applied once, without gaps): expected entry 2, found 3",
    );
    assert_eq!(node.applied_numbers(), [0; 0]);
}

#[test]
fn the_other_members_go_on_without_one_that_has_a_broken_invariant() {
    let mut cluster = Cluster::new(&voters(&[1, 2, 3]), 3);
    *cluster.node(1) = start_with(SeededBug::CheckedEarlyVotes);
    let leader = cluster.elect();
    cluster.node(leader).propose(7);
    cluster.wait(2 * ELECTION);
    assert!(cluster.node(1).consensus.unavailable().is_some());
    assert!(!cluster.node(leader).consensus.in_contact().any(|id| id == NodeId(1)));
    assert_eq!([2, 3].map(|id| cluster.node(id).applied_numbers()), [[7]; 2]);
}
