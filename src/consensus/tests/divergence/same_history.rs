//! Leaders that must not be treated as those of another history.

use super::equal_writes::recovered;
use super::*;
use crate::base::Role;
use crate::consensus::Change;

const ALL: &[u64] = &[1, 2, 3];

#[test]
fn a_deposed_leader_that_is_no_voter_here_is_told_the_new_term() {
    let stored = log(ALL, &[(2, 7)]);
    let mut node = started(stored.clone());
    node.receive(2, append(3, (2, 2), 1, &[]));
    node.persist_all();
    node.hear(4, &from_log(&stored, 2));
    assert_eq!(node.sent_to(4), [exact(3, 2, 2)]);
}

#[test]
fn the_only_voter_is_followed_at_once_in_the_term_of_its_predecessor() {
    let stored = log(&[3], &[(2, 7)]);
    let mut node = started(stored.clone());
    node.receive(2, append(2, (2, 2), 1, &[]));
    assert_eq!(node.consensus.leader(), Some(NodeId(2)));
    node.hear(3, &from_log(&stored, 2));
    assert_eq!((node.consensus.leader(), node.applied_numbers()), (Some(NodeId(3)), vec![7]));
}

#[test]
fn a_node_that_has_dropped_entries_campaigns_as_usual_once_its_log_matches_the_leaders() {
    let cluster = recovered(log(ALL, &[(1, 7), (1, 8)]), ALL, &[(4, 0), (4, 9)]);
    let mut node = started(recovered(log(ALL, &[(1, 7)]), ALL, &[]));
    node.hear(2, &from_log(&cluster, 2));
    assert_eq!(node.stored.entries, cluster.entries);
    node.hear(2, &from_log(&cluster, 6));
    node.wait(2 * ELECTION);
    assert!(node.sent_to(3).iter().any(|it| matches!(it, Message::RequestVote(_))));
}

/// Node 1 has led term 2 for a while, and only node 2 answers it. Also returns its log, all of which is committed.
fn leader_of_bare_majority() -> (Node, Stored) {
    let mut node = leader();
    for _ in 0..40 {
        node.receive(2, exact(2, 0, 2));
        node.wait(HEARTBEAT);
    }
    let stored = node.stored.clone();
    (node, stored)
}

#[test]
fn a_leader_follows_a_successor_whose_demotion_it_has_not_committed() {
    let (mut node, mut cluster) = leader_of_bare_majority();
    node.consensus.request_change(&Change::Assign { id: NodeId(3), role: Role::Spare }).unwrap();
    node.poll();
    node.persist_all();
    cluster.term = Term(3);
    cluster.entries.push(entry(3, 3, EntryKind::Barrier, bytes(0)));
    node.hear(3, &from_log(&cluster, 2));
    assert_eq!((node.consensus.leader(), node.stored.entries), (Some(NodeId(3)), cluster.entries));
}

#[test]
fn a_deposed_leader_that_gets_delayed_answers_follows_a_successor_that_it_did_not_know() {
    let (mut node, mut cluster) = leader_of_bare_majority();
    node.propose(7);
    node.persist_all();
    cluster.term = Term(4);
    cluster.entries.extend([change(3, 3, &voters(&[1, 2, 3, 4])), entry(4, 4, EntryKind::Barrier, bytes(0))]);
    let append = from_log(&cluster, 2);
    // Answers that store nothing keep it leading for only that long.
    for _ in 0..2 {
        node.hear_for(2 * ELECTION, &[(4, &append)]);
        assert!(node.consensus.is_leader());
        node.receive(2, exact(2, 0, 2));
    }
    node.hear_for(10 * ELECTION, &[(4, &append)]);
    assert_eq!(node.consensus.unavailable(), None);
    assert_eq!((node.consensus.leader(), node.stored.entries), (Some(NodeId(4)), cluster.entries));
}
