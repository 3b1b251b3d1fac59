//! Loads of SQLite files.

use super::*;
use crate::codec::client::load::LoadRequest;
use crate::codec::client::pages::PagesRequest;
use crate::sqlite::ConnOptions;

fn file(sql: &str) -> Vec<u8> {
    let place = tempfile::NamedTempFile::new().unwrap();
    rusqlite::Connection::open(place.path()).unwrap().execute_batch(sql).unwrap();
    std::fs::read(place.path()).unwrap()
}

fn request(replace: bool, file: &[u8]) -> LoadRequest {
    LoadRequest { id: [1; 16], replace, bytes: file.len() as u64, offset: None, file: Some(file.to_vec()) }
}

/// The text of the failure, if there is one.
fn load(conn: &mut SqlConn, request: LoadRequest) -> Option<String> {
    let outcome = done(start(conn, Sql::Pages(PagesRequest::Load(request))));
    assert!(!outcome.holds_lock);
    match outcome.reply {
        Some(Reply::Failure(failure)) => Some(String::from_utf8_lossy(&failure.text).into_owned()),
        _ => None,
    }
}

#[test]
fn an_open_connection_sees_the_loaded_schema_although_the_cookies_are_equal() {
    let (database, mut other) = with_table();
    let mut new = file("CREATE TABLE first(a); CREATE TABLE t(only)");
    dqlite_formats::btree::header::set_schema_cookie(&mut new, database.pin(View::Head).schema_cookie());
    assert_eq!(load(&mut open(&database, 2), request(true, &new)), None);
    exec(&mut other, "INSERT INTO t(only) VALUES(1); INSERT INTO first VALUES(1)");
}

#[test]
fn a_file_in_parts_takes_the_write_lock_only_with_its_last_one() {
    let (database, mut other) = with_table();
    database.set_staged_above(4096);
    let new = file("CREATE TABLE new(a); INSERT INTO new VALUES(zeroblob(20000))");
    let mut conn = open(&database, 2);
    let part = |at: usize| LoadRequest {
        offset: Some(at as u64),
        file: Some(new[at..new.len().min(at + 8192)].to_vec()),
        ..request(true, &new)
    };
    assert_eq!(load(&mut conn, part(0)), None);
    assert!(load(&mut conn, part(16384)).unwrap().contains("expected the offset 8192"));
    assert!(load(&mut conn, part(8192)).unwrap().contains("expected the offset 0"));
    for at in (0..new.len()).step_by(8192) {
        exec(&mut other, "INSERT INTO t(b) VALUES(1)");
        assert_eq!(load(&mut conn, part(at)), None);
    }
    exec(&mut other, "INSERT INTO new SELECT a FROM new");
}

#[test]
fn what_cannot_be_loaded_is_refused_and_changes_nothing() {
    let (database, mut conn) = with_table();
    database.limit_transactions(1 << 20, crate::base::NodeId(2));
    let good = file("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let head = database.head_seq();
    let changed = |at: usize, byte: u8| {
        let mut bytes = good.clone();
        bytes[at] = byte;
        request(true, &bytes)
    };
    for (request, text) in [
        (request(false, &good), "found one with tables"),
        (LoadRequest { file: None, ..request(false, &good) }, "found one with tables"),
        (LoadRequest { file: None, bytes: u64::MAX, ..request(true, &good) }, "at most 1 MiB"),
        (request(true, &[]), "an SQLite file"),
        (request(true, &good[..4104]), "whole pages"),
        (request(true, &good[..4096]), "expected a page of the database, found 2"),
        (request(true, &file("PRAGMA page_size=8192; CREATE TABLE t(a)")), "pages of 4096 bytes"),
        (changed(21, 0), "payload fractions"),
        (changed(4096 + 8, 0), "damaged: page 2"),
    ] {
        let found = load(&mut conn, request).unwrap_or_default();
        assert!(found.contains(text), "'{text}' expected, found '{found}'");
    }
    assert_eq!(load(&mut conn, LoadRequest { file: None, ..request(true, &good) }), None);
    let defensive = ConnOptions { defensive: true, ..ConnOptions::default() };
    let mut conn = SqlConn::open_with(&database, 2, defensive).unwrap();
    assert!(load(&mut conn, request(true, &good)).unwrap().contains("defensive mode"));
    assert_eq!((database.head_seq(), database.lock_holder()), (head, None));
}
