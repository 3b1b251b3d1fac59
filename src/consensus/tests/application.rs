//! Application of a log of which only the end is in memory after a start.

mod late_results;

use super::harness::*;
use super::snapshots::head;
use crate::base::{Entry, EntryKind, Index, LogReadError, Payload, Role, limits};
use crate::consensus::{Effect, Restored};

/// A single voter with commands 2 to 9, of which 2 to 7 are on disk only. Two fit a chunk.
fn started() -> Node {
    started_as(&[1])
}

fn started_as(ids: &[u64]) -> Node {
    started_with(Stored::fresh(&voters(ids)))
}

/// Fills the log with commands up to 9.
fn started_with(mut stored: Stored) -> Node {
    let first = stored.entries.len() as u64 + 1;
    stored.entries.extend((first..=9).map(|index| entry(index, 1, EntryKind::Command, bytes(index))));
    let on_disk = |entry: Entry| match entry.index.0 {
        ..=7 if entry.kind == EntryKind::Command => {
            Entry { payload: Payload::on_disk(entry.payload.len()), ..entry }
        }
        _ => entry,
    };
    let restored = stored.restored();
    let restored = Restored { entries: restored.entries.into_iter().map(on_disk).collect(), ..restored };
    let mut node = Node::start_with(config(1), stored, restored);
    node.consensus.replica_mut().raw_for_test().unwrap().mut_store().bound(16, 16);
    node.take_news();
    node.persist_all();
    node
}

/// The disk returns the entries of the last request.
fn read(node: &mut Node) -> (u64, u64) {
    let news = node.take_news();
    let [Effect::ReadEntries { first, last }] = news[..] else { panic!("{news:?}") };
    return_entries(node, first, last);
    (first.0, last.0)
}

pub(super) fn return_entries(node: &mut Node, first: Index, last: Index) {
    let wanted = |entry: &&Entry| (first..=last).contains(&entry.index);
    let found = node.stored.entries.iter().filter(wanted).cloned().collect();
    node.consensus.handle_entries_read(first, Ok(found));
    node.poll();
}

#[test]
fn what_is_on_disk_only_is_read_and_applied_piece_by_piece() {
    let mut node = started();
    assert!(!node.consensus.has_applied_own_term());
    assert_eq!([read(&mut node), read(&mut node)], [(2, 3), (4, 5)]);
    assert_eq!(node.applied_numbers(), [2, 3, 4, 5]);
    // Entries that are committed meanwhile wait for their turn.
    node.propose(11);
    node.persist_all();
    assert_eq!(node.applied_numbers(), [2, 3, 4, 5]);
    assert_eq!(read(&mut node), (6, 7));
    assert_eq!(node.applied_numbers(), [2, 3, 4, 5, 6, 7, 8, 9, 11]);
    assert!(node.consensus.has_applied_own_term());
    assert_eq!(node.take_news(), []);
}

#[test]
fn entries_that_a_snapshot_deletes_while_they_are_read_are_not_missed() {
    let mut node = started_as(&[1, 2, 3]);
    node.receive(2, append(2, (9, 1), 9, &[]));
    node.offer(2, head(2, 30, 2, &voters(&[1, 2, 3])));
    node.persist_all();
    assert!(node.consensus.handle_snapshot_received());
    assert!(node.take_news().contains(&Effect::ReadEntries { first: Index(2), last: Index(3) }));
    for _ in 0..10 {
        node.consensus.handle_entries_read(Index(2), Err("gone".to_owned().into()));
        node.poll();
    }
    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    assert_eq!((node.consensus.unavailable(), node.consensus.applied_index()), (None, Index(30)));
}

#[test]
fn committed_entries_that_are_not_found_are_looked_for_again_and_not_for_ever() {
    let mut node = started();
    for answer in
        [Err("gone".to_owned().into()), Ok(Vec::new()), Ok(vec![entry(2, 7, EntryKind::Command, bytes(2))])]
    {
        assert_eq!(node.take_news(), [Effect::ReadEntries { first: Index(2), last: Index(3) }]);
        node.consensus.handle_entries_read(Index(2), answer);
        node.poll();
    }
    assert_eq!(read(&mut node), (2, 3));
    for _ in 0..10 {
        node.consensus.handle_entries_read(Index(4), Err("gone".to_owned().into()));
        node.poll();
    }
    let text = "committed entries from 4 on cannot be read: gone";
    assert_eq!(node.consensus.unavailable(), Some(text));
    assert_eq!(node.applied_numbers(), [2, 3]);
}

#[test]
fn committed_entries_are_read_when_there_are_descriptors_again() {
    let mut node = started();
    for _ in 0..100 {
        assert_eq!(node.take_news(), [Effect::ReadEntries { first: Index(2), last: Index(3) }]);
        let unread = LogReadError { text: "too many open files".to_owned(), is_transient: true };
        node.consensus.handle_entries_read(Index(2), Err(unread));
        node.poll();
        assert_eq!(node.take_news(), [], "not at once");
        assert_eq!(node.consensus.unavailable(), None);
        node.wait(limits::LOG_READ_RETRY);
    }
    assert_eq!([read(&mut node), read(&mut node), read(&mut node)], [(2, 3), (4, 5), (6, 7)]);
    assert_eq!(node.applied_numbers(), [2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(node.consensus.poll_timeout(), None, "nothing wakes a server that votes alone");
}

#[test]
fn a_committed_membership_survives_a_truncation_before_it_is_applied() {
    let with_spare =
        |spare| servers(&[(1, Role::Voter), (2, Role::Voter), (3, Role::Voter), (spare, Role::Spare)]);
    let mut node = started_as(&[1, 2, 3]);
    node.receive(2, append(2, (9, 1), 9, &[change(10, 2, &with_spare(4))]));
    node.persist_all();
    // The second message commits the first change, which waits for entries that are on disk only.
    node.receive(2, append(2, (10, 2), 10, &[change(11, 2, &with_spare(5))]));
    node.persist_all();
    assert_eq!(node.consensus.configuration(), &with_spare(5));
    node.receive(3, append(3, (10, 2), 10, &[entry(11, 3, EntryKind::Barrier, bytes(0))]));
    node.persist_all();
    assert_eq!(node.applied_numbers(), []);
    assert_eq!(node.consensus.configuration(), &with_spare(4));
    let first = Index(2);
    let last = Index(3);
    assert!(node.take_news().contains(&Effect::ReadEntries { first, last }));
    return_entries(&mut node, first, last);
    assert_eq!([read(&mut node), read(&mut node)], [(4, 5), (6, 7)]);
    assert_eq!(node.applied_numbers(), [2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(node.consensus.configuration(), &with_spare(4));
}

#[test]
fn a_leader_does_not_step_down_when_it_replays_the_time_before_its_vote() {
    let mut stored = Stored::fresh(&voters(&[2, 3]));
    stored.entries.push(change(2, 1, &servers(&[(1, Role::StandBy), (2, Role::Voter), (3, Role::Voter)])));
    let mut node = started_with(stored);
    node.receive(2, append(2, (9, 1), 9, &[change(10, 2, &voters(&[1, 2, 3]))]));
    node.persist_all();
    let mut news = node.take_news().into_iter();
    let Some(Effect::ReadEntries { first, last }) = news.rfind(|it| matches!(it, Effect::ReadEntries { .. }))
    else {
        panic!("no read")
    };
    node.wait(2 * ELECTION);
    for pre_vote in [true, false] {
        node.receive(2, vote(3, true, Some(pre_vote)));
        node.persist_all();
    }
    assert!(node.consensus.is_leader() && node.consensus.applied_index() < Index(2));
    return_entries(&mut node, first, last);
    assert!(node.consensus.is_leader() && node.consensus.applied_index() >= Index(2));
}

#[test]
fn a_start_drops_a_log_that_ends_before_the_snapshot() {
    let members = voters(&[1, 2, 3]);
    let mut stored = Stored::fresh(&members);
    stored.entries.push(entry(2, 1, EntryKind::Command, bytes(2)));
    stored.snapshot = Some(head(1, 20, 1, &members).meta);
    let Node { consensus, applied, .. } = Node::start(config(1), stored);
    assert_eq!((consensus.first_index(), consensus.last_index()), (Index(21), Index(20)));
    assert_eq!((consensus.applied_index(), applied), (Index(20), vec![]));
}
