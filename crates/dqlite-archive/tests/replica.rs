//! A replica against a model, through random entries, rewinds and kills.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]

use std::collections::BTreeMap;
use std::fs;

use dqlite_archive::replica::{Replica, ReplicaError, Rewind, Snapshot};
use dqlite_wire::follow::{CommitTime, CopyReason, FollowEvent, PageImages, Position};
use fastrand::Rng;

const SIZE: usize = 512;
const NAMES: [&[u8]; 3] = [b"a", b"../b", b"\xff"];

type State = BTreeMap<&'static [u8], Vec<Vec<u8>>>;

fn at(index: u64) -> Position {
    Position::new(7, 1, index)
}

fn copied(directory: &std::path::Path, journal_bytes: u64) -> Replica {
    let mut replica = Replica::open(directory, journal_bytes).unwrap();
    replica.apply(&FollowEvent::CopyBegin { reason: CopyReason::NoPosition, history: 7, bytes: 0 }).unwrap();
    replica.apply(&FollowEvent::CopyEnd { position: at(10), time: CommitTime::default() }).unwrap();
    replica
}

/// The events of a random entry, which is applied to `state`.
fn entry(random: &mut Rng, state: &mut State, index: u64) -> Vec<FollowEvent> {
    let name = NAMES[random.usize(..NAMES.len())];
    let pages = state.entry(name).or_default();
    let mut events = Vec::new();
    if random.u8(..10) == 0 {
        pages.clear();
        events.push(FollowEvent::Deleted { name: name.to_vec() });
    } else {
        let page_count = random.bool().then(|| random.u32(1..12));
        pages.resize(page_count.map_or(pages.len(), |count| count as usize), vec![0; SIZE]);
        events.push(FollowEvent::Database { name: name.to_vec(), page_size: SIZE as u32, page_count });
        for page in 0..page_count.unwrap_or(12) as usize {
            if random.u8(..3) == 0 {
                pages.resize(pages.len().max(page + 1), vec![0; SIZE]);
                let start = random.usize(..SIZE);
                random.fill(&mut pages[page][start..SIZE.min(start + 40)]);
                let numbers = vec![page as u32 + 1];
                let images = pages[page].clone();
                events.push(FollowEvent::Pages(PageImages { numbers, images }));
            }
        }
    }
    events.push(FollowEvent::EntryEnd { position: at(index), time: CommitTime::default() });
    events
}

fn pages(snapshot: Snapshot<'_>) -> Vec<Vec<u8>> {
    (1..=snapshot.page_count()).map(|page| snapshot.read(page).unwrap().to_vec()).collect()
}

/// Checks the replica's state, and both sides of its step.
fn check(replica: &Replica, states: &BTreeMap<u64, State>) {
    let mut known = states.range(..=replica.position().unwrap().index).rev().map(|(_, state)| state);
    let now = known.next().unwrap();
    let before = known.next();
    let of = |state: &State, name: &[u8]| state.get(name).cloned().unwrap_or_default();
    NAMES.iter().for_each(|name| assert_eq!(pages(replica.state(name)), of(now, name)));
    if let Some(step) = replica.step() {
        let old = of(before.unwrap(), step.database());
        let new = of(now, step.database());
        assert_eq!((&pages(step.before()), &pages(step.after())), (&old, &new));
        let written: Vec<u32> = step.written().collect();
        let is_changed = |page: &usize| new[*page] != *old.get(*page).unwrap_or(&vec![0; SIZE]);
        assert!((0..new.len()).filter(is_changed).all(|page| written.contains(&(page as u32 + 1))));
    }
}

#[test]
fn every_state_is_that_of_the_model() {
    for seed in 0..20 {
        println!("seed {seed}");
        let directory = tempfile::tempdir().unwrap();
        let mut random = Rng::with_seed(seed);
        let limit = [0, 3000, 1 << 20][seed as usize % 3];
        let mut replica = copied(directory.path(), limit);
        let mut states = BTreeMap::from([(10, State::new())]);
        for _ in 0..150 {
            let index = replica.position().unwrap().index;
            let mut state = states.range(..=index).next_back().unwrap().1.clone();
            let events = entry(&mut random, &mut state, index + 2);
            match random.u8(..10) {
                choice @ 0..2 => {
                    states.split_off(&(index + 1));
                    events[..random.usize(1..events.len())].iter().for_each(|it| replica.apply(it).unwrap());
                    if choice == 0 {
                        replica.apply(&FollowEvent::Abandoned).unwrap();
                    } else {
                        drop(replica);
                        replica = Replica::open(directory.path(), limit).unwrap();
                    }
                    assert_eq!(replica.position(), Some(at(index)));
                }
                2 => {
                    let wanted = random.u64(index.saturating_sub(15).max(10)..=index);
                    match replica.rewind_to(at(wanted)).unwrap() {
                        Rewind::TooOld { oldest } => assert!(limit < 1 << 20 && oldest.index > wanted),
                        outcome => {
                            assert_eq!((outcome, replica.position()), (Rewind::Done, Some(at(wanted & !1))))
                        }
                    }
                }
                3 => {
                    while replica.redo().unwrap() {
                        check(&replica, &states);
                    }
                }
                4 => {
                    drop(replica);
                    replica = Replica::open(directory.path(), limit).unwrap();
                    assert_eq!(replica.position(), states.keys().last().map(|index| at(*index)));
                }
                _ => {
                    states.split_off(&(index + 1));
                    states.insert(index + 2, state);
                    events.iter().for_each(|event| replica.apply(event).unwrap());
                    assert_eq!(replica.step().unwrap().position(), at(index + 2));
                }
            }
            check(&replica, &states);
        }
    }
}

#[test]
fn a_heartbeat_moves_the_position_and_other_histories_are_told_apart() {
    let directory = tempfile::tempdir().unwrap();
    let heartbeat =
        FollowEvent::Heartbeat { position: Position { check: 1, ..at(20) }, now_us: 0, is_newest: true };
    copied(directory.path(), 0).apply(&heartbeat).unwrap();
    let mut replica = Replica::open(directory.path(), 0).unwrap();
    assert_eq!(replica.position(), Some(at(20)));
    for (position, outcome) in [
        (at(9), Rewind::TooOld { oldest: at(10) }),
        (at(10), Rewind::Done),
        (at(15), Rewind::Done),
        (at(21), Rewind::Ahead),
        (Position { check: 2, ..at(20) }, Rewind::Foreign),
        (Position::new(7, 2, 15), Rewind::Foreign),
        (Position::new(8, 1, 9), Rewind::Foreign),
        (Position::new(8, 1, 15), Rewind::Foreign),
        (Position::new(8, 1, 21), Rewind::Foreign),
    ] {
        assert_eq!(replica.rewind_to(position).unwrap(), outcome, "{position}");
    }
}

#[test]
fn a_lost_write_a_second_process_and_a_foreign_directory_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut replica = copied(directory.path(), 0);
    for event in [
        FollowEvent::Database { name: b"a".to_vec(), page_size: 512, page_count: Some(1) },
        FollowEvent::Pages(PageImages { numbers: vec![1], images: vec![1; SIZE] }),
        FollowEvent::EntryEnd { position: at(11), time: CommitTime::default() },
    ] {
        replica.apply(&event).unwrap();
    }
    assert!(matches!(Replica::open(directory.path(), 0), Err(ReplicaError::InUse)));
    let (_, path) = replica.files().paths().next().unwrap();
    drop(replica);
    fs::write(&path, [0; SIZE]).unwrap();
    assert!(matches!(Replica::open(directory.path(), 0), Err(ReplicaError::Damaged)));
    assert!(matches!(Replica::open(path.parent().unwrap(), 0), Err(ReplicaError::NotEmpty)));
}

#[test]
fn a_flipped_bit_in_the_pages_or_the_journal_never_gives_a_wrong_page() {
    let mut refused = 0;
    for seed in 0..200 {
        println!("seed {seed}");
        let directory = tempfile::tempdir().unwrap();
        let mut random = Rng::with_seed(seed);
        let mut replica = copied(directory.path(), 1 << 20);
        let mut state = State::new();
        let mut states = BTreeMap::from([(10, State::new())]);
        for index in 11..15 {
            entry(&mut random, &mut state, index).iter().for_each(|event| replica.apply(event).unwrap());
            states.insert(index, state.clone());
        }
        let journal = directory.path().join("journal-0");
        let paths: Vec<_> = replica.files().paths().map(|(_, path)| path).chain([journal.clone()]).collect();
        let path = random.choice(paths).unwrap();
        let mut bytes = fs::read(&path).unwrap();
        *random.choice(&mut bytes).unwrap() ^= 1 << random.u8(..8);
        fs::write(&path, bytes).unwrap();
        assert_eq!(replica.files().verify().is_ok(), path == journal);

        let mut read_all = |replica: &Replica| {
            let Some(position) = replica.position() else { return };
            for (name, pages) in &states[&position.index] {
                for (page, image) in (1..).zip(pages) {
                    match replica.state(name).read(page) {
                        Ok(found) => assert_eq!(*found, **image),
                        Err(_) => refused += 1,
                    }
                }
            }
        };
        read_all(&replica);
        if random.bool() && replica.rewind_to(at(12)).is_ok() {
            read_all(&replica);
        }
        drop(replica);
        match Replica::open(directory.path(), 1 << 20) {
            Ok(replica) => read_all(&replica),
            Err(error) => assert!(matches!(error, ReplicaError::Damaged), "{error}"),
        }
    }
    assert!(refused > 0);
}
