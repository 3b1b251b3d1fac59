//! Reads from the own node. A slow machine may fall back to the leader, so tests repeat until a read was local.

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::Path;

use dqlite_embed::{ErrorKind, Node, Role};
use dqlite_wire::together;
use rusqlite::Connection;
use tempfile::tempdir;

use crate::support::{LIMIT, address, insert, open, rows, start, wait_until};

/// 1,000 pages, of which SQLite caches few.
const FILL: &str = "PRAGMA cache_size = 10; CREATE TABLE IF NOT EXISTS wide AS
    WITH s(i) AS (VALUES (1) UNION SELECT i + 1 FROM s LIMIT 1000) SELECT 0 AS n, zeroblob(3000) AS padding FROM s";

fn open_with(node: &Node, options: &str) -> Connection {
    Connection::open(node.database_with("app", options).unwrap()).unwrap()
}

fn status(db: &Connection) -> String {
    db.query_row("PRAGMA dqlite_status", [], |row| row.get(0)).unwrap()
}

/// The number before `unit` in the status.
fn count(db: &Connection, unit: &str) -> u64 {
    status(db).split_once(&format!(" {unit}")).unwrap().0.rsplit(' ').next().unwrap().parse().unwrap()
}

/// The begins, reads and position requests that `work` sends to the leader.
fn requests(db: &Connection, work: impl FnOnce()) -> [u64; 3] {
    let counts = || ["begins", "reads", "position requests"].map(|unit| count(db, unit));
    let before = counts();
    work();
    let after = counts();
    [0, 1, 2].map(|at| after[at] - before[at])
}

fn sum(db: &Connection) -> rusqlite::Result<i64> {
    db.query_row("SELECT sum(n) FROM wide", [], |row| row.get(0))
}

/// The only voter and a stand-by, whose roles no election changes.
fn pair(place: &Path) -> (Node, Node) {
    let builder = |name| Node::builder(place.join(name)).option("voters", 1).option("standbys", 1);
    let first = address();
    let leader = start(builder("leader").address(&first));
    let follower = start(builder("follower").address(address()).option("join", &first));
    wait_until(|| leader.members().unwrap().iter().any(|it| it.role == Role::StandBy));
    (leader, follower)
}

#[test]
fn the_last_page_of_a_writers_scan_is_not_kept_beyond_its_version() {
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    let scanner = open(&node);
    scanner.execute_batch(FILL).unwrap();
    let other = open(&node);
    for (n, writer) in (1..).zip([&other, &scanner, &other]) {
        scanner.execute_batch("BEGIN IMMEDIATE").unwrap();
        assert_eq!(sum(&scanner), Ok(n - 1));
        scanner.execute_batch("COMMIT").unwrap();
        writer.execute_batch("UPDATE wide SET n = n + 1 WHERE rowid = 1000").unwrap();
        scanner.execute_batch("BEGIN IMMEDIATE").unwrap();
        assert_eq!(scanner.query_row("SELECT n FROM wide WHERE rowid = 1000", [], |row| row.get(0)), Ok(n));
        scanner.execute_batch("COMMIT").unwrap();
    }
}

#[test]
fn a_leader_reads_without_requests_and_a_transaction_keeps_its_version() {
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    let writer = open(&node);
    writer.execute_batch(FILL).unwrap();
    let reader = open(&node);
    reader.execute_batch("PRAGMA cache_size = 10; BEGIN").unwrap();
    assert_eq!(sum(&reader), Ok(0));
    writer.execute_batch("UPDATE wide SET n = 1").unwrap();
    assert_eq!(sum(&reader), Ok(0));
    assert_eq!(["connects", "position requests", "KiB"].map(|unit| count(&reader, unit)), [0; 3]);
    assert!(count(&writer, "reads") == 0 && count(&writer, "KiB") <= 256, "{}", status(&writer));

    let refusal = reader.execute_batch("UPDATE wide SET n = n + 1").unwrap_err();
    assert_eq!((refusal.sqlite_extended_error_code().unwrap(), sum(&reader)), (517, Ok(0)));
    reader.execute_batch("ROLLBACK").unwrap();
    writer.execute_batch("BEGIN; SELECT 1 FROM wide WHERE n = 9; UPDATE wide SET n = n + 1; COMMIT").unwrap();
    assert_eq!(sum(&reader), Ok(2000));
}

/// How many reads have waited for a round trip between the nodes that have these addresses for metrics.
fn quorum_reads(metrics: &[String]) -> u64 {
    let of_node = |address| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let page = io::read_to_string(stream).unwrap();
        let line = page.lines().find(|line| line.starts_with("dqlite_quorum_reads_total"));
        line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
    };
    metrics.iter().map(of_node).sum()
}

/// Reads the latest commit on each of so many voters, until the reads have these costs in some order: the position requests, and
/// the round trips between nodes that those wait for.
fn wait_for_costs<const N: usize>(mode: Option<&str>, costs: [[u64; 2]; N]) {
    let place = tempdir().unwrap();
    let peers = [(); N].map(|()| address());
    let metrics = [(); N].map(|()| address());
    let nodes = together(&Vec::from_iter(0..N), |&at| {
        let builder = Node::builder(place.path().join(&peers[at])).address(&peers[at]).peers(&peers);
        let builder = builder.option("metrics", &metrics[at]).option("voters", N);
        start(mode.into_iter().fold(builder, |builder, mode| builder.option("reads", mode)))
    });
    wait_until(|| nodes[0].members().unwrap().iter().filter(|it| it.role == Role::Voter).count() == N);
    let writer = open(&nodes[0]);
    let readers = nodes.iter().map(open).collect::<Vec<_>>();
    let mut last = 0;
    wait_until(|| {
        last += 1;
        insert(&writer, last);
        let read = |db| {
            let before = quorum_reads(&metrics);
            let [begins, pages, positions] = requests(db, || assert_eq!(rows(db).last(), Some(&last)));
            ([begins, pages], [positions, quorum_reads(&metrics) - before])
        };
        let mut found: Vec<_> = readers.iter().map(read).collect();
        found.sort_unstable();
        found == costs.map(|cost| ([0, 0], cost))
    });
}

/// The leader's position request does not leave its machine.
#[test]
fn by_default_a_read_on_any_of_three_voters_takes_one_round_trip() {
    wait_for_costs(None, [[1, 0], [1, 0], [1, 1]]);
}

#[test]
fn one_follower_of_five_voters_confirms_no_read() {
    wait_for_costs(None, [[1, 1]; 5]);
}

#[test]
fn with_leases_only_the_followers_take_a_round_trip() {
    wait_for_costs(Some("lease"), [[0, 0], [1, 0], [1, 0]]);
}

#[test]
fn a_follower_fetches_no_pages_and_with_stale_sees_its_writes_without_a_request() {
    let place = tempdir().unwrap();
    let (leader, follower) = pair(place.path());
    let remote = open(&leader);
    let writer = open(&follower);
    let mut total = 0;
    remote.execute_batch(FILL).unwrap();
    wait_until(|| {
        let db = open(&follower);
        // One for the schema, and one for the scan.
        requests(&db, || assert_eq!(sum(&db), Ok(0))) == [0, 0, 2]
    });
    let mut add = |db: &Connection| {
        db.execute("UPDATE wide SET n = n + 1 WHERE rowid = ?", [total * 37 % 1000 + 1]).unwrap();
        total += 1;
        total
    };
    for options in ["stale=1h", "stale=forever"] {
        let reader = open_with(&follower, options);
        for _ in 0..10 {
            wait_until(|| {
                let mut expected = add(&remote);
                let [_, fetches, _] = requests(&writer, || expected = add(&writer));
                requests(&reader, || assert_eq!(sum(&reader), Ok(expected))) == [0; 3] && fetches == 0
            });
        }
    }
    let reader = open_with(&follower, "stale=1h");
    let expected = add(&remote);
    writer.query_row("PRAGMA dqlite_wait('0 0')", [], |_| Ok(())).unwrap();
    assert_eq!(sum(&reader), Ok(expected));
    wait_until(|| {
        let later = open_with(&follower, "stale=forever");
        requests(&later, || assert_eq!(sum(&later), Ok(expected))) == [0; 3]
    });
}

#[test]
fn reads_and_writes_alternate_without_new_schemas_while_others_write() {
    let place = tempdir().unwrap();
    let (leader, follower) = pair(place.path());
    let other = open(&leader);
    insert(&other, 0);
    // With `stale`, only a first doubt makes the connection ask the leader.
    for (node, options, doubts) in [(&leader, "", 0), (&follower, "", 0), (&follower, "stale=forever", 1)] {
        wait_until(|| {
            let db = open_with(node, options);
            let mut write = db.prepare("INSERT INTO t VALUES (1)").unwrap();
            // No two transactions in a row have the same content.
            for _ in 0..3 {
                insert(&other, 2);
                write.execute([]).unwrap();
                insert(&other, 3);
                rows(&db);
            }
            count(&db, "local") > 3 && write.get_status(rusqlite::StatementStatus::RePrepare) <= doubts
        });
    }
}

#[test]
fn only_stale_forever_reads_without_a_leader_also_after_a_restart() {
    let place = tempdir().unwrap();
    let (leader, follower) = pair(place.path());
    let device = open_with(&follower, "stale=forever&connect=1s");
    let bounded = ["stale=200&connect=1s", "connect=1s"].map(|options| open_with(&follower, options));
    insert(&device, 1);
    wait_until(|| requests(&device, || assert_eq!(rows(&device), [1])) == [0; 3]);
    wait_until(|| !status(&device).contains("age unknown"));
    // Stopping hands the vote over, unless the other node is away.
    drop((follower, leader));

    let follower = Node::builder(place.path().join("follower")).timeout(LIMIT).start().unwrap();
    assert_eq!([rows(&device), rows(&open_with(&follower, "stale=forever"))], [[1], [1]]);
    assert!(status(&device).contains("age unknown"), "{}", status(&device));
    for db in &bounded {
        db.execute_batch("SELECT * FROM t WHERE 0").unwrap_err();
    }
    device.execute_batch("INSERT INTO t VALUES (9)").unwrap_err();
    assert_eq!(rows(&device), [1]);

    let leader = start(Node::builder(place.path().join("leader")));
    insert(&open(&leader), 2);
    wait_until(|| rows(&device) == [1, 2] && !status(&device).contains("age unknown"));
}

#[test]
fn a_read_survives_a_restart_but_not_a_replacement_of_its_database() {
    let place = tempdir().unwrap();
    let run = || start(Node::builder(place.path().join("data")));
    let node = run();
    let db = open(&node);
    db.execute_batch(&format!("{FILL}; BEGIN")).unwrap();
    assert_eq!(sum(&db), Ok(0));
    drop(node);
    let node = run();
    assert_eq!(sum(&db), Ok(0));
    db.execute_batch("COMMIT; BEGIN").unwrap();
    assert_eq!(sum(&db), Ok(0));

    drop(node);
    fs::remove_dir_all(place.path().join("data")).unwrap();
    let node = run();
    // The same log entry and schema cookie, with the column in another place.
    open(&node).execute_batch(&FILL.replace("0 AS n", "5 AS other, 1 AS n")).unwrap();
    sum(&db).unwrap_err();
    assert!(db.is_autocommit() || db.execute_batch("ROLLBACK").is_ok());
    assert_eq!(sum(&db), Ok(1000));
}

#[test]
fn each_set_of_options_has_its_path_and_wrong_ones_are_refused() {
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    let path = |options| node.database_with(&"a".repeat(240), options).unwrap();
    assert!(path("stale=1") == path("stale=1") && path("stale=1") != path("stale=2"));
    insert(&Connection::open(path("stale=1")).unwrap(), 1);
    assert_eq!(rows(&Connection::open(path("")).unwrap()), [1]);
    for options in ["stale", "stale=soon", "old=1", "cert=a", "stale=1\nwait=1", &"stale=1&".repeat(70)] {
        assert_eq!(
            node.database_with("app", options).unwrap_err().kind(),
            ErrorKind::InvalidOption,
            "{options}"
        );
    }
}
