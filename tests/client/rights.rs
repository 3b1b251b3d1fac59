//! What the SQL of a restricted connection can reach.

use dqlite::codec::client::Request;
use dqlite::codec::client::front_end::{Restriction, encode_restricted};

use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, wait_for};
use crate::{NAME, serve};

const SETUP: &str = "CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE INDEX i ON t(a); \
                     CREATE VIRTUAL TABLE s USING fts5(a); INSERT INTO s VALUES('word')";

/// A client that may use [`NAME`] and `new`.
fn restricted(mut client: Client, read_only: bool) -> Client {
    let databases = [NAME, "new"].map(|name| name.as_bytes().to_vec()).into();
    client.request(&Request::Restrict { body: &Restriction { databases, read_only }.encode() }).unwrap();
    let mut answer = [0; 16];
    assert_eq!(client.read(&mut answer).unwrap(), 16);
    assert_eq!(answer[..], encode_restricted());
    client
}

fn opened(address: &str, read_only: bool) -> Client {
    let mut client = restricted(Client::connect(address).unwrap(), read_only);
    client.open(NAME).assert_ok();
    client
}

#[test]
fn a_read_only_client_changes_nothing_and_never_waits_for_the_write_lock() {
    let (node, mut owner) = serve();
    owner.exec(SETUP, &[]).assert_ok();
    let before = owner.dump(NAME).assert_ok();
    let mut reader = opened(node.address(), true);
    for lock in ["BEGIN IMMEDIATE", "ROLLBACK"] {
        owner.exec(lock, &[]).assert_ok();
        for sql in [
            "INSERT INTO t VALUES(2)",
            "WITH n(i) AS (VALUES(2)) INSERT INTO t SELECT i FROM n",
            "DELETE FROM t WHERE 0",
            "CREATE TABLE u(a)",
            "CREATE TEMP TABLE u(a)",
            "DROP TABLE t",
            "ALTER TABLE t ADD b",
            "INSERT INTO s(s) VALUES('rebuild')",
            "BEGIN IMMEDIATE",
            "/**/ BEGIN EXCLUSIVE",
            "PRAGMA query_only=0; BEGIN IMMEDIATE",
            "PRAGMA main.QUERY_ONLY(off); INSERT INTO t VALUES(2)",
            "PRAGMA user_version=1",
            "PRAGMA application_id=1",
            "PRAGMA default_cache_size=7",
            "PRAGMA incremental_vacuum",
            "ANALYZE",
            "REINDEX",
            "VACUUM",
        ] {
            assert_eq!(reader.exec(sql, &[]).code(), 8, "{sql}");
        }
        assert_eq!(reader.query("INSERT INTO t VALUES(2) RETURNING a", &[]).code(), 8);
        let insert = reader.prepare("INSERT INTO t VALUES(2)");
        assert_eq!(reader.exec_prepared(insert, &[]).code(), 8);
        reader.exec("BEGIN", &[]).assert_ok();
        assert_eq!(reader.query("SELECT count(*) FROM t, s WHERE s MATCH 'word'", &[]).integer(), 1);
        assert_eq!(reader.exec("UPDATE t SET a = 2", &[]).code(), 8);
        assert_eq!(reader.exec("PRAGMA delete_database", &[]).code(), 1);
        reader.exec("COMMIT", &[]).assert_ok();
    }
    assert_eq!(reader.dump(NAME).assert_ok(), before);
    owner.exec("ALTER TABLE t ADD b DEFAULT 5", &[]).assert_ok();
    assert_eq!(reader.query("SELECT b FROM t", &[]).integer(), 5);
}

#[test]
fn the_write_lock_is_not_reserved_for_a_read_only_client_that_reads_as_a_writer_does() {
    let (node, mut owner) = serve();
    owner.exec(SETUP, &[]).assert_ok();
    let read = |client: &mut Client| {
        client.exec("BEGIN", &[]).assert_ok();
        client.query("SELECT a FROM t", &[]).integer()
    };
    // The retry of a refused transaction gets a reservation on any connection, if it comes soon.
    wait_for("a reservation", || {
        let [mut refused, mut retry] = [(); 2].map(|()| crate::connect(&node));
        let mut reader = opened(node.address(), true);
        read(&mut refused);
        owner.exec("UPDATE t SET a = a + 1", &[]);
        refused.exec("UPDATE t SET a = a + 1", &[]);
        refused.exec("ROLLBACK", &[]);
        let before = node.stats().reservations;
        read(&mut reader);
        assert_eq!(node.stats().reservations, before);
        read(&mut retry);
        (node.stats().reservations > before).then_some(())
    });
}

#[test]
fn only_a_client_that_may_write_creates_a_database() {
    let (node, mut owner) = serve();
    let [mut reader, mut writer] =
        [true, false].map(|read_only| restricted(Client::connect(node.address()).unwrap(), read_only));
    assert_eq!(reader.open("new").code(), 14);
    assert_eq!(owner.dump("new").code(), 1002);
    writer.open("new").assert_ok();
    writer.exec(SETUP, &[]).assert_ok();
    reader.open("new").assert_ok();
    assert_eq!(reader.query("SELECT a FROM t", &[]).integer(), 1);
}

#[test]
fn sql_reaches_no_other_database_or_file_and_cannot_damage_its_own() {
    let (node, mut owner) = serve();
    owner.exec(SETUP, &[]).assert_ok();
    Client::with_database(node.address(), "other").exec(SETUP, &[]).assert_ok();
    let place = tempfile::TempDir::new().unwrap();
    let copy = format!("VACUUM INTO '{}'", place.path().join("copy").display());
    for read_only in [false, true] {
        let mut client = opened(node.address(), read_only);
        client.exec("PRAGMA writable_schema = 1", &[]).assert_ok();
        for sql in [
            "ATTACH 'other' AS o",
            "ATTACH 'ot' || 'her' AS o",
            "ATTACH 'file:other' AS o",
            "VACUUM INTO 'other'",
            &copy,
            "DELETE FROM sqlite_schema",
            "PRAGMA schema_version = 1",
            "INSERT INTO sqlite_dbpage(pgno, data) VALUES(2, zeroblob(4096))",
            "UPDATE s_data SET block = zeroblob(100)",
        ] {
            let answer = client.exec(sql, &[]);
            assert!(matches!(answer, Answer::Failure { .. }), "{sql}: {answer:?}");
        }
        assert_eq!(
            client.query("SELECT count(*) FROM pragma_database_list WHERE name != 'temp'", &[]).integer(),
            1
        );
    }
    assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 0);
    opened(node.address(), false).exec("INSERT INTO t VALUES(2); VACUUM", &[]).assert_ok();
    // Defensive mode is that connection's alone.
    owner.exec("UPDATE s_data SET block = block", &[]).assert_ok();
}

#[test]
fn follower_reads_keep_to_the_restriction() {
    let cluster = Cluster::of(2);
    let (leader, mut owner) = cluster.leader_client(NAME);
    owner.exec(SETUP, &[]).assert_ok();
    cluster.leader_client("other").1.exec(SETUP, &[]).assert_ok();
    let follower = cluster.running().into_iter().find(|number| *number != leader).unwrap();
    let mut reader = restricted(cluster.connect(follower), true);
    assert_eq!(reader.open_anywhere("other").code(), 23);
    wait_for("the database on the follower", || {
        matches!(reader.open_anywhere(NAME), Answer::Db { .. }).then_some(())
    });
    wait_for("its row", || matches!(reader.query("SELECT a FROM t", &[]), Answer::Rows { .. }).then_some(()));
    assert!(matches!(reader.exec("INSERT INTO t VALUES(2)", &[]), Answer::Failure { .. }));
}
