//! The caches of a connection: for pages, and for statements.

use super::*;
use crate::pages::{MemoryBudget, MemoryFile, PageStore};

const FILL: &str = "CREATE TABLE u AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) SELECT zeroblob(3000) FROM n";
const HOT_JOIN: &str = "SELECT count(*) FROM u a CROSS JOIN u b WHERE b.rowid < 12 AND b.rowid % 2";

#[test]
fn a_writer_has_a_large_cache_until_its_transaction_ends() {
    for end in ["COMMIT", "ROLLBACK"] {
        let (_database, mut conn) = with_table();
        exec(&mut conn, &format!("BEGIN; {FILL}"));
        assert!(conn.conn.cache_bytes() > limits::WRITER_CACHE_BYTES / 2);
        exec(&mut conn, end);
        assert!(conn.conn.cache_bytes() <= limits::IDLE_CACHE_BYTES_MAX, "{end}");
    }
}

#[test]
fn the_caches_of_all_writers_share_a_part_of_the_memory_budget() {
    let store = Arc::new(PageStore::new(Arc::new(MemoryFile::default()), MemoryBudget::new(16 << 20)));
    let writer = |sql: &str| {
        let database = database();
        store.attach(&database);
        let mut conn = open(&database, 1);
        exec(&mut conn, sql);
        conn
    };
    // Changed pages stay cached also where SQLite has one pool for all connections, which other tests empty.
    let mut writers = [(); 2].map(|()| writer(&format!("BEGIN; {FILL}")));
    let mut third = writer(&format!("{FILL}; BEGIN; DELETE FROM u WHERE +rowid = 0"));
    assert!(third.conn.cache_bytes() < 450 << 10, "a full cache does not fit beside two others");
    let share = third.cache_share.as_mut().unwrap();
    assert!(!share.keep(500 << 10));
    exec(&mut writers[0], "COMMIT");
    assert!(share.keep(500 << 10));
}

#[test]
fn a_long_text_is_cached_once_it_is_repeated_or_prepared() {
    let (_database, mut conn) = with_table();
    let long = |number: u8| format!("DELETE FROM t WHERE a IN ({number}{})", ", 0".repeat(400));
    exec(&mut conn, "DELETE FROM t");
    let before = conn.conn.cached_statements().0;
    let script = "DELETE FROM t WHERE a = 1;".repeat(100);
    for (sql, cached) in [(long(1), 0), (long(2), 0), (long(1), 1), (long(1), 1), (script, 2)] {
        exec(&mut conn, &sql);
        assert_eq!(conn.conn.cached_statements().0, before + cached, "{sql}");
    }
    prepare(&mut conn, 0, &long(3));
    done(start(&mut conn, Sql::Finalize { stmt: 0 }));
    assert_eq!(conn.conn.cached_statements().0, before + 3);
}

#[test]
fn prepare_reuses_a_statement_only_while_it_still_compiles() {
    for (before, change, is_own) in [
        ("CREATE TABLE u(a)", "DROP TABLE u", false),
        ("CREATE TABLE u(a)", "BEGIN; DROP TABLE u", true),
        ("CREATE TABLE u(a)", "DROP TABLE u; BEGIN", true),
        ("BEGIN; CREATE TABLE u(a)", "ROLLBACK", true),
        ("BEGIN; SAVEPOINT s; CREATE TABLE u(a)", "ROLLBACK TO s", true),
        ("CREATE TEMP TABLE u(a)", "DROP TABLE u", true),
        ("ATTACH '' AS x; CREATE TABLE x.u(a)", "DROP TABLE u", true),
    ] {
        let (database, mut conn) = with_table();
        exec(&mut conn, before);
        database.commit_to(database.head_seq());
        let has_run = [(); 2].map(|()| {
            prepare(&mut conn, 0, "SELECT a FROM u");
            let has_run = conn.conn.take_executed(conn.kept[&0]);
            done(start(&mut conn, Sql::Query { stmt: 0, params: OwnedParams::default() }));
            done(start(&mut conn, Sql::Finalize { stmt: 0 }));
            has_run
        });
        assert_eq!(has_run, [false, true], "{before}");
        let mut other = open(&database, 2);
        exec(if is_own { &mut conn } else { &mut other }, change);
        database.commit_to(database.head_seq());
        assert_eq!(
            told(failure_of(prepare(&mut conn, 0, "SELECT a FROM u"))).1,
            "no such table: u",
            "{before}; {change}"
        );
    }
}

#[test]
fn a_reader_that_does_not_read_in_place_keeps_no_large_cache() {
    let (database, mut conn) = with_table();
    exec(&mut conn, FILL);
    database.commit_to(database.head_seq());
    query(&mut conn, "PRAGMA mmap_size = 0");
    assert_eq!(query(&mut conn, "SELECT count(*) FROM u"), [integer(1000)]);
    assert!(conn.conn.cache_bytes() <= limits::IDLE_CACHE_BYTES_MAX);
}

#[test]
fn a_query_that_waits_for_its_client_keeps_no_large_cache() {
    let (database, mut conn) = with_table();
    exec(&mut conn, FILL);
    database.commit_to(database.head_seq());
    let join = "SELECT 1 FROM u a CROSS JOIN u b WHERE b.rowid < 100 AND b.rowid % 2";
    assert!(matches!(start(&mut conn, query_sql(join, &[])), Progress::Batch { .. }));
    assert!(conn.conn.cache_bytes() <= limits::IDLE_CACHE_BYTES_MAX);
}

#[test]
fn an_idle_reader_keeps_no_hot_pages() {
    let (database, mut conn) = with_table();
    exec(&mut conn, FILL);
    database.commit_to(database.head_seq());
    query(&mut conn, "SELECT count(*) FROM u");
    let before = conn.conn.cache_bytes();
    query(&mut conn, HOT_JOIN);
    assert!(conn.conn.cache_bytes() <= before);
}

#[test]
fn an_idle_writer_keeps_no_hot_pages() {
    let write = format!("INSERT INTO t(b) {HOT_JOIN}");
    for (sql, commits) in [
        (write.clone(), true),
        (format!("BEGIN IMMEDIATE; {write}; COMMIT"), true),
        (format!("BEGIN IMMEDIATE; {write}; ROLLBACK"), false),
    ] {
        let (database, mut conn) = with_table();
        exec(&mut conn, FILL);
        database.commit_to(database.head_seq());
        let outcome = run(&mut conn, &sql);
        assert!(matches!(outcome.reply, Some(Reply::Result { .. })), "{sql}");
        assert!(conn.conn.cache_bytes() < 16 << 10, "{sql}");
        assert_eq!((outcome.published.is_some(), outcome.only_read), (commits, !commits), "{sql}");
    }
}

#[test]
fn a_query_frees_its_hot_pages_before_the_next_statement_and_reports_its_own_version() {
    for is_in_transaction in [false, true] {
        let (database, mut conn) = with_table();
        exec(&mut conn, FILL);
        let seen = database.head_seq();
        database.commit_to(seen);
        if is_in_transaction {
            exec(&mut conn, "BEGIN");
        }
        let id = conn.conn.prepare(HOT_JOIN.as_bytes(), false).unwrap().id.unwrap();
        assert!(conn.first_step(id).is_ok());
        exec(&mut open(&database, 2), "DELETE FROM u");
        database.commit_to(database.head_seq());
        conn.end_run(id);
        conn.note_versions();
        assert!(conn.conn.cache_bytes() < 16 << 10);
        assert_eq!(conn.read, Some(seen));
        assert_eq!(conn.control.pinned_seq(), is_in_transaction.then_some(seen));
        assert_eq!(query(&mut conn, HOT_JOIN), [integer(if is_in_transaction { 6000 } else { 0 })]);
    }
}

#[test]
fn a_reader_keeps_its_first_page_when_it_frees_its_hot_pages() {
    let (database, mut conn) = with_table();
    exec(&mut conn, FILL);
    database.commit_to(database.head_seq());
    // Such a SQLite preallocates nothing, and has one pool for all connections, which other tests empty.
    let has_pool =
        query(&mut conn, "SELECT sqlite_compileoption_used('ENABLE_MEMORY_MANAGEMENT')") == [integer(1)];
    query(&mut conn, HOT_JOIN);
    let kept = conn.conn.cache_bytes();
    conn.conn.release_cache();
    assert!(has_pool || conn.conn.cache_bytes() < kept);
}
