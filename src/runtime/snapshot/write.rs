//! Writer of a snapshot, on its own thread: pinned versions in, finished temporary files out.

use std::cell::{Cell, RefCell};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::pages::committed;
use super::replay::rebuild;
use crate::base::{PageNo, SnapshotFailure};
use crate::disk::Disk;
use crate::node::effect::{SnapshotForm, SnapshotJob};
use crate::pages::Version;
use crate::storage::page_file::PageFile;
use crate::storage::snapshots::{Compression, FinishedSnapshot, PageSource, SnapshotHeader};

/// One pinned version of a database. Written pages are released early: clients may have replaced them
/// meanwhile, and a busy database would be in memory twice.
struct Pinned<'a> {
    name: Vec<u8>,
    version: RefCell<Version>,
    /// The last page that was read.
    passed: Cell<u32>,
    cancelled: &'a AtomicBool,
    /// An evicted page could not be read.
    is_damaged: Cell<bool>,
}

impl PageSource for Pinned<'_> {
    fn name(&self) -> &[u8] {
        &self.name
    }

    fn n_pages(&self) -> u32 {
        self.version.borrow().n_pages()
    }

    fn page_size(&self) -> u32 {
        self.version.borrow().page_size()
    }

    fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        // A released page would read as zeros.
        if number <= self.passed.get() {
            return Err(io::Error::other(format!("page {number} was released already")));
        }
        self.passed.set(number);
        let mut version = self.version.borrow_mut();
        match version
            .scan(PageNo(number))
            .inspect_err(|_| self.is_damaged.set(true))
            .map_err(io::Error::other)?
        {
            Some(page) => out.extend_from_slice(page.as_slice()),
            // The lock page, which SQLite never writes.
            None => out.resize(out.len() + version.page_size() as usize, 0),
        }
        version.pass(PageNo(number));
        Ok(())
    }
}

/// Writes the snapshot; `cancelled` ends it early with an error. A panic becomes an error too: the log stays,
/// and the next snapshot tries again.
pub fn write<D: Disk>(
    mut disk: D,
    page_file: Option<&PageFile>,
    job: SnapshotJob,
    compression: &Compression,
    time: u64,
    cancelled: &AtomicBool,
) -> Result<FinishedSnapshot, SnapshotFailure> {
    let header = SnapshotHeader::new(job.meta, time);
    let databases = job.databases.into_iter().map(|(name, version)| (name, Arc::unwrap_or_clone(version)));
    let mut writer = SnapshotWriter { disk: &mut disk, header, compression, cancelled, is_damaged: false };
    // After a panic, only temporary files are left, which the next start deletes.
    let written = catch_unwind(AssertUnwindSafe(|| match page_file {
        Some(file) if job.form == SnapshotForm::Table => {
            file.write_snapshot(writer.disk, &writer.header, databases.collect())
        }
        Some(file) => writer.with_page_file(file, databases.collect()),
        None => writer.with_pages(databases.collect()),
    }));
    written.unwrap_or_else(|_| Err("the thread panicked".to_owned().into()))
}

struct SnapshotWriter<'a, D> {
    disk: &'a mut D,
    header: SnapshotHeader,
    compression: &'a Compression,
    cancelled: &'a AtomicBool,
    /// An evicted page could not be read.
    is_damaged: bool,
}

impl<D: Disk> SnapshotWriter<'_, D> {
    /// Writes a snapshot as the C library does.
    fn with_pages(
        &mut self,
        databases: Vec<(Vec<u8>, Version)>,
    ) -> Result<FinishedSnapshot, SnapshotFailure> {
        let cancelled = self.cancelled;
        let pinned = |(name, version)| Pinned {
            name,
            version: RefCell::new(version),
            passed: Cell::new(0),
            cancelled,
            is_damaged: Cell::new(false),
        };
        let databases: Vec<Pinned<'_>> = databases.into_iter().map(pinned).collect();
        let written = self.compression.write_snapshot(self.disk, &self.header, &databases);
        self.is_damaged = databases.iter().any(|database| database.is_damaged.get());
        Ok(written?)
    }

    fn with_page_file(
        &mut self,
        file: &PageFile,
        databases: Vec<(Vec<u8>, Version)>,
    ) -> Result<FinishedSnapshot, SnapshotFailure> {
        let kept = file.has_tables().then(|| databases.clone());
        let text = match self.with_pages(databases) {
            Err(failure) if self.is_damaged => failure.text,
            written => return written,
        };
        // One damaged page must not let the log grow forever.
        let index = self.header.meta.index;
        log::warn!("the snapshot at {index} is made without reading the page file: {text}");
        match rebuild(self.disk, file, index, self.cancelled)? {
            Some(rebuilt) => self.with_pages(committed(&rebuilt)),
            None => file.write_snapshot(self.disk, &self.header, kept.ok_or(text)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use std::cell::RefCell;
    use std::sync::{Arc, Weak};

    use super::{Compression, Pinned, write};
    use crate::base::PageNo;
    use crate::codec::membership::SnapshotMeta;
    use crate::disk::simulated::Fault;
    use crate::disk::{Disk, SimulatedDisk};
    use crate::format::snapshot::decode_data;
    use crate::node::effect::SnapshotJob;
    use crate::pages::{Database, Page, View, page1};
    use crate::storage::snapshots::PageSource;

    #[test]
    fn pages_that_were_written_to_a_snapshot_and_replaced_meanwhile_are_not_kept_for_it() {
        let database = Database::new(b"test", 4096, 3_040_001);
        let fill = |byte: u8| {
            let page = |number| (PageNo(number), Page::from_slice(&[byte; 4096]));
            drop(database.apply_pages((2..=300).map(page).collect()).unwrap());
        };
        fill(1);
        let version = database.pin(View::Committed);
        let weak = |number| Arc::downgrade(&version.held(PageNo(number)).unwrap().shared());
        let images: Vec<Weak<[u8]>> = (2..=300).map(weak).collect();
        let cancelled = AtomicBool::new(false);
        let version = RefCell::new(Arc::unwrap_or_clone(version));
        let pinned = Pinned {
            name: b"test".to_vec(),
            version,
            passed: 0.into(),
            cancelled: &cancelled,
            is_damaged: false.into(),
        };
        fill(2);
        assert!(images.iter().all(|image| image.upgrade().is_some()), "nothing is written yet");
        let mut out = Vec::new();
        for number in 1..=pinned.n_pages() {
            out.clear();
            pinned.page(number, &mut out).unwrap();
            assert!(number == 1 || out == [1; 4096], "page {number} as it was");
        }
        let kept = images.iter().filter(|image| image.upgrade().is_some()).count();
        // Pages of the last leaf are released with the rest.
        assert_eq!(kept, 300 % 64);
        pinned.page(2, &mut out).unwrap_err();
    }

    #[test]
    fn a_snapshot_that_runs_out_of_space_fails_and_only_the_next_is_compressed() {
        let database = Database::new(b"test", 4096, 3_040_001);
        let page = |number| (PageNo(number), Page::from_slice(&[1; 4096]));
        let empty = page1::base(4096, 3_040_001);
        let first = (PageNo(1), page1::normalise(empty.as_slice(), empty.as_slice(), 300).unwrap());
        drop(database.apply_pages([first].into_iter().chain((2..=300).map(page)).collect()).unwrap());
        let job = SnapshotJob {
            meta: SnapshotMeta::default(),
            form: super::SnapshotForm::Pages,
            databases: vec![(b"test".to_vec(), database.pin(View::Committed))],
        };
        for (fault, falls_back) in [(Fault::NoSpace, true), (Fault::Broken, false)] {
            let compression = Compression::new(false);
            let attempt = |disk| write(disk, None, job.clone(), &compression, 7, &AtomicBool::new(false));
            let whole = SimulatedDisk::new(1);
            attempt(whole.clone()).unwrap();
            let first_write = whole.take_trace().iter().position(|line| line.starts_with("write")).unwrap();
            let failing = SimulatedDisk::new(1);
            failing.fail_at(first_write as u64, fault);
            assert_eq!(attempt(failing).unwrap_err().lacks_space, falls_back);
            for is_compressed in [falls_back, false] {
                let disk = SimulatedDisk::new(1);
                assert_eq!(attempt(disk.clone()).unwrap().bytes < 300 * 4096, is_compressed);
                let file = disk.content("tmp-snapshot-0-0-7").unwrap();
                let pages = &decode_data(file.as_slice(), file.len() as u64).unwrap()[0].pages;
                assert_eq!(pages.iter().filter(|page| page[..] == [1; 4096]).count(), 299);
            }
        }
    }

    #[test]
    fn a_snapshot_of_a_node_that_stops_ends_early_and_leaves_nothing() {
        let pinned = Database::new(b"test", 4096, 3_040_001).pin(View::Committed);
        let job = SnapshotJob {
            meta: SnapshotMeta::default(),
            form: super::SnapshotForm::Pages,
            databases: vec![(b"test".to_vec(), pinned)],
        };
        let mut disk = SimulatedDisk::new(1);
        let stopped =
            write(disk.clone(), None, job.clone(), &Compression::new(true), 7, &AtomicBool::new(true));
        assert!(stopped.is_err_and(|failure| failure.text.contains("not needed any more")));
        assert_eq!(disk.list().unwrap(), []);
        assert!(write(disk, None, job, &Compression::new(true), 7, &AtomicBool::new(false)).is_ok());
    }
}
