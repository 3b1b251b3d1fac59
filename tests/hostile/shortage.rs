//! Out of memory: statements and values that need too much fail, and nothing else does.

use dqlite::codec::client::Param;

use crate::Alone;
use crate::host::Host;
use crate::support::client::{Answer, Client};

const MIB: u64 = 1 << 20;

/// `SQLITE_NOMEM`.
const NO_MEMORY: u64 = 7;

/// Statements that need much memory, by the way in which they do.
const STATEMENTS: &[(&str, &str)] = &[
    ("a value that is stored", "INSERT INTO t VALUES(randomblob(10000000))"),
    ("a value that is shown", "SELECT hex(randomblob(5000000))"),
    ("a value that never fits", "SELECT length(hex(randomblob(100000000)))"),
    ("values that are joined", "SELECT group_concat(a) FROM large"),
    ("a transaction", "INSERT INTO t SELECT a FROM large UNION ALL SELECT a FROM large"),
    ("changed rows", "UPDATE large SET a = randomblob(3000)"),
    ("changed rows that are shown", "UPDATE large SET a = randomblob(3000) RETURNING a"),
    ("an index", "CREATE INDEX i ON large(a)"),
    ("a temporary table", "CREATE TEMP TABLE c AS SELECT a FROM large, (VALUES(1), (2), (3))"),
    ("a VACUUM", "VACUUM"),
];

fn many_rows(table: &str, rows: u32) -> String {
    format!(
        "CREATE TABLE {table}(a); WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         INSERT INTO {table} SELECT randomblob(3600) FROM n"
    )
}

/// Whether it succeeded; if not, the reason was missing memory.
#[track_caller]
fn is_done(what: &str, client: &mut Client) -> bool {
    loop {
        match client.answer().unwrap_or_else(|error| panic!("{what}: {error}")) {
            Answer::Failure { code: NO_MEMORY, .. } => return false,
            Answer::Failure { code, text } => panic!("{what}: {code} {text}"),
            Answer::Rows { more: true, .. } => {}
            _ => return true,
        }
    }
}

#[test]
fn what_finds_no_memory_fails_and_the_node_serves_others() {
    // The client's data is in this process, too, whose memory other tests measure.
    let _alone = Alone::new();
    let mut host = Host::start();
    host.client("test").exec(&format!("CREATE TABLE t(a); {}", many_rows("large", 2000)), &[]).assert_ok();
    let mut done = 0;
    let mut failed = 0;
    for room in [4, 40, 90] {
        for (what, sql) in STATEMENTS {
            let what = format!("{what} with {room} MiB");
            let mut client = host.client("test");
            client.exec("SELECT 1", &[]);
            host.limit_memory(Some(room * MIB));
            client.begin_query(sql);
            *if is_done(&what, &mut client) { &mut done } else { &mut failed } += 1;
            host.assert_unharmed(&what);
            host.limit_memory(None);
            client
                .exec("DELETE FROM t; DROP TABLE IF EXISTS temp.c; DROP INDEX IF EXISTS i", &[])
                .assert_ok();
        }
    }
    assert!(done > 0 && failed > 0, "{done} done, {failed} failed");
    host.end();
}

#[test]
fn a_message_that_finds_no_memory_is_answered_so() {
    let _alone = Alone::new();
    let mut host = Host::start();
    host.client("test").exec("CREATE TABLE t(a)", &[]).assert_ok();
    let value = vec![7; 20_000_000];
    // Its column has the same name.
    let text = format!("SELECT length('{}')", "x".repeat(20_000_000));
    let mut done = 0;
    let mut failed = 0;
    for room in [4, 30, 60, 120] {
        for by_text in [false, true] {
            let what = format!("a message of 20 MB with {room} MiB");
            let mut client = host.client("test");
            host.limit_memory(Some(room * MIB));
            let answer = match by_text {
                true => client.query(&text, &[]),
                false => client.exec("INSERT INTO t VALUES(?)", &[Param::Blob(&value)]),
            };
            match answer {
                Answer::Failure { code, text } => {
                    assert_eq!(code, NO_MEMORY, "{what}: {text}");
                    failed += 1;
                }
                _ => done += 1,
            }
            // It is usable as before.
            client.exec("DELETE FROM t", &[]).assert_ok();
            host.assert_unharmed(&what);
            host.limit_memory(None);
        }
    }
    assert!(done > 0 && failed > 0, "{done} done, {failed} failed");
    host.end();
}
