use std::sync::Arc;
use std::time::Duration;

use super::super::databases::Databases;
use super::super::scheduler::Timeouts;
use super::{Applier, Known};
use crate::base::{Entry, EntryKind, Index, PageNo, Payload, Term};
use crate::codec::command::{Step, encode_frames, encode_step, split};
use crate::pages::{Page, View};

fn databases() -> Databases {
    let wait = Duration::from_secs(1);
    Databases::new(Timeouts { wait, is_wait_set: false, idle: Some(wait) }, 4096, 3_040_001)
}

fn entry(index: u64, term: u64, payload: &Payload) -> Entry {
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, payload: payload.clone() }
}

/// A transaction of two pages, encoded as another server sends it.
fn bytes(filled: u8, is_commit: bool) -> Vec<u8> {
    let page = |byte: u8| -> Arc<[u8]> { vec![byte; 4096].into() };
    let pages = vec![(PageNo(2), page(filled)), (PageNo(3), page(filled + 1))];
    let mut bytes = encode_frames(b"t", 4096, pages).contiguous().into_owned();
    assert_eq!(bytes[28], 1, "where it says that the transaction ends");
    bytes[28] = is_commit.into();
    bytes
}

fn page(databases: &mut Databases, number: u32) -> Page {
    let db = databases.open(b"t");
    databases.get(db).unwrap().database.pin(View::Committed).held(PageNo(number)).unwrap().clone()
}

#[test]
fn pages_that_came_from_another_server_are_held_once_by_the_log_and_the_database() {
    let mut databases = databases();
    let mut applier = Applier::default();
    let payload = split(EntryKind::Command, &bytes(7, true));
    applier.apply(&mut databases, &entry(1, 2, &payload), Known::Nothing).unwrap();
    for (number, part) in (2..).zip(payload.shared_parts().skip(1)) {
        assert!(page(&mut databases, number).is_same(&Page::from(Arc::clone(part))));
    }
    // A payload in one piece is accepted as well.
    applier
        .apply(&mut databases, &entry(2, 2, &Payload::from_bytes(&bytes(9, true))), Known::Nothing)
        .unwrap();
    assert_eq!(page(&mut databases, 3).as_slice(), [10; 4096]);
}

#[test]
fn a_transaction_in_several_commands_is_seen_when_it_ends() {
    for make in [|bytes: &[u8]| split(EntryKind::Command, bytes), Payload::from_bytes] {
        let mut databases = databases();
        let mut applier = Applier::default();
        applier.apply(&mut databases, &entry(1, 2, &make(&bytes(1, true))), Known::Nothing).unwrap();
        applier.apply(&mut databases, &entry(2, 2, &make(&bytes(5, false))), Known::Nothing).unwrap();
        assert_eq!(page(&mut databases, 2).as_slice(), [1; 4096]);
        applier.apply(&mut databases, &entry(3, 2, &make(&bytes(7, true))), Known::Nothing).unwrap();
        assert_eq!(page(&mut databases, 2).as_slice(), [7; 4096]);
    }
}

/// A command of the database `t` whose pages are filled with their numbers.
fn step(step: &Step, numbers: &[u8]) -> Payload {
    let pages = numbers.iter().map(|no| (PageNo((*no).into()), vec![*no; 4096].into())).collect();
    encode_step(step, b"t", 4096, pages)
}

fn part(first: Option<u64>, number: u8) -> Payload {
    step(&Step::Part { first: first.map(Index), count: 2 }, &[number])
}

fn commit(parts: &[u64], count: u32) -> Payload {
    step(&Step::Commit { parts: parts.iter().copied().map(Index).collect(), count }, &[])
}

/// Applies commands with their terms, from index 1 on. Returns the size of `t`, and whether a transaction is open.
fn applied(log: &[(u64, Payload)]) -> Result<(u32, bool), String> {
    let mut databases = databases();
    let mut applier = Applier::default();
    for (index, (term, payload)) in (1..).zip(log) {
        applier
            .apply(&mut databases, &entry(index, *term, payload), Known::Nothing)
            .map_err(|it| it.reason)?;
    }
    let db = databases.open(b"t");
    Ok((databases.get(db).unwrap().database.pin(View::Committed).n_pages(), applier.is_within_transaction()))
}

#[test]
fn parts_are_seen_with_their_commit_and_take_no_pages_of_other_databases() {
    let other = encode_frames(b"other", 4096, vec![(PageNo(9), vec![9; 4096].into())]);
    let log = [(2, part(None, 2)), (2, other), (2, part(Some(1), 3)), (2, commit(&[1, 3], 2))];
    assert_eq!(applied(&log[..3]), Ok((1, true)));
    assert_eq!(applied(&log), Ok((3, false)));
}

#[test]
fn an_entry_of_another_term_discards_the_parts() {
    let other = encode_frames(b"other", 4096, vec![(PageNo(9), vec![9; 4096].into())]);
    for term in [1, 3] {
        assert_eq!(applied(&[(2, part(None, 2)), (term, other.clone())]), Ok((1, false)));
    }
    let again = [(2, part(None, 7)), (3, part(None, 2)), (3, part(Some(2), 3)), (3, commit(&[2, 3], 2))];
    assert_eq!(applied(&again), Ok((3, false)));
}

#[test]
fn a_commit_is_refused_unless_exactly_its_parts_are_staged() {
    let both = || vec![(2, part(None, 2)), (2, part(Some(1), 3))];
    for log in [
        vec![(2, part(Some(0x10), 3)), (2, commit(&[0x10, 1], 2))],
        [both(), vec![(3, commit(&[1, 2], 2))]].concat(),
        [both(), vec![(2, commit(&[1], 2))]].concat(),
        [both(), vec![(2, commit(&[1, 2], 3))]].concat(),
    ] {
        assert!(applied(&log).unwrap_err().contains("parts"));
    }
    assert!(applied(&[(2, part(None, 1))]).unwrap_err().contains("page 1"));
}

#[test]
fn the_parts_of_an_abandoned_transaction_are_not_staged() {
    for abandoned_after in 0..=2 {
        let mut databases = databases();
        let mut applier = Applier::default();
        let log = [entry(1, 2, &part(None, 2)), entry(2, 2, &part(Some(1), 3))];
        log[..abandoned_after]
            .iter()
            .for_each(|it| applier.apply(&mut databases, it, Known::Nothing).unwrap());
        applier.abandon((Index(1), Term(2)), &mut databases);
        log[abandoned_after..]
            .iter()
            .for_each(|it| applier.apply(&mut databases, it, Known::Nothing).unwrap());
        assert!(!applier.is_within_transaction(), "after {abandoned_after}");
    }
}
