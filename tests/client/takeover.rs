//! Takeover of the event loop: while the loop's thread runs a long statement, other clients are served. The
//! statement's own answer arrives, and a stop is not delayed.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dqlite::codec::client::{Params, Request, Schema};

use crate::support::client::{Answer, Client};
use crate::support::node::TestNode;

/// Runs until it is interrupted; SQLite's progress handler is called all the time.
const ENDLESS: &str =
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c";

/// Runs for a minute, almost all of it inside single function calls: the progress handler is never called.
const DEAF: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 60) \
     SELECT sum(length(hex(zeroblob(100000000 + x)))) FROM c";

/// One test at a time: where one lock stands around all of SQLite, such a statement would delay the other
/// tests.
static ALONE: Mutex<()> = Mutex::new(());

fn send(client: &mut Client, sql: &str) {
    let sql = sql.as_bytes();
    let params = Params::default();
    client.request(&Request::QuerySql { schema: Schema::V0, db: 0, sql, params }).unwrap();
}

/// The statement's own answer arrives, then the interrupt's.
#[track_caller]
fn interrupt(client: &mut Client) {
    client.request(&Request::Interrupt { db: 0 }).unwrap();
    assert_eq!(client.answer().unwrap().code(), 9);
    assert_eq!(client.answer().unwrap(), Answer::Empty);
}

/// Panics if an answer has arrived.
#[track_caller]
fn is_not_answered(client: &mut Client) {
    client.set_patience(Duration::from_millis(1)).unwrap();
    assert!(client.answer().is_err(), "it should still run");
    client.set_patience(Duration::from_secs(30)).unwrap();
}

/// The other client is served; with SQL too, unless the long statement holds the one lock for all of SQLite.
fn is_served(client: &mut Client) {
    for _ in 0..10 {
        client.leader().assert_ok();
    }
    if std::env::var_os("LIBDQLITE_SQLITE_THREADS").is_none_or(|mode| mode != "lock") {
        write_and_read(client);
    }
}

/// The client's writes and reads are answered.
fn write_and_read(client: &mut Client) {
    client.exec("CREATE TABLE IF NOT EXISTS t(a)", &[]).assert_ok();
    let before = client.query("SELECT count(*) FROM t", &[]).integer();
    for _ in 0..10 {
        client.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
    }
    assert_eq!(client.query("SELECT count(*) FROM t", &[]).integer(), before + 10);
}

#[test]
fn other_clients_are_served_while_statements_run_that_do_not_end() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let node = TestNode::start();
    let mut other = Client::with_database(node.address(), "test");
    let mut busy: Vec<Client> = (0..4).map(|_| Client::with_database(node.address(), "test")).collect();
    for client in &mut busy {
        send(client, ENDLESS);
        write_and_read(&mut other);
    }
    for client in &mut busy {
        is_not_answered(client);
        interrupt(client);
    }
    for client in &mut busy {
        write_and_read(client);
    }
}

#[test]
fn other_clients_are_served_while_a_statement_never_calls_back() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let node = TestNode::start();
    let mut other = Client::with_database(node.address(), "test");
    let mut busy = Client::with_database(node.address(), "test");
    send(&mut busy, DEAF);
    is_served(&mut other);
    is_not_answered(&mut busy);
    // The statement does much of its work before it notices, however slow the machine.
    busy.set_patience(Duration::from_secs(300)).unwrap();
    interrupt(&mut busy);
    write_and_read(&mut busy);
}

#[test]
fn a_long_write_is_answered_and_whoever_waits_for_it_goes_on() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let node = TestNode::start();
    let mut reader = Client::with_database(node.address(), "test");
    let mut writer = Client::with_database(node.address(), "test");
    let mut waiting = Client::with_database(node.address(), "test");
    writer.exec("CREATE TABLE t(a)", &[]).assert_ok();
    // Each text is new, and with more than one statement, so the node does not know its cost.
    for round in 1..=3 {
        let sql = format!(
            "INSERT INTO t WITH RECURSIVE c(x) AS (SELECT {round} UNION ALL SELECT x + 1 FROM c LIMIT 200000) \
             SELECT x FROM c"
        );
        let sql = sql.as_bytes();
        let params = Params::default();
        writer.request(&Request::ExecSql { schema: Schema::V0, db: 0, sql, params }).unwrap();
        let sql = b"INSERT INTO t VALUES(0)";
        waiting.request(&Request::ExecSql { schema: Schema::V0, db: 0, sql, params }).unwrap();
        reader.query("SELECT count(*) FROM t", &[]).assert_ok();
        writer.answer().unwrap().assert_ok();
        waiting.answer().unwrap().assert_ok();
        assert_eq!(reader.query("SELECT count(*) FROM t", &[]).integer(), round * 200_001);
    }
}

#[test]
fn a_stop_ends_statements_wherever_they_run() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut node = TestNode::start();
    let mut other = Client::with_database(node.address(), "test");
    let mut busy: Vec<Client> = (0..3).map(|_| Client::with_database(node.address(), "test")).collect();
    for (client, sql) in busy.iter_mut().zip([ENDLESS, DEAF, ENDLESS]) {
        send(client, sql);
    }
    is_served(&mut other);
    node.restart();
    let mut other = Client::with_database(node.address(), "test");
    write_and_read(&mut other);
    // The same with a statement that was sent right before, so that it runs or waits on the loop's own
    // thread.
    send(&mut other, ENDLESS);
    node.restart();
    write_and_read(&mut Client::with_database(node.address(), "test"));
}
