//! The client protocol against a whole node, for cases that transcripts cannot show: many clients at once,
//! large values, interrupts, and clients that disconnect.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "clients in threads, waiting times measured, dumps written")]

#[path = "../support/mod.rs"]
mod support;

mod bytes;
mod cache_limit;
mod damage;
mod erasure;
mod extension;
mod follow;
mod interrupts;
mod latency;
mod members;
mod nuls;
mod pragmas;
mod readers;
mod restart;
mod rights;
mod schema;
mod sql_differential;
mod statements;
mod switch;
mod takeover;
mod transactions;
mod values;
mod waits;
mod writable_schema;
mod writers;

use support::client::Client;
use support::node::TestNode;

/// The database of most tests.
const NAME: &str = "test";

/// A fresh node and a client of it.
fn serve() -> (TestNode, Client) {
    let node = TestNode::start();
    let client = connect(&node);
    (node, client)
}

/// Another client with the same database.
fn connect(node: &TestNode) -> Client {
    Client::with_database(node.address(), NAME)
}

/// Opens the dump of a database with plain SQLite: the directory keeps the file.
fn open_dump(client: &mut Client, name: &str) -> (tempfile::TempDir, rusqlite::Connection) {
    let files = match client.dump(name).assert_ok() {
        support::client::Answer::Files(files) => files,
        other => panic!("files expected, found {other:?}"),
    };
    let names: Vec<_> = files.iter().map(|(name, _)| name.clone()).collect();
    assert_eq!(names, [name.to_owned(), format!("{name}-wal")]);
    assert_eq!((files[0].1.len() % 4096, files[1].1.len()), (0, 0));
    let directory = tempfile::TempDir::new().unwrap();
    let path = directory.path().join("dump");
    std::fs::write(&path, &files[0].1).unwrap();
    let plain = rusqlite::Connection::open(&path).unwrap();
    let check: String = plain.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(check, "ok");
    (directory, plain)
}

/// No timer ends a wait for the write lock, so only the event under test can.
fn without_timeouts(options: &mut dqlite::runtime::NodeOptions) {
    options.settings.busy_timeout = Some(std::time::Duration::from_secs(86_400));
    options.settings.idle_transaction_timeout = None;
}
