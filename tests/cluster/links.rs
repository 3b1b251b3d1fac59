//! Networks that drop messages, or are slow.
//!
//! `DQLITE_TEST_FAILOVERS` makes the first of these tests long, `DQLITE_TEST_SLOW_LINK_MB` the last one:
//! megabytes of database, over a link of 10 MB/s.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite::base::Role;
use dqlite::node::snapshots::policy::SnapshotPolicy;
use dqlite::runtime::NodeOptions;

use crate::NAME;
use crate::liveness::{ELECTION, tries, write_to};
use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, declared, integers, wait_for};
use crate::support::links::Links;

fn linked(links: &Links, options: &mut NodeOptions) {
    options.connector = links.around(&options.address, options.connector.clone());
    options.election_timeout = ELECTION;
}

#[test]
fn a_leader_that_nothing_reaches_any_more_is_replaced_and_answers_nothing_that_is_out_of_date() {
    let links = Links::default();
    let cluster = Cluster::with(3, |options| linked(&links, options));
    let mut client = cluster.connect(1);
    client.open(NAME).assert_ok();
    client.exec("CREATE TABLE t(n INTEGER PRIMARY KEY)", &[]).assert_ok();
    let mut waited = Vec::new();
    for n in 0..tries(2) {
        cluster.equal_dumps(NAME);
        let (leader, mut reader) = cluster.leader_client(NAME);
        links.cut(&declared(leader));
        let begun = Instant::now();
        let others: Vec<usize> = (1..=3).filter(|number| *number != leader).collect();
        wait_for("a write", || write_to(&cluster, &others, n));
        waited.push(begun.elapsed().as_secs_f64() / ELECTION.as_secs_f64());
        // Whatever it still believes, it does not answer without the others.
        let answer = reader.query("SELECT max(n) FROM t", &[]);
        assert!(matches!(answer, Answer::Failure { .. }), "node {leader} answered {answer:?}");
        let refused = cluster.connect(leader).open(NAME);
        assert!(matches!(refused, Answer::Failure { .. }), "node {leader} answered {refused:?}");
        links.heal();
    }
    cluster.equal_dumps(NAME);
    waited.sort_by(f64::total_cmp);
    println!(
        "from the cut to the next write, in election timeouts of {ELECTION:?}, {} tries: half {:.2}, longest {:.2}",
        waited.len(),
        waited[waited.len() / 2],
        waited[waited.len() - 1],
    );
}

#[test]
fn a_follower_that_nothing_reaches_comes_back_without_an_election() {
    let links = Links::default();
    let cluster = Cluster::with(3, |options| linked(&links, options));
    let mut client = cluster.connect(1);
    client.open(NAME).assert_ok();
    client.exec("CREATE TABLE t(n)", &[]).assert_ok();
    links.cut(&declared(3));
    let begun = Instant::now();
    let mut n = 0;
    // Long enough for it to start an election.
    while begun.elapsed() < 3 * ELECTION {
        client.exec(&format!("INSERT INTO t VALUES({n})"), &[]).assert_ok();
        n += 1;
    }
    links.heal();
    cluster.equal_dumps(NAME);
    // The connection is usable only as long as the node leads.
    assert_eq!(integers(&mut client, "SELECT count(*) FROM t"), [n]);
}

#[test]
fn a_follower_gets_about_the_bytes_that_a_write_changes_also_after_connections_end() {
    const WRITES: usize = 60;
    let links = Links::default();
    let cluster = Cluster::with(3, |options| linked(&links, options));
    let (_, mut client) = cluster.leader_client(NAME);
    client.exec("CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, name, value)", &[]).assert_ok();
    client.exec("CREATE INDEX i ON t(name, id)", &[]).assert_ok();
    for _ in 0..2 {
        let before = links.bytes_to(&declared(2));
        for _ in 0..WRITES {
            client.exec("INSERT INTO t VALUES(NULL, random(), randomblob(1500))", &[]).assert_ok();
        }
        let dumps = cluster.equal_dumps(NAME);
        // Whole pages would be 16 KB, and a connection begins with some.
        let each = (links.bytes_to(&declared(2)) - before) / WRITES;
        assert!(each < 5000, "{each} bytes for each write, in a database of {}", dumps.len());
        links.close(None);
    }
}

#[test]
fn a_transaction_that_takes_several_election_timeouts_to_send_commits_under_the_same_leader() {
    const SPEED: u64 = 1 << 20;
    let links = Links::default();
    let cluster = Cluster::with(3, |options| linked(&links, options));
    let (_, mut client) = cluster.leader_client(NAME);
    client.exec("CREATE TABLE t(a)", &[]).assert_ok();
    links.slow_down(SPEED);
    let bytes = 3 * ELECTION.as_millis() * u128::from(SPEED) / 1000;
    client.exec(&format!("INSERT INTO t VALUES(randomblob({bytes}))"), &[]).assert_ok();
    // The connection is usable only as long as the node leads.
    assert_eq!(integers(&mut client, "SELECT count(*) FROM t"), [1]);
    cluster.equal_dumps(NAME);
}

/// Inserts a row now and then until `stop` is set; counts the rows.
fn write_on(address: &str, stop: &AtomicBool, written: &AtomicU64) {
    let mut client = Client::with_database(address, NAME);
    let begun = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let n = written.fetch_add(1, Ordering::Relaxed);
        client.exec(&format!("INSERT INTO t VALUES({n}, randomblob(500))"), &[]).assert_ok();
        let due = Duration::from_millis(2 * n);
        thread::sleep(due.saturating_sub(begun.elapsed()));
    }
}

fn peak_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

#[test]
fn a_node_behind_a_slow_link_joins_by_one_snapshot_while_writes_go_on() {
    let long: Option<u64> = std::env::var("DQLITE_TEST_SLOW_LINK_MB").ok().map(|mb| mb.parse().unwrap());
    let megabytes = long.unwrap_or(8);
    let speed = if long.is_some() { 10 << 20 } else { 6 << 20 };
    let links = Links::default();
    let mut cluster = Cluster::apart(2, |options| {
        linked(&links, options);
        // During one snapshot far more entries are written than are usually kept behind one.
        options.snapshots = SnapshotPolicy::Exact { threshold: 64, trailing: 16, dynamic: false };
    });
    let mut client = cluster.connect(1);
    client.open(NAME).assert_ok();
    client.exec("CREATE TABLE t(n, b)", &[]).assert_ok();
    for n in 0..megabytes {
        client.exec(&format!("INSERT INTO t VALUES(-{n}, randomblob(1000000))"), &[]).assert_ok();
    }
    // So that the log does not reach back to its beginning.
    (0..200).for_each(|_| {
        client.exec("INSERT INTO t VALUES(-1, NULL)", &[]).assert_ok();
    });
    let address = cluster.addresses()[0].clone();
    let stop = AtomicBool::new(false);
    let written = AtomicU64::new(0);
    let begun = Instant::now();
    links.slow_down(speed);
    thread::scope(|scope| {
        scope.spawn(|| write_on(&address, &stop, &written));
        client.set_patience(Duration::from_secs(600)).unwrap();
        assert_eq!(client.add(2, &declared(2)), Answer::Empty);
        assert_eq!(client.assign(2, Role::Voter), Answer::Empty);
        stop.store(true, Ordering::Relaxed);
    });
    let rows = written.load(Ordering::Relaxed);
    let took = begun.elapsed();
    // The dumps are in memory as a whole.
    let peak = peak_mib();
    cluster.equal_dumps(NAME);
    assert!(rows > 64, "{rows} rows were written meanwhile");
    assert_eq!(links.snapshots_to(&declared(2)), 1, "{rows} rows were written meanwhile");
    let counted = [1, 2].map(|number| cluster.node(number).snapshots_sent_and_received());
    assert_eq!(counted, [(1, 0), (0, 1)]);
    println!(
        "{megabytes} MB over {speed} bytes/s: joined after {took:?} with {rows} rows written meanwhile, by one \
         snapshot; at most {peak} MiB in this process with both nodes"
    );
}
