//! `PRAGMA dqlite_wait`.

use dqlite::codec::client::Request;

use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, outlast_stalls, wait_for};
use crate::{NAME, connect, serve};

fn position(client: &mut Client) -> i64 {
    client.query("PRAGMA dqlite_wait('0 60000')", &[]).integer()
}

fn begin_wait(client: &mut Client, position: i64) {
    client.begin_query(&format!("PRAGMA dqlite_wait('{position} 3600000')"));
}

#[test]
fn a_wait_ends_with_a_commit_to_its_database_or_with_its_time() {
    let (node, mut writer) = serve();
    let mut other = Client::with_database(node.address(), "other");
    let mut known = position(&mut writer);
    let mut waiters: Vec<Client> = (0..140).map(|_| connect(&node)).collect();
    for (sql, tables) in [("CREATE TABLE t(a)", 1), ("CREATE TABLE u(a)", 2)] {
        waiters.iter_mut().for_each(|waiter| begin_wait(waiter, known));
        other.exec(sql, &[]).assert_ok();
        let timed = writer.prepare(&format!("PRAGMA dqlite_wait('{known} 20')"));
        assert_eq!(writer.query_prepared(timed, &[]).integer(), known);
        writer.exec(sql, &[]).assert_ok();
        let before = std::mem::replace(&mut known, position(&mut writer));
        assert_ne!(known, before);
        for waiter in &mut waiters {
            assert_eq!(waiter.answer().unwrap().integer(), known);
        }
        assert_eq!(waiters[0].query("SELECT count(*) FROM sqlite_master", &[]).integer(), tables);
        begin_wait(&mut writer, before);
        assert_eq!(writer.answer().unwrap().integer(), known, "an earlier commit is not missed");
    }
}

#[test]
fn a_wait_is_interrupted_and_gets_no_second_reply() {
    let (node, mut client) = serve();
    let known = position(&mut client);
    for is_together in [true, false] {
        begin_wait(&mut client, known);
        if !is_together {
            position(&mut connect(&node));
        }
        client.request(&Request::Interrupt { db: 0 }).unwrap();
        assert_eq!(client.answer().unwrap().code(), 9);
        assert_eq!(client.answer().unwrap(), Answer::Empty);
    }
    client.exec("CREATE TABLE t(a)", &[]).assert_ok();
    assert_eq!(client.query("SELECT 7", &[]).integer(), 7);
}

#[test]
fn a_wait_in_a_transaction_or_with_a_bad_argument_fails_and_changes_nothing() {
    let (_node, mut client) = serve();
    client.exec("CREATE TABLE t(a)", &[]).assert_ok();
    for begin in ["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT s"] {
        client.exec(begin, &[]).assert_ok();
        let (code, text) = client.query("PRAGMA dqlite_wait('0 0')", &[]).failure();
        assert!(code == 1 && text.contains("within a transaction"), "{text}");
        client.exec("COMMIT", &[]).assert_ok();
    }
    assert!(
        client.query("PRAGMA dqlite_wait(5)", &[]).failure().1.contains("expected 'POSITION MILLISECONDS'")
    );
    assert_eq!(
        client.query("PRAGMA dqlite_wait('0 0'); SELECT 1", &[]).failure().1,
        "nonempty statement tail"
    );
    assert_eq!(client.exec("PRAGMA dqlite_wait('0 0')", &[]).code(), 1);
    assert!(position(&mut client) > 0);
}

#[test]
fn a_handover_ends_the_leaders_waits_and_no_commit_is_missed_on_the_next() {
    let cluster = Cluster::with(3, outlast_stalls);
    let (leader, mut waiter) = cluster.leader_client(NAME);
    waiter.exec("CREATE TABLE t(a)", &[]).assert_ok();
    let known = position(&mut waiter);
    begin_wait(&mut waiter, known);
    cluster.connect(leader).transfer(0).assert_ok();
    assert_eq!(waiter.answer().unwrap().code(), 10250);

    let mut reader = wait_for("follower reads", || {
        let mut reader = cluster.connect(leader);
        matches!(reader.open_anywhere(NAME), Answer::Db { .. }).then_some(reader)
    });
    begin_wait(&mut reader, known);
    let (_, mut writer) = cluster.leader_client(NAME);
    writer.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
    assert_eq!(reader.answer().unwrap().integer(), position(&mut writer));
    assert_ne!(position(&mut writer), known);
}

#[test]
fn a_wait_on_a_follower_that_has_lost_its_leader_fails() {
    let mut cluster = Cluster::of(2);
    let (leader, mut writer) = cluster.leader_client(NAME);
    writer.exec("CREATE TABLE t(a)", &[]).assert_ok();
    cluster.equal_dumps(NAME);
    let mut reader = wait_for("follower reads", || {
        let mut reader = cluster.connect(3 - leader);
        matches!(reader.open_anywhere(NAME), Answer::Db { .. }).then_some(reader)
    });
    begin_wait(&mut reader, position(&mut writer));
    cluster.node(leader).stop();
    assert_eq!(reader.answer().unwrap().code(), 10250);
}
