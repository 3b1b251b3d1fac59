//! A last write that is torn: the node starts by itself, whatever clients have stored in it.

use dqlite::base::{Entry, EntryKind, Index, Payload, Term};
use dqlite::disk::SimulatedDisk;
use dqlite::disk::simulated::{Fault, Survival};
use dqlite::format::segment::{Before, encode_batch};
use dqlite::runtime::settings::MemorySetting::Unset;

use super::directory::Content::{self, Barrier, Page, Rows, Voters};
use super::directory::{Directory, Files, disk_of, entry, files, noise, start};

/// The bytes of a log from `first` on.
fn batches(first: u64, contents: &[Content]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (index, content) in (first..).zip(contents) {
        encode_batch(&[entry(Index(index), Term(1), content)], Before::Durable, &mut bytes);
    }
    bytes
}

/// A page that ends with the value, as that of a table with one row does.
fn page_with(value: &[u8]) -> Content {
    Page([&noise(1, 4096 - value.len()), value].concat())
}

/// Entry 2 and then one write of `last`. Returns the files for each set of its sectors that a power failure
/// can have left unwritten.
fn torn(last: &[&[Content]]) -> impl Iterator<Item = Files> + use<> {
    let mut node = Directory::new(Unset);
    node.write(&[Rows(512)]);
    node.try_write(last).unwrap();
    let whole = files(&node.disk);
    let (name, place) = node.place_of_last_write().unwrap();
    let sectors: Vec<usize> = (place.start / 512..place.end.div_ceil(512)).collect();
    (1..1u32 << sectors.len()).map(move |unwritten| {
        let mut files = whole.clone();
        for (_, sector) in sectors.iter().enumerate().filter(|(bit, _)| unwritten >> bit & 1 == 1) {
            files.get_mut(&name).unwrap()[place.start.max(sector * 512)..(sector + 1) * 512].fill(0);
        }
        files
    })
}

fn check_start(disk: &SimulatedDisk) {
    let found = start(disk, Unset).unwrap().restored.consensus;
    assert!(found.entries.len() >= 2 && found.lacks.is_none());
}

#[test]
fn every_way_to_tear_a_write_of_several_batches_starts_and_its_bytes_are_kept() {
    for before in torn(&[&[Rows(512)], &[Rows(512), Rows(512)], &[Barrier], &[Rows(1024)]]) {
        let disk = disk_of(&before);
        check_start(&disk);
        let is_clean = dqlite::format::segment::decode(&before["open-1"]).tail_zero;
        assert_eq!(disk.content("corrupt-1-open-1").as_ref(), (!is_clean).then_some(&before["open-1"]));
    }
}

#[test]
fn values_that_look_like_batches_cause_no_refusal() {
    let mut no_command = Vec::new();
    let payload = Payload::from_bytes(&[7; 8]);
    let next = Entry { index: Index(4), term: Term(1), kind: EntryKind::Command, payload };
    encode_batch(&[next], Before::Durable, &mut no_command);
    for value in [
        // Segments of this node and of an older cluster.
        batches(1, &[Voters(1), Rows(512), Barrier]),
        batches(1000, &[Barrier, Rows(512), Barrier]),
        // The next index, with a head alone, with other data, and within a longer value.
        batches(4, &[Rows(4096)])[..32].to_vec(),
        no_command,
        [batches(4, &[Voters(2), Barrier]), vec![7; 64]].concat(),
    ] {
        // Those in which the sectors of the value were written: the others have nothing to mistake.
        for files in torn(&[&[page_with(&value)]]).take(31) {
            check_start(&disk_of(&files));
        }
    }
}

#[test]
fn a_value_that_is_exactly_the_next_batch_causes_no_refusal_after_any_power_failure() {
    for number in 0.. {
        let mut node = Directory::new(Unset);
        node.write(&[Rows(512)]);
        node.disk.fail_at(number, Fault::PowerOff);
        let is_done = node.try_write(&[&[Rows(512)], &[page_with(&batches(5, &[Barrier]))]]).is_ok();
        for seed in 0..100 {
            let disk = node.disk.fork(seed);
            disk.crash(Survival::Torn);
            check_start(&disk);
        }
        if is_done {
            return;
        }
    }
}

#[test]
fn a_torn_write_does_not_keep_a_node_on_a_full_disk_from_starting() {
    for (last, is_kept) in [(Rows(512), true), (Rows(8192), false)] {
        let before = torn(&[&[last]]).next().unwrap();
        let disk = disk_of(&before);
        disk.set_capacity(Some(disk.used_bytes()));
        check_start(&disk);
        let kept = disk.content("corrupt-1-open-1");
        assert_eq!(kept.is_some(), is_kept);
        assert!(kept.is_none_or(|kept| kept.ends_with(&noise(3, 200)[100..])));
    }
}

#[test]
fn damage_is_found_also_when_the_last_write_is_torn() {
    for mut files in torn(&[&[Rows(512)]]) {
        let bytes = files.get_mut("open-1").unwrap();
        if bytes[600..632].iter().any(|byte| *byte != 0) {
            bytes[20] ^= 1;
            assert!(start(&disk_of(&files), Unset).unwrap_err().contains("; entries 2 to 3 are lost; "));
        }
    }
}
