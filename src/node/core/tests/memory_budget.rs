//! A page file that is behind, full or damaged.

use std::sync::atomic::Ordering;

use super::follower_reads::frames;
use super::*;
use crate::base::PageAddress;
use crate::codec::peer::{AppendEntries, AppendResult};
use crate::consensus::membership::ChangeError;
use crate::node::DamageEvent;
use crate::pages::{FailedRead, MemoryBudget, MemoryFile, PageDamage, PageError, PageEvent, PageStore};

impl World {
    /// Sets a budget, and a database whose pages exceed it.
    fn exceed_budget(&mut self, file: &MemoryFile) -> (Arc<PageStore>, Arc<Database>) {
        let store = Arc::new(file.store(8));
        let database = Database::new(b"large", PAGE, 3_040_001);
        self.core.set_page_store(Arc::clone(&store));
        store.attach(&database);
        drop(database.apply_pages((2..50).map(|no| (PageNo(no), Page::zeroed(PAGE))).collect()).unwrap());
        (store, database)
    }
}

#[test]
fn a_leader_with_a_full_page_file_hands_over_and_tries_again_less_and_less_often() {
    let event = PageEvent::Full("no room".to_owned());
    let mut world = World::with_two_voters();
    let file = MemoryFile::default();
    let (store, _database) = world.exceed_budget(&file);
    file.writes_left.store(1, Ordering::Relaxed);
    store.spill().unwrap_err();
    let hands_over = |_: &u32| {
        world.sync();
        world.stores_all();
        world.sent.clear();
        world.core.handle_page_event(event.clone(), world.now);
        world.pass(Duration::from_secs(1));
        world.sent.iter().any(|message| matches!(message, Message::TimeoutNow(_)))
    };
    assert_eq!((0..100).filter(hands_over).collect::<Vec<_>>(), [0, 30, 90]);
}

fn failed_read(address: PageAddress) -> PageEvent {
    let error = PageError("damaged".to_owned());
    PageEvent::Damaged(FailedRead { database: b"test".to_vec(), no: PageNo(2), address, error })
}

#[test]
fn failed_reads_start_one_repair_unless_their_page_was_replaced() {
    let mut world = World::new();
    let store = Arc::new(MemoryFile::default().store(8));
    world.core.set_page_store(Arc::clone(&store));
    let db = world.core.databases.open(b"test");
    let database = Arc::clone(&world.core.databases.get(db).unwrap().database);
    let [old, new] = [1, 2].map(|fill| {
        let pages = (2..50).map(|no| (PageNo(no), Page::from_slice(&[fill; 4096])));
        drop(database.apply_pages(pages.collect()).unwrap());
        store.spill().unwrap();
        database.pin(View::Committed).address(PageNo(2)).unwrap()
    });
    for (address, repairs, damaged) in [(old, 0, 0), (new, 1, 1), (new, 0, 1)] {
        world.core.handle_page_event(failed_read(address), world.now);
        let effects = std::iter::from_fn(|| world.core.poll_effect());
        assert_eq!(effects.filter(|it| matches!(it, Effect::Repair(_))).count(), repairs);
        assert_eq!(world.core.stored_state().damaged.len(), damaged);
    }
    world.core.handle_damage(DamageEvent::Repaired(b"test".to_vec()), world.now);
    assert!(world.core.stored_state().damaged.is_empty());
}

/// A leader with the voters 2 and 3. Returns the last entry that node 2 has stored; node 3 stores all.
fn leader_with_a_lagging_voter() -> (World, Index) {
    let mut world = World::with_two_voters();
    let mut configuration = world.core.consensus.configuration().clone();
    configuration.servers.push(Server { id: NodeId(3), address: "127.0.0.1:9003".into(), role: Role::Voter });
    let lagging = world.core.consensus.last_index();
    world.core.consensus.propose_change(&configuration).unwrap();
    world.core.run_until_idle(world.now);
    answer(&mut world, &[2, 3], lagging);
    (world, lagging)
}

fn answer(world: &mut World, voters: &[u64], lagging: Index) {
    world.collect();
    world.sync();
    for &id in voters {
        let last_index = if id == 2 { lagging } else { world.core.consensus.last_index() };
        let result = AppendResult { term: Term(1), rejected: 0, last_index, features: Some(0) };
        let address = format!("127.0.0.1:900{id}");
        let message = Message::AppendResult(result);
        world.core.consensus.handle_peer(NodeId(id), &address, message, world.now);
    }
    world.core.run_until_idle(world.now);
}

fn damage(world: &mut World) {
    world.core.handle_damage(DamageEvent::Found(b"test".to_vec(), PageDamage::Memory), world.now);
    // The repair is never run.
    while world.core.poll_effect().is_some() {}
}

#[test]
fn a_damaged_leader_does_not_hand_over_to_a_voter_that_has_just_died() {
    let (mut world, lagging) = leader_with_a_lagging_voter();
    for _ in 0..15 {
        world.pass(Duration::from_millis(100));
        answer(&mut world, &[2], lagging);
    }
    damage(&mut world);
    assert_eq!(world.core.consensus.transfer(NodeId(3)), Err(ChangeError::InProgress));
}

#[test]
fn a_damaged_leader_first_hands_over_to_the_voter_with_the_longest_log() {
    let (mut world, lagging) = leader_with_a_lagging_voter();
    damage(&mut world);

    // Neither takes over, so each gets its turn.
    let mut targets = Vec::new();
    for _ in 0..600 {
        // No transfer to the leader itself begins, and ID 0 then asks for the target of the running one.
        if world.core.consensus.transfer(NodeId(1)) == Err(ChangeError::InProgress) {
            targets.push(world.core.consensus.transfer(NodeId(0)).unwrap());
        }
        world.pass(Duration::from_millis(100));
        answer(&mut world, &[2, 3], lagging);
    }
    targets.dedup();
    assert!(targets.starts_with(&[3, 2, 3].map(NodeId)), "{targets:?}");
}

#[test]
fn a_replay_of_the_log_waits_for_the_spill() {
    let mut world = World::new();
    let (store, _database) = world.exceed_budget(&MemoryFile::default());
    world.core.read_entries(Index(7), Index(9), world.now);
    assert!(world.core.poll_effect().is_none() && store.spill().is_ok() && store.take_awaited());
    world.core.handle_page_event(PageEvent::Spilled, world.now);
    assert!(matches!(
        world.core.poll_effect(),
        Some(Effect::ReadEntries { first: Index(7), last: Index(9) })
    ));
}

#[test]
fn a_follower_without_room_takes_only_what_a_new_leader_needs_to_serve_reads() {
    let mut world = World::following(Role::Voter);
    let file = MemoryFile::default();
    let (store, _database) = world.exceed_budget(&file);
    file.writes_left.store(1, Ordering::Relaxed);
    store.spill().unwrap_err();
    let prev_index = world.core.consensus.last_index();
    let prev_term = world.core.consensus.term_at(prev_index).unwrap();
    let mut takes = |term, prev_term, commit, entries: &[Entry]| {
        let term = Term(term);
        let commit = Index(prev_index.0 + commit);
        let entries = entries.to_vec();
        let append = AppendEntries { term, prev_index, prev_term, commit, entries, tag: None, summary: None };
        !world.core.has_no_space_for(&Message::AppendEntries(append))
    };
    let reaching = |term| [frames(prev_index.0 + 1, 2, 1), frames(prev_index.0 + 2, term, 1)];
    assert!(!takes(2, prev_term, 0, &reaching(2)) && !takes(3, prev_term, 2, &reaching(3)));
    let piece = [Entry { payload: Payload::on_disk(5 << 20), ..frames(prev_index.0 + 1, 2, 1) }];
    for term in [3, 5] {
        assert!((0..100).all(|_| takes(term, Term(9), 1, &piece)), "it is refused, and costs nothing");
        assert_eq!((0..100).filter(|_| takes(term, prev_term, 1, &piece)).count(), 128 / 5);
        assert!(!takes(term + 1, prev_term, 1, &piece), "an election alone gives no more");
        let [_, first_of_term] = reaching(term + 1);
        assert!(takes(term + 1, prev_term, 0, &[piece[0].clone(), first_of_term]));
    }
}

#[test]
fn a_page_table_with_a_damaged_page_is_replaced_for_a_peer_if_anything_has_changed() {
    let mut world = World::new();
    let budget = MemoryBudget { bytes: 1 << 20, table_above: 0 };
    world.core.set_page_store(Arc::new(PageStore::new(Arc::new(MemoryFile::default()), budget)));
    world.open(A);
    world.exec(A, "INSERT");
    world.run_write(false);
    world.sync();
    for (is_damaged, expected) in [(false, 0), (true, 1), (true, 0)] {
        if is_damaged {
            world.core.handle_page_event(failed_read(PageAddress::new(1, &[]).unwrap()), world.now);
        }
        world.core.handle_snapshot_unsent(NodeId(2), false, "failed", world.now);
        world.collect();
        assert_eq!(world.snapshots.len(), expected);
        if world.snapshots.pop().is_some() {
            world.core.handle_snapshot(Ok(()), world.now);
        }
    }
}
