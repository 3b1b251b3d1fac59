use super::*;
use crate::base::{EntryKind, NodeId, Payload, Role, Term};
use crate::codec::identity::{ClusterId, Origin};
use crate::codec::membership::Server;
use crate::disk::SimulatedDisk;
use crate::disk::simulated::{Fault, Survival};

fn identity(id: u64) -> ClusterIdentity {
    ClusterIdentity::new(ClusterId(id), Origin::Founded)
}

fn only(id: u64) -> Configuration {
    Configuration { servers: vec![Server { id: NodeId(id), address: "a".to_owned(), role: Role::Voter }] }
}

/// The directory of cluster 1, which a recovery at entry 5 has made cluster 2.
fn recovered() -> SimulatedDisk {
    let mut disk = SimulatedDisk::new(1);
    write(&mut disk, &identity(1)).unwrap();
    let recovered = Recovered { identity: identity(2), entry: RecoveryEntry::new(Index(5), &only(1)) };
    disk.put(CLUSTER_ID_AFTER_RECOVER, recovered.lines().as_bytes());
    disk
}

#[test]
fn the_identity_of_a_recovery_counts_only_with_its_entry_and_then_for_good() {
    let payload = Payload::from_bytes(&only(1).encode());
    let entry = [Entry { index: Index(5), term: Term(1), kind: EntryKind::Change, payload }];
    for (entries, newest, index, expected, what) in [
        (&[][..], only(1), 5, 2, "as it was left"),
        (&entry[..], only(2), 9, 2, "another library has changed the members since"),
        (&[][..], only(1), 3, 1, "undone"),
        (&[][..], only(2), 5, 1, "undone, and another library has changed the members"),
    ] {
        let mut disk = recovered();
        let found = settle(&mut disk, LoadedLog { entries, configuration: (&newest, Index(index)) });
        assert_eq!(found.unwrap(), Some(identity(expected)), "{what}");
        assert_eq!(disk.content(CLUSTER_ID_AFTER_RECOVER), None, "{what}");
        disk.crash(Survival::Nothing);
        assert_eq!(read(&mut disk).unwrap(), Some(identity(expected)), "{what}");
    }
}

#[test]
fn without_a_log_an_identity_no_longer_binds() {
    let mut disk = SimulatedDisk::new(1);
    write(&mut disk, &identity(1)).unwrap();
    let log = LoadedLog { entries: &[], configuration: (&Configuration::default(), Index(0)) };
    let found = settle(&mut disk, log).unwrap().unwrap();
    assert_eq!((found.id, found.is_binding()), (ClusterId(1), false));
    assert_eq!(read(&mut disk).unwrap(), Some(found));
}

#[test]
fn a_damaged_file_is_no_identity() {
    for content in [&b""[..], b"\xff\0", b"0000000000000001 founded - 0 - 00000000\n", &[b'1'; 1 << 20]] {
        let mut disk = SimulatedDisk::new(1);
        disk.put(CLUSTER_ID, content);
        assert_eq!(read(&mut disk).unwrap(), None);
    }
}

#[test]
fn a_power_failure_leaves_the_old_identity_or_the_new_one() {
    let mut begun = SimulatedDisk::new(1);
    write(&mut begun, &identity(1)).unwrap();
    for (number, seed) in (0..8).flat_map(|number| (0..16).map(move |seed| (number, seed))) {
        let mut disk = begun.fork(seed);
        disk.fail_at(number, Fault::PowerOff);
        let done = write(&mut disk, &identity(2)).is_ok();
        disk.crash(if seed == 0 { Survival::Nothing } else { Survival::Torn });
        let found = read(&mut disk.fork(seed)).unwrap();
        assert!(found == Some(identity(2)) || (!done && found == Some(identity(1))), "{number}: {found:?}");
    }
}

#[test]
fn a_command_with_the_bytes_of_a_configuration_is_not_the_entry_of_a_recovery() {
    let payload = Payload::from_bytes(&only(1).encode());
    let entries = [Entry { index: Index(5), term: Term(1), kind: EntryKind::Command, payload }];
    let log = LoadedLog { entries: &entries, configuration: (&only(1), Index(3)) };
    assert_eq!(settle(&mut recovered(), log).unwrap(), Some(identity(1)));
}

#[test]
fn after_a_foreign_recovery_only_a_sole_member_without_an_identity_gets_no_provisional_one() {
    let pair = Configuration { servers: [only(1).servers, only(2).servers].concat() };
    for (members, had_identity, is_provisional) in
        [(only(1), false, false), (only(1), true, true), (pair, false, true)]
    {
        let mut disk = SimulatedDisk::new(1);
        if had_identity {
            write(&mut disk, &identity(1)).unwrap();
        }
        let entry = RecoveryEntry::new(Index(5), &members);
        void_unless_of(&mut disk, entry, LoadedLog { entries: &[], configuration: (&members, Index(5)) })
            .unwrap();
        let found = read(&mut disk).unwrap().map(|found| (found.id, found.is_binding()));
        assert_eq!(found, is_provisional.then_some((entry.provisional_id(), false)));
    }
}

#[test]
fn an_identity_that_cannot_be_stored_leaves_the_old_one_and_no_other_file() {
    // The write, the sync and the rename.
    for number in 1..=3 {
        let mut disk = SimulatedDisk::new(1);
        write(&mut disk, &identity(1)).unwrap();
        let before = disk.list().unwrap();
        disk.fail_at(number, Fault::NoSpace);
        write(&mut disk, &identity(2)).unwrap_err();
        assert_eq!(disk.list().unwrap(), before, "operation {number}");
        assert_eq!(read(&mut disk).unwrap(), Some(identity(1)));
    }
}

#[test]
fn a_recovery_does_not_void_the_identity_that_it_has_made() {
    for has_started in [false, true] {
        let mut disk = recovered();
        let log = LoadedLog { entries: &[], configuration: (&only(1), Index(5)) };
        if has_started {
            settle(&mut disk, log).unwrap();
        }
        void_unless_of(&mut disk, RecoveryEntry::new(Index(5), &only(1)), log).unwrap();
        assert_eq!(settle(&mut disk, log).unwrap(), Some(identity(2)));
    }
}
