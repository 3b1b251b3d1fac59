//! Directories that are not what a start takes them for.

use std::fs;
use std::time::Duration;

use dqlite_embed::{ErrorKind, Node};
use tempfile::tempdir;

use crate::support::{address, start, wait_until};

#[test]
fn a_start_without_options_creates_no_cluster_where_another_has_waited_for_data() {
    let (place, peers) = (tempdir().unwrap(), [(); 2].map(|()| address()));
    let (builder, archive) = (|name| Node::builder(place.path().join(name)), place.path().join("unmounted"));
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
