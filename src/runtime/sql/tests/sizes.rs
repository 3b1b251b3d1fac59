//! Sizes that the log or a snapshot could not hold: of pages, and of databases that grow without being written.

use super::*;
use crate::base::{PageNo, VersionSeq};
use crate::codec::command::encode_frames;
use crate::pages::{WriteLockError, WriterId};
use crate::vfs::{ClientFile, CommitError};

#[test]
fn every_page_size_is_read_and_either_fits_the_log_or_is_refused_in_words() {
    for page_size in (9..=16).map(|bits| 1 << bits) {
        let database = Database::new(b"test", page_size, 3_040_001);
        let mut conn = open(&database, 1);
        assert_eq!(query(&mut conn, "PRAGMA page_size"), [integer(page_size.into())]);
        if page_size < 65_536 {
            exec(&mut conn, "CREATE TABLE t(a)");
            assert!(!encode_frames(b"test", page_size, Vec::new()).is_empty());
            continue;
        }
        for sql in ["CREATE TABLE t(a)", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"] {
            let (code, text) = refused(&mut conn, sql);
            assert!(code == 8 && text.contains("pages of at most 32768 bytes, found 65536"), "{text}");
        }
        let mut file = ClientFile::new(Arc::clone(&database), WriterId(2));
        assert_eq!(file.write(), Err(WriteLockError::Denied(CommitDenied::PageSize)));
        assert_eq!(database.head_seq(), VersionSeq(0));
    }
}

#[test]
fn a_program_cannot_claim_pages_that_it_does_not_send() {
    let (database, _conn) = with_table();
    let mut file = ClientFile::new(Arc::clone(&database), WriterId(2));
    let mut first = database.pin(View::Head).held(PageNo(1)).unwrap().as_slice().to_vec();
    let mut claim = |n_pages: u32| {
        first[28..32].copy_from_slice(&n_pages.to_be_bytes());
        file.write().unwrap();
        file.commit([1; 16], n_pages, &[PageNo(1)], &first)
    };
    assert_eq!(claim(1027), Err(CommitError::Denied(CommitDenied::Unwritten { found: 1025, max: 1024 })));
    database.limit_transactions(1 << 20, crate::base::NodeId(2));
    assert!(matches!(claim(1026), Err(CommitError::Denied(CommitDenied::TooLarge { .. }))));
    assert_eq!(database.pin(View::Head).n_pages(), 2);
}

#[test]
fn a_raw_page_far_beyond_the_end_is_refused() {
    let (database, mut conn) = with_table();
    let (code, text) = refused(&mut conn, "INSERT INTO sqlite_dbpage VALUES(1000000000, zeroblob(4096))");
    // Only some builds of SQLite have this table, and it can grow a database only since 3.47.
    assert!(code == 1 || (code == 13 && text.contains("new pages that are not written")), "{code}: {text}");
    assert_eq!(database.pin(View::Head).n_pages(), 2);
}

#[test]
fn sqlite_may_skip_pages_that_a_transaction_allocates_and_frees() {
    let (database, mut conn) = with_table();
    query(&mut conn, "PRAGMA secure_delete = OFF");
    exec(&mut conn, "BEGIN; INSERT INTO t VALUES(1, zeroblob(200000)); DELETE FROM t; COMMIT");
    let head = database.pin(View::Head);
    let written = head.pages().filter(|(_, page)| page.is_some()).count();
    assert!(head.n_pages() > 45 && written < 10, "{written} of {}", head.n_pages());
}
