//! Incomplete transactions in the log of an earlier leader: old releases wrote a large transaction in several
//! entries.

use super::*;
use crate::codec::command::{Command, encode_frames};

/// The log of an old release, which ends within its second transaction: that one fills page 2 with sevens.
fn half_done() -> Vec<Entry> {
    half_done_after(2)
}

/// The same, where the first one wrote so many pages.
fn half_done_after(pages: u32) -> Vec<Entry> {
    let mut first = vec![0; PAGE as usize];
    first[28..32].copy_from_slice(&pages.to_be_bytes());
    let image = |filled: u8| -> Arc<[u8]> { vec![filled; PAGE as usize].into() };
    let rest = (2..=pages).map(|number| (PageNo(number), image(5)));
    let whole =
        encode_frames(b"test", PAGE, std::iter::once((PageNo(1), first.into())).chain(rest).collect());
    let mut half = encode_frames(b"test", PAGE, vec![(PageNo(2), image(7))]).contiguous().into_owned();
    let ends = 8 + 8 + 8 + 4;
    assert_eq!(std::mem::take(&mut half[ends]), 1);
    let command =
        |index, payload| Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, payload };
    vec![command(2, whole), command(3, Payload::from_bytes(&half))]
}

/// A server with these entries after the first.
fn with_log(entries: &[Entry], snapshots: SnapshotPolicy) -> World {
    let mut restored = fresh();
    restored.consensus.bootstrapped_now = false;
    restored.consensus.entries.extend_from_slice(entries);
    let core = Core::new(config(snapshots, Duration::from_secs(10)), restored, Time(0));
    let mut world = World::of(core.unwrap());
    world.sync();
    assert_eq!(world.core.unavailable(), None);
    world
}

impl World {
    /// The bytes with which the second page is filled.
    fn second_page(&self) -> u8 {
        let db = self.core.databases.find(b"test").expect("the database");
        let version = self.core.databases.get(db).unwrap().database.pin(View::Committed);
        version.held(PageNo(2)).unwrap().as_slice()[0]
    }
}

#[test]
fn a_transaction_that_an_earlier_leader_did_not_finish_is_no_part_of_the_next_one_anywhere() {
    let mut world = with_log(&half_done(), SnapshotPolicy::Default);
    world.open(A);
    for _ in 0..2 {
        world.exec(A, "UPDATE t SET a = 1");
        world.run_write(false);
        world.sync();
        assert_eq!(world.answers(A), ["result 1"]);
    }
    assert_eq!(world.second_page(), 5);
    let entries = [half_done(), world.stored.clone()].concat();
    assert_eq!(with_log(&entries, SnapshotPolicy::Default).second_page(), 5, "elsewhere");
    let commands = world.stored.iter().filter(|entry| entry.kind == EntryKind::Command);
    let ends =
        |entry: &Entry| matches!(Command::decode(&entry.payload.contiguous()), Ok(Command::Undo { .. }));
    assert_eq!(commands.map(ends).collect::<Vec<_>>(), [true, false, false], "it is ended once");
}

#[test]
fn no_snapshot_is_taken_within_a_transaction() {
    let policy = SnapshotPolicy::Exact { threshold: 1, trailing: 0, dynamic: false };
    let world = with_log(&half_done(), policy);
    let &[first] = world.snapshots.as_slice() else { panic!("one expected, once it has ended") };
    assert_eq!(first, Index(5), "whoever started from an earlier one would lack the pages of entry 3");
}

#[test]
fn nor_is_one_taken_there_for_want_of_room() {
    let mut restored = fresh();
    restored.consensus.bootstrapped_now = false;
    restored.consensus.entries.extend(half_done_after(300));
    let config = config(SnapshotPolicy::Default, Duration::from_secs(10));
    let mut world = World::of(Core::new(config, restored, Time(0)).unwrap());
    while !world.core.replica.is_within_transaction() {
        let ticket = world.disk.pop_front().expect("what ends the start");
        world.core.handle_persisted(ticket, world.now);
        world.collect();
    }
    let little = 2 << 20;
    world.measure(little);
    assert_eq!(world.snapshots, []);
    world.sync();
    world.core.snapshots.space_mut().handle_refused();
    world.pass(Duration::ZERO);
    world.measure(little);
    assert_eq!(world.snapshots.len(), 1, "it has ended");
}
