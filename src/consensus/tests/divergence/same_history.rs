//! Leaders that must not be treated as those of another history.

use super::equal_writes::recovered;
use super::*;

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
