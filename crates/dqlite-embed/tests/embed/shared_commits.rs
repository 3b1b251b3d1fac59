//! Concurrent writers of one process share commits with `provisional`, and only with it.

use dqlite_embed::Node;
use dqlite_wire::together;
use rusqlite::Connection;
use tempfile::tempdir;

use crate::support::{LIMIT, insert, open, rows, start, wait_until};

const THREADS: usize = 6;
const WRITES_PER_THREAD: usize = 8;
const WRITES: usize = THREADS * WRITES_PER_THREAD;

/// Each adds the next number, so it must see all writes before it.
const TRANSACTIONS: [&str; 4] = [
    "INSERT INTO t SELECT count(*) FROM t",
    "INSERT INTO t SELECT count(*) FROM t RETURNING n",
    "BEGIN; INSERT INTO t SELECT count(*) FROM t; COMMIT",
    "BEGIN IMMEDIATE; SELECT max(n) FROM t; INSERT INTO t SELECT count(*) FROM t; COMMIT",
];

/// The log entry of the last commit.
fn position(db: &Connection) -> usize {
    let text: String = db.query_row("PRAGMA dqlite_wait('0 0')", [], |row| row.get(0)).unwrap();
    text.parse().unwrap()
}

/// Runs the transaction `WRITES` times, and returns how many log entries that took.
fn log_entries(node: &Node, options: &str, transaction: &str) -> usize {
    let observer = open(node);
    let path = node.database_with("app", options).unwrap();
    let before = position(&observer);
    let row_count = rows(&observer).len();
    together(0..THREADS, |_| {
        let db = Connection::open(&path).unwrap();
        db.pragma_update(None, "busy_timeout", LIMIT.as_millis().to_string()).unwrap();
        for sql in (0..WRITES_PER_THREAD).flat_map(|_| transaction.split("; ")) {
            let mut statement = db.prepare(sql).unwrap();
            let mut found = statement.query([]).unwrap();
            while found.next().unwrap().is_some() {}
        }
    });
    assert_eq!(rows(&observer), (0..).take(row_count + WRITES).collect::<Vec<i64>>(), "{transaction}");
    position(&observer) - before
}

#[test]
fn every_kind_of_write_shares_commits_with_provisional_and_none_without() {
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    insert(&open(&node), 0);
    for transaction in TRANSACTIONS {
        // The threads may happen to run one after the other.
        wait_until(|| log_entries(&node, "provisional", transaction) < WRITES);
        assert_eq!(log_entries(&node, "", transaction), WRITES, "{transaction}");
    }
}
