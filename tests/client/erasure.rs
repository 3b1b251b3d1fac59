//! Deleted data is absent from dumps.

use dqlite::base::limits::ERASED_BYTES_MAX;
use dqlite::runtime::settings::MemorySetting;

use crate::support::client::Client;
use crate::support::node::TestNode;
use crate::{NAME, connect, open_dump, serve};

/// Whether a dump has a run of the letter Z. It must be a sound database.
fn has_secret(client: &mut Client) -> bool {
    let (directory, _plain) = open_dump(client, NAME);
    std::fs::read(directory.path().join("dump")).unwrap().chunks(16).any(|chunk| chunk == [b'Z'; 16])
}

fn fill(client: &mut Client, rows: u64) {
    let numbers = format!("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})");
    client
        .exec(&format!("CREATE TABLE t AS {numbers} SELECT printf('%.*c', 20000, 'Z') AS a FROM n"), &[])
        .assert_ok();
    assert!(has_secret(client));
}

/// The value of `PRAGMA secure_delete` that SQLite is built with.
fn built_in() -> i64 {
    let plain = rusqlite::Connection::open_in_memory().unwrap();
    plain.query_row("PRAGMA secure_delete", [], |row| row.get(0)).unwrap()
}

#[test]
fn deleted_and_replaced_values_are_erased_where_sqlite_is_built_that_way() {
    let (_node, mut client) = serve();
    assert_eq!(client.query("PRAGMA secure_delete", &[]).integer(), built_in());
    for sql in ["DELETE FROM t", "DELETE FROM t WHERE rowid > 0", "UPDATE t SET a = zeroblob(5000)"] {
        fill(&mut client, 3);
        client.exec(sql, &[]).assert_ok();
        assert!(built_in() != 1 || !has_secret(&mut client), "{sql}");
        client.exec("DROP TABLE t", &[]).assert_ok();
    }
}

#[test]
fn pages_that_a_large_drop_leaves_unwritten_are_blank_in_a_dump_also_when_evicted() {
    for memory in [MemorySetting::Unlimited, MemorySetting::with_cache_pages(64)] {
        let mut node = TestNode::start_with(|options| options.settings.memory = memory);
        let mut client = connect(&node);
        client.exec("CREATE TABLE kept AS SELECT 7 AS a", &[]).assert_ok();
        fill(&mut client, ERASED_BYTES_MAX * 3 / 2 / 20000);
        client.exec("DROP TABLE t", &[]).assert_ok();
        assert!(built_in() != 1 || !has_secret(&mut client), "{memory:?}");
        node.restart();
        let mut client = connect(&node);
        assert_eq!(client.query("SELECT a FROM kept", &[]).integer(), 7);
        assert!(built_in() != 1 || !has_secret(&mut client), "{memory:?}, after a restart");
    }
}
