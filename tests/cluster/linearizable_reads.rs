//! Linearizable reads: a leader that cannot reach the others may have been replaced. It confirms no request
//! that depends on a read.

use std::time::Duration;

use dqlite::codec::client::{Request, extension};
use dqlite::consensus::Reads;

use crate::liveness::ELECTION;
use crate::support::client::Client;
use crate::support::cluster::{Cluster, declared};
use crate::support::links::Links;
use crate::{NOT_LEADER, refused};

const HEARTBEAT: Duration = Duration::from_millis(60);

/// Requests that begin a read, and those that end it. None of them changes a page.
const ENDS: &[(&str, &str)] = &[
    ("BEGIN; UPDATE lease SET holder = 'A' WHERE holder = 'A'", "COMMIT"),
    ("BEGIN IMMEDIATE", "END"),
    ("BEGIN IMMEDIATE", "UPDATE lease SET holder = 'A' WHERE holder = 'B'"),
    ("BEGIN", "INSERT OR IGNORE INTO lease VALUES(1, 'A')"),
    ("BEGIN IMMEDIATE", "ROLLBACK"),
    ("BEGIN IMMEDIATE", "COMMIT; BEGIN"),
    ("BEGIN IMMEDIATE", "ROLLBACK; BEGIN IMMEDIATE"),
    ("SAVEPOINT s; UPDATE lease SET holder = 'A' WHERE holder = 'A'", "RELEASE s"),
    ("", "UPDATE lease SET holder = 'A' WHERE holder = 'A'"),
    ("", "UPDATE lease SET holder = 'A' WHERE holder = 'B'"),
    ("", "INSERT OR IGNORE INTO lease VALUES(1, 'A')"),
    ("", "BEGIN; UPDATE lease SET holder = 'A' WHERE holder = 'A'; COMMIT"),
    ("BEGIN", "COMMIT; UPDATE lease SET holder = 'A' WHERE holder = 'A'"),
];

#[test]
fn a_leader_that_is_cut_off_confirms_no_transaction_that_only_read() {
    [Reads::Lease, Reads::Quorum].into_iter().for_each(refuses_when_cut_off);
}

fn refuses_when_cut_off(reads: Reads) {
    let links = Links::default();
    let cluster = Cluster::with(3, |options| {
        options.connector = links.around(&options.address, options.connector.clone());
        (options.heartbeat, options.election_timeout) = (HEARTBEAT, ELECTION);
        options.settings.reads = reads;
    });
    // Each in a database of its own, as they would wait for each other.
    let client = |(number, (begin, end)): (usize, &(&str, &'static str))| {
        let mut client = cluster.connect(1);
        client.open(&format!("lease{number}")).assert_ok();
        client.exec("CREATE TABLE lease(id INTEGER PRIMARY KEY, holder)", &[]).assert_ok();
        client.exec("INSERT INTO lease VALUES(1, 'A')", &[]).assert_ok();
        // With the others reachable it is confirmed.
        client.exec(begin, &[]).assert_ok();
        client.exec(end, &[]).assert_ok();
        client.exec("ROLLBACK", &[]);
        client.exec(begin, &[]).assert_ok();
        (client, *end)
    };
    let mut clients: Vec<(Client, &str)> = ENDS.iter().enumerate().map(client).collect();
    links.cut(&declared(1));
    if reads == Reads::Lease {
        // Until its lease ends it may confirm them: no other node can be elected.
        std::thread::sleep(2 * HEARTBEAT);
    }
    for (client, end) in &mut clients {
        client.begin_exec(end);
    }
    for (client, end) in &mut clients {
        println!("{end}");
        refused(client.answer().unwrap(), NOT_LEADER);
    }
}

#[test]
fn a_leader_without_followers_answers_a_plain_dump_but_no_dump_in_parts() {
    let links = Links::default();
    let cluster = Cluster::with(3, |options| {
        options.connector = links.around(&options.address, options.connector.clone());
        (options.heartbeat, options.election_timeout) = (HEARTBEAT, ELECTION);
        options.settings.reads = Reads::Quorum;
    });
    let mut writer = cluster.connect(1);
    writer.open("app").assert_ok();
    writer.exec("CREATE TABLE t(a)", &[]).assert_ok();
    let mut host = cluster.connect(1);
    let committed = host.dump("app").assert_ok();
    let mut backup = cluster.connect(1);
    backup.call(&Request::Leader).unwrap().assert_ok();
    backup.request(&Request::Client { id: extension::ASK }).unwrap();
    backup.answer().unwrap().assert_ok();

    links.cut(&declared(1));
    writer.begin_exec("INSERT INTO t VALUES(1)");
    backup.request(&Request::DumpParts { filename: b"app" }).unwrap();
    assert_eq!(host.dump("app"), committed);
    refused(backup.answer().unwrap(), NOT_LEADER);
}
