//! How the stalls of a single node are counted, with peers that answer at once.

use std::time::Duration;

use super::harness::*;
use super::leases::follower;
use crate::base::EntryKind;
use crate::consensus::disk_stall::{Remedy, StallDetector, Unstored};
use crate::consensus::leader::Standing;

const TICK: Duration = Duration::from_millis(100);

/// Both followers store all entries, and a tick passes.
fn tick(node: &mut Node) {
    let last = node.consensus.last_index().0;
    node.receive(2, exact(2, 0, last));
    node.receive(3, exact(2, 0, last));
    node.wait(TICK);
}

/// Writes with a disk that is ten ticks behind, until a handover begins. That then fails. Returns the ticks before it.
fn ticks_until_handover(node: &mut Node) -> u64 {
    let ticks = (1..200).find(|number| {
        node.propose(*number);
        if node.queue.len() > 10 {
            node.persist_one();
        }
        tick(node);
        !node.consensus.takes_proposals()
    });
    node.persist_all();
    (0..40).for_each(|_| tick(node));
    ticks.unwrap()
}

#[test]
fn idle_time_between_slow_writes_does_not_excuse_a_leaders_disk() {
    let mut node = leader();
    let hands_over = (0..12).any(|number| {
        node.persist_all();
        (0..20).for_each(|_| tick(&mut node));
        node.propose(number);
        (0..10).for_each(|_| tick(&mut node));
        !node.consensus.takes_proposals()
    });
    assert!(hands_over);
}

#[test]
fn the_delay_of_a_handover_doubles_and_quick_writes_bring_it_back() {
    let mut node = leader();
    let write_quickly = |node: &mut Node| {
        for number in 0..200 {
            node.propose(number);
            node.persist_all();
            tick(node);
        }
    };
    write_quickly(&mut node);
    let first = ticks_until_handover(&mut node);
    let second = ticks_until_handover(&mut node);
    write_quickly(&mut node);
    assert!(second > first * 3 / 2, "{first} and {second} ticks");
    assert_eq!(ticks_until_handover(&mut node), first);
}

#[test]
fn a_followers_disk_hangs_alone_only_if_the_leader_commits_without_it() {
    for (commit, hangs_alone) in [(3, true), (2, false)] {
        let mut node = follower(config(1));
        node.receive(2, append(2, (2, 2), 2, &[entry(3, 2, EntryKind::Command, bytes(3))]));
        for _ in 0..30 {
            node.receive(2, append(2, (3, 2), commit, &[]));
            node.wait(HEARTBEAT);
        }
        assert_eq!(node.consensus.hangs_alone(), hangs_alone, "committed up to {commit}");
    }
}

#[test]
fn a_leader_with_blocked_sql_lets_a_transfer_finish_before_it_gives_up() {
    let node = leader();
    let replica = node.consensus.replica();
    let mut stalls = StallDetector::new(replica);
    stalls.handle_sql_waits(Some(7));
    let nothing =
        Unstored { oldest_ticket: None, awaits_entries: false, takes_snapshot: false, has_failed: false };
    for _ in 0..100 {
        stalls.tick(replica, nothing, true);
    }
    assert!(stalls.check_stalls(replica, true, 0, |_| Standing::Storing).is_none());
    assert!(matches!(stalls.check_stalls(replica, false, 0, |_| Standing::Storing), Some(Remedy::GiveUp(_))));
}
