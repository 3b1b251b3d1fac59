//! Snapshots to peers and from leaders.

use std::sync::Arc;
use std::time::Duration;

use super::harness::*;
use crate::base::limits::SNAPSHOT_RETRY_MAX;
use crate::base::{EntryKind, Index, NodeId, Payload, Role, Term, limits};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::codec::peer::{AppendResult, InstallSnapshot, Message};
use crate::consensus::inbound::READ_PROBES_FROM;
use crate::consensus::{Change, ConsensusError, Effect, Offer, snapshot_pause};

fn meta(index: u64, term: u64, configuration: &Configuration) -> SnapshotMeta {
    let configuration = configuration.clone();
    SnapshotMeta { index: Index(index), term: Term(term), configuration, configuration_index: Index(1) }
}

pub(super) fn head(term: u64, index: u64, last_term: u64, configuration: &Configuration) -> InstallSnapshot {
    InstallSnapshot {
        term: Term(term),
        meta: meta(index, last_term, configuration),
        configuration_bytes: Vec::new(),
        data_bytes: 8,
    }
}

impl Node {
    pub(super) fn offer(&mut self, from: u64, head: InstallSnapshot) -> Offer {
        let offer = self.consensus.handle_snapshot_offer(NodeId(from), "address", head, self.now);
        self.poll();
        offer
    }

    fn snapshot_of(&mut self) -> Option<SnapshotMeta> {
        self.take_news().into_iter().find_map(|effect| match effect {
            Effect::SendSnapshot { to: NodeId(3), meta, .. } => Some(meta),
            _ => None,
        })
    }
}

/// A leader of term 2 whose log starts behind entry 20; node 3 has none of it.
fn far_ahead() -> Node {
    let mut node = leader();
    node.receive(2, result(2, 0, 2));
    for number in 3..=20 {
        node.propose(number);
    }
    node.persist_all();
    node.receive(2, result(2, 0, 20));
    assert_eq!(node.consensus.applied_index(), Index(20));
    node.consensus.compact(meta(20, 2, &voters(&[1, 2, 3])), Index(21));
    node.take_news();
    node.receive(3, result(2, 1, 0));
    assert_eq!(node.snapshot_of(), Some(meta(20, 2, &voters(&[1, 2, 3]))));
    node.sent.clear();
    node
}

#[test]
fn a_peer_that_was_sent_a_snapshot_is_written_to_again_once_it_says_so() {
    let mut node = far_ahead();
    assert_eq!(node.consensus.first_awaited(), Some(Index(21)));
    node.propose(21);
    assert_eq!(node.sent_to(3), []);
    node.consensus.handle_snapshot_sent(NodeId(3), Ok(8));
    node.poll();
    assert_eq!(node.sent_to(3), [], "that it was written proves nothing");
    node.receive(3, result(2, 20, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Probe, "it could not install it");
    let mut node = far_ahead();
    node.propose(21);
    node.sent.clear();
    node.receive(3, result(2, 20, 0));
    let mut node = far_ahead();
    node.propose(21);
    node.sent.clear();
    node.receive(3, result(2, 0, 20));
    assert_eq!(node.sent_to(3).len(), 1);
    assert_eq!(node.progress(3).matched, 20);
    node.persist_all();
    node.receive(3, result(2, 0, 21));
    assert_eq!(node.consensus.first_awaited(), None);
}

#[test]
fn a_server_that_was_removed_and_is_added_again_does_not_wait_for_the_end_of_an_old_pause() {
    let mut node = far_ahead();
    node.receive(3, result(2, 20, 0));
    node.wait(HEARTBEAT);
    node.receive(3, result(2, 20, 0));
    assert_eq!(node.snapshot_of(), None, "the last one has just failed");
    let id = NodeId(3);
    let address = "node-3".to_owned();
    for change in
        [Change::Remove { id }, Change::Add { id, address }, Change::Assign { id, role: Role::Voter }]
    {
        node.consensus.request_change(&change).unwrap();
        node.poll();
        node.persist_all();
        node.receive(2, result(2, 0, node.consensus.last_index().0));
    }
    let sent = node.sent_to(3);
    let [.., Message::AppendEntries(probe)] = sent.as_slice() else { panic!("{sent:?}") };
    node.receive(3, result(2, probe.prev_index.0, 0));
    assert_eq!(node.snapshot_of().map(|meta| meta.index), Some(Index(20)));
}

#[test]
fn a_leader_whose_disk_hangs_does_not_wait_for_a_voter_that_needs_its_snapshot() {
    let mut node = far_ahead();
    node.propose(21);
    for heartbeats in 0..20 {
        assert!(heartbeats > 17 || node.consensus.is_leader());
        node.receive(2, result(2, 0, 21));
        node.receive(3, result(2, 21, 0));
        node.wait(HEARTBEAT);
    }
    assert!(!node.consensus.is_leader());
}

#[test]
fn a_late_rejection_of_a_heartbeat_is_not_taken_for_that_of_the_snapshot() {
    let mut node = leader();
    node.receive(2, result(2, 0, 2));
    node.consensus.compact(meta(2, 2, &voters(&[1, 2, 3])), Index(3));
    node.wait(2 * HEARTBEAT);
    node.sent.clear();
    node.receive(3, result(2, 1, 0));
    assert!(node.snapshot_of().is_some());
    node.receive(3, result(2, 2, 0));
    node.receive(3, result(2, 2, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot);

    let sent = node.sent_to(3);
    let [Message::AppendEntries(probe)] = sent.as_slice() else { panic!("{sent:?}") };
    node.receive(3, result(2, probe.prev_index.0, 0));
    node.receive(3, result(2, 2, 0));
    assert_eq!(node.consensus.leading().0.snapshot_failures(NodeId(3)), 1);
}

#[test]
fn rejections_that_arrive_together_do_not_cancel_the_snapshot() {
    let mut node = leader();
    node.receive(2, result(2, 0, 2));
    node.consensus.compact(meta(2, 2, &voters(&[1, 2, 3])), Index(3));
    node.wait(2 * HEARTBEAT);
    for rejected in [1, 2, 2] {
        node.consensus.handle_peer(NodeId(3), "node-3", result(2, rejected, 0), node.now);
    }
    node.poll();
    assert!(node.snapshot_of().is_some());
    assert_eq!(node.consensus.leading().0.snapshot_failures(NodeId(3)), 0);
}

#[test]
fn an_answer_from_before_the_snapshot_does_not_count_as_its_installation() {
    let mut node = far_ahead();
    node.receive(3, result(2, 0, 5));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot);
    node.receive(3, result(2, 20, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Probe, "it could not install it");
    assert_eq!(node.consensus.first_awaited(), None, "nothing is kept for it");
}

#[test]
fn the_log_is_kept_for_a_peer_after_its_snapshot_as_long_as_it_gains_on_the_writers() {
    let mut node = far_ahead();
    for (matched, last, awaited) in [(20, 40, Some(21)), (40, 50, Some(41)), (50, 60, None)] {
        for number in matched + 1..=last {
            node.propose(number);
        }
        node.persist_all();
        node.receive(3, result(2, 0, matched));
        assert_eq!(node.consensus.first_awaited(), awaited.map(Index));
    }
}

#[test]
fn what_came_into_the_log_while_a_snapshot_was_sent_is_kept_until_the_peer_has_it() {
    let mut node = far_ahead();
    for number in 21..=30 {
        node.propose(number);
    }
    node.persist_all();
    node.receive(2, result(2, 0, 30));
    node.receive(3, result(2, 0, 20));
    assert_eq!(node.consensus.first_awaited(), Some(Index(21)));
    node.consensus.compact(meta(30, 2, &voters(&[1, 2, 3])), Index(31));
    assert_eq!(node.consensus.first_index(), Index(21), "else it would need another snapshot at once");
    node.receive(3, result(2, 0, 25));
    assert_eq!(node.consensus.first_awaited(), Some(Index(26)));
    node.receive(3, result(2, 0, 30));
    assert_eq!(node.consensus.first_awaited(), None);

    // A silent peer is not waited for.
    let mut node = far_ahead();
    node.propose(21);
    node.persist_all();
    node.receive(3, result(2, 0, 20));
    assert_eq!(node.consensus.first_awaited(), Some(Index(21)));
    for _ in 0..60 {
        node.wait(HEARTBEAT);
        node.receive(2, result(2, 0, 21));
    }
    assert_eq!(node.consensus.first_awaited(), None);
}

#[test]
fn the_log_is_kept_for_a_slow_peer_after_its_snapshot_but_not_for_one_that_only_answers() {
    let mut node = far_ahead();
    for number in 21..=30 {
        node.propose(number);
    }
    node.persist_all();
    for (stored, awaited) in [(20, Some(21)), (21, Some(22)), (22, Some(23)), (22, None)] {
        for _ in 0..40 {
            node.receive(3, result(2, 0, stored));
            node.wait(HEARTBEAT);
            node.receive(2, result(2, 0, 30));
        }
        assert_eq!(node.consensus.first_awaited(), awaited.map(Index));
    }
}

#[test]
fn the_log_is_kept_behind_the_snapshot_of_a_node_before_raft_0_17_too() {
    let mut node = far_ahead();
    node.propose(21);
    node.persist_all();
    let short = AppendResult { term: Term(2), rejected: 0, last_index: Index(20), features: None };
    node.receive(3, Message::AppendResult(short));
    assert_ne!(node.progress(3).state, raft::ProgressState::Snapshot);
    assert_eq!(node.consensus.first_awaited(), Some(Index(21)));
}

/// Waits for another snapshot for node 3, which answers and has nothing of what it is sent.
fn wait_for_another(node: &mut Node) -> Duration {
    let from = node.now;
    for _ in 0..200 {
        node.wait(HEARTBEAT);
        node.receive(2, result(2, 0, 20));
        node.receive(3, result(2, 20, 0));
        if node.snapshot_of().is_some() {
            return node.now.since(from);
        }
    }
    panic!("no snapshot for 100 s");
}

#[test]
fn a_peer_that_cannot_install_its_snapshot_gets_the_next_ones_at_growing_distances() {
    let mut node = far_ahead();
    let mut last = Duration::ZERO;
    for failures in 1..=9 {
        node.receive(3, result(2, 20, 0));
        let waited = wait_for_another(&mut node);
        let pause = snapshot_pause(failures);
        assert!(pause <= waited && waited <= pause + 2 * HEARTBEAT, "{failures}: {waited:?} for {pause:?}");
        assert!(pause >= last && pause <= SNAPSHOT_RETRY_MAX);
        last = pause;
    }
    assert_eq!(last, SNAPSHOT_RETRY_MAX);
    // A peer that reconnects gets it at once; and one that took it starts with the first pause again.
    node.receive(3, result(2, 20, 0));
    node.consensus.handle_peer_connected(NodeId(3));
    assert!(wait_for_another(&mut node) <= 2 * HEARTBEAT);
    node.receive(3, result(2, 0, 20));
    assert_eq!(node.consensus.leading().0.snapshot_failures(NodeId(3)), 0);
}

#[test]
fn whoever_leads_again_begins_without_the_pauses_of_its_earlier_leadership() {
    let mut node = far_ahead();
    for _ in 0..9 {
        node.consensus.handle_snapshot_sent(NodeId(3), Err("gone".to_owned()));
    }
    node.receive(2, append(3, (READ_PROBES_FROM, 3), 0, &[]));
    node.persist_all();
    node.wait(2 * ELECTION);
    node.receive(2, vote(4, true, Some(true)));
    node.persist_all();
    node.receive(2, vote(4, true, Some(false)));
    node.persist_all();
    assert!(node.consensus.is_leader());
    node.receive(3, result(4, 20, 0));
    assert!(node.snapshot_of().is_some(), "nothing has failed in this term");
}

#[test]
fn a_c_server_that_was_busy_with_another_leaders_snapshot_gets_ours_again_when_it_is_done() {
    let mut node = far_ahead();
    // It installs a snapshot at 12, and answers heartbeats meanwhile with an empty log. Ours arrives, and it
    // is silent.
    node.receive(3, result(2, 21, 0));
    node.consensus.handle_snapshot_sent(NodeId(3), Ok(8));
    node.receive(3, result(2, 21, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot);
    node.receive(3, result(2, 21, 12));
    assert_eq!(node.progress(3).state, raft::ProgressState::Probe);
    assert!(wait_for_another(&mut node) <= snapshot_pause(1) + 2 * HEARTBEAT);

    // A peer that is done before ours arrives takes it.
    let mut node = far_ahead();
    node.receive(3, result(2, 21, 0));
    node.receive(3, result(2, 21, 12));
    node.consensus.handle_snapshot_sent(NodeId(3), Ok(8));
    node.receive(3, result(2, 21, 12));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot);
}

#[test]
fn a_peer_whose_acknowledgement_of_a_snapshot_was_lost_gets_the_entries_behind_it() {
    let mut node = far_ahead();
    node.consensus.handle_snapshot_sent(NodeId(3), Ok(10 << 30));
    node.propose(21);
    node.receive(3, result(2, 21, 20));
    node.wait(HEARTBEAT);
    let has_entries =
        |message: &Message| matches!(message, Message::AppendEntries(it) if it.entries.len() == 1);
    assert_ne!(node.progress(3).state, raft::ProgressState::Snapshot);
    node.receive(3, result(2, 0, 20));
    assert!(node.sent_to(3).iter().any(has_entries));
}

#[test]
fn a_node_that_installs_a_snapshot_names_no_log_in_any_refusal() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    node.persist_all();
    assert!(node.consensus.handle_snapshot_received());
    for before in [READ_PROBES_FROM, 31] {
        node.receive(2, append(2, (before, 2), 30, &[]));
        assert_eq!(node.take_sent(), [(NodeId(2), exact(2, before, 0))]);
    }
}

#[test]
fn a_snapshot_that_cannot_be_read_is_tried_again_when_there_is_another_one() {
    let mut node = far_ahead();
    for _ in 0..6 {
        node.consensus.handle_snapshot_unreadable(NodeId(3), "damaged");
        node.poll();
    }
    node.consensus.handle_peer_connected(NodeId(3));
    node.wait(4 * HEARTBEAT);
    node.receive(2, result(2, 0, 20));
    node.receive(3, result(2, 20, 0));
    assert_eq!(node.snapshot_of(), None);
    node.consensus.compact(meta(20, 2, &voters(&[1, 2, 3])), Index(21));
    assert!(wait_for_another(&mut node) <= 2 * HEARTBEAT);
}

#[test]
fn whoever_is_no_member_leaves_nothing_behind() {
    let mut node = leader();
    for id in 10..2000 {
        node.consensus.handle_peer_connected(NodeId(id));
        let short = AppendResult { term: Term(2), rejected: 0, last_index: Index(9), features: None };
        node.receive(id, Message::AppendResult(short));
    }
    assert!(node.consensus.leading().0.peer_counts().0 <= 2);
    assert_eq!(node.consensus.leading().0.peer_counts().1, 0);
}

#[test]
fn a_backlog_beyond_what_one_message_may_hold_makes_a_snapshot_wanted_at_once() {
    let last = limits::PEER_ENTRIES_MAX as u64 + 10;
    let mut stored = Stored::fresh(&voters(&[1, 2, 3]));
    let payload = bytes(7);
    stored.entries.extend((2..=last).map(|index| entry(index, 1, EntryKind::Command, payload.clone())));
    let mut node = elected(stored);
    let wanted = |node: &mut Node| {
        let wanted = |effect: &Effect| matches!(effect, Effect::SnapshotWanted { covering: Index(1) });
        node.take_news().iter().any(wanted)
    };
    node.receive(3, result(2, last, 0));
    assert!(!wanted(&mut node), "one of what is committed now would leave as much to send");
    node.receive(2, result(2, 0, last + 1));
    assert_eq!(node.consensus.applied_index(), Index(last + 1));
    node.wait(HEARTBEAT);
    node.receive(3, result(2, last + 1, 0));
    assert!(wanted(&mut node));
    // The snapshot is made, and the log before it stays: the entries are there and still cannot be sent.
    node.consensus.compact(meta(last + 1, 2, &voters(&[1, 2, 3])), Index(2));
    node.wait(HEARTBEAT);
    node.receive(3, result(2, last + 1, 0));
    assert_eq!(node.snapshot_of(), Some(meta(last + 1, 2, &voters(&[1, 2, 3]))));
}

/// A payload of so many MiB; all its parts share the same bytes.
fn large(mebibytes: usize) -> Payload {
    Payload::from_parts(vec![Arc::from(vec![0; 1 << 20]); mebibytes])
}

#[test]
fn all_that_is_proposed_and_not_committed_fits_one_message_of_the_next_leader() {
    let mut node = leader();
    node.receive(2, result(2, 0, 2));
    let mut propose = |payload| {
        let proposed = node.consensus.propose(EntryKind::Command, payload).map(|it| it.0.0);
        // Entries count that the log has not taken over yet.
        assert_eq!(node.consensus.propose(EntryKind::Command, large(300)), Err(ConsensusError::Backlog));
        node.poll();
        proposed
    };
    assert_eq!(propose(large(300)), Ok(3));
    assert_eq!(propose(bytes(1)), Ok(4), "what is small goes on");
    assert_eq!(node.consensus.propose(EntryKind::Command, large(300)), Err(ConsensusError::Backlog));
    node.persist_all();
    node.receive(2, result(2, 0, 4));
    assert!(node.consensus.propose(EntryKind::Command, large(300)).is_ok());
    const { assert!(limits::REPLICATED_TRANSACTION_BYTES_MAX / 512 * 520 + 1024 <= limits::BACKLOG_BYTES_MAX) };

    // An entry that was appended while this node was alone ends with the leadership: else nothing would pass
    // it.
    node.persist_all();
    node.receive(2, result(2, 0, 5));
    assert_eq!(node.consensus.propose(EntryKind::Command, large(600)), Err(ConsensusError::NotLeader));
    assert!(!node.consensus.is_leader());

    // The only voter commits entries that fit no message.
    let mut node = Node::bootstrap();
    node.persist_all();
    for _ in 0..3 {
        assert!(node.consensus.propose(EntryKind::Command, large(600)).is_ok());
    }
}

#[test]
fn a_heartbeat_is_never_mistaken_for_the_snapshot_that_it_would_be_refused_like() {
    let mut node = far_ahead();
    node.wait(HEARTBEAT);
    // The log ends where the snapshot does.
    let sent = node.sent_to(3);
    let [Message::AppendEntries(heartbeat)] = sent.as_slice() else { panic!("{sent:?}") };
    assert!(heartbeat.prev_index.0 >= READ_PROBES_FROM);
    node.receive(3, result(2, heartbeat.prev_index.0, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot);
    node.propose(21);
    node.sent.clear();
    node.wait(HEARTBEAT);
    assert_eq!(node.sent_to(3), [append(2, (21, 2), 20, &[])]);
    node.receive(3, result(2, 21, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot, "it is still busy");
}

#[test]
fn a_peer_that_fell_behind_the_log_of_its_own_leader_is_asked_after_the_last_entry_and_gets_a_snapshot() {
    let mut node = leader();
    for id in [2, 3] {
        node.receive(id, result(2, 0, 2));
    }
    for number in 3..=20 {
        node.propose(number);
    }
    node.persist_all();
    node.receive(2, result(2, 0, 20));
    node.receive(3, result(2, 0, 10));
    // Node 3 is down; its entry 10 leaves the log, and with it the term of that entry.
    node.consensus.handle_send_failed(NodeId(3));
    node.consensus.compact(meta(20, 2, &voters(&[1, 2, 3])), Index(21));
    node.take_news();
    node.sent.clear();
    node.wait(HEARTBEAT);
    assert_eq!(node.sent_to(3), [append(2, (20, 2), 20, &[])]);
    node.receive(3, result(2, 20, 10));
    assert_eq!(node.snapshot_of(), Some(meta(20, 2, &voters(&[1, 2, 3]))));
}

#[test]
fn a_snapshot_that_failed_or_was_never_heard_of_again_is_sent_again() {
    let mut node = far_ahead();
    node.consensus.handle_snapshot_sent(NodeId(3), Err("gone".to_owned()));
    wait_for_another(&mut node);

    node.consensus.handle_snapshot_sent(NodeId(3), Ok(8));
    for _ in 0..58 {
        node.wait(HEARTBEAT);
        node.receive(2, result(2, 0, 20));
    }
    assert_eq!(node.snapshot_of(), None);
    wait_for_another(&mut node);
}

#[test]
fn the_log_behind_a_snapshot_in_flight_is_kept() {
    let mut node = far_ahead();
    for number in 21..=30 {
        node.propose(number);
    }
    node.persist_all();
    node.receive(2, result(2, 0, 30));
    node.consensus.compact(meta(30, 2, &voters(&[1, 2, 3])), Index(31));
    assert_eq!(node.consensus.first_index(), Index(21));
    node.receive(3, result(2, 0, 20));
    let sent = node.sent_to(3);
    let Some(Message::AppendEntries(rest)) = sent.last() else { panic!("{sent:?}") };
    assert_eq!((rest.prev_index, rest.entries.len()), (Index(20), 10));
    assert_eq!(node.snapshot_of(), None);
}

#[test]
fn a_snapshot_takes_the_place_of_the_log_though_its_receiver_is_not_in_it() {
    // The snapshot for a node that is being promoted.
    let one = voters(&[2]);
    let mut node = Node::start(config(1), Stored::default());
    assert_eq!(node.offer(2, head(4, 30, 3, &one)), Offer::Take);
    node.persist_all();
    assert_eq!((node.take_sent(), node.stored.term), (vec![], Term(4)));
    assert_eq!(node.consensus.leader(), Some(NodeId(2)));
    assert!(node.consensus.handle_snapshot_received());
    // Meanwhile the node neither votes nor takes entries, but it knows the leader.
    node.receive(3, Message::RequestVote(asks(3, 9, (99, 9), true)));
    node.receive(3, Message::RequestVote(asks(3, 9, (99, 9), false)));
    assert_eq!(
        node.take_sent(),
        [(NodeId(3), vote(9, false, Some(true))), (NodeId(3), vote(4, false, Some(false)))]
    );
    node.receive(2, append(4, (0, 0), 0, &[entry(1, 1, EntryKind::Command, bytes(1))]));
    assert_eq!((node.take_sent(), node.queue.len()), (vec![], 0));
    node.receive(2, append(4, (READ_PROBES_FROM, 4), 0, &[]));
    assert_eq!(node.take_sent(), [(NodeId(2), exact(4, READ_PROBES_FROM, 0))]);

    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(4, 0, 30))]);
    assert_eq!((node.consensus.applied_index(), node.consensus.last_index()), (Index(30), Index(30)));
    assert_eq!(node.consensus.configuration(), &one);
    assert_eq!(node.consensus.committed_configuration().index, Index(1));
    assert_eq!(node.consensus.snapshot(), Some(&meta(30, 3, &one)));
    node.stored.snapshot = Some(meta(30, 3, &one));
    node.receive(2, append(4, (30, 3), 31, &[entry(31, 4, EntryKind::Command, bytes(31))]));
    node.persist_all();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(4, 0, 31))]);
    assert_eq!(node.applied_numbers(), [31]);
    let node = node.crash(config(1));
    assert_eq!(node.consensus.last_index(), Index(31));
}

#[test]
fn a_snapshot_replaces_a_log_that_went_another_way() {
    let three = servers(&[(1, Role::Voter), (2, Role::Voter), (3, Role::StandBy)]);
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    let other: Vec<_> = (2..50).map(|index| entry(index, 2, EntryKind::Command, bytes(index))).collect();
    node.receive(3, append(2, (1, 1), 0, &other));
    node.persist_all();
    node.sent.clear();
    assert_eq!(node.offer(2, head(4, 30, 3, &three)), Offer::Take);
    assert!(node.consensus.handle_snapshot_received());
    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    node.persist_all();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(4, 0, 30))]);
    assert_eq!((node.consensus.last_index(), node.consensus.commit_index()), (Index(30), Index(30)));
    assert_eq!(node.consensus.configuration(), &three);
    // It may vote, and be elected, as before.
    node.wait(3 * ELECTION);
    let asked: Vec<u64> = node.take_sent().into_iter().map(|(to, _)| to.0).collect();
    assert_eq!(asked[0], 2);
}

#[test]
fn a_snapshot_of_no_use_is_skipped_and_answered_as_it_deserves() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    let log: Vec<_> = (2..=10).map(|index| entry(index, 2, EntryKind::Command, bytes(index))).collect();
    node.receive(2, append(2, (1, 1), 0, &log));
    node.persist_all();
    node.sent.clear();
    assert_eq!(node.offer(3, head(1, 30, 1, &three)), Offer::Skip);
    assert_eq!(node.take_sent(), [(NodeId(3), exact(2, 30, 10))], "an old term");
    assert_eq!(node.offer(2, head(2, 10, 2, &three)), Offer::Skip);
    assert_eq!(node.take_sent(), [(NodeId(2), exact(2, 0, 10))], "all there");
    assert_eq!(node.offer(3, head(2, 30, 2, &three)), Offer::Skip);
    assert_eq!(node.take_sent(), [], "no leader");
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Skip);
    assert_eq!(node.take_sent(), [], "busy");
    node.consensus.handle_snapshot_broken_off();
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    // The entries that it covers arrive in another way.
    let rest: Vec<_> = (11..=30).map(|index| entry(index, 2, EntryKind::Command, bytes(index))).collect();
    node.receive(2, append(2, (10, 2), 0, &rest));
    node.persist_all();
    node.sent.clear();
    assert!(!node.consensus.handle_snapshot_received());
    node.poll();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(2, 0, 30))]);
    assert_eq!(node.offer(2, head(2, 40, 2, &three)), Offer::Take);
    assert!(node.consensus.handle_snapshot_received());
    node.consensus.handle_snapshot_installed(Err("no room".to_owned()));
    node.poll();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(2, 40, 0))]);
    assert_eq!(node.consensus.last_index(), Index(30));
}

#[test]
fn a_snapshot_installed_in_another_term_is_not_acknowledged_and_nobody_campaigns_meanwhile() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    node.persist_all();
    assert!(node.consensus.handle_snapshot_received());
    node.wait(Duration::from_secs(20));
    assert_eq!(node.take_sent(), []);
    node.receive(3, append(5, (READ_PROBES_FROM, 5), 0, &[]));
    node.persist_all();
    node.sent.clear();
    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    assert_eq!(node.take_sent(), []);
    assert_eq!(node.consensus.last_index(), Index(30));
}

#[test]
fn a_snapshot_that_came_while_another_one_was_put_in_place_is_answered_after_that() {
    let three = voters(&[1, 2, 3]);
    for (index, answer) in [(40, exact(3, 40, 30)), (30, exact(3, 0, 30))] {
        let mut node = Node::start(config(1), Stored::fresh(&three));
        assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
        node.persist_all();
        assert!(node.consensus.handle_snapshot_received());
        assert_eq!(node.offer(3, head(3, index, 2, &three)), Offer::Skip);
        node.persist_all();
        assert_eq!(node.take_sent(), [], "nobody knows yet");
        node.consensus.handle_snapshot_installed(Ok(()));
        node.poll();
        assert_eq!(node.take_sent(), [(NodeId(3), answer)]);
    }
}

#[test]
fn a_leader_is_told_when_its_snapshot_meets_a_full_disk() {
    let three = voters(&[1, 2, 3]);
    for has_begun in [false, true] {
        let mut node = Node::start(config(1), Stored::fresh(&three));
        node.receive(2, append(2, (1, 1), 0, &[]));
        node.persist_all();
        node.receive(2, append(2, (1, 1), 0, &[entry(2, 2, EntryKind::Command, bytes(2))]));
        assert!(!has_begun || node.offer(2, head(2, 30, 2, &three)) == Offer::Take);
        node.run_full();
        node.sent.clear();
        if has_begun {
            assert!(!node.consensus.handle_snapshot_received());
        } else {
            assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Skip);
        }
        node.wait(HEARTBEAT);
        node.persist_all();
        assert_eq!(node.sent_to(2), [exact(2, 30, 1)]);
    }
}

#[test]
fn a_snapshot_is_installed_though_heartbeats_were_missed_during_its_check() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    node.persist_all();
    node.wait(Duration::from_secs(20));
    assert!(matches!(node.take_sent()[..], [(_, Message::RequestVote(_)), ..]));
    assert!(node.consensus.handle_snapshot_received());
    node.receive(3, vote(3, true, Some(true)));
    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(2, 0, 30))]);
}

#[test]
fn an_intake_ends_with_its_leaders_term() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    node.persist_all();
    // Another leader's snapshot is no second one, and its heartbeats are answered as always.
    node.receive(2, append(3, (30, 2), 0, &[]));
    node.persist_all();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(3, 30, 1))]);
    assert_eq!(node.offer(2, head(3, 30, 2, &three)), Offer::Take);
}

#[test]
fn a_heartbeat_of_a_c_leader_is_not_refused_like_the_snapshot_that_it_sends() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    assert_eq!(node.offer(2, head(2, 30, 2, &three)), Offer::Take);
    node.persist_all();
    for installing in [false, true] {
        assert!(!installing || node.consensus.handle_snapshot_received());
        node.sent.clear();
        // Its log ends with the snapshot.
        node.receive(2, append(2, (30, 2), 30, &[]));
        let sent = node.take_sent();
        let [(NodeId(2), Message::AppendResult(answer))] = sent.as_slice() else { panic!("{sent:?}") };
        assert!(answer.rejected >= READ_PROBES_FROM, "{answer:?}");
    }
}

#[test]
fn a_tail_that_was_cut_off_for_a_snapshot_without_room_is_gone_here_too() {
    let three = voters(&[1, 2, 3]);
    let mut node = Node::start(config(1), Stored::fresh(&three));
    let other: Vec<_> = (2..50).map(|index| entry(index, 2, EntryKind::Command, bytes(index))).collect();
    node.receive(3, append(2, (1, 1), 0, &other));
    node.persist_all();
    assert_eq!(node.offer(2, head(4, 30, 3, &three)), Offer::Take);
    node.persist_all();
    assert!(node.consensus.handle_snapshot_received());
    node.stored.entries.truncate(29);
    node.sent.clear();
    node.consensus.handle_tail_lost(Index(30));
    node.consensus.handle_snapshot_installed(Err("no room".to_owned()));
    node.poll();
    node.persist_all();
    assert_eq!(node.take_sent(), [(NodeId(2), exact(4, 30, 0))]);
    assert_eq!(node.consensus.last_index(), Index(29));
    node.receive(2, append(4, (29, 2), 0, &[entry(30, 4, EntryKind::Command, bytes(30))]));
    node.persist_all();
    assert_eq!(node.stored.last(), 30);
}

#[test]
fn heartbeats_to_a_peer_that_the_log_has_left_behind_are_such_as_can_be_answered() {
    let mut node = leader_ahead_of_followers();
    node.receive(2, result(2, 0, 20));
    // Node 3 has entry 2 and is down.
    node.consensus.compact(meta(20, 2, &voters(&[1, 2, 3])), Index(15));
    node.sent.clear();
    node.wait(HEARTBEAT);
    assert_eq!(node.sent_to(3), [append(2, (20, 2), 20, &[])]);
    node.take_news();
    node.receive(3, result(2, 20, 2));
    node.wait(HEARTBEAT);
    node.receive(3, result(2, 20, 2));
    assert!(node.snapshot_of().is_some());
}

#[test]
fn a_snapshot_is_not_sent_before_the_term_of_its_leader_is_durable() {
    let configuration = servers(&[(1, Role::Voter), (3, Role::StandBy)]);
    let mut stored = Stored::fresh(&configuration);
    stored.snapshot = Some(meta(20, 1, &configuration));
    stored.entries.clear();
    let mut node = Node::start(config(1), stored);
    assert!(node.consensus.is_leader());
    node.receive(3, result(2, 20, 0));
    assert_eq!((node.snapshot_of(), node.take_sent()), (None, Vec::new()), "its vote is not stored");
    node.persist_all();
    assert_eq!(node.snapshot_of(), Some(meta(20, 1, &configuration)));
}

/// A leader that promotes node 3, and sends it a snapshot for that.
fn promoting() -> Node {
    let mut node = far_ahead();
    node.consensus.request_change(&Change::Assign { id: NodeId(3), role: Role::Spare }).unwrap();
    node.poll();
    node.persist_all();
    node.receive(2, result(2, 0, 21));
    node.consensus.request_change(&Change::Assign { id: NodeId(3), role: Role::Voter }).unwrap();
    node.poll();
    node.receive(3, result(2, 20, 0));
    node.receive(3, result(2, 21, 0));
    assert!(node.snapshot_of().is_some());
    node
}

/// Whether the promotion lasts for three minutes, in each second of which this happens.
fn lasts(node: &mut Node, happens: impl Fn(&mut Node)) -> bool {
    (0..180).all(|_| {
        node.wait(Duration::from_secs(1));
        node.receive(2, result(2, 0, 21));
        happens(node);
        node.consensus.is_changing()
    })
}

#[test]
fn a_promotion_waits_for_a_snapshot_that_takes_minutes_unless_its_peer_fails_or_is_gone() {
    let answers = |node: &mut Node| node.receive(3, result(2, READ_PROBES_FROM, 0));
    let mut node = promoting();
    assert!(lasts(&mut node, answers), "while it is sent");
    node.consensus.handle_snapshot_sent(NodeId(3), Ok(10 << 30));
    assert!(lasts(&mut node, answers), "while it is checked");
    assert!(!lasts(&mut node, |_| {}), "the peer is gone");
    let catching_up = |node: Node| node.consensus.catching_up().map(|id| id.0).collect::<Vec<_>>();
    assert_eq!([node, promoting(), far_ahead()].map(catching_up), [vec![], vec![3], vec![3]]);
    assert!(!lasts(&mut promoting(), |node| {
        if node.consensus.awaits_snapshot(NodeId(3), Term(2)) {
            node.consensus.handle_snapshot_sent(NodeId(3), Err("no room".to_owned()));
        }
        answers(node);
    }));
}

#[test]
fn a_written_snapshot_times_out_only_if_it_is_not_acknowledged() {
    for is_acknowledged in [false, true] {
        let mut node = far_ahead();
        node.consensus.handle_snapshot_sent(NodeId(3), Ok(8));
        for _ in 0..70 {
            node.wait(HEARTBEAT);
            node.receive(2, result(2, 0, 20));
            if is_acknowledged {
                node.receive(3, result(2, 0, 20));
            }
        }
        assert_eq!(node.consensus.leading().0.snapshot_failures(NodeId(3)), u32::from(!is_acknowledged));
        assert_ne!(node.progress(3).state, raft::ProgressState::Snapshot);
    }
}

#[test]
fn a_peer_does_not_wait_for_a_snapshot_that_was_replaced_before_it_left() {
    let configuration = servers(&[(1, Role::Voter), (3, Role::StandBy)]);
    let mut stored = Stored::fresh(&configuration);
    stored.snapshot = Some(meta(20, 1, &configuration));
    stored.entries = vec![entry(21, 1, EntryKind::Command, bytes(21))];
    let mut node = Node::start(config(1), stored);
    node.receive(3, result(2, 21, 0));
    assert_eq!(node.progress(3).state, raft::ProgressState::Snapshot);
    node.consensus.compact(meta(21, 1, &configuration), Index(22));
    node.persist_all();
    assert_eq!((node.snapshot_of(), node.progress(3).state), (None, raft::ProgressState::Probe));
}
