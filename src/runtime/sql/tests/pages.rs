//! Clients that run SQLite themselves.

use std::time::Duration;

use super::*;
use crate::base::lock;
use crate::codec::client::pages::{Access, PagesRequest};
use crate::pages::MemoryFile;

const HIDDEN: Access = Access::Write { provisional: true };

fn begin(conn: &mut SqlConn, access: Access) -> Outcome {
    let begin = PagesRequest::Begin {
        access,
        known: None,
        wait: Duration::ZERO,
        images_max: 0,
        releases: false,
        deltas: false,
        witness: None,
    };
    done(start(conn, Sql::Pages(begin)))
}

#[test]
fn what_a_write_without_a_change_reports_waits_for_the_commit_of_its_version() {
    let (database, mut conn) = with_table();
    exec(&mut open(&database, 2), "INSERT INTO t VALUES(1, 2)");
    let head = Some(database.head_seq());
    assert_eq!(begin(&mut conn, HIDDEN).read_seq, None);
    let ended = done(start(&mut conn, Sql::Pages(PagesRequest::End)));
    assert_eq!((ended.read_seq, ended.holds_lock), (head, false));
    // The statement only reads this database, and writes what it finds into another one.
    begin(&mut conn, HIDDEN);
    assert_eq!(begin(&mut conn, Access::Upgrade).read_seq, head);
}

#[test]
fn a_write_begins_on_another_schema_only_when_that_is_committed() {
    let (database, mut conn) = with_table();
    let mut other = open(&database, 2);
    for (sql, waits) in [("INSERT INTO t VALUES(1, 2)", false), ("CREATE TABLE u(a)", true)] {
        exec(&mut other, sql);
        let expected = waits.then(|| database.head_seq());
        assert_eq!(begin(&mut conn, HIDDEN).read_seq, expected, "{sql}");
        done(start(&mut conn, Sql::Pages(PagesRequest::End)));
    }
}

#[test]
fn a_write_that_cannot_begin_since_a_page_is_unreadable_keeps_no_lock() {
    let (database, mut conn) = with_table();
    exec(&mut conn, "INSERT INTO t VALUES(1, zeroblob(100000))");
    database.commit_to(database.head_seq());
    let file = MemoryFile::default();
    let store = Arc::new(file.store(0));
    store.attach(&database);
    assert!(store.spill().unwrap() > 0);
    lock(&file.bytes).clear();
    let access = HIDDEN;
    let wait = Duration::ZERO;
    let begin = PagesRequest::Begin {
        access,
        known: None,
        wait,
        images_max: 100,
        releases: false,
        deltas: false,
        witness: None,
    };
    let outcome = done(start(&mut conn, Sql::Pages(begin)));
    assert!(!outcome.holds_lock);
    assert_eq!(failure_of(outcome), failure::UNREADABLE);
}

#[test]
fn a_client_that_goes_on_with_sql_keeps_no_version_whose_pages_it_has_read() {
    let (database, mut conn) = with_table();
    begin(&mut conn, Access::Read);
    assert_eq!(database.pins().len(), 1);
    exec(&mut conn, "INSERT INTO t VALUES(1, 2)");
    assert_eq!(database.pins(), []);
}

#[test]
fn page_1_comes_along_with_a_transaction_even_if_too_many_pages_have_changed() {
    let (database, mut conn) = with_table();
    let mut images = |known, images_max| {
        let access = Access::Read;
        let wait = Duration::ZERO;
        let begin = PagesRequest::Begin {
            access,
            known,
            wait,
            images_max,
            releases: false,
            deltas: false,
            witness: None,
        };
        let reply = done(start(&mut conn, Sql::Pages(begin))).reply;
        let Some(Reply::Pages { images, .. }) = reply else { panic!("{reply:?}") };
        images.iter().map(|image| image.starts_with(b"SQLite format 3")).collect::<Vec<_>>()
    };
    images(None, 0);
    let known = Some((database.instance(), database.committed_seq().0));
    exec(&mut open(&database, 2), "INSERT INTO t VALUES(1, zeroblob(20000))");
    database.commit_to(database.head_seq());
    assert_eq!(images(known, 2), [true]);
    assert_eq!(images(known, 0), [false; 0]);
    assert!(images(known, 16).len() > 2);
}
