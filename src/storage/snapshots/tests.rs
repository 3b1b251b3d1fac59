use super::*;
use crate::base::crc::page_checksum;
use crate::base::{Index, PageNo, Prng, Term};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::disk::SimulatedDisk;
use crate::disk::simulated::Fault;
use crate::format::snapshot::decode_data;
use crate::pages::DamagedPage;
use crate::storage::page_search::PageSearch;

/// A database of so many pages, all different; the first one has their number.
struct Pages(u32);

impl PageSource for Pages {
    fn name(&self) -> &[u8] {
        if self.0 == 300 {
            b"a database"
        } else if self.0 == 1 {
            b"another one"
        } else {
            b"a third one"
        }
    }
    fn page_size(&self) -> u32 {
        4096
    }
    fn n_pages(&self) -> u32 {
        self.0
    }
    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        let mut page: Vec<u8> = (0..1024u32).flat_map(|at| (number * 7 + at / 9).to_le_bytes()).collect();
        if number == 1 {
            page[..16].copy_from_slice(b"SQLite format 3\0");
            page[16..20].copy_from_slice(&[0x10, 0, 2, 2]);
            page[28..32].copy_from_slice(&self.0.to_be_bytes());
        }
        out.append(&mut page);
        Ok(())
    }
}

/// A database whose pages shrink by only a tenth.
struct PoorPages;

impl PageSource for PoorPages {
    fn name(&self) -> &[u8] {
        b"poor"
    }
    fn page_size(&self) -> u32 {
        4096
    }
    fn n_pages(&self) -> u32 {
        2000
    }
    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        if number == 1 {
            return Pages(self.n_pages()).page(number, out);
        }
        let mut prng = Prng::new(number.into());
        out.extend((0..512).flat_map(|at| if at < 460 { prng.next_u64() } else { 0 }.to_le_bytes()));
        Ok(())
    }
}

fn header() -> SnapshotHeader {
    let configuration = Configuration::default();
    let meta = SnapshotMeta { index: Index(9), term: Term(2), configuration, configuration_index: Index(1) };
    SnapshotHeader::new(meta, 1)
}

/// The bytes of a stored snapshot of three databases.
fn written(compress: bool) -> Vec<u8> {
    let mut disk = SimulatedDisk::new(1);
    write_snapshot(&mut disk, &header(), &[Pages(1), Pages(300), Pages(70)], compress).unwrap();
    disk.content("tmp-snapshot-2-9-1").unwrap()
}

#[test]
fn what_was_written_is_what_is_loaded_compressed_or_not() {
    let raw = written(false);
    let compressed = written(true);
    assert_eq!(raw.len(), 16 + 3 * (16 + 16) + 371 * 4096);
    assert!(compressed.len() < raw.len() / 2);
    assert_eq!(compressed[..6], [0x04, 0x22, 0x4d, 0x18, 0x4c, 0x40]);
    for data in [raw, compressed] {
        let found = decode_data(data.as_slice(), data.len() as u64).unwrap();
        let counts: Vec<u32> = found.iter().map(|database| database.n_pages).collect();
        assert_eq!(counts, [1, 300, 70]);
        for (database, source) in found.iter().zip([Pages(1), Pages(300), Pages(70)]) {
            assert_eq!((database.name.as_slice(), database.page_size), (source.name(), 4096));
            for (number, page) in (1..).zip(&database.pages) {
                let mut expected = Vec::new();
                source.page(number, &mut expected).unwrap();
                assert!(page[..] == expected, "page {number}");
            }
        }
    }
}

#[test]
fn a_file_that_reads_back_different_does_not_count() {
    /// A disk that changes one byte of all that is read.
    struct Liar(SimulatedDisk);
    impl Disk for Liar {
        type File = <SimulatedDisk as Disk>::File;
        fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
            self.0.list()
        }
        fn create(&mut self, name: &str) -> io::Result<Self::File> {
            self.0.create(name)
        }
        fn open(&mut self, name: &str) -> io::Result<Self::File> {
            self.0.open(name)
        }
        fn read_at(&mut self, file: &Self::File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
            let len = self.0.read_at(file, offset, buf)?;
            buf[..len].iter_mut().take(1).for_each(|byte| *byte ^= 0x40);
            Ok(len)
        }
        fn write_at(&mut self, file: &mut Self::File, offset: u64, bytes: &[u8]) -> io::Result<()> {
            self.0.write_at(file, offset, bytes)
        }
        fn set_len(&mut self, file: &mut Self::File, len: u64) -> io::Result<()> {
            self.0.set_len(file, len)
        }
        fn preallocate(&mut self, file: &mut Self::File, len: u64) -> io::Result<()> {
            self.0.preallocate(file, len)
        }
        fn sync(&mut self, file: &mut Self::File) -> io::Result<()> {
            self.0.sync(file)
        }
        fn sync_dir(&mut self) -> io::Result<()> {
            self.0.sync_dir()
        }
        fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
            self.0.rename(from, to)
        }
        fn unlink(&mut self, name: &str) -> io::Result<()> {
            self.0.unlink(name)
        }
    }
    let mut disk = Liar(SimulatedDisk::new(1));
    for compress in [false, true] {
        let text = write_snapshot(&mut disk, &header(), &[Pages(3)], compress).unwrap_err().to_string();
        assert!(text.starts_with("read back tmp-snapshot-2-9-1: "), "{text}");
        assert_eq!(disk.list().unwrap(), []);
    }
    // Also if the check of the content accepts it.
    let failed = write_files(&mut disk, &header(), |out| out.write_all(&written(true)), |_, _| Ok(()));
    let text = failed.unwrap_err().to_string();
    assert!(text.contains("bytes with checksum"), "{text}");
}

#[test]
fn a_failure_in_the_middle_of_the_stream_keeps_its_kind() {
    for (fault, no_space) in [(Fault::NoSpace, true), (Fault::Broken, false)] {
        let disk = SimulatedDisk::new(1);
        disk.fail_at(2, fault);
        let failed = write_snapshot(&mut disk.clone(), &header(), &[Pages(300)], false).unwrap_err();
        assert_eq!(matches!(failed, StorageError::NoSpace { .. }), no_space, "{failed:?}");
    }
}

#[test]
fn a_failed_sync_keeps_its_kind_and_leaves_no_file() {
    let large = [Pages(u32::try_from(UNSYNCED_BYTES / 4096).unwrap() + 100)];
    let mut disk = SimulatedDisk::new(1);
    write_snapshot(&mut disk, &header(), &large, false).unwrap();
    let syncs = Vec::from_iter((0..).zip(disk.take_trace()).filter(|(_, line)| line.starts_with("sync ")));
    assert_eq!(syncs.len(), 3, "within the data, after them, and of the other file");
    for (at, line) in syncs {
        for fault in [Fault::NoSpace, Fault::Broken] {
            let mut disk = SimulatedDisk::new(1);
            disk.fail_at(at, fault);
            let failed = write_snapshot(&mut disk, &header(), &large, false).unwrap_err();
            assert_eq!(failed.lacks_space(), fault == Fault::NoSpace, "{line}: {failed:?}");
            assert_eq!(disk.list().unwrap(), []);
        }
    }
}

#[test]
fn no_more_than_so_many_bytes_wait_for_a_sync_however_large_the_snapshot_is() {
    let mut disk = SimulatedDisk::new(1);
    let large = Pages(u32::try_from(5 * UNSYNCED_BYTES / 4096).unwrap());
    disk.take_trace();
    write_snapshot(&mut disk, &header(), &[large], false).unwrap();
    let mut waiting = 0;
    let mut most = 0;
    let mut all = 0;
    for line in disk.take_trace() {
        if let Some(place) = line.strip_prefix("write tmp-snapshot-2-9-1 ") {
            let bytes: u64 = place.split('+').nth(1).unwrap().parse().unwrap();
            waiting += bytes;
            all += bytes;
        } else if line == "sync tmp-snapshot-2-9-1" {
            waiting = 0;
        }
        most = most.max(waiting);
    }
    assert!(all > 5 * UNSYNCED_BYTES, "{all}");
    assert!(most <= UNSYNCED_BYTES + 2 * CHUNK_BYTES as u64, "{most} bytes waited");
}

/// A database of one page that counts the checks for cancellation, and is cancelled after so many.
struct Counted<'a>(&'a std::cell::Cell<usize>, usize);

impl PageSource for Counted<'_> {
    fn name(&self) -> &[u8] {
        b"small"
    }
    fn page_size(&self) -> u32 {
        4096
    }
    fn n_pages(&self) -> u32 {
        1
    }
    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        Pages(1).page(number, out)
    }
    fn is_cancelled(&self) -> bool {
        self.0.replace(self.0.get() + 1) >= self.1
    }
}

#[test]
fn a_snapshot_of_many_small_databases_checks_for_cancellation_once_per_database() {
    for (cancelled_after, expected) in [(100, (true, 100)), (40, (false, 41))] {
        let checks = 0.into();
        let databases: Vec<_> = (0..100).map(|_| Counted(&checks, cancelled_after)).collect();
        let written = write_snapshot(&mut SimulatedDisk::new(1), &header(), &databases, false);
        assert_eq!((written.is_ok(), checks.get()), expected);
    }
}

#[test]
fn a_snapshot_is_compressed_if_it_would_leave_no_space_for_the_next() {
    let raw = written(false);
    let len = raw.len() as u64;
    // Free space in halves of the snapshot.
    for (free, files, is_raw) in [
        (1, "", false),
        (1, "snapshot-1-1-1 snapshot-1-2-1 open-1", false),
        (3, "snapshot-1-1-1", false),
        (3, "snapshot-1-1-1 open-1", true),
        (3, "snapshot-1-1-1 snapshot-1-2-1", true),
        (3, "snapshot-1-1-1 0000000000000001-0000000000000001", true),
        (5, "foreign", false),
        (5, "snapshot-1-1-1", true),
        (7, "", true),
    ] {
        for is_received in [false, true] {
            let mut disk = SimulatedDisk::new(1);
            for name in files.split_whitespace() {
                disk.put(name, &raw);
            }
            disk.set_capacity(Some(disk.used_bytes() + len * free / 2));
            if is_received {
                receive_snapshot(&mut disk, &header(), &raw[..], len, &Compression::new(false), Ok, |_| {
                    Ok(())
                })
                .unwrap();
            } else {
                Compression::new(false)
                    .write_snapshot(&mut disk, &header(), &[Pages(1), Pages(300), Pages(70)])
                    .unwrap();
            }
            let found = disk.content("tmp-snapshot-2-9-1").unwrap();
            assert_eq!(found == raw, is_raw, "{free} {files} {is_received}");
            assert_eq!(decode_data(found.as_slice(), found.len() as u64).unwrap().len(), 3);
        }
    }
}

#[test]
fn a_quota_decides_the_form_before_the_snapshot_is_written_also_after_a_restart() {
    let raw = written(false);
    let compressed = written(true);
    let len = raw.len() as u64;
    // The quota's free space, in halves of the snapshot.
    for (free, newest, log, is_raw) in [
        (3, None, 0, false),
        (5, None, 0, false),
        (7, None, 0, true),
        (3, Some(&raw), 1, false),
        (5, Some(&raw), 1, true),
        (3, Some(&raw), 2, true),
        (1, Some(&compressed), 4, false),
        (3, Some(&compressed), 4, true),
    ] {
        let mut disk = SimulatedDisk::new(1);
        if let Some(data) = newest {
            disk.put("snapshot-1-1-1", data);
            disk.put("snapshot-1-1-1.meta", b"meta");
        }
        disk.put("open-1", &raw.repeat(log));
        disk.set_quota(Some(disk.used_bytes() + len * free / 2));
        let before = disk.list().unwrap().len();
        Compression::new(false)
            .write_snapshot(&mut disk, &header(), &[Pages(1), Pages(300), Pages(70)])
            .unwrap();
        assert_eq!(disk.content("tmp-snapshot-2-9-1").unwrap() == raw, is_raw, "{free} {log}");
        assert_eq!(disk.list().unwrap().len(), before + 2, "only the snapshot's files are new");
    }
}

#[test]
fn all_blocks_are_compressed_if_space_is_short_or_was_refused() {
    let poor = [PoorPages];
    let size = |compression: &Compression, disk: &mut SimulatedDisk| {
        compression.write_snapshot(disk, &header(), &poor).map(|files| files.bytes)
    };
    let sampled = size(&Compression::new(true), &mut SimulatedDisk::new(1)).unwrap();
    let room = sampled / 100 * 97;

    let mut small = SimulatedDisk::new(1);
    small.set_capacity(Some(room));
    let smallest = size(&Compression::new(true), &mut small).unwrap();

    let mut with_quota = SimulatedDisk::new(1);
    with_quota.set_quota(Some(room));
    let compression = Compression::new(true);
    assert!(size(&compression, &mut with_quota).unwrap_err().lacks_space());
    assert_eq!(size(&compression, &mut with_quota).unwrap(), smallest);
}

#[test]
fn a_search_for_pages_reads_no_snapshot_after_the_one_that_has_them() {
    let mut image = Vec::new();
    Pages(3).page(2, &mut image).unwrap();
    let mut disk = SimulatedDisk::new(1);
    let costs = [1, 2].map(|_| {
        let files = write_snapshot(&mut disk, &header(), &[Pages(3)], false).unwrap();
        files.place(&mut Io::new(disk.clone())).unwrap();
        let page = DamagedPage { no: PageNo(2), checksum: page_checksum(&image) };
        let mut search = PageSearch::new(Pages(3).name(), [page]);
        let before = disk.read_bytes();
        search.read_snapshots(&mut disk);
        assert_eq!(search.missing(), []);
        disk.read_bytes() - before
    });
    assert_eq!(complete_snapshots(&disk.list().unwrap()).len(), 2);
    assert_eq!(costs[1], costs[0]);
}
