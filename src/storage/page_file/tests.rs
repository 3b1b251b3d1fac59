use std::ops::Range;

use super::*;
use crate::base::{Index, Term, slot_offset};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::disk::simulated::Fault;
use crate::disk::{SharedFile, SimulatedDisk};
use crate::pages::{Database, PageScrub, View};
use crate::storage::io::Io;
use crate::storage::snapshots::SnapshotScrub;

fn open(disk: &mut SimulatedDisk) -> PageFile {
    let budget = MemoryBudget::DEFAULT;
    let options = PageFileOptions { budget, new_id: 1, threads: Box::new(()), counters: Arc::default() };
    PageFile::open(disk, options).unwrap()
}

/// A page file, and an installed snapshot whose second page is in it.
fn with_table(disk: &mut SimulatedDisk) -> (PageFile, FinishedSnapshot) {
    let file = open(disk);
    file.adopt(disk, None).unwrap();
    let database = Database::new(b"a", 4096, 3_040_001);
    file.store().attach(&database);
    drop(database.apply(&[(PageNo(2), &[7; SLOT_BYTES])]).unwrap());
    let configuration = Configuration::default();
    let meta = SnapshotMeta { index: Index(9), term: Term(2), configuration, configuration_index: Index(1) };
    let databases = vec![(b"a".to_vec(), Version::clone(&database.pin(View::Committed)))];
    let snapshot = file.write_snapshot(disk, &SnapshotHeader::new(meta, 1), databases).unwrap();
    snapshot.place(&mut Io::new(disk.clone())).unwrap();
    (file, snapshot)
}

#[test]
fn a_file_that_no_table_needs_shrinks_to_its_header_and_never_grows() {
    for (generations, len, expected) in [
        (3..3, 5 * SLOT_BYTES, SLOT_BYTES),
        (3..3, HEADER_BYTES, HEADER_BYTES),
        (2..3, 5 * SLOT_BYTES, 5 * SLOT_BYTES),
    ] {
        let mut disk = SimulatedDisk::new(1);
        let mut bytes = PageFileHeader { id: 5, generations }.encode();
        bytes.resize(len, 7);
        disk.put(PAGES, &bytes);
        open(&mut disk);
        assert_eq!(disk.content(PAGES).unwrap().len(), expected);
    }
}

#[test]
fn maintenance_syncs_the_directory_only_to_free_the_slots_of_a_deleted_snapshot() {
    let mut disk = SimulatedDisk::new(1);
    let (file, snapshot) = with_table(&mut disk);
    for is_deleted in [false, true] {
        if is_deleted {
            disk.unlink(&names::snapshot_name(snapshot.name)).unwrap();
        }
        disk.take_trace();
        file.maintain(&mut disk);
        assert_eq!(disk.take_trace().iter().any(|line| line == "sync_dir"), is_deleted);
        assert_eq!(file.has_tables(), !is_deleted);
    }
}

#[test]
fn after_a_failed_sync_a_deleted_snapshot_keeps_its_slots() {
    let mut disk = SimulatedDisk::new(1);
    let (file, snapshot) = with_table(&mut disk);
    disk.unlink(&names::snapshot_name(snapshot.name)).unwrap();
    disk.fail_at(0, Fault::Broken);
    // A second sync would succeed, and prove nothing.
    for _ in 0..2 {
        let events = file.maintain(&mut disk);
        assert!(matches!(events.last(), Some(PageEvent::Failed(_))), "{events:?}");
        assert!(file.slots_of(snapshot.name).is_some());
    }
}

#[test]
fn the_scrub_of_a_page_table_checks_its_slots() {
    let mut disk = SimulatedDisk::new(1);
    let (file, snapshot) = with_table(&mut disk);
    let scrub = |disk: &mut SimulatedDisk| {
        let pages = &mut PageScrub::default();
        let mut scrub = SnapshotScrub { page_file: Some(&file), pages, pace: &|| Ok(()) };
        scrub.check(disk, (snapshot.name, snapshot.bytes), None)
    };
    assert!(scrub(&mut disk).unwrap());
    let slot = checked_table(&mut disk, &names::snapshot_name(snapshot.name)).unwrap().slots().max().unwrap();
    let mut pages = disk.open(PAGES).unwrap();
    disk.write_at(&mut pages, slot_offset(slot), &[8]).unwrap();
    let text = scrub(&mut disk).unwrap_err().to_string();
    assert!(text.starts_with(&format!("page file, slot {slot}: page 2 of database 'a': ")), "{text}");
}

/// A file of which the system has only the first slot in memory. It has ones there, and twos elsewhere.
#[derive(Debug)]
struct PartlyCached;

impl SharedFile for PartlyCached {
    fn try_read(&self, offset: u64, out: &mut [u8]) -> bool {
        offset == 0 && self.read(offset, out).is_ok()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        out.fill(if offset == 0 { 1 } else { 2 });
        Ok(())
    }
    fn prefetch(&self, _: Range<u64>) {}
    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn punch_hole(&self, _: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }
    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn only_a_page_that_the_system_lacks_counts_as_a_read_from_the_disk() {
    let access = Access {
        file: Box::new(PartlyCached),
        threads: Box::new(()),
        counters: Arc::default(),
        ended: AtomicBool::new(false),
        logged: Mutex::default(),
        failed_reads: Mutex::default(),
    };
    for (slot, byte, counts) in [(0, 1, (1, 0)), (1, 2, (1, 1))] {
        let mut out = [0; 8];
        access.read(slot_offset(slot), &mut out).unwrap();
        assert_eq!(out, [byte; 8]);
        assert_eq!((access.counters.from_system.get(), access.counters.from_disk.get()), counts);
    }
}

#[test]
fn a_node_that_has_ended_writes_no_page() {
    let mut disk = SimulatedDisk::new(1);
    let (file, _) = with_table(&mut disk);
    let before = disk.content(PAGES);
    file.end();
    file.access.write(slot_offset(1), &[9; SLOT_BYTES]).unwrap_err();
    assert_eq!(disk.content(PAGES), before);
}
