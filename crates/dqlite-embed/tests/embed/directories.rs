//! Directories that are not what a start takes them for.

use std::fs;
use std::time::Duration;

use dqlite_embed::{ErrorKind, Node};
use tempfile::tempdir;

use crate::support::{address, insert, open, rows, start, wait_until};

#[test]
fn a_start_without_options_creates_no_cluster_where_another_has_waited_for_data() {
    let place = tempdir().unwrap();
    let peers = [(); 2].map(|()| address());
    let builder = |name| Node::builder(place.path().join(name));
    let archive = place.path().join("unmounted");
    for (name, waiting, reason) in [
        ("a", builder("a").address(&peers[0]).peers(&peers), &*peers[1]),
        (
            "b",
            builder("b").archive(archive.to_str().unwrap()).option("restore-if-empty", true),
            "not restored",
        ),
    ] {
        let waiting = waiting.timeout(Duration::from_millis(500));
        wait_until(|| waiting.clone().start().unwrap_err().to_string().contains(reason));
        let error = builder(name).start().unwrap_err();
        let marker = format!("{name}/dqlite-embed/expects-data");
        assert!(error.kind() == ErrorKind::Directory && error.to_string().contains(&marker), "{error}");
        fs::remove_file(place.path().join(marker)).unwrap();
        start(builder(name)).stop().unwrap();
    }
}

#[test]
fn a_node_stops_when_its_directory_is_replaced() {
    let place = tempdir().unwrap();
    let data = place.path().join("data");
    let moved = place.path().join("moved");
    let old = [(); 2].map(|()| start(Node::builder(&data)));
    let db = open(&old[0]);
    insert(&db, 1);
    fs::rename(&data, &moved).unwrap();
    let new = start(Node::builder(&data));
    wait_until(|| old.iter().all(|node| node.health().is_err_and(|it| it.kind() == ErrorKind::Directory)));
    insert(&open(&new), 2);
    assert_eq!(rows(&db), [2]);
    assert_eq!(old.map(|node| node.stop().unwrap_err().kind()), [ErrorKind::Directory; 2]);
    assert_eq!(rows(&open(&start(Node::builder(&moved)))), [1]);
}
