//! The writer against a disk that loses, tears and refuses writes.

mod c_start;
mod copies;
mod count;
mod crash;
mod erase;
mod keep;
mod order;
mod pieces;
mod random;
mod room;
mod script;

use std::io;

use super::super::{FinishedSnapshot, PageSource, SnapshotHeader, write_snapshot};
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Role, Term};
use crate::codec::membership::{Configuration, Server, SnapshotMeta};
use crate::disk::{Disk, SimulatedDisk};
use crate::storage::StorageError;
use crate::storage::io::Io;
use crate::storage::segment_file::Preparation;

use super::{DirectoryWriter, WriterConfig, WriterState};

/// Segments of 8 blocks of 512 bytes, so that scripts fill some.
pub(super) fn small(prewrite: bool) -> WriterConfig {
    WriterConfig { block_size: 512, segment_bytes: 4096, prewrite }
}

pub(super) fn fresh(disk: &SimulatedDisk) -> DirectoryWriter<SimulatedDisk> {
    let state = WriterState { next_index: Index(1), ..WriterState::default() };
    DirectoryWriter::new(disk.clone(), state, small(false))
}

/// Prepares the next segment, as the thread beside the writer does it.
pub(in crate::storage) fn prepare<D: Disk + Clone>(
    writer: &mut DirectoryWriter<D>,
    disk: &D,
) -> Result<(), StorageError> {
    let Some(mut preparation) = writer.take_preparation()? else { return Ok(()) };
    let outcome = loop {
        match preparation.step_on(disk.clone()) {
            Ok(true) => {}
            ended => break ended.map(drop),
        }
    };
    writer.give_back(preparation, outcome.clone())?;
    outcome
}

/// A cluster of node 1 alone.
fn alone(address: &str) -> Configuration {
    let server = Server { id: NodeId(1), address: address.to_owned(), role: Role::Voter };
    Configuration { servers: vec![server] }
}

/// An entry whose bytes contain its index and term, so that an old one in a wrong place is found. The first
/// one of a log is a configuration.
pub(super) fn entry(index: u64, term: u64, len: usize) -> Entry {
    if index == 1 && len >= 24 {
        let address = format!("{term:.>width$}", width = len - 19);
        let kind = EntryKind::Change;
        let payload = Payload::from_bytes(&alone(&address).encode());
        return Entry { index: Index(1), term: Term(term), kind, payload };
    }
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        bytes.extend_from_slice(&(index * 1_000_003 + term * 7919 + bytes.len() as u64).to_le_bytes());
    }
    Entry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Command,
        payload: Payload::from_bytes(&bytes),
    }
}

/// `count` entries from `first` on.
pub(super) fn entries(first: u64, count: u64, term: u64, len: usize) -> Vec<Entry> {
    (first..first + count).map(|index| entry(index, term, len)).collect()
}

/// A database of two small pages.
pub(super) struct TwoPages;

impl PageSource for TwoPages {
    fn name(&self) -> &[u8] {
        b"main.db"
    }
    fn page_size(&self) -> u32 {
        512
    }
    fn n_pages(&self) -> u32 {
        2
    }
    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        let byte = u8::try_from(number).unwrap();
        let mut page: Vec<u8> = (0..512u32).map(|at| byte ^ u8::try_from(at % 251).unwrap()).collect();
        if number == 1 {
            page[..16].copy_from_slice(b"SQLite format 3\0");
            page[16..18].copy_from_slice(&[2, 0]);
            page[24..32].copy_from_slice(&[0, 0, 0, 1, 0, 0, 0, 2]);
            page[92..96].copy_from_slice(&[0, 0, 0, 1]);
        }
        out.append(&mut page);
        Ok(())
    }
}

/// The checksum of the payload of a snapshot of [`TwoPages`].
pub(super) fn two_pages_checksum() -> u32 {
    let mut payload = Vec::new();
    for word in [1, 1, u64::from_le_bytes(*b"main.db\0"), 1024, 0] {
        payload.extend_from_slice(&word.to_le_bytes());
    }
    TwoPages.page(1, &mut payload).unwrap();
    TwoPages.page(2, &mut payload).unwrap();
    crate::base::crc::checksum(0, &payload)
}

pub(super) fn header(index: u64, term: u64) -> SnapshotHeader {
    let index = Index(index);
    let term = Term(term);
    let meta = SnapshotMeta { index, term, configuration: alone("a"), configuration_index: Index(1) };
    SnapshotHeader::new(meta, 7)
}

pub(super) fn snapshot(disk: &SimulatedDisk, index: u64, term: u64) -> FinishedSnapshot {
    write_snapshot(&mut disk.clone(), &header(index, term), &[TwoPages], true).unwrap()
}

pub(super) fn names(disk: &SimulatedDisk) -> Vec<String> {
    disk.clone().list().unwrap().into_iter().map(|(name, _)| name).collect()
}

#[test]
fn a_batch_of_many_bytes_is_written_as_several() {
    let sized = |mib: usize| Entry { payload: Payload::on_disk(mib << 20), ..entry(2, 1, 8) };
    let batches = [[3, 5, 1, 20, 2, 2].map(sized).to_vec(), vec![sized(1)]];
    assert_eq!(super::split_batches(&batches).map(<[Entry]>::len).collect::<Vec<_>>(), [2, 1, 1, 2, 1]);
}

#[test]
fn nothing_is_appended_to_segments_that_do_not_lead_up_to_the_next_entry() {
    for closed in [&[(1, 2), (4, 5)][..], &[(1, 2)], &[]] {
        let disk = SimulatedDisk::new(1);
        let closed = closed.iter().map(|&(first, last)| (Index(first), Index(last))).collect();
        let state = WriterState { next_index: Index(6), closed, ..WriterState::default() };
        let mut writer = DirectoryWriter::new(disk.clone(), state, small(false));
        let text = writer.append(&[entries(6, 1, 1, 8)]).unwrap_err().to_string();
        assert!(text.contains("begin: expected a "), "{text}");
        assert_eq!(disk.operations(), 0);
    }
}

#[test]
fn an_append_without_entries_needs_no_disk_space() {
    let disk = SimulatedDisk::new(1);
    disk.set_capacity(Some(0));
    fresh(&disk).append(&[Vec::new()]).unwrap();
    assert_eq!(disk.operations(), 0);
}

#[test]
fn a_segment_takes_no_batch_before_its_name_is_durable() {
    for steps in 0..=4 {
        let disk = SimulatedDisk::new(1);
        let mut preparation = Preparation::new(1, 4096, false);
        for _ in 0..steps {
            preparation.step_on(disk.clone()).unwrap();
        }
        disk.crash(crate::disk::simulated::Survival::Nothing);
        assert_eq!(preparation.into_segment().is_some(), disk.content("open-1").is_some(), "{steps} steps");
    }
}

#[test]
fn erasing_a_failed_write_does_not_grow_a_segment_beyond_its_durable_length() {
    let disk = SimulatedDisk::new(1);
    let mut io = Io::new(disk.clone());
    let mut preparation = Preparation::new(1, 4096, false);
    preparation.make_usable(&mut io, [4096; 2]).unwrap();
    let mut segment = preparation.into_segment().unwrap();
    let clean = disk.content("open-1");
    disk.clone().write_at(&mut segment.file, segment.used, &[7; 5000]).unwrap();
    segment.dirty_to = segment.used + 5000;
    segment.clean_tail(&mut io).unwrap();
    assert!(disk.content("open-1") == clean);
}

#[test]
fn a_truncation_after_the_last_entry_touches_no_file() {
    let disk = SimulatedDisk::new(1);
    let mut writer = fresh(&disk);
    writer.append(&[entries(1, 3, 1, 64)]).unwrap();
    disk.take_trace();
    for from in [4, 9] {
        writer.truncate(Index(from)).unwrap();
        assert_eq!(disk.take_trace(), [""; 0], "from {from}");
    }
    assert_eq!(writer.next_index(), Index(4));
}

#[test]
fn zeros_are_written_ahead_only_with_prewrite_and_only_when_they_run_out() {
    for prewrite in [false, true] {
        let disk = SimulatedDisk::new(1);
        let config = WriterConfig { segment_bytes: 1 << 20, ..small(prewrite) };
        let mut writer = DirectoryWriter::new(disk.clone(), WriterState::default(), config);
        writer.append(&[entries(1, 1, 1, 64)]).unwrap();
        let writes = [4096, 4096, 2 * crate::storage::ZERO_STEP_BYTES].map(|bytes| {
            let before = disk.operations();
            writer.zero_ahead(bytes).unwrap();
            disk.operations() > before
        });
        assert_eq!(writes, [prewrite, false, prewrite]);
    }
}

/// C orders snapshots by their term first, and a recovery lowers the term.
#[test]
fn a_replaced_snapshot_of_a_higher_term_never_outlives_its_log() {
    let segment = crate::format::names::closed_name(Index(1), Index(6));
    for number in 0.. {
        let disk = SimulatedDisk::new(1);
        let mut writer = fresh(&disk);
        writer.append(&[entries(1, 6, 5, 64)]).unwrap();
        writer.install_snapshot_files(snapshot(&disk, 3, 5), 100).unwrap();
        let received = snapshot(&disk, 10, 2);
        disk.fail_at(number, crate::disk::simulated::Fault::PowerOff);
        let is_done = writer.restore_snapshot(received).is_ok();
        for (seed, survival) in script::survivals(64) {
            let left = disk.fork(seed);
            left.crash(survival);
            let found = names(&left);
            let is_whole = found.iter().filter(|name| name.starts_with("snapshot-5-3-")).count() == 2;
            assert!(!is_whole || found.contains(&segment), "operation {number}, seed {seed}: {found:?}");
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn a_broken_invariant_of_a_segment_ends_all_writing() {
    crate::base::BrokenInvariant::plan();
    for (is_short, invariant) in [
        (true, "entries go only into the durable length of a segment"),
        (false, "a failed write is erased before the next batch"),
    ] {
        let disk = SimulatedDisk::new(1);
        let mut writer = fresh(&disk);
        writer.append(&[entries(1, 1, 1, 400)]).unwrap();
        let current = writer.current.as_mut().unwrap();
        if is_short {
            current.len = current.used;
        } else {
            current.dirty_to = current.used + 8;
        }
        let written = writer.bytes_written();
        let batch = entries(2, 1, 1, 400);
        let bytes = crate::format::segment::batch_bytes(&batch);
        let batches = [batch];
        let error = writer.write(&batches, bytes).unwrap_err();
        let start = format!("broken invariant ({invariant}): expected");
        assert!(matches!(&error, StorageError::Failed { text } if text.starts_with(&start)), "{error}");
        assert_eq!((writer.append(&batches), writer.bytes_written()), (Err(error), written));
    }
}
