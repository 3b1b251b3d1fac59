use std::sync::Arc;
use std::time::Duration;

use super::{ConnectionId, Databases, Timeouts};
use crate::base::{Index, PageNo, Prng, Time};
use crate::pages::{Changes, CommitOutcome, Database, Page, Version, View, WriterId};

fn databases() -> Databases {
    let wait = Duration::from_secs(1);
    Databases::new(Timeouts { wait, is_wait_set: false, idle: Some(wait) }, 4096, 3_040_001)
}

/// A database of so many pages, with that count in its header.
fn with_pages(name: &[u8], n_pages: u32) -> Arc<Database> {
    let database = Database::new(name, 4096, 3_040_001);
    let who = WriterId(1);
    let pinned = database.pin(View::Head);
    database.reserve(who, &pinned).unwrap();
    let page = Page::from_slice(&vec![u8::try_from(n_pages).unwrap(); 4096]);
    let pages = (2..=n_pages).map(|no| (PageNo(no), page.clone())).collect();
    let written = database.publish(who, pinned, Changes::new(pages, n_pages));
    database.commit_to(written.seq());
    database.release(who);
    database
}

fn shape(version: &Version) -> (u32, u8) {
    let last = version.held(PageNo(version.n_pages())).unwrap().as_slice();
    (version.n_pages(), last[4095])
}

#[test]
fn a_snapshot_replaces_what_it_names_empties_what_it_does_not_and_disturbs_no_reader() {
    let mut databases = databases();
    let kept = with_pages(b"kept", 9);
    let gone = with_pages(b"gone", 7);
    let dbs = [databases.insert(Arc::clone(&kept)), databases.insert(Arc::clone(&gone))];
    let reading = kept.pin(View::Committed);
    let old = databases.restore(vec![with_pages(b"new", 4), with_pages(b"kept", 3)]);
    assert_eq!(old.iter().filter(|version| version.n_pages() > 1).count(), 2);
    drop(old);

    // Open connections go on: in their transaction on the old data, then on the new.
    assert_eq!(shape(&reading), (9, 9));
    assert_eq!(shape(&kept.pin(View::Committed)), (3, 3));
    assert!(kept.pin(View::Committed).counter() > reading.counter(), "no cache believes an old page");
    assert_eq!(gone.pin(View::Committed).n_pages(), 1);
    assert_eq!([databases.find(b"kept"), databases.find(b"gone")], dbs.map(Some));
    let new = databases.find(b"new").and_then(|db| databases.get(db)).unwrap();
    assert_eq!(shape(&new.database.pin(View::Committed)), (4, 4));
}

#[test]
fn a_database_that_is_forgotten_leaves_nothing_behind_and_its_place_to_nobody() {
    let mut databases = databases();
    let first = databases.open(b"first");
    databases.note_ran(first);
    databases.get_mut(first).unwrap();
    databases.forget_empty(first);
    assert_eq!((databases.find(b"first"), databases.unproposed()), (None, None));
    assert!(databases.get(first).is_none() && !databases.has_touched());
    assert_ne!(databases.open(b"first"), first);
    let written = databases.insert(with_pages(b"written", 2));
    assert!(!databases.get(written).unwrap().is_new());
}

#[test]
fn a_commit_in_a_database_that_was_deleted_since_is_not_called_lost() {
    let mut databases = databases();
    let id = [7; 16];
    let who = WriterId(1);
    databases.set_writable(Ok(()));
    let db = databases.open(b"test");
    let database = Arc::clone(&databases.get(db).unwrap().database);
    let pinned = database.pin(View::Head);
    database.reserve(who, &pinned).unwrap();
    let written = database.publish_as(id, who, pinned, Changes::new(Default::default(), 2));
    databases.commit_entry(db, Index(5), written.seq()).unwrap();
    let deleted = database.publish_delete(who, database.pin(View::Head));
    databases.commit_entry(db, Index(6), deleted.seq()).unwrap();
    database.release(who);
    assert!(databases.get(db).unwrap().is_deleted());
    databases.forget_empty(db);
    let again = databases.open(b"test");
    let outcome = databases.get(again).unwrap().database.commit_outcome(id, Index(4));
    assert_eq!(outcome, CommitOutcome::Unknown);
}

#[test]
fn a_database_that_was_never_written_stays_new_through_the_end_of_a_leadership_and_a_snapshot() {
    let mut databases = databases();
    let db = databases.open(b"looked at");
    databases.discard_speculative();
    assert!(databases.get(db).unwrap().is_new());
    databases.restore(Vec::new());
    assert!(databases.get(db).unwrap().is_new());
}

#[test]
fn a_database_that_was_forgotten_leaves_nothing_to_look_at() {
    let mut databases = databases();
    let db = databases.open(b"gone");
    databases.forget_empty(db);
    assert!(databases.get_mut(db).is_none());
    assert!(!databases.has_touched());
}

#[test]
fn the_next_timeout_is_the_earliest_of_all_queues() {
    let mut databases = databases();
    let mut prng = Prng::for_test(1);
    let mut timeouts = 0;
    let dbs = [b"a", b"b", b"c"].map(|name| databases.open(name));
    for step in 0..3000 {
        let now = Time(0).after(Duration::from_millis(100) * step);
        let conn = ConnectionId(1 + prng.below(4));
        let queue = &mut databases.get_mut(dbs[usize::try_from(prng.below(3)).unwrap()]).unwrap().queue;
        match prng.below(3) {
            0 => queue.handle_gone(conn),
            1 => queue.handle_request(conn, now),
            _ => queue.handle_done(conn, true, now),
        }
        databases.handle_timeout(now);
        while databases.poll_effect().is_some() {}
        let expected = dbs.iter().filter_map(|db| databases.get(*db)?.queue.poll_timeout()).min();
        assert_eq!(databases.poll_timeout(), expected);
        timeouts += usize::from(expected.is_some());
    }
    assert!((100..3000).contains(&timeouts), "{timeouts}");
}

#[test]
fn a_database_with_pages_of_another_size_takes_the_place_of_the_old_one() {
    let mut databases = databases();
    let old = with_pages(b"test", 9);
    let db = databases.insert(Arc::clone(&old));
    databases.restore(vec![Database::new(b"test", 1024, 3_040_001)]);
    assert_eq!(databases.get(db).unwrap().database.page_size(), 1024);
    assert_eq!(shape(&old.pin(View::Committed)), (9, 9));
    assert!(old.reserve(WriterId(2), &old.pin(View::Head)).is_err());
}

#[test]
fn the_total_size_follows_commits_snapshots_and_deletions() {
    let mut databases = databases();
    let pages = |databases: &Databases| (databases.size().bytes / 4096, databases.size().databases);
    let large = databases.insert(with_pages(b"large", 9));
    let empty = databases.open(b"empty");
    assert_eq!(pages(&databases), (10, 2));
    databases.set_writable(Ok(()));
    let database = Arc::clone(&databases.get(large).unwrap().database);
    let pinned = database.pin(View::Head);
    database.reserve(WriterId(1), &pinned).unwrap();
    let deleted = database.publish_delete(WriterId(1), pinned);
    assert_eq!(pages(&databases), (10, 2), "it is not committed");
    databases.commit_to(large, deleted.seq()).unwrap();
    assert_eq!(pages(&databases), (2, 2));
    databases.forget_empty(empty);
    databases.restore(vec![with_pages(b"large", 4), with_pages(b"new", 3)]);
    assert_eq!(pages(&databases), (7, 2));
}

#[test]
fn a_new_limit_for_transactions_applies_to_open_databases_and_later_ones() {
    let mut databases = databases();
    let before = databases.open(b"before");
    databases.limit_transactions(9000, crate::base::NodeId(2));
    let after = databases.open(b"after");
    assert_eq!([before, after].map(|db| databases.get(db).unwrap().database.transaction_max().0), [9000; 2]);
}

#[test]
fn only_a_large_discarded_transaction_is_left_for_another_thread_to_free() {
    for (n_pages, expected) in [(10, 0), (2000, 1)] {
        let mut databases = databases();
        databases.set_writable(Ok(()));
        let db = databases.open(b"test");
        let database = &databases.get(db).unwrap().database;
        let pinned = database.pin(View::Head);
        database.reserve(WriterId(1), &pinned).unwrap();
        let page = Page::from_slice(&[7; 4096]);
        let pages = (2..=n_pages).map(|no| (PageNo(no), page.clone())).collect();
        database.publish(WriterId(1), pinned, Changes::new(pages, n_pages));
        databases.discard_speculative();
        assert_eq!(databases.take_garbage().len(), expected, "{n_pages} pages");
    }
}
