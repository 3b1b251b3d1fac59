//! Typed options for a database's path.

use std::time::Duration;

use dqlite_embed::{DatabaseOptions, ErrorKind, Node};
use rusqlite::{Connection, ErrorCode};

use crate::support::{insert, rows, start};

#[test]
fn typed_options_give_the_path_of_their_text() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(Node::builder(folder.path()));
    let new = DatabaseOptions::new;
    let time = Duration::from_millis;
    for (options, text) in [
        (new(), ""),
        (new().provisional(true).read_only(true).provisional(false).read_only(false), ""),
        (new().stale_forever().stale(Duration::from_micros(1999)), "stale=1ms"),
        (new().stale(time(1)).connect_forever().stale_forever(), "stale=forever&connect=forever"),
        (
            new().read_only(true).connect(time(3000)).wait(time(0)).stale(time(500)).provisional(true),
            "provisional&stale=500ms&wait=0ms&connect=3000ms&mode=ro",
        ),
    ] {
        let path = node.database_with_options("app", &options).unwrap();
        assert_eq!(path, node.database_with("app", text).unwrap());
    }
    assert_eq!(node.database_with_options("app-wal", &new()).unwrap_err().kind(), ErrorKind::InvalidName);
}

#[test]
fn connections_obey_typed_options_with_the_longest_times() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(Node::builder(folder.path()));
    let open = |options| Connection::open(node.database_with_options("app", &options).unwrap()).unwrap();
    let longest = DatabaseOptions::new().stale(Duration::MAX).wait(Duration::MAX).connect(Duration::MAX);
    let writer = open(longest.clone());
    writer.pragma_update(None, "busy_timeout", 0).unwrap();
    insert(&writer, 1);

    let reader = open(longest.read_only(true));
    let refusal = reader.execute_batch("DELETE FROM t").unwrap_err();
    assert_eq!((refusal.sqlite_error_code(), rows(&reader)), (Some(ErrorCode::ReadOnly), vec![1]));
}
