//! Nodes before raft 0.17.1, which acknowledge earlier leaders' writes to the new leader.

use super::harness::*;
use crate::base::{EntryKind, Index, Term};
use crate::codec::peer::{AppendResult, Message, RequestVote};
use crate::consensus::inbound::READ_PROBES_FROM;

/// An answer in the short form.
pub(super) fn short(term: u64, rejected: u64, last_index: u64) -> Message {
    let last_index = Index(last_index);
    Message::AppendResult(AppendResult { term: Term(term), rejected, last_index, features: None })
}

/// The messages to node 2: labels by their number, appends by where they begin and end.
pub(super) fn row(node: &mut Node) -> Vec<(u64, u64)> {
    let place = |message| match message {
        Message::AppendEntries(it) => (it.prev_index.0, it.prev_index.0 + it.entries.len() as u64),
        other => panic!("{other:?}"),
    };
    node.sent_to(2).into_iter().map(place).collect()
}

/// Node 1 leads term 2 and knows that node 2 answers in the short form.
fn leader_of_old() -> Node {
    let mut node = leader();
    for number in 3..10 {
        node.propose(number);
    }
    node.persist_all();
    node.receive(2, short(2, 1, 1));
    node
}

#[test]
pub(super) fn ends_of_an_earlier_leaders_writes_are_never_counted() {
    // One refused append, then 59 acknowledgements with the indexes of the old leader's tail, as they were
    // recorded.
    let mut node = leader();
    for number in 3..70 {
        node.propose(number);
    }
    node.persist_all();
    node.sent.clear();
    node.receive(2, short(2, 1, 60));
    for stale in 2..=60 {
        node.receive(2, short(2, 0, stale));
    }
    assert_eq!(node.progress(2).matched, 0);
    assert_eq!(node.consensus.commit_index(), Index(1));
    // The leader probed from the start; that is accepted.
    node.wait(HEARTBEAT);
    let sent = row(&mut node);
    let labels: Vec<u64> =
        sent.iter().map(|place| place.0).filter(|prev| *prev >= READ_PROBES_FROM).collect();
    for label in labels {
        node.receive(2, short(2, label, 69));
    }
    node.receive(2, short(2, 0, 69));
    assert_eq!((node.progress(2).matched, node.consensus.commit_index()), (69, Index(69)));
}

#[test]
fn successes_count_once_both_labels_around_an_append_were_answered() {
    let mut node = leader_of_old();
    let sent = row(&mut node);
    let [.., (first, _), (0, 9), (second, _)] = sent.as_slice() else { panic!("{sent:?}") };
    node.receive(2, short(2, 0, 9));
    node.receive(2, short(2, *first, 9));
    node.receive(2, short(2, 0, 9));
    assert_eq!(node.progress(2).matched, 0);
    node.receive(2, short(2, *second, 9));
    assert_eq!(node.progress(2).matched, 0, "nothing was said since");
    node.receive(2, short(2, 0, 9));
    assert_eq!(node.progress(2).matched, 9);
    assert_eq!(node.consensus.commit_index(), Index(9));
    // A new connection needs a new handshake.
    node.consensus.handle_peer_connected(crate::base::NodeId(2));
    node.propose(10);
    node.persist_all();
    node.receive(2, short(2, 0, 10));
    assert_eq!(node.progress(2).matched, 9);
}

#[test]
fn a_refusal_between_the_labels_and_an_empty_log_prove_nothing() {
    let mut node = leader_of_old();
    let sent = row(&mut node);
    let [.., (first, _), (0, 9), (second, _)] = sent.as_slice() else { panic!("{sent:?}") };
    node.receive(2, short(2, *first, 9));
    node.receive(2, short(2, 9, 3));
    node.receive(2, short(2, *second, 9));
    node.receive(2, short(2, 0, 9));
    assert_eq!(node.progress(2).matched, 0);

    let mut node = leader_of_old();
    let sent = row(&mut node);
    let [.., (first, _), (0, 9), (second, _)] = sent.as_slice() else { panic!("{sent:?}") };
    // It installs a snapshot.
    node.receive(2, short(2, *first, 0));
    node.receive(2, short(2, *second, 9));
    node.receive(2, short(2, 0, 9));
    assert_eq!(node.progress(2).matched, 0);
    // A handshake that got lost is sent again.
    node.sent.clear();
    node.wait(4 * HEARTBEAT);
    assert!(row(&mut node).iter().filter(|place| place.0 >= READ_PROBES_FROM).count() >= 2);
}

#[test]
fn peers_that_answer_in_the_long_form_need_no_handshake() {
    let mut node = leader();
    node.receive(2, result(2, 0, 2));
    node.propose(3);
    node.wait(HEARTBEAT);
    assert!(row(&mut node).iter().all(|place| place.0 < READ_PROBES_FROM));
    assert_eq!(node.progress(2).matched, 2);
}

#[test]
fn a_refusal_of_index_0_says_nothing_that_could_pass_for_a_success() {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    node.receive(2, append(3, (1, 1), 0, &[]));
    node.persist_all();
    node.sent.clear();
    node.receive(3, append(2, (0, 0), 0, &[]));
    assert_eq!(node.take_sent(), [(crate::base::NodeId(3), exact(3, 0, 0))]);
}

/// The append ends with the first entry of the term, and takes longer than its handshake may.
#[test]
fn a_heartbeat_behind_a_long_append_can_be_accepted() {
    let mut stored = Stored::fresh(&voters(&[1, 2, 3]));
    stored.entries.extend((2..10).map(|index| entry(index, 1, EntryKind::Command, bytes(index))));
    let mut node = elected(stored);
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(1 << 20, 16);
    node.propose(11);
    node.sent.clear();
    node.receive(2, short(2, 9, 1));
    assert_eq!(row(&mut node)[1], (1, 10));
    node.wait(4 * HEARTBEAT);
    let sent = row(&mut node);
    let labels: Vec<u64> = sent.iter().map(|it| it.0).filter(|it| *it >= READ_PROBES_FROM).collect();
    assert!(sent.iter().all(|it| *it == (10, 10) || it.0 >= READ_PROBES_FROM), "{sent:?}");
    labels.into_iter().for_each(|label| node.receive(2, short(2, label, 10)));
    node.receive(2, short(2, 0, 10));
    assert_eq!(node.progress(2).matched, 10);
}

/// The heartbeat of a node that installs a snapshot of the whole log is a label.
#[test]
fn a_label_gets_no_handshake() {
    let mut node = leader_of_old();
    node.wait(HEARTBEAT);
    let now = node.now;
    let peer = crate::base::NodeId(2);
    let (leadership, replica) = node.consensus.leading();
    leadership.handle_append_lost(peer);
    let label = leadership.rounds().probe(replica, 1);
    let mut outgoing = Vec::new();
    leadership.with_handshake(replica, peer, label, now, &mut outgoing);
    assert_eq!(outgoing.len(), 1);
}

/// A C candidate that has passed its pre-vote raises its term for ever, and refuses lower ones without naming its own.
#[test]
fn a_voter_without_a_leader_takes_the_term_of_a_candidate_that_lacks_committed_entries() {
    let mut node = follower_with_a_commit();
    let request = Message::RequestVote(asks(2, 86, (1, 1), false));
    node.receive(2, request.clone());
    assert_eq!(
        (node.consensus.commit_index(), node.consensus.term()),
        (Index(2), Term(2)),
        "it has a leader"
    );

    node.wait(2 * ELECTION);
    node.receive(2, request);
    node.persist_all();
    assert_eq!((node.stored.term, node.stored.vote.0), (Term(86), 0));
    node.sent.clear();
    node.wait(2 * ELECTION);
    assert!(node.sent_to(2).contains(&Message::RequestVote(asks(1, 87, (2, 2), true))));
}

/// Node 1 has the committed entry 2 from its leader, node 3.
fn follower_with_a_commit() -> Node {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    node.receive(3, append(2, (1, 1), 2, &[entry(2, 2, EntryKind::Command, bytes(2))]));
    node.persist_all();
    node
}

/// A C candidate keeps the flag of a handover for all its later terms.
#[test]
fn a_candidate_that_lacks_committed_entries_deposes_no_leader_with_the_flag_of_a_handover() {
    let mut node = follower_with_a_commit();
    node.wait(2 * ELECTION);
    node.receive(3, append(2, (2, 2), 2, &[]));
    node.receive(2, Message::RequestVote(RequestVote { disrupt_leader: true, ..asks(2, 86, (1, 1), false) }));
    assert_eq!(node.consensus.term(), Term(2));
}

#[test]
fn a_candidate_that_lacks_committed_entries_and_asks_often_delays_no_election() {
    let mut node = follower_with_a_commit();
    node.wait(2 * ELECTION);
    node.sent.clear();
    for term in 86..96 {
        node.receive(2, Message::RequestVote(asks(2, term, (1, 1), false)));
        node.persist_all();
        node.wait(ELECTION / 4);
    }
    assert!(node.sent_to(3).iter().any(|it| matches!(it, Message::RequestVote(_))));
}

#[test]
fn a_candidate_that_lacks_committed_entries_ends_no_election_on_slow_disks() {
    let mut node = follower_with_a_commit();
    node.wait(2 * ELECTION);
    node.receive(3, vote(3, true, Some(true)));
    node.wait(2 * ELECTION);
    node.persist_all();
    node.receive(2, Message::RequestVote(asks(2, 86, (1, 1), false)));
    node.receive(3, vote(3, true, Some(false)));
    assert_eq!((node.consensus.term(), node.consensus.is_leader()), (Term(3), true));
}
