//! Memory of an inspection, for a directory with more data than it may keep.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use dqlite::admin::inspect::inspect;
use dqlite::base::NodeId;
use dqlite::disk::{Disk, RealDisk};
use dqlite::format::names::snapshot_name;
use dqlite::node::snapshots::policy::SnapshotPolicy;
use dqlite::pages::MemoryBudget;
use dqlite::runtime::settings::MemorySetting;
use dqlite::storage::snapshots::complete_snapshots;

use crate::Alone;
use crate::support::client::Client;
use crate::support::cluster::wait_for;
use crate::support::node::TestNode;

/// The variable that makes this program an inspection; its value is the directory.
const DIRECTORY: &str = "HOSTILE_INSPECTED";

const DATA_MIB: u64 = 80;

fn peak_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

/// Not a test: the code of that process.
#[test]
fn the_process_of_an_inspection() {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return };
    let before = peak_mib();
    inspect(Path::new(&directory), NodeId(1), |subject, text| println!("{subject:?}: {text}"));
    let grown = peak_mib() - before;
    println!("{grown} MiB");
    assert!(grown < DATA_MIB * 3 / 4, "{grown} MiB");
}

/// The findings of an inspection in a process of its own, which checks its memory.
#[track_caller]
fn inspected(node: &TestNode) -> String {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "inspection::the_process_of_an_inspection", "--nocapture"])
        .env(DIRECTORY, node.directory())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_sound(found: &str) {
    let is_sound = ["Repair", "Damage", "Error"].iter().all(|subject| !found.contains(subject));
    assert!(is_sound && found.contains("Database { name: \"test\", "), "{found}");
}

/// Starts the node until it has made a snapshot, and returns the name of that.
fn snapshot(node: &mut TestNode, compression: bool, memory: MemorySetting) -> String {
    node.change_options(|options| {
        (options.compression, options.settings.memory) = (compression, memory);
        options.snapshots = SnapshotPolicy::Exact { threshold: 4, trailing: 4, dynamic: false };
        options.settings.exact_snapshots = true;
    });
    let mut disk = RealDisk::open(node.directory()).unwrap();
    let mut newest = || complete_snapshots(&disk.list().unwrap()).pop();
    node.start_again();
    let mut client = Client::with_database(node.address(), "other");
    // Earlier ones may be made while the log is applied.
    let last = node.stats().last;
    wait_for("a snapshot", || {
        client.exec("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1)", &[]).assert_ok();
        newest().filter(|name| name.index > last)
    });
    node.stop();
    snapshot_name(newest().unwrap())
}

fn write(node: &TestNode, mib: u64) {
    let mut client = Client::with_database(node.address(), "test");
    for _ in 0..mib / 2 {
        client
            .exec("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(zeroblob(2 << 20))", &[])
            .assert_ok();
    }
}

#[test]
fn an_inspection_keeps_neither_the_log_nor_any_kind_of_snapshot_in_memory() {
    let _alone = Alone::new();
    let never = SnapshotPolicy::Exact { threshold: 1 << 20, trailing: 1 << 20, dynamic: false };
    let mut node = TestNode::start_with(|options| options.snapshots = never);
    write(&node, DATA_MIB);
    node.stop();
    assert_sound(&inspected(&node));

    snapshot(&mut node, true, MemorySetting::Unset);
    assert_sound(&inspected(&node));

    let raw = snapshot(&mut node, false, MemorySetting::Unset);
    assert_sound(&inspected(&node));
    // A whole page has the link to the next overflow page, wherever it begins.
    let file = std::fs::File::options().read(true).write(true).open(node.directory().join(&raw)).unwrap();
    let at = (DATA_MIB - 1) << 20;
    let mut sound = [0; 4096];
    file.read_exact_at(&mut sound, at).unwrap();
    file.write_all_at(&[0xff; 4096], at).unwrap();
    assert!(inspected(&node).contains(&raw), "pages that are not in memory are checked too");
    file.write_all_at(&sound, at).unwrap();

    snapshot(&mut node, true, MemorySetting::Budget(MemoryBudget { bytes: 16 << 20, table_above: 0 }));
    node.change_options(|options| options.snapshots = never);
    node.start_again();
    write(&node, 16);
    node.stop();
    // Pages of the log that the inspection has dropped are not looked for in the page file.
    assert_sound(&inspected(&node));
}
