//! Results that arrive when application has moved on.

use super::*;

#[test]
fn a_late_report_does_not_take_the_applied_index_back() {
    let mut node = Node::bootstrap();
    node.propose(2);
    node.propose(3);
    node.persist_all();
    node.consensus.handle_applied(Index(2));
    assert_eq!(node.consensus.applied_index(), Index(3));
}

#[test]
fn a_failed_read_of_entries_that_a_snapshot_has_replaced_delays_nothing() {
    let mut node = started_as(&[1, 2, 3]);
    node.receive(2, append(2, (9, 1), 9, &[]));
    node.offer(2, head(2, 30, 2, &voters(&[1, 2, 3])));
    node.persist_all();
    assert!(node.consensus.handle_snapshot_received());
    node.stored.entries.clear();
    node.stored.snapshot = Some(head(2, 30, 2, &voters(&[1, 2, 3])).meta);
    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    node.receive(2, append(2, (30, 2), 31, &[entry(31, 2, EntryKind::Command, bytes(31))]));
    node.persist_all();
    assert!(node.take_news().contains(&Effect::ReadEntries { first: Index(2), last: Index(3) }));

    let unread = LogReadError { text: "too many open files".to_owned(), is_transient: true };
    node.consensus.handle_entries_read(Index(2), Err(unread));
    node.poll();
    assert_eq!(node.applied_numbers(), [31]);
}
