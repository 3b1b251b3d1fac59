//! A program that uses `dqlite-changes` and `dqlite_wire::follow`, which the manual offers to Rust programs. Its patterns
//! and literals name every variant and field on purpose: a change that breaks it needs an upgrade step in the changelog.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod support;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dqlite_changes::{
    Change, Column, Decoder, FileImage, PageSource, RowChange, SchemaChange, SchemaObject, Sink, Table, Value,
};
use dqlite_wire::follow::{
    CommitTime, CopyReason, FollowError, FollowEvent, FollowOptions, Follower, PageImages, Position,
};
use dqlite_wire::tls::{Files, Identity, Secured};
use dqlite_wire::{Cluster, Tcp};
use support::{Node, PATIENCE, address, run};

#[derive(Clone, Default)]
struct Pages(Vec<Arc<[u8]>>);

impl PageSource for Pages {
    fn page_count(&self) -> u32 {
        self.0.len().try_into().unwrap()
    }

    fn read(&self, number: u32) -> io::Result<Arc<[u8]>> {
        Ok(Arc::clone(&self.0[number as usize - 1]))
    }
}

/// Applies the next copy or entry. Returns the numbers of its pages.
fn advance(follower: &mut Follower, pages: &mut Pages) -> Vec<u32> {
    let mut written = Vec::new();
    loop {
        match follower.next_event(PATIENCE).unwrap().unwrap() {
            FollowEvent::CopyBegin { reason: CopyReason::NoPosition, history: _, bytes: _ }
            | FollowEvent::Deleted { name: _ } => pages.0.clear(),
            FollowEvent::Database { name, page_size, page_count } => {
                assert_eq!(name, b"app");
                let count = page_count.unwrap_or(pages.page_count());
                pages.0.resize(count as usize, vec![0; page_size as usize].into());
            }
            FollowEvent::Pages(images) => {
                images.iter().for_each(|(number, image)| pages.0[number as usize - 1] = image.into());
                let PageImages { numbers, images: _ } = images;
                written.extend(numbers);
            }
            FollowEvent::CopyEnd { position, time } | FollowEvent::EntryEnd { position, time } => {
                let CommitTime { earliest_us, latest_us } = time;
                assert!(earliest_us <= latest_us && follower.position() == Some(position));
                return written;
            }
            FollowEvent::Heartbeat { position: _, now_us: _, is_newest: _ } => {}
            FollowEvent::CopyBegin { reason: CopyReason::TooOld | CopyReason::OtherHistory, .. }
            | FollowEvent::Abandoned => panic!("a gap in the stream"),
        }
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => number.to_string(),
        Value::Text(bytes) | Value::Blob(bytes) => String::from_utf8(bytes.clone()).unwrap(),
    }
}

fn describe(change: Change<'_>) -> String {
    let row =
        |values: Option<&[Value]>| values.unwrap_or_default().iter().map(show).collect::<Vec<_>>().join(",");
    match change {
        Change::Row(RowChange { table, rowid, old, new }) => {
            format!("{} {rowid:?}: ({}) to ({})", table.name(), row(old), row(new))
        }
        Change::Schema(SchemaChange { old, new, origins: _ }) => new.or(old).unwrap().sql().to_owned(),
    }
}

#[test]
fn a_program_copies_a_database_resumes_and_decodes_its_rows() {
    const CREATE: &str = "CREATE TABLE t(a INTEGER PRIMARY KEY, b TEXT DEFAULT 'x')";
    let place = tempfile::tempdir().unwrap();
    let node = Node::start(place.path(), &["--address", &address(), "--new-cluster"]);
    let sql = |text: &str| assert!(run(&["sql", "--servers", &node.address, "app", text]).status.success());
    let cluster = Cluster::new(Arc::new(Tcp { to_secure: "" }), std::slice::from_ref(&node.address));
    let mut lines = Vec::new();
    let mut pages = Pages::default();
    let sink: &mut Sink<'_> = &mut |change| {
        lines.push(describe(change));
        Ok(())
    };

    sql(&format!("{CREATE}; INSERT INTO t(a) VALUES(7)"));
    let mut follower = Follower::new(cluster.clone(), FollowOptions::default());
    advance(&mut follower, &mut pages);
    assert_eq!(follower.server(), Some(node.address.as_str()));
    let mut decoder = Decoder::with_content(&pages, &["t".to_owned()], sink).unwrap();
    let stored: Position = follower.position().unwrap().to_string().parse().unwrap();
    let Position { history, term, index, check } = Position::from_bytes(stored.to_bytes());

    sql("UPDATE t SET b = NULL");
    let after = Some(Position { check, ..Position::new(history, term, index) });
    let options = FollowOptions {
        after,
        databases: vec![b"app".to_vec()],
        copy_after_gap: false,
        pace: Duration::ZERO,
    };
    let before = pages.0.concat();
    let written = advance(&mut Follower::new(cluster, options), &mut pages);
    decoder.decode(&FileImage(&before), &pages, written, sink).unwrap();
    assert_eq!(lines, [CREATE, "t Some(7): () to (7,x)", "t Some(7): (7,x) to (7,NULL)"]);

    let object: &SchemaObject = &decoder.schema()[0];
    let table: &Table = object.table().unwrap();
    let column: &Column = &table.columns()[1];
    assert_eq!(
        (object.kind(), object.name(), object.table_name(), table.key()),
        ("table", "t", "t", &[0][..])
    );
    assert_eq!([column.name(), column.declared_type(), &show(column.default())], ["b", "TEXT", "x"]);
}

#[test]
fn a_program_tells_the_errors_apart() {
    use dqlite_changes::Error::{Damaged, Definition, Failed, Read, Sink};
    match Decoder::new(&Pages(vec![[1; 4096].into()]), &[]).err().unwrap() {
        Damaged(_) => {}
        other @ (Definition { table: _, reason: _ } | Read(_) | Sink(_) | Failed) => panic!("{other}"),
    }

    use FollowError::{OtherHistory, Refused, TooOld, Unavailable, Unsupported};
    let cluster = Cluster::new(Arc::new(Tcp { to_secure: "" }), &[address()]);
    match Follower::new(cluster, FollowOptions::default()).next_event(PATIENCE).unwrap_err() {
        Unavailable(reasons) => assert_eq!(reasons.len(), 1),
        other @ (TooOld(_) | OtherHistory(_) | Unsupported | Refused(_)) => panic!("{other}"),
    }

    let [cert, key, ca] = ["missing.crt", "missing.key", "missing.crt"].map(PathBuf::from);
    let secured = |identity| Cluster::new(Arc::new(Secured(Arc::new(identity))), &[]);
    assert!(Identity::load(Files { cert, key, ca }, |_| {}).map(secured).is_err());
}
