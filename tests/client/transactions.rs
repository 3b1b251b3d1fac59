//! Transactions of several clients: which one waits, for how long, and which one is refused.

use std::time::{Duration, Instant};

use crate::support::client::{Answer, Client, Value};
use crate::support::node::TestNode;
use crate::{NAME, connect, serve, without_timeouts};

const LOCKED: &str = "database is locked";

fn count(client: &mut Client) -> i64 {
    client.query("SELECT count(*) FROM t", &[]).integer()
}

/// A node, a client with a table, and another client.
fn serve_two(change: impl FnOnce(&mut dqlite::runtime::NodeOptions)) -> (TestNode, Client, Client) {
    let node = TestNode::start_with(change);
    let mut first = connect(&node);
    let second = connect(&node);
    first.exec("CREATE TABLE t(a)", &[]).assert_ok();
    (node, first, second)
}

#[test]
fn a_transaction_is_refused_where_sqlite_refuses_it() {
    let (_node, mut client) = serve();
    let fails = |client: &mut Client, sql: &str, text: &str| {
        assert_eq!(client.exec(sql, &[]).failure(), (1, text.to_owned()), "{sql}");
    };
    fails(&mut client, "COMMIT", "cannot commit - no transaction is active");
    fails(&mut client, "ROLLBACK", "cannot rollback - no transaction is active");
    client.exec("BEGIN", &[]).assert_ok();
    for begin in ["BEGIN", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"] {
        fails(&mut client, begin, "cannot start a transaction within a transaction");
    }
    client.exec("CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(1)", &[]).assert_ok();
    // Errors leave it open.
    assert_eq!(client.exec("INSERT INTO t VALUES(1)", &[]).code(), 2067);
    fails(&mut client, "INSERT INTO nope VALUES(1)", "no such table: nope");
    fails(&mut client, "SELECT 1", "rows yielded when none expected for EXEC request");
    client.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
    client.exec("COMMIT", &[]).assert_ok();
    assert_eq!(count(&mut client), 2);
}

#[test]
fn nobody_sees_a_transaction_before_its_commit() {
    let (_node, mut writer, mut reader) = serve_two(|_| {});
    writer.exec("BEGIN; INSERT INTO t VALUES(1)", &[]).assert_ok();
    assert_eq!((count(&mut writer), count(&mut reader)), (1, 0));
    reader.exec("BEGIN", &[]).assert_ok();
    assert_eq!(count(&mut reader), 0);
    writer.exec("COMMIT", &[]).assert_ok();
    assert_eq!(count(&mut reader), 0, "its snapshot is from before");
    reader.exec("COMMIT", &[]).assert_ok();
    assert_eq!(count(&mut reader), 1);
    writer.exec("BEGIN; DELETE FROM t; SAVEPOINT s; INSERT INTO t VALUES(5); ROLLBACK TO s", &[]).assert_ok();
    writer.exec("ROLLBACK", &[]).assert_ok();
    assert_eq!(count(&mut reader), 1);
}

#[test]
fn a_write_on_an_old_snapshot_gets_517_and_the_transaction_goes_on() {
    let (_node, mut old, mut new) = serve_two(|_| {});
    old.exec("BEGIN", &[]).assert_ok();
    assert_eq!(count(&mut old), 0);
    new.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
    for _ in 0..2 {
        let refused = old.exec("INSERT INTO t VALUES(2)", &[]);
        assert_eq!(refused.failure(), (517, LOCKED.to_owned()));
    }
    assert_eq!(count(&mut old), 0);
    new.exec("INSERT INTO t VALUES(3)", &[]).assert_ok();
    old.exec("ROLLBACK", &[]).assert_ok();
    old.exec("INSERT INTO t VALUES(4)", &[]).assert_ok();
    assert_eq!(count(&mut new), 3);
}

#[test]
fn a_transaction_that_has_read_nothing_is_never_stale() {
    let (_node, mut first, mut second) = serve_two(|_| {});
    for _ in 0..10 {
        first.exec("BEGIN", &[]).assert_ok();
        second.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
        first.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
        first.exec("COMMIT", &[]).assert_ok();
    }
    assert_eq!(count(&mut first), 20);
}

#[test]
fn a_client_that_goes_away_frees_the_lock_at_once() {
    let (node, mut other, _) = serve_two(without_timeouts);
    let begins =
        ["BEGIN IMMEDIATE", "BEGIN; INSERT INTO t VALUES(1)", "SAVEPOINT s; INSERT INTO t VALUES(1)"];
    for (begin, abort) in begins.into_iter().flat_map(|begin| [(begin, false), (begin, true)]) {
        let mut holder = connect(&node);
        holder.exec(begin, &[]).assert_ok();
        if abort {
            holder.abort();
        } else {
            drop(holder);
        }
        other.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
    }
    assert_eq!(count(&mut other), 6);
}

#[test]
fn a_waiter_behind_a_transaction_gets_5_after_the_busy_timeout() {
    let timeout = Duration::from_millis(300);
    let (_node, mut holder, mut waiter) = serve_two(|options| {
        without_timeouts(options);
        options.busy_timeout = Some(timeout);
    });
    holder.exec("BEGIN IMMEDIATE", &[]).assert_ok();
    for sql in ["INSERT INTO t VALUES(1)", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"] {
        let begun = Instant::now();
        assert_eq!(waiter.exec(sql, &[]).failure(), (5, LOCKED.to_owned()), "{sql}");
        let waited = begun.elapsed();
        assert!(waited >= timeout, "{sql}: {waited:?}");
    }
    // Readers do not wait.
    assert_eq!(count(&mut waiter), 0);
    waiter.exec("BEGIN; SELECT 1 WHERE 0; COMMIT", &[]).assert_ok();
    holder.exec("COMMIT", &[]).assert_ok();
    waiter.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
}

#[test]
fn a_busy_timeout_that_was_set_applies_behind_a_long_autocommit_statement() {
    let endless = "INSERT INTO t WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s) SELECT count(*) FROM s";
    for (timeout_ms, before) in [(0, ""), (600, ""), (100, "SELECT 1 WHERE 0;")] {
        let timeout = Duration::from_millis(timeout_ms);
        let (_node, mut holder, mut waiter) = serve_two(|options| options.busy_timeout = Some(timeout));
        holder.begin_exec(&format!("{before}{endless}"));
        // Writes succeed until the statement has started.
        let refused = (0..10_000)
            .position(|_| matches!(waiter.exec("INSERT INTO t VALUES(1)", &[]), Answer::Failure { .. }));
        for sql in ["INSERT INTO t VALUES(1)", "BEGIN IMMEDIATE"] {
            assert_eq!(waiter.exec(sql, &[]).failure(), (5, LOCKED.to_owned()), "{sql}");
        }
        assert_eq!(usize::try_from(count(&mut waiter)).ok(), refused);
    }
}

#[test]
fn waiters_are_served_in_order_when_the_transaction_ends() {
    let (node, mut holder, _) = serve_two(|_| {});
    holder.exec("BEGIN IMMEDIATE", &[]).assert_ok();
    let mut waiters: Vec<_> = (0..8).map(|_| connect(&node)).collect();
    for (number, waiter) in waiters.iter_mut().enumerate() {
        waiter.begin_exec(&format!("INSERT INTO t VALUES({number})"));
        // The node has read it once it answers a later request of another client.
        holder.leader().assert_ok();
    }
    holder.exec("COMMIT", &[]).assert_ok();
    for waiter in &mut waiters {
        waiter.answer().unwrap().assert_ok();
    }
    let order = holder.query("SELECT a FROM t ORDER BY rowid", &[]).rows();
    assert_eq!(order, (0..8).map(|number| vec![Value::Integer(number)]).collect::<Vec<_>>());
}

#[test]
fn a_transaction_that_idles_on_the_lock_is_rolled_back_for_those_who_wait_and_its_connection_goes_on() {
    let (_node, mut holder, mut waiter) = serve_two(|options| {
        without_timeouts(options);
        options.settings.idle_transaction_timeout = Some(Duration::from_millis(200));
    });
    for (begins, ends, refusal) in [
        ("BEGIN IMMEDIATE", "COMMIT", "cannot commit - no transaction is active"),
        ("/* a client's */ BEGIN", "/* its */ ROLLBACK", "cannot rollback - no transaction is active"),
        ("SAVEPOINT s", "RELEASE s", "no such savepoint: s"),
    ] {
        holder.exec(begins, &[]).assert_ok();
        holder.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
        waiter.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
        let (code, text) = holder.exec("INSERT INTO t VALUES(3)", &[]).failure();
        assert_eq!(code, 5);
        assert!(text.starts_with("database is locked: this connection's transaction idled"), "{text}");
        assert_eq!(holder.exec(ends, &[]).failure().1, refusal);
        for sql in [begins, "INSERT INTO t VALUES(4)", ends] {
            holder.exec(sql, &[]).assert_ok();
        }
        holder.exec("INSERT INTO t VALUES(5)", &[]).assert_ok();
        let rows = waiter.query("SELECT a FROM t", &[]).rows();
        let kept = if ends.contains("ROLLBACK") { vec![2, 5] } else { vec![2, 4, 5] };
        assert_eq!(rows, kept.into_iter().map(|a| vec![Value::Integer(a)]).collect::<Vec<_>>(), "{begins}");
        waiter.exec("DELETE FROM t", &[]).assert_ok();
    }
}

#[test]
fn databases_have_locks_of_their_own() {
    let node = TestNode::start_with(|options| options.busy_timeout = Some(Duration::ZERO));
    let names = ["one", "two", "a/b?c=d", "One"];
    let mut clients = names.map(|name| Client::with_database(node.address(), name));
    for (number, client) in clients.iter_mut().enumerate() {
        client.exec("BEGIN IMMEDIATE; CREATE TABLE t(a)", &[]).assert_ok();
        client.exec(&format!("INSERT INTO t VALUES({number})"), &[]).assert_ok();
    }
    for client in &mut clients {
        client.exec("COMMIT", &[]).assert_ok();
    }
    for (number, name) in names.into_iter().enumerate() {
        let mut other = Client::with_database(node.address(), name);
        assert_eq!(other.query("SELECT a FROM t", &[]).integer(), i64::try_from(number).unwrap(), "{name}");
        let list = other.query("PRAGMA database_list", &[]).rows();
        assert_eq!(list[0][1..], ["main", name].map(|text| Value::Text(text.to_owned())));
    }
}

#[test]
fn a_database_is_deleted_by_the_pragma_and_its_transaction_may_be_rolled_back() {
    let (node, mut client, mut other) = serve_two(|_| {});
    client.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
    let outside = client.exec("PRAGMA delete_database", &[]).failure();
    assert_eq!(outside.0, 1);
    assert!(
        outside.1.starts_with("PRAGMA delete_database must be run in a write transaction"),
        "{outside:?}"
    );

    client.exec("BEGIN IMMEDIATE", &[]).assert_ok();
    client.exec("PRAGMA delete_database", &[]).assert_ok();
    client.exec("ROLLBACK", &[]).assert_ok();
    assert_eq!(count(&mut other), 1);

    other.exec("BEGIN", &[]).assert_ok();
    assert_eq!(count(&mut other), 1);
    for sql in ["BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"] {
        client.exec(sql, &[]).assert_ok();
    }
    assert_eq!(count(&mut other), 1, "its snapshot is from before");
    other.exec("COMMIT", &[]).assert_ok();
    assert_eq!(other.query("SELECT * FROM t", &[]).failure(), (1, "no such table: t".to_owned()));
    match client.dump(NAME).assert_ok() {
        Answer::Files(files) => assert_eq!(files[0].1.len(), 4096),
        other => panic!("{other:?}"),
    }
    other.exec("CREATE TABLE t(b, c); INSERT INTO t VALUES(1, 2), (3, 4)", &[]).assert_ok();
    assert_eq!(count(&mut client), 2);
    assert_eq!(count(&mut connect(&node)), 2);
}
