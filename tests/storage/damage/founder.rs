//! The node that began a cluster has lost the entries that added the others.

use dqlite::base::{Index, Term};
use dqlite::disk::simulated::{Fault, Survival};
use dqlite::format::segment::decode;
use dqlite::runtime::settings::MemorySetting::Unset;

use super::directory::Content::Rows;
use super::directory::{Directory, Files, disk_of, files, start, writer};

/// Rows in entries 2 and 3, then the other voters, then a segment with rows. A bit of an entry is flipped.
fn damaged(voters: u64, entry: usize, byte: u64) -> (Directory, Files) {
    let mut node = Directory::new(Unset);
    node.write(&[Rows(512), Rows(512)]);
    node.grow(voters);
    node.write(&[Rows(8192), Rows(4096), Rows(512)]);
    let mut files = files(&node.disk);
    let bytes = files.get_mut("open-1").unwrap();
    let at = usize::try_from(decode(bytes).batches[entry - 2].offset + byte).unwrap();
    bytes[at] ^= 1;
    (node, files)
}

#[test]
fn it_stays_a_member_through_power_failures_and_while_it_catches_up() {
    let (node, files) = damaged(3, 2, 100);
    for number in 0.. {
        let mut is_done = false;
        for survival in [Survival::Nothing, Survival::Torn, Survival::Everything] {
            let disk = disk_of(&files).fork(number);
            disk.fail_at(number, Fault::PowerOff);
            is_done = start(&disk, Unset).is_ok();
            disk.crash(survival);
            for (_, entry) in node.log.range(Index(2)..) {
                let loaded = start(&disk, Unset).unwrap_or_else(|text| panic!("operation {number}: {text}"));
                let found = &loaded.restored.consensus;
                assert_eq!(found.lacks, Some((Term(1), node.last())), "operation {number}");
                assert!(
                    found.configuration.voters().count() > 1,
                    "operation {number}, entry {}",
                    entry.index
                );
                writer(&disk, loaded.writer).append(&[vec![entry.clone()]]).unwrap();
            }
            assert_eq!(start(&disk, Unset).unwrap().restored.consensus.lacks, None);
        }
        if is_done {
            return;
        }
    }
}

#[test]
fn it_is_told_to_recover_alone_only_if_no_lost_entry_can_have_added_a_voter() {
    let advice = |voters, entry, byte| start(&disk_of(&damaged(voters, entry, byte).1), Unset).unwrap_err();
    let text = advice(1, 3, 100);
    assert!(text.contains("; entries 3 to 6 are lost; restore the directory, or accept the loss"), "{text}");
    // The data or the head of the entry that adds the second voter; a head that may have been such a one.
    for text in [advice(2, 4, 40), advice(2, 4, 12), advice(1, 3, 12)] {
        assert!(text.contains(" are lost; if there are other voters, replace this node; only if "), "{text}");
    }
}
