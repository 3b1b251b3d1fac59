mod records;

use super::*;
use crate::base::{Entry, EntryKind, NodeId, Payload, Role};
use crate::disk::SimulatedDisk;
use crate::disk::simulated::{Fault, Survival};
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use crate::storage::identity::settle;

fn servers(ids: &[u64]) -> Configuration {
    let server = |&id: &u64| Server { id: NodeId(id), address: id.to_string(), role: Role::Voter };
    Configuration { servers: ids.iter().map(server).collect() }
}

fn load(disk: &mut SimulatedDisk) -> Result<Loaded<()>, String> {
    let options = LoadOptions { auto_recovery: false, id: NodeId(1), wall_ns: 7 };
    loader::load_offline(disk, &options).map_err(|error| error.to_string())
}

fn recover(disk: &mut SimulatedDisk) -> Result<(), String> {
    let loaded = load(disk)?;
    change(disk, &loaded, &servers(&[1])).map_err(|error| error.to_string())
}

/// The directory of a killed node, from a cluster of three: two entries, the second in an open segment.
fn killed() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    for (name, index) in [("0000000000000001-0000000000000001", 1), ("open-1", 2)] {
        let payload = Payload::from_bytes(&servers(&[1, 2, 3]).encode());
        let entry = Entry { index: Index(index), term: Term(4), kind: EntryKind::Change, payload };
        let mut bytes = SEGMENT_HEADER.to_vec();
        encode_batch(&[entry], Before::Durable, &mut bytes);
        if index == 2 {
            bytes.resize(4096, 0);
        }
        disk.put(name, &bytes);
    }
    disk
}

/// Simulates a power failure at each operation of a recovery of `begun`, whose log ends at `last`. Syncs
/// of the class `ignored` have no effect. Returns the first error.
fn sweep(begun: &SimulatedDisk, last: u64, ignored: Option<&str>) -> Result<(), String> {
    for number in 0.. {
        let mut done = false;
        for seed in 0..16 {
            let mut disk = begun.fork(seed);
            disk.ignore_syncs(ignored);
            disk.fail_at(number, Fault::PowerOff);
            done = recover(&mut disk).is_ok();
            let left = done.then(|| disk.fork(seed));
            disk.crash(if seed == 0 { Survival::Nothing } else { Survival::Torn });
            let lengths = |mut disk: SimulatedDisk| disk.list().unwrap();
            if left.is_some_and(|left| lengths(left) != lengths(disk.fork(seed))) {
                return Err("what a recovery left is not durable".to_owned());
            }
            let loaded = load(&mut disk.fork(seed))?;
            let members = if last == 2 { servers(&[1, 2, 3]) } else { servers(&[1]) };
            let old = !done && loaded.last_index == Index(last) && loaded.configuration == members;
            let new = loaded.last_index == Index(last + 1) && loaded.configuration == servers(&[1]);
            if !old && !new {
                return Err(format!("a log up to {} after operation {number}", loaded.last_index));
            }
            check_backup(&disk, loaded.last_index, number)?;
            let configuration = (&loaded.configuration, loaded.configuration_index);
            let log = LoadedLog { entries: &loaded.entries, configuration };
            if new && settle(&mut disk.fork(seed), log).unwrap().is_none() {
                return Err(format!("new members without an identity after operation {number}"));
            }
            // The operator repeats an interrupted recovery.
            recover(&mut disk)?;
            let again = load(&mut disk)?.last_index;
            check_backup(&disk, again, number)?;
        }
        if done {
            return Ok(());
        }
    }
    Ok(())
}

/// Checks that the backup has the three members of entry 2 and the way back, if there are new members.
fn check_backup(disk: &SimulatedDisk, last: Index, number: u64) -> Result<(), String> {
    let text = disk.content(backup::NAME).map(|bytes| String::from_utf8(bytes).unwrap());
    let Some(text) = text.filter(|text| !text.is_empty() || last > Index(2)) else {
        let fine = last == Index(2) && disk.content(backup::NAME).is_none();
        return if fine { Ok(()) } else { Err(format!("no backup after operation {number}")) };
    };
    let added =
        (3..=last.0).all(|at| text.contains(&format!("# added: {}\n", closed_name(Index(at), Index(at)))));
    let whole = text.contains("# last entry: index 2, term 4\n") && text.ends_with("  ID: 3\n  Role: 0\n");
    if whole && added { Ok(()) } else { Err(format!("after operation {number} it is kept that\n{text}")) }
}

#[test]
fn an_interrupted_recovery_has_happened_or_not_and_every_sync_of_it_is_needed() {
    sweep(&killed(), 2, None).unwrap();
    let mut disk = killed();
    recover(&mut disk).unwrap();
    let classes = disk.sync_classes();
    let needless: Vec<_> = classes.iter().filter(|class| sweep(&killed(), 2, Some(class)).is_ok()).collect();
    // The last sync of a load that had nothing to write, and one that the sync after the backup's rename
    // repeats.
    assert_eq!(needless, ["sync_dir: nothing", "sync_dir: rename open-# #-#"]);
    assert!(classes.len() >= 6, "{classes:?}");
}

#[test]
fn a_second_recovery_that_is_interrupted_keeps_what_was_before_the_first() {
    let mut disk = killed();
    recover(&mut disk).unwrap();
    sweep(&disk, 3, None).unwrap();
}

#[test]
fn a_recovery_is_undone_by_deleting_what_it_added() {
    let mut disk = killed();
    recover(&mut disk).unwrap();
    recover(&mut disk).unwrap();
    let text = String::from_utf8(disk.content(backup::NAME).unwrap()).unwrap();
    for name in text.lines().filter_map(|line| line.strip_prefix("# added: ")) {
        disk.unlink(name).unwrap();
    }
    let loaded = load(&mut disk).unwrap();
    assert_eq!((loaded.last_index, loaded.last_term), (Index(2), Term(4)));
    assert_eq!(loaded.configuration, servers(&[1, 2, 3]));
}
