//! Directories with missing entries that were acknowledged.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dqlite::admin::member::Member;
use dqlite::admin::node::Node;
use dqlite::base::{NodeId, Role};
use dqlite::codec::client::Param;
use dqlite::format::segment::decode;
use dqlite::node::snapshots::policy::SnapshotPolicy;
use dqlite::runtime::RunningNode;
use dqlite::runtime::net::listener::Listener;
use tempfile::TempDir;

use crate::support::client::Client;
use crate::support::node::{TestNode, options};
use crate::{NAME, connect};

/// The directory of a node that was killed after so many rows.
fn killed(rows: i64, bytes: i64) -> TempDir {
    killed_with(SnapshotPolicy::Default, rows, bytes)
}

fn killed_with(snapshots: SnapshotPolicy, rows: i64, bytes: i64) -> TempDir {
    let node = TestNode::start_with(|options| options.snapshots = snapshots);
    let mut client = connect(&node);
    client.exec("CREATE TABLE t(a, b)", &[]).assert_ok();
    for number in 0..rows {
        let values = [Param::Integer(number), Param::Integer(bytes)];
        client.exec("INSERT INTO t VALUES(?, randomblob(?))", &values).assert_ok();
    }
    let names = || {
        let mut names: Vec<_> =
            fs::read_dir(node.directory()).unwrap().map(|item| item.unwrap().file_name()).collect();
        names.sort();
        names
    };
    loop {
        let copy = TempDir::new().unwrap();
        let before = names();
        let whole =
            before.iter().all(|name| fs::copy(node.directory().join(name), copy.path().join(name)).is_ok());
        // Segments are still being closed and snapshots finished: a kill leaves the files of one moment.
        if whole && names() == before {
            return copy;
        }
    }
}

fn start(directory: &Path) -> Result<(RunningNode, Client), String> {
    let listener = Listener::bind(b"127.0.0.1:0").unwrap();
    let address = listener.ip_address().unwrap().to_string();
    let node = RunningNode::start(options(directory, &address), listener).map_err(|error| error.text)?;
    Ok((node, Client::with_database(&address, NAME)))
}

fn segments(directory: &Path, begin: impl Fn(char) -> bool) -> Vec<PathBuf> {
    let names = fs::read_dir(directory).unwrap().map(|item| item.unwrap().path());
    let mut found: Vec<_> =
        names.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with(&begin)).collect();
    found.sort();
    found
}

#[test]
fn a_flipped_bit_costs_no_acknowledged_row_unless_the_loss_is_accepted() {
    let place = killed(40, 10);
    // Beside the segment in use there may be prepared ones.
    let mut open = segments(place.path(), |first| first == 'o').into_iter();
    let used = open.find(|path| !decode(&fs::read(path).unwrap()).batches.is_empty());
    let open = used.unwrap();
    let good = fs::read(&open).unwrap();
    let batch = decode(&good).batches[20];
    let mut text = String::new();
    // Wherever the bit is: in checksums, count, term, kind, or in the row.
    for byte in [0, 4, 8, 16, 24, 31, 400, batch.len - 1] {
        let mut bytes = good.clone();
        bytes[usize::try_from(batch.offset + byte).unwrap()] ^= 1;
        fs::write(&open, bytes).unwrap();
        text = start(place.path()).err().unwrap_or_else(|| panic!("started with byte {byte} changed"));
    }
    assert!(text.contains("checksum mismatch; entries ") && text.contains(" to 42 are lost; "), "{text}");
    assert!(text.len() < 299 && text.contains("dqlite_node_recover_ext()"), "{text}");

    let path = place.path().as_os_str().as_bytes();
    let (mut node, _) = Node::create(NodeId(1), Some(b"1"), Some(path));
    let member = Member { id: NodeId(1), address: b"127.0.0.1:1".to_vec(), role: Role::Voter };
    node.recover(vec![member]).unwrap();
    let (node, mut client) = start(place.path()).unwrap();
    let rows = client.query("SELECT count(*) FROM t", &[]).integer();
    assert!((10..30).contains(&rows), "{rows} rows");
    assert_eq!(node.stop(), 0);
}

#[test]
fn a_node_does_not_start_without_one_of_its_segments_and_names_the_gap() {
    let place = killed(90, 100_000);
    let closed = segments(place.path(), |first| first.is_ascii_digit());
    fs::remove_file(closed.last().unwrap()).unwrap();
    let text = start(place.path()).err().unwrap();
    assert!(text.contains(" first, found entry ") && text.contains(" are lost; "), "{text}");
}

#[test]
fn a_damaged_snapshot_costs_nothing_while_the_log_has_it_all_also_after_a_kill() {
    let place = killed_with(SnapshotPolicy::Exact { threshold: 64, trailing: 64, dynamic: false }, 300, 10);
    let snapshots = segments(place.path(), |first| first == 's');
    let index = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.split('-').nth(2).unwrap().parse::<u64>().unwrap()
    };
    let data = snapshots.iter().filter(|path| path.extension().is_none());
    let newest = data.max_by_key(|path| index(path)).unwrap();
    let mut bytes = fs::read(newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(newest, bytes).unwrap();
    let (_node, mut client) = start(place.path()).unwrap();
    assert_eq!(client.query("SELECT count(*) FROM t", &[]).integer(), 300);
}
