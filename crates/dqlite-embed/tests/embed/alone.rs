//! Nodes without peers.

use std::fs;
use std::net::TcpListener;
use std::sync::Arc;

use dqlite_embed::{ErrorKind, Node, Outcome, Role};
use rusqlite::Connection;
use tempfile::tempdir;

use crate::support::{address, insert, logged, open, outcome, record_log, rows, start, wait_until};

#[test]
fn nodes_of_one_process_and_its_other_files_stay_apart() {
    let place = tempdir().unwrap();
    let nodes = ["a", "b"].map(|name| start(Node::builder(place.path().join(name))));
    let file = Connection::open(place.path().join("app.db")).unwrap();
    file.pragma_update(None, "journal_mode", "wal").unwrap();
    insert(&open(&nodes[0]), 1);
    insert(&open(&nodes[1]), 2);
    insert(&file, 3);
    assert_eq!([&open(&nodes[0]), &open(&nodes[1]), &file].map(rows), [[1], [2], [3]]);
    assert!(place.path().join("app.db-wal").exists());

    let leader = nodes[0].leader().unwrap().unwrap();
    assert_eq!((&*leader.address, leader.role), ("@embedded", Role::Voter));
    assert_eq!(nodes[0].members().unwrap(), [leader]);
    assert!(nodes[0].health().unwrap().is_healthy() && !nodes[0].is_attached());
}

#[test]
fn a_connection_that_outlives_its_node_fails_until_the_next_start() {
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    let db = open(&node);
    insert(&db, 1);
    drop(node);
    assert_eq!(
        outcome(&db.execute_batch("BEGIN; SELECT * FROM t; INSERT INTO t VALUES (2)").unwrap_err()),
        Outcome::Retry
    );
    assert!(db.is_autocommit() || db.execute_batch("ROLLBACK").is_ok());
    let node = start(Node::builder(place.path()));
    assert!(!node.is_attached());
    assert_eq!([&db, &open(&node)].map(rows), [[1], [1]]);
}

#[test]
fn dropping_a_node_finishes_its_archive() {
    let place = tempdir().unwrap();
    let archive = tempdir().unwrap();
    let builder = |name| Node::builder(place.path().join(name)).archive(archive.path().to_str().unwrap());
    let node = start(builder("lost").option("archive-interval", "1h"));
    (1..=3).for_each(|row| insert(&open(&node), row));
    drop(node);
    let restored = start(builder("new").option("restore-if-empty", true));
    assert_eq!(rows(&open(&restored)), [1, 2, 3]);
}

#[test]
fn a_stop_that_leaves_commits_unarchived_fails() {
    let place = tempdir().unwrap();
    fs::write(place.path().join("file"), "").unwrap();
    let archive = place.path().join("file/archive");
    let node = start(Node::builder(place.path().join("data")).archive(archive.to_str().unwrap()));
    insert(&open(&node), 1);
    wait_until(|| node.health().unwrap().problems.iter().any(|problem| problem.contains("archive")));
    let error = node.stop().unwrap_err();
    assert!(error.kind() == ErrorKind::Failed && error.to_string().contains("archive"), "{error}");
}

#[test]
fn each_name_has_a_database_of_its_own_inside_the_directory() {
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    let folder = node.database("app").unwrap().parent().unwrap().to_owned();
    for (row, name) in
        (0..).zip(["app", "App", "=41pp", "%41pp", "../é ?mode=ro #", "lock", &"n".repeat(240)])
    {
        let path = node.database(name).unwrap();
        assert_eq!(path.parent().unwrap(), folder);
        let db = Connection::open(path).unwrap();
        insert(&db, row);
        assert_eq!(rows(&db), [row], "{name}");
    }
    for name in ["", ":memory:", "a-wal", "a\0b", &"n".repeat(241)] {
        assert_eq!(node.database(name).unwrap_err().kind(), ErrorKind::InvalidName, "{name}");
    }
    // Neither overwritten, nor used without replication.
    insert(&Connection::open(folder.join("local")).unwrap(), 1);
    fs::rename(folder.join("local"), folder.join("copied.db")).unwrap();
    assert_eq!(node.database("copied").unwrap_err().kind(), ErrorKind::Directory);
}

#[test]
fn a_refused_start_names_its_cause() {
    use ErrorKind::{Directory, InvalidOption, Listen};
    let place = tempdir().unwrap();
    let other = tempdir().unwrap();
    let builder = || Node::builder(place.path());
    let config = other.path().join("node.toml");
    fs::write(&config, "\nvoters = 'many'").unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for (builder, kind, cause) in [
        (builder().option("adress", "a"), InvalidOption, "found \"adress\""),
        (builder().option("reads", "fast"), InvalidOption, "quorum"),
        (builder().config(config), InvalidOption, "line 2: voters"),
        (builder().peers([address()]), InvalidOption, "(address HOST"),
        (builder().bind(address()), InvalidOption, "(address HOST"),
        (builder().address(address()).bind("0.0.0.0:0"), InvalidOption, "or insecure"),
        (builder().address(address()).tls("no.crt", "no.key"), InvalidOption, "no.crt"),
        (builder().address(taken.local_addr().unwrap().to_string()), Listen, "cannot listen"),
        (Node::builder(other.path()), Directory, "has other files"),
        (Node::builder(other.path().join("a/b")), Directory, "cannot create"),
    ] {
        let error = builder.start().unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains(cause), "{cause}: {error:?}");
    }
    assert_eq!(fs::read_dir(other.path()).unwrap().count(), 1);
    start(builder()).stop().unwrap();
}

#[test]
fn of_simultaneous_starts_one_runs_the_node_and_the_others_take_over_in_turn() {
    let place = tempdir().unwrap();
    let mut nodes = dqlite_wire::together(0..4, |_| start(Node::builder(place.path().join("data"))));
    let db = open(&nodes[0]);
    for left in [3, 2, 1] {
        wait_until(|| !nodes.iter().all(Node::is_attached));
        nodes.sort_by_key(Node::is_attached);
        assert!(nodes[1].is_attached());
        nodes.remove(0).stop().unwrap();
        insert(&db, left);
    }
    assert_eq!(rows(&db), [1, 2, 3]);
}

#[test]
fn only_different_options_of_an_attached_handle_cause_a_warning() {
    record_log();
    let place = tempdir().unwrap();
    let own = address();
    let builder = Node::builder(place.path()).address(&own).peers([&own]).option("role-grace", "2m");
    let warnings = || logged(&["WARN", "other options", place.path().to_str().unwrap()]);
    let node = start(builder.clone());
    start(builder.clone().option("role-grace", 120).option("voters", 3)).stop().unwrap();
    start(Node::builder(place.path())).stop().unwrap();
    assert_eq!(warnings(), [""; 0]);
    start(builder.address(address()).option("role-grace", 60).option("memory", "1G")).stop().unwrap();
    assert!(warnings()[0].ends_with(": address, memory, role-grace"), "{:?}", warnings());
    assert!(node.health().unwrap().is_ready);
}

#[test]
fn the_source_of_a_failed_start_is_the_systems_error() {
    let place = tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = taken.local_addr().unwrap().to_string();
    let cause = |builder: dqlite_embed::Builder| {
        let error = builder.start().unwrap_err();
        std::error::Error::source(&error)?.downcast_ref().map(std::io::Error::kind)
    };
    let builder = || Node::builder(place.path().join("data")).address(&own);
    assert_eq!(cause(builder()), Some(std::io::ErrorKind::AddrInUse));
    let missing = place.path().join("missing");
    assert_eq!(cause(builder().tls(&missing, &missing)), Some(std::io::ErrorKind::NotFound));
}

#[test]
fn a_takeover_that_fails_shows_its_cause_and_is_tried_again() {
    let place = tempdir().unwrap();
    let own = address();
    let taken = TcpListener::bind(&own).unwrap();
    let first = start(Node::builder(place.path()));
    let second = start(Node::builder(place.path()).address(&own));
    let db = open(&second);
    insert(&db, 1);
    drop(first);
    wait_until(|| second.health().unwrap_err().kind() == ErrorKind::Listen);
    drop(taken);
    insert(&db, 2);
    assert_eq!(rows(&db), [1, 2]);
    wait_until(|| second.members().unwrap()[0].address == own);
}

#[tokio::test]
async fn a_node_starts_and_stops_inside_a_runtime() {
    let place = tempdir().unwrap();
    let own = address();
    let node = Arc::new(start(Node::builder(place.path()).address(&own).peers([&own])));
    let shared = Arc::clone(&node);
    tokio::spawn(async move { insert(&open(&shared), 1) }).await.unwrap();
    assert_eq!(rows(&open(&node)), [1]);
    Arc::into_inner(node).unwrap().stop().unwrap();
}
