//! Logs that differ, where the leader may still have all writes of the node.

use super::*;

/// The log after a recovery to these voters, and further entries as for [`log`].
pub(super) fn recovered(mut stored: Stored, ids: &[u64], entries: &[(u64, u64)]) -> Stored {
    stored.entries.push(change(stored.last() + 1, 1, &voters(ids)));
    for mut next in log(ids, entries).entries.into_iter().skip(1) {
        next.index = Index(stored.last() + 1);
        stored.term = next.term;
        stored.entries.push(next);
    }
    stored
}

impl Node {
    /// Node 2 leads with this log, and reacts to refusals as raft-rs does. If deposed, it is elected again.
    fn meet(&mut self, cluster: &mut Stored, time: Duration) {
        let end = self.now.after(time);
        let mut prev = cluster.last();
        while self.now < end {
            let append = from_log(cluster, usize::try_from(prev).unwrap());
            self.hear(2, &append);
            for message in self.sent_to(2) {
                match message {
                    Message::AppendResult(it) if it.term > cluster.term => cluster.term = Term(it.term.0 + 1),
                    Message::AppendResult(it) if it.rejected > 0 => {
                        prev = it.last_index.0.min(it.rejected - 1)
                    }
                    Message::AppendResult(it) => prev = it.last_index.0,
                    _ => {}
                }
            }
            self.wait(HEARTBEAT);
        }
    }
}

const ALL: &[u64] = &[1, 2, 3];

#[test]
fn members_that_were_each_recovered_end_with_the_leaders_log() {
    let mut changed = log(ALL, &[(2, 7)]);
    changed.entries.push(change(3, 2, &voters(&[1, 2])));
    for (own, theirs) in [
        (log(ALL, &[(2, 7), (2, 0)]), log(ALL, &[(2, 7), (3, 0)])),
        (log(ALL, &[(2, 7), (2, 0)]), log(ALL, &[(2, 7), (3, 8)])),
        (log(ALL, &[(1, 7)]), log(ALL, &[(1, 7), (1, 8)])),
        (changed, log(ALL, &[(2, 7)])),
    ] {
        let mut node = started(recovered(own.clone(), ALL, &[]));
        let mut cluster = recovered(theirs.clone(), ALL, &[(4, 0), (4, 9)]);
        node.meet(&mut cluster, ELECTION);
        assert_eq!((&node.stored.entries, node.consensus.configuration()), (&cluster.entries, &voters(ALL)));
    }
}

#[test]
fn other_barriers_before_common_writes_do_not_count() {
    let mut node = started(recovered(log(ALL, &[(2, 7), (2, 0)]), ALL, &[(4, 8), (5, 0)]));
    let mut cluster = recovered(log(ALL, &[(2, 7), (3, 0)]), ALL, &[(4, 8), (5, 0), (5, 9), (5, 0)]);
    node.meet(&mut cluster, 6 * ELECTION);
    assert_eq!((node.applied_numbers(), node.consensus.leader()), (vec![7, 8, 9], Some(NodeId(2))));
}

#[test]
fn a_write_before_equal_barriers_is_found_and_kept() {
    let own = log(ALL, &[(2, 9), (2, 0)]);
    let mut node = started(own.clone());
    node.meet(&mut log(ALL, &[(2, 7), (2, 0), (2, 8)]), 5 * ELECTION);
    assert_eq!(
        (node.consensus.divergence().is_some(), node.applied_numbers(), node.stored),
        (true, vec![], own)
    );
}

#[test]
fn committed_barriers_of_higher_terms_go_only_for_a_leader_that_lasts() {
    for ids in [ALL, &[2]] {
        let own = log(ids, &[(1, 7), (2, 0), (3, 0)]);
        let mut cluster = log(ids, &[(1, 7), (2, 0), (2, 8)]);
        let mut node = started(own.clone());
        node.hear(2, &from_log(&own, 4));
        node.take_sent();
        node.meet(&mut cluster, 3 * ELECTION);
        assert_eq!((node.consensus.last_index(), cluster.term), (Index(4), Term(2)));
        node.meet(&mut cluster, 3 * ELECTION);
        assert_eq!((node.applied_numbers(), node.stored.entries), (vec![7, 8], cluster.entries));
    }
}

#[test]
fn a_first_node_that_has_restarted_more_often_than_its_cluster_has_voted_catches_up() {
    for image in [log(&[1], &[(1, 7), (5, 0)]), log(&[1], &[(5, 0)])] {
        let mut node = started(image);
        let (_, mut cluster) = image_and_cluster(2);
        node.meet(&mut cluster, 2 * ELECTION);
        assert_eq!((node.applied_numbers(), node.stored.entries), (vec![7, 8], cluster.entries));
    }
}

#[test]
fn a_snapshot_in_place_of_the_entries_in_question_overwrites_nothing() {
    let mut node = started(log(&[1], &[(1, 9), (5, 0)]));
    let (_, cluster) = image_and_cluster(2);
    node.hear(2, &from_log(&cluster, 5));
    assert!(node.has_answered(2));
    let meta = SnapshotMeta {
        index: Index(5),
        term: Term(2),
        configuration: voters(ALL),
        configuration_index: Index(3),
    };
    let head = InstallSnapshot { term: Term(2), meta, configuration_bytes: Vec::new(), data_bytes: 8 };
    assert_eq!(node.consensus.handle_snapshot_offer(NodeId(2), "node-2", head, node.now), Offer::Skip);
    node.hear(2, &from_log(&cluster, 5));
    assert_eq!((node.has_answered(2), node.consensus.divergence().is_some()), (false, true));
}

#[test]
fn a_recovered_log_starts_in_the_next_million_once() {
    for (logged, term, expected) in [(2, 7, 1_000_000), (2, 1_000_003, 1_000_003), (1_000_001, 0, 2_000_000)]
    {
        let stored = Stored { term: Term(term), ..recovered(log(ALL, &[(logged, 7)]), ALL, &[]) };
        let restored = Restored { ends_with_recovery: true, ..stored.restored() };
        let mut node = Node::start_with(config(1), stored, restored);
        node.persist_all();
        assert_eq!(node.stored.term, Term(expected));
    }
}

#[test]
fn a_node_whose_disk_is_busy_takes_nothing_until_it_can_drop_its_differing_entries() {
    let own = recovered(log(ALL, &[(1, 7)]), ALL, &[]);
    let mut cluster = recovered(log(ALL, &[(1, 7), (1, 8)]), ALL, &[(4, 0), (4, 9)]);
    let mut node = started(own.clone());
    node.receive(2, Message::RequestVote(asks(2, 4, (6, 4), false)));
    assert_eq!(node.queue.len(), 1, "its vote is being stored");
    node.hear(2, &from_log(&cluster, 2));
    assert_eq!(node.stored.entries, own.entries);
    node.meet(&mut cluster, ELECTION);
    assert_eq!(node.stored.entries, cluster.entries);
}
