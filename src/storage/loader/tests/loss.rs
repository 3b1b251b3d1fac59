//! Directories that have lost durable entries.

use super::*;
use crate::storage::loader::{load_offline, load_to_recover};
use crate::storage::records::RecoveryEntry;

/// Entries 1 to 6 of term 3 of a cluster of `ids`, the fifth of them damaged.
fn damaged(ids: &[u64]) -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    put_segment(&disk, 1, &[3; 6], ids);
    put_metadata(&disk, 3);
    let name = closed_name(Index(1), Index(6));
    let mut bytes = disk.content(&name).unwrap();
    let place = bytes.len() - 41;
    bytes[place] ^= 1;
    disk.put(&name, &bytes);
    disk
}

#[test]
fn the_only_voter_says_what_is_lost_and_starts_when_that_was_accepted() {
    let mut disk = damaged(&[2]);
    let before = disk.list().unwrap();
    let text = start(&mut disk, 2).unwrap_err();
    assert!(
        text.contains("; entries 5 to 6 are lost; restore the directory, or accept the loss: "),
        "{text}"
    );
    let options = LoadOptions { auto_recovery: true, id: NodeId(2), wall_ns: 7 };
    assert_eq!(load_offline(&mut disk, &options).unwrap_err().to_string(), text);
    assert_eq!(disk.list().unwrap(), before, "a refusal leaves the directory as it was");
    let strict = LoadOptions { auto_recovery: false, ..options };
    load_to_recover(&mut disk, &strict).unwrap_err();

    let accepted = load_to_recover(&mut disk, &options).unwrap();
    assert_eq!((accepted.last_index, accepted.lacks), (Index(4), Some((Term(3), Index(6)))));
    start(&mut disk, 2).expect_err("the loss counts until the recovery has appended its entry");
    disk.put(&closed_name(Index(5), Index(5)), &RecoveryEntry::segment(Index(5), &servers(&[2]), Term(3)));
    assert_eq!(start(&mut disk, 2).unwrap().given_up, Some(Index(6)));
}

#[test]
fn a_member_of_a_cluster_remembers_what_it_lacks_until_it_has_it_again() {
    let mut disk = damaged(&[1, 2, 3]);
    for _ in 0..2 {
        let loaded = start(&mut disk, 2).unwrap();
        assert_eq!((loaded.last_index, loaded.lacks), (Index(4), Some((Term(3), Index(6)))));
        disk.crash(Survival::Nothing);
        assert!(disk.content("lacking-3-6").is_some());
    }
    put_segment(&disk, 5, &[3, 3], &[]);
    assert_eq!(start(&mut disk, 2).unwrap().lacks, None);
    assert_eq!(disk.content("lacking-3-6"), None);
}

#[test]
fn a_member_that_loses_power_while_it_starts_remembers_even_so() {
    for number in 0.. {
        let mut done = false;
        for survival in [Survival::Nothing, Survival::Torn, Survival::Everything] {
            let mut disk = damaged(&[1, 2, 3]).fork(number);
            disk.fail_at(number, Fault::PowerOff);
            done = start(&mut disk, 2).is_ok();
            disk.crash(survival);
            let loaded = start(&mut disk, 2).unwrap();
            let found = (loaded.last_index, loaded.lacks);
            assert_eq!(found, (Index(4), Some((Term(3), Index(6)))), "operation {number}, {survival:?}");
        }
        if done {
            break;
        }
    }
}

#[test]
fn a_missing_segment_keeps_a_member_from_starting_too() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 3);
    put_segment(&disk, 1, &[3; 2], &[1, 2, 3]);
    put_segment(&disk, 5, &[3; 2], &[]);
    disk.rename(&closed_name(Index(5), Index(6)), "open-4").unwrap();
    let text = start(&mut disk, 2).unwrap_err();
    let expected = "io: open-4: expected entry 3 first, found entry 5; entries 3 to 6 are lost; restore";
    assert!(text.starts_with(expected), "{text}");
}

#[test]
fn an_open_segment_whose_entries_the_log_has_is_refused_without_the_claim_of_a_loss() {
    for (terms, is_outdated) in [(&[3, 3][..], true), (&[3; 4], true), (&[3; 5], false), (&[2, 2], false)] {
        let mut disk = SimulatedDisk::new(1);
        put_metadata(&disk, 3);
        put_segment(&disk, 1, &[2; 2], &[2]);
        put_segment(&disk, 3, terms, &[]);
        disk.rename(&closed_name(Index(3), Index(2 + terms.len() as u64)), "open-1").unwrap();
        put_segment(&disk, 3, &[3; 4], &[]);
        let text = start(&mut disk, 2).unwrap_err();
        assert_eq!(text.contains("rsync --delete"), is_outdated, "{text}");
        assert_eq!(text.contains("lost") || text.contains("recover"), !is_outdated, "{text}");
    }
}
