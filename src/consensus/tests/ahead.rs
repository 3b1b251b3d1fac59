//! A leader that applies entries ahead of its own disk.

use super::harness::*;
use crate::base::{EntryKind, Index, NodeId, Payload, Term};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::InstallSnapshot;
use crate::consensus::application::{AHEAD_BYTES_MAX, AHEAD_ENTRIES_MAX};
use crate::consensus::{Change, Offer};

/// Both followers store the whole log.
fn replicate(node: &mut Node) {
    let last = node.consensus.last_index();
    for _ in 0..10 {
        [2, 3].into_iter().for_each(|id| node.receive(id, exact(2, 0, last.0)));
    }
    assert_eq!(node.consensus.commit_index(), last);
}

fn serving() -> Node {
    let mut node = leader();
    replicate(&mut node);
    node
}

/// A former leader that has applied entries 3 and 4, for which its disk had no space.
fn lacking() -> Node {
    let mut node = serving();
    node.propose(3);
    node.propose(4);
    replicate(&mut node);
    node.run_full();
    assert_eq!((node.consensus.last_index(), node.consensus.applied_index()), (Index(2), Index(4)));
    assert!(node.consensus.may_lack_applied() && !node.consensus.is_leader());
    node.sent.clear();
    node
}

#[test]
fn an_entry_is_applied_once_when_a_majority_has_it_without_the_leader() {
    let mut node = serving();
    node.propose(7);
    node.receive(2, exact(2, 0, 3));
    assert!(node.applied_numbers().is_empty(), "one disk of three has it");
    node.receive(3, exact(2, 0, 3));
    assert_eq!((node.applied_numbers(), node.consensus.durable_commit_index()), (vec![7], Index(2)));
    node.persist_all();
    assert_eq!((node.applied_numbers(), node.consensus.durable_commit_index()), (vec![7], Index(3)));
}

#[test]
fn entries_beyond_either_bound_wait_for_the_leaders_disk() {
    for (len, bound) in [(8, AHEAD_ENTRIES_MAX), (AHEAD_BYTES_MAX / 4, 4), (AHEAD_BYTES_MAX + 8, 0)] {
        let mut node = serving();
        for _ in 0..bound + 2 {
            node.consensus.propose(EntryKind::Command, Payload::from_bytes(&vec![1; len])).unwrap();
            node.poll();
        }
        replicate(&mut node);
        assert_eq!(node.consensus.applied_index(), Index(2 + bound));
        node.persist_one();
        assert_eq!(node.consensus.applied_index(), Index(3 + bound));
    }
}

#[test]
fn a_leader_waits_for_its_disk_while_members_change_or_when_told_to() {
    let mut changing = serving();
    let mut told = serving();
    changing.consensus.request_change(&Change::Add { id: NodeId(4), address: "node-4".to_owned() }).unwrap();
    told.consensus.allow_running_ahead(false);
    for mut node in [changing, told] {
        node.propose(7);
        replicate(&mut node);
        assert_eq!(node.consensus.applied_index(), Index(2));
        node.persist_all();
        assert_eq!(node.applied_numbers(), [7]);
    }
}

#[test]
fn applied_entries_that_a_full_disk_lost_are_stored_again_and_not_applied_again() {
    let mut node = lacking();
    node.wait(10 * ELECTION);
    assert_eq!(node.sent, [], "no campaign with a log that is shorter than the databases");
    let entries =
        [(3, 2), (4, 2), (5, 3)].map(|(index, term)| entry(index, term, EntryKind::Command, bytes(index)));
    node.receive(2, append(3, (2, 2), 5, &entries));
    assert_eq!(node.sent, [], "no acknowledgement before the sync");
    node.persist_all();
    assert_eq!((node.applied_numbers(), node.stored.last()), (vec![3, 4, 5], 5));
    assert!(!node.consensus.may_lack_applied());
}

#[test]
fn no_other_entries_take_the_place_of_applied_ones_that_were_lost() {
    let mut node = lacking();
    let entries = [3, 4, 5].map(|index| entry(index, 3, EntryKind::Command, bytes(10 * index)));
    node.receive(2, append(3, (2, 2), 5, &entries));
    node.persist_all();
    assert_eq!((node.applied_numbers(), node.stored.last()), (vec![3, 4], 2));
    assert_eq!(node.consensus.follower().logged_conflict(), Some((NodeId(2), Term(3))));
}

#[test]
fn after_a_snapshot_that_ends_among_the_lost_entries_the_rest_is_applied_again() {
    let mut node = lacking();
    node.consensus.handle_space_available();
    let meta = SnapshotMeta {
        index: Index(3),
        term: Term(2),
        configuration: voters(&[1, 2, 3]),
        configuration_index: Index(1),
    };
    let head =
        InstallSnapshot { term: Term(3), meta: meta.clone(), configuration_bytes: Vec::new(), data_bytes: 8 };
    assert_eq!(node.consensus.handle_snapshot_offer(NodeId(2), "node-2", head, node.now), Offer::Take);
    node.poll();
    node.persist_all();
    assert!(node.consensus.handle_snapshot_received());
    node.stored.snapshot = Some(meta);
    node.stored.entries = Vec::new();
    node.applied = Vec::new();
    node.consensus.handle_snapshot_installed(Ok(()));
    node.poll();
    node.receive(2, append(3, (3, 2), 4, &[entry(4, 2, EntryKind::Command, bytes(4))]));
    node.persist_all();
    assert_eq!(node.applied_numbers(), [4]);
}
