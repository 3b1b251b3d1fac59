//! One node and messages made by hand: orders of events that a cluster seldom shows.

use super::harness::*;
use super::legacy_peers::row;
use crate::base::{Entry, EntryKind, Index, NodeId, Role, Term};
use crate::codec::peer::{Message, RequestVote, TimeoutNow, VoteResult};
use crate::consensus::Restored;

fn follower() -> Node {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    node.receive(2, append(2, (1, 1), 0, &[entry(2, 2, EntryKind::Barrier, bytes(0))]));
    node.persist_all();
    node.sent.clear();
    node
}

#[test]
fn nobody_campaigns_with_a_log_that_is_not_durable() {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2])));
    let alone = change(2, 2, &voters(&[1]));
    node.receive(2, append(2, (1, 1), 0, &[alone]));
    node.persist_all();
    node.receive(2, append(2, (2, 2), 0, &[entry(3, 2, EntryKind::Command, bytes(3))]));
    let now = TimeoutNow { term: Term(2), last_index: Index(3), last_term: Term(2) };
    node.receive(2, Message::TimeoutNow(now));
    node.wait(3 * ELECTION);
    assert_eq!(node.consensus.unavailable(), None);
    assert_eq!((node.consensus.term(), node.consensus.is_leader()), (Term(2), false));
    node.persist_all();
    node.wait(HEARTBEAT);
    assert_eq!((node.consensus.term(), node.consensus.is_leader()), (Term(3), true));
}

#[test]
fn a_configuration_that_was_overwritten_before_it_was_durable_never_comes_in_force() {
    let mut node = follower();
    let four = servers(&[(1, Role::Voter), (2, Role::Voter), (3, Role::Voter), (4, Role::Spare)]);
    node.receive(2, append(2, (2, 2), 0, &[change(3, 2, &four)]));
    node.receive(3, append(3, (2, 2), 0, &[entry(3, 3, EntryKind::Barrier, bytes(0))]));
    assert_eq!(node.queue[1].truncate_from, Some(Index(3)));
    node.persist_one();
    assert_eq!(node.consensus.configuration(), &voters(&[1, 2, 3]));
    node.persist_all();
    assert_eq!(node.consensus.configuration(), &voters(&[1, 2, 3]));
    assert_eq!(node.stored.terms(), [1, 2, 3]);
}

#[test]
fn a_vote_that_may_not_have_reached_the_disk_is_stored_again_before_an_answer_leaves() {
    let mut node = follower();
    node.wait(3 * ELECTION);
    node.receive(2, Message::VoteResult(VoteResult { term: Term(3), granted: true, pre_vote: Some(true) }));
    assert_eq!(node.queue[0].metadata, Some((Term(3), NodeId(1))));
    node.sent.clear();
    node.run_full();
    assert_eq!(node.sent, [], "no request without a durable vote");
    node.receive(3, append(3, (2, 2), 0, &[]));
    assert_eq!(node.queue[0].metadata, Some((Term(3), NodeId(1))));
    assert_eq!(node.sent, []);
    node.persist_all();
    assert_eq!(node.sent.len(), 1);
    assert_eq!((node.stored.term, node.stored.vote), (Term(3), NodeId(1)));
}

#[test]
fn a_stand_by_gives_its_vote_once_the_leader_was_silent_for_an_election_timeout() {
    // It may be a voter already in a configuration that only the candidate has.
    let mut node = Node::start(config(1), Stored::fresh(&servers(&[(1, Role::StandBy), (2, Role::Voter)])));
    node.receive(2, append(2, (1, 1), 0, &[]));
    let asks = RequestVote {
        term: Term(3),
        candidate: NodeId(2),
        last_index: Index(9),
        last_term: Term(2),
        disrupt_leader: false,
        pre_vote: true,
    };
    let answer = |granted| {
        [(NodeId(2), Message::VoteResult(VoteResult { term: Term(3), granted, pre_vote: Some(true) }))]
    };
    node.persist_all();
    node.sent.clear();
    node.wait(ELECTION - HEARTBEAT);
    node.receive(2, Message::RequestVote(asks));
    assert_eq!(node.take_sent(), answer(false));
    node.wait(2 * HEARTBEAT);
    node.receive(2, Message::RequestVote(asks));
    assert_eq!(node.take_sent(), answer(true));
    assert_eq!(node.consensus.poll_timeout(), None);
}

#[test]
fn a_server_that_may_not_campaign_votes_when_its_leader_is_dead_whatever_timeout_it_drew() {
    for seed in 0..200 {
        let stored = Stored { term: Term(3), ..Stored::fresh(&voters(&[1, 2, 3])) };
        let restored = Restored { lacks: Some((Term(3), Index(4))), ..stored.restored() };
        let mut node = Node::start_with(crate::consensus::Config { seed, ..config(1) }, stored, restored);
        node.receive(3, append(3, (1, 1), 1, &[]));
        node.wait(3 * ELECTION);
        for pre_vote in [true, false] {
            node.receive(2, Message::RequestVote(asks(2, 4, (4, 3), pre_vote)));
            node.persist_all();
            assert_eq!(node.sent_to(2), [vote(4, true, Some(pre_vote))], "seed {seed}");
        }
    }
}

#[test]
fn a_server_that_has_lost_entries_helps_nobody_to_lead_who_lacks_them_and_does_not_try_itself() {
    let mut stored = Stored::fresh(&voters(&[1, 2, 3]));
    stored.term = Term(3);
    let restored = Restored { lacks: Some((Term(3), Index(4))), ..stored.restored() };
    let mut node = Node::start_with(config(1), stored, restored);
    node.wait(5 * ELECTION);
    assert_eq!(node.take_sent(), [], "no election");
    for (last, granted) in [((3, 3), false), ((9, 2), false), ((4, 3), true)] {
        for pre_vote in [true, false] {
            node.receive(2, Message::RequestVote(asks(2, 4, last, pre_vote)));
            node.persist_all();
            let answers = node.sent_to(2);
            let [Message::VoteResult(answer)] = &answers[..] else { panic!("{answers:?}") };
            assert_eq!(answer.granted, granted, "{last:?} {pre_vote}");
        }
    }
    let entries: Vec<Entry> = (2..=4).map(|at| entry(at, 3, EntryKind::Command, bytes(at))).collect();
    node.receive(2, append(4, (1, 1), 4, &entries));
    node.persist_all();
    node.take_sent();
    node.wait(5 * ELECTION);
    assert!(!node.sent_to(2).is_empty(), "it has everything again, and asks for votes");
}

/// A C leader that has no answer yet repeats its append, with more entries each time.
#[test]
fn an_append_that_begins_below_the_commit_index_adds_its_new_entries() {
    let mut node = follower();
    let entries: Vec<Entry> =
        (3..=6).map(|index| entry(index, 2, EntryKind::Command, bytes(index))).collect();
    node.receive(2, append(2, (2, 2), 3, &entries[..2]));
    node.receive(2, append(2, (2, 2), 5, &entries));
    node.persist_all();
    assert_eq!(node.stored.last(), 6);
    assert_eq!(node.sent_to(2), [exact(2, 0, 4), exact(2, 0, 6)]);
}

#[test]
fn a_c_node_that_has_compacted_its_last_confirmed_entry_catches_up() {
    let mut node = leader_ahead_of_followers();
    node.receive(3, result(2, 0, 15));
    // Node 2 has a snapshot at entry 15, but its acknowledgements were lost. Node 3 is silent from here on.
    node.consensus.handle_send_failed(NodeId(2));
    node.sent.clear();

    let mut last = 15;
    for _ in 0..5 {
        node.wait(HEARTBEAT);
        for (prev, end) in row(&mut node) {
            let has_prev = (15..=last).contains(&prev);
            if has_prev {
                last = last.max(end);
            }
            node.receive(2, result(2, if has_prev { 0 } else { prev }, last));
        }
    }
    assert_eq!(node.consensus.commit_index(), Index(20));
}
