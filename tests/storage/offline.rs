//! Offline calls on directories made by the C library: create, recover and describe a node, and the files
//! that each may change.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use dqlite::admin::inspect::{Subject, inspect};
use dqlite::admin::member::Member;
use dqlite::admin::node::Node;
use dqlite::base::{EntryKind, NodeId, Role, Term};
use dqlite::codec::membership::Configuration;
use dqlite::disk::{DirectoryLock, SimulatedDisk};
use dqlite::format::names::FileName;
use dqlite::format::segment;
use dqlite::runtime::snapshot::check::check;
use dqlite::storage::loader::{LoadOptions, load_checked};
use tempfile::TempDir;

use crate::support::datadir::{Golden, load_all, rebuild};

const LOCK: &str = "dqlite-lock";

fn golden(name: &str) -> Golden {
    load_all().into_iter().find(|golden| golden.name == name).unwrap()
}

/// A real directory with the files, but those that begin with one of `without`.
fn directory(golden: &Golden, without: &[&str]) -> TempDir {
    let place = TempDir::new().unwrap();
    for (name, bytes) in &golden.files {
        if !without.iter().any(|start| name.starts_with(start)) {
            fs::write(place.path().join(name), bytes).unwrap();
        }
    }
    place
}

/// Every file but the lock.
fn files(place: &Path) -> BTreeMap<String, Vec<u8>> {
    let names = fs::read_dir(place).unwrap().map(|item| item.unwrap());
    let names = names.map(|item| (item.file_name().into_string().unwrap(), item.path()));
    names.filter(|(name, _)| name != LOCK).map(|(name, path)| (name, fs::read(path).unwrap())).collect()
}

fn node(place: &Path, id: u64) -> (Node, Option<String>) {
    let (node, failure) =
        Node::create(NodeId(id), Some(b"127.0.0.1:27991"), Some(place.as_os_str().as_bytes()));
    (node, failure.map(|failure| failure.text.unwrap_or_default()))
}

fn member(id: u64, address: &str, role: Role) -> Member {
    Member { id: NodeId(id), address: address.as_bytes().to_vec(), role }
}

/// The end of the log that the node reports.
fn last(node: &Node) -> (u64, u64) {
    let last = node.describe_last_entry().unwrap();
    (last.index.0, last.term.0)
}

#[test]
fn creating_a_node_deletes_what_was_never_finished_and_nothing_else() {
    let mut cleared = 0;
    for golden in load_all() {
        let place = directory(&golden, &[LOCK]);
        let mut expected = files(place.path());
        let (_, refused) = node(place.path(), 1);
        if refused.is_none() {
            let before = expected.len();
            expected
                .retain(|name, _| !matches!(FileName::parse(name), FileName::Temporary | FileName::Probe));
            cleared += before - expected.len();
        }
        assert!(files(place.path()) == expected, "{}: other files after create", golden.name);
    }
    assert!(cleared > 0, "no directory had left-overs");
}

#[test]
fn creating_a_node_beside_a_running_one_changes_nothing() {
    for golden in load_all() {
        let place = directory(&golden, &[]);
        let running = DirectoryLock::take(place.path()).unwrap();
        let before = files(place.path());
        drop(node(place.path(), 1));
        assert!(files(place.path()) == before, "{}: other files after create", golden.name);
        drop(running);
    }
}

#[test]
fn halves_of_both_snapshots_are_still_there_after_a_refused_start() {
    let place = directory(&golden("corrupt-snapshot-no-meta-both"), &[LOCK]);
    let before = files(place.path());
    let (mut node, refused) = node(place.path(), 1);
    assert_eq!(refused, None);
    node.bind(b"127.0.0.1:0").unwrap();
    let text = node.start().unwrap_err().text.unwrap();
    let c = "raft_start(): io: unexpected closed segment 0000000000000017-0000000000000024: first index should \
             have been 1";
    assert!(text.starts_with(c), "{text}");
    assert!(text.contains("only one of the two files of a snapshot found"), "{text}");
    assert!(files(place.path()) == before, "other files after the start");
}

#[test]
fn the_last_entry_is_what_the_c_library_says_with_and_without_metadata() {
    for (name, expected) in [
        ("c1186-roles", (16, 2)),
        ("c1186-recover", (17, 1)),
        ("c1186-recover-started", (18, 2)),
        ("c1186-three-leader", (11, 1)),
        ("c1186-three-follower", (11, 1)),
    ] {
        for without in [&[LOCK][..], &[LOCK, "metadata"]] {
            let place = directory(&golden(name), without);
            let before = files(place.path());
            let running = DirectoryLock::take(place.path()).unwrap();
            let (beside, refused) = node(place.path(), 2);
            assert_eq!((refused, last(&beside)), (None, expected), "{name} beside a running node");
            assert!(files(place.path()) == before, "{name}: changed beside a running node");
            drop(running);
            assert_eq!(last(&beside), expected, "{name}");
            let metadata = |files: BTreeMap<String, Vec<u8>>| {
                files.into_iter().filter(|(name, _)| name.starts_with("metadata")).collect::<Vec<_>>()
            };
            assert_eq!(metadata(files(place.path())), metadata(before), "{name}");
        }
    }
}

#[test]
fn a_recovery_appends_what_the_c_library_appends() {
    let place = directory(&golden("c1186-roles"), &[LOCK]);
    let (mut node, _) = node(place.path(), 1);
    let members = [member(1, "127.0.0.1:27991", Role::Voter), member(77, "127.0.0.1:27777", Role::Spare)];
    node.recover(members.to_vec()).unwrap();
    let expected = golden("c1186-recover").files;
    let mut found = files(place.path());
    // A file of ours alone: the state before the recovery.
    let kept = String::from_utf8(found.remove("cluster-before-recover.yaml").unwrap()).unwrap();
    assert!(kept.contains("# last entry: index 16, term 2\n"), "{kept}");
    let identity = String::from_utf8(found.remove("cluster-id-after-recover").unwrap()).unwrap();
    assert!(identity.contains(" recovered - 1 1,77 ") && identity.contains("\nentry 17 "), "{identity}");
    let names = |files: &BTreeMap<String, Vec<u8>>| {
        files.keys().filter(|name| *name != LOCK).cloned().collect::<Vec<_>>()
    };
    assert_eq!(names(&found), names(&expected));
    for (name, bytes) in &found {
        let ours = segment::decode(bytes);
        let c = segment::decode(&expected[name]);
        if name != "0000000000000017-0000000000000017" {
            assert!(*bytes == expected[name], "{name}");
            continue;
        }
        let [ours, c] = [&ours.entries[..], &c.entries[..]].map(|entries| {
            let [entry] = entries else { panic!("{name}: one entry expected, found {}", entries.len()) };
            (entry.term, entry.kind, entry.payload.len(), Configuration::decode(entry.payload).unwrap())
        });
        assert_eq!(ours, c);
        assert_eq!((ours.0, ours.1), (Term(1), EntryKind::Change));
    }
}

#[test]
fn a_recovery_of_one_of_many_voters_needs_no_metadata_and_only_a_later_start_does() {
    for name in ["c1186-three-leader", "c1186-three-follower", "c1186-recover", "c1186-recover-started"] {
        let voters = |count: u64| -> Vec<Member> {
            (1..=count).map(|id| member(id, &format!("127.0.0.1:2799{id}"), Role::Voter)).collect()
        };
        let place = directory(&golden(name), &[LOCK, "metadata"]);
        let (mut first, _) = node(place.path(), 2);
        let (index, _) = last(&first);
        let running = DirectoryLock::take(place.path()).unwrap();
        let before = files(place.path());
        first.recover(voters(3)).unwrap_err();
        assert!(files(place.path()) == before, "{name}: changed beside a running node");
        drop(running);
        first.recover(voters(3)).unwrap();
        assert_eq!(last(&first), (index + 1, 1), "{name}");
        assert!(files(place.path()).keys().all(|name| !name.starts_with("metadata")), "{name}");

        first.bind(b"127.0.0.1:0").unwrap();
        first.start().unwrap_or_else(|failure| panic!("{name}: {failure:?}"));
        first.stop().unwrap();
        for file in files(place.path()).keys().filter(|file| file.starts_with("metadata")) {
            fs::remove_file(place.path().join(file)).unwrap();
        }
        let (mut first, _) = node(place.path(), 2);
        first.bind(b"127.0.0.1:0").unwrap();
        let text = first.start().unwrap_err().text.unwrap();
        assert!(text.starts_with("raft_start(): io: neither metadata1 nor metadata2 is there"), "{text}");

        let (mut second, _) = node(place.path(), 1);
        second.recover(voters(1)).unwrap();
        assert_eq!(last(&second), (index + 2, 1), "{name}");
        second.bind(b"127.0.0.1:0").unwrap();
        second.start().unwrap_or_else(|failure| panic!("{name}: {failure:?}"));
        second.stop().unwrap();
    }
}

/// What an inspection reports: whether a node could start, and all findings.
fn inspected(place: &Path, id: u64) -> (bool, Vec<(Subject, String)>) {
    let mut found = Vec::new();
    let starts = inspect(place, NodeId(id), |subject, text| found.push((subject, text)));
    (starts, found)
}

#[test]
fn an_inspection_tells_what_a_start_finds_and_changes_nothing() {
    let mut sound = 0;
    let mut repaired = 0;
    let mut refused = 0;
    for mut golden in load_all() {
        // Zeros cost time here and nothing else.
        golden.files.values_mut().for_each(|bytes| bytes.truncate(48 << 10));
        let place = directory(&golden, &[]);
        let name = &golden.name;
        let before = files(place.path());
        let had_lock = place.path().join(LOCK).exists();
        let (starts, found) = inspected(place.path(), 1);
        assert!(files(place.path()) == before && place.path().join(LOCK).exists() == had_lock, "{name}");

        let mut disk = SimulatedDisk::new(1);
        golden.files.iter().for_each(|(name, bytes)| disk.put(name, bytes));
        let options = LoadOptions { auto_recovery: true, id: NodeId(1), wall_ns: 1 };
        let about =
            |wanted| found.iter().filter(move |(subject, _)| *subject == wanted).map(|(_, text)| text);
        let Ok(loaded) = load_checked(&mut disk, &options, &check) else {
            assert!(!starts && about(Subject::Error).count() == 1, "{name}: {found:?}");
            refused += 1;
            continue;
        };
        let images = rebuild(&loaded).into_iter().map(|(database, image)| (database, image.bytes().len()));
        let mut databases: Vec<_> = images.filter(|(_, length)| *length > 0).collect();
        databases.sort();
        let expected = databases.iter().map(|(database, length)| format!("{database}, {length} bytes"));
        let listed = found.iter().filter(|(subject, _)| matches!(subject, Subject::Database { .. }));
        let mut listed: Vec<_> = listed.map(|(_, text)| text.clone()).collect();
        listed.sort();
        assert_eq!((starts, listed), (true, expected.collect()), "{name}");
        let members = found.iter().filter(|(subject, _)| matches!(subject, Subject::Member(_)));
        assert_eq!(members.count(), loaded.configuration.servers.len(), "{name}");
        let repairs = loaded.notes.len() + usize::from(loaded.lacks.is_some());
        assert_eq!(about(Subject::Repair).count(), repairs, "{name}");
        *(if repairs == 0 { &mut sound } else { &mut repaired }) += 1;
        let mut voters = loaded.configuration.voters();
        if let (Some(voter), None) = (voters.next(), voters.next()) {
            // The names of files that are put aside have the time.
            let [unknown, known] = [0, voter.id.0].map(|id| {
                let (starts, found) = inspected(place.path(), id);
                (starts, found.iter().map(|(subject, _)| subject.clone()).collect::<Vec<_>>())
            });
            assert_eq!(unknown, known, "{name}");
        }
    }
    assert!(
        sound > 20 && repaired > 5 && refused > 5,
        "{sound} sound, {repaired} repaired, {refused} refused"
    );
}
