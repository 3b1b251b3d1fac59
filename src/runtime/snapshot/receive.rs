//! Receiver of a leader's snapshot: the event loop passes on the bytes as they arrive, a thread stores and
//! checks them.
//!
//! At most [`INTAKE_BYTES_MAX`] wait between the two. Beyond that the event loop does not read the
//! connection, until the thread wakes it. Dropping a [`SnapshotReceiver`] before all bytes came cancels it
//! and removes its files.

use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::check::ReceivedDamage;
use super::pages::{SnapshotPages, committed};
use crate::base::limits::INTAKE_BYTES_MAX;
use crate::base::{Part, SnapshotFailure};
use crate::disk::Disk;
use crate::format::snapshot::decode_data_with;
use crate::node::effect::SnapshotForm;
use crate::pages::Database;
use crate::runtime::os::spare::SpareThreads;
use crate::runtime::os::threads::DroppedAside;
use crate::storage::page_file::PageFile;
use crate::storage::snapshots::{Compression, Exactly, FinishedSnapshot, SnapshotHeader, receive_snapshot};

/// The snapshot to receive, and how to store it.
#[derive(Clone, Debug)]
pub struct IntakeJob {
    /// Header of the message.
    pub header: SnapshotHeader,
    /// Number of bytes after the header.
    pub data_bytes: u64,
    /// The form in which to store it. A page table needs `page_file`.
    pub form: SnapshotForm,
    /// Decides whether the file is compressed.
    pub compression: Compression,
    /// Takes the pages, if there is a memory budget.
    pub page_file: Option<Arc<PageFile>>,
    /// The databases that arrived damaged last time, shared by all jobs of a node.
    pub damage: ReceivedDamage,
}

/// A received snapshot: durable under temporary names, and checked.
#[derive(Debug)]
pub struct Arrived {
    pub files: FinishedSnapshot,
    /// The databases in these files. If they are not installed, another thread frees them.
    pub databases: DroppedAside<Vec<Arc<Database>>>,
}

/// The event loop's end of the receiver.
#[derive(Debug)]
pub struct SnapshotReceiver {
    chunks: Sender<Vec<u8>>,
    queued: Arc<QueuedBytes>,
}

/// Counts the bytes between the event loop and the thread.
#[derive(Debug, Default)]
struct QueuedBytes {
    waiting: AtomicUsize,
    /// The event loop waits for the queue to drain.
    paused: AtomicBool,
    /// The snapshot is not needed any more.
    cancelled: AtomicBool,
}

impl SnapshotReceiver {
    /// Starts the thread. It calls `wake` when the queue has drained after [`SnapshotReceiver::is_full`] was
    /// true, and `report` at its end.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub fn start<D: Disk + Send + 'static>(
        spare: &SpareThreads,
        disk: D,
        job: IntakeJob,
        wake: impl Fn() + Send + 'static,
        report: impl FnOnce(Result<Arrived, SnapshotFailure>) + Send + 'static,
    ) -> io::Result<Self> {
        let (chunks, arriving) = unbounded();
        let queued = Arc::new(QueuedBytes::default());
        let source =
            Arriving { chunks: arriving, chunk: Vec::new(), given: 0, queued: Arc::clone(&queued), wake };
        let shared = Arc::clone(&queued);
        spare.run("dqlite-intake", move || {
            let received = catch_unwind(AssertUnwindSafe(|| receive(disk, &job, source, &shared.cancelled)));
            report(received.unwrap_or_else(|_| Err("the thread panicked".to_owned().into())));
        })?;
        Ok(Self { chunks, queued })
    }

    /// The next bytes of the snapshot.
    pub fn push(&self, chunk: Vec<u8>) {
        self.queued.waiting.fetch_add(chunk.len(), Ordering::SeqCst);
        if self.chunks.send(chunk).is_err() {
            // The thread has failed and reports that itself. Further bytes are dropped, and do not count as
            // queued.
            self.queued.waiting.store(0, Ordering::SeqCst);
        }
    }

    /// Ends the thread soon, even if all bytes have arrived: checking gigabytes takes minutes.
    pub fn cancel(self) {
        self.queued.cancelled.store(true, Ordering::Relaxed);
    }

    /// Whether the connection should be left unread until the thread wakes the event loop.
    pub fn is_full(&self) -> bool {
        if self.queued.waiting.load(Ordering::SeqCst) < INTAKE_BYTES_MAX {
            return false;
        }
        self.queued.paused.store(true, Ordering::SeqCst);
        // The thread may have drained the queue before it saw `paused`: then no wake-up would come.
        let full = self.queued.waiting.load(Ordering::SeqCst) > INTAKE_BYTES_MAX / 2;
        if !full {
            self.queued.paused.store(false, Ordering::SeqCst);
        }
        full
    }
}

fn receive<D: Disk>(
    mut disk: D,
    job: &IntakeJob,
    source: impl Read,
    cancelled: &AtomicBool,
) -> Result<Arrived, SnapshotFailure> {
    let file = job.page_file.as_deref();
    let len = job.data_bytes;
    // Measure the free space now. A node that applies no entries does not measure it, so `job.form` may
    // reflect a shortage of long ago.
    let is_short = disk.free_bytes().is_ok_and(|free| free / 2 < len);
    let (files, databases) = if let Some(file) = file
        && job.form == SnapshotForm::Table
        && (is_short || file.store().budget().wants_table(len))
    {
        let pages = SnapshotPages::for_table(file);
        let mut source = Exactly::new(source, len);
        let found =
            decode_data_with(&mut source, len, |image| pages.add(image)).map_err(|error| error.text)?;
        io::copy(&mut source, &mut io::sink()).map_err(|error| error.to_string())?;
        let databases = pages.checked_databases(&found, &job.damage, cancelled)?;
        drop(found);
        (file.write_snapshot(&mut disk, &job.header, committed(&databases))?, databases)
    } else {
        let pages = SnapshotPages::new(file);
        let judge = |found: Vec<_>| pages.checked_databases(&found, &job.damage, cancelled);
        receive_snapshot(
            &mut disk,
            &job.header,
            source,
            len,
            &job.compression,
            |image| pages.add(image),
            judge,
        )?
    };
    Ok(Arrived { files, databases: DroppedAside::new(databases) })
}

/// The thread's reader; it ends when the event loop drops its end.
struct Arriving<W: Fn()> {
    chunks: Receiver<Vec<u8>>,
    chunk: Vec<u8>,
    given: usize,
    queued: Arc<QueuedBytes>,
    wake: W,
}

impl<W: Fn()> Arriving<W> {
    fn make_room(&self, count: usize) {
        let before = self.queued.waiting.fetch_sub(count, Ordering::SeqCst);
        let left = before.saturating_sub(count);
        if left <= INTAKE_BYTES_MAX / 2 && self.queued.paused.swap(false, Ordering::SeqCst) {
            (self.wake)();
        }
    }
}

impl<W: Fn()> Read for Arriving<W> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.given == self.chunk.len() {
            let Ok(chunk) = self.chunks.recv() else { return Ok(0) };
            self.make_room(chunk.len());
            self.chunk = chunk;
            self.given = 0;
        }
        let rest = self.chunk.try_part(self.given..)?;
        let len = rest.len().min(buf.len());
        buf.try_part_mut(..len)?.copy_from_slice(rest.try_part(..len)?);
        self.given += len;
        Ok(len)
    }
}

impl<W: Fn()> Drop for Arriving<W> {
    fn drop(&mut self) {
        // The thread has stopped reading: an event loop that waits for the queue to drain must not wait for
        // ever.
        self.queued.waiting.store(0, Ordering::SeqCst);
        if self.queued.paused.swap(false, Ordering::SeqCst) {
            (self.wake)();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Read;
    use std::sync::Arc;
    use std::time::Duration;

    use crossbeam_channel::{Receiver, bounded, unbounded};

    use super::{Arrived, Arriving, INTAKE_BYTES_MAX, IntakeJob, QueuedBytes, SnapshotReceiver};
    use crate::base::{Index, PageNo, Term};
    use crate::codec::membership::SnapshotMeta;
    use crate::disk::{Disk, SimulatedDisk};
    use crate::format::snapshot::{encode_database_header, encode_payload_header};
    use crate::pages::{Database, View};
    use crate::storage::SnapshotHeader;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A snapshot of an empty database, valid or damaged.
    fn payload(sound: bool) -> Vec<u8> {
        let pinned = Database::new(b"test", 4096, 3_040_001).pin(View::Committed);
        let mut page = pinned.held(PageNo(1)).unwrap().as_slice().to_vec();
        if !sound {
            page[100] = 77;
        }
        [encode_payload_header(1), encode_database_header(b"test", 4096), page].concat()
    }

    type Outcome = Receiver<Result<Arrived, super::SnapshotFailure>>;

    fn start(disk: &SimulatedDisk, data_bytes: u64) -> (SnapshotReceiver, Outcome) {
        let meta = SnapshotMeta { index: Index(9), term: Term(2), ..SnapshotMeta::default() };
        let header = SnapshotHeader::new(meta, 1);
        let job = IntakeJob {
            header,
            data_bytes,
            form: super::SnapshotForm::Pages,
            compression: super::Compression::new(true),
            page_file: None,
            damage: super::ReceivedDamage::default(),
        };
        let (report, reported) = bounded(1);
        let done = move |result| report.send(result).unwrap();
        (SnapshotReceiver::start(&Default::default(), disk.clone(), job, || {}, done).unwrap(), reported)
    }

    #[test]
    fn bytes_that_come_in_pieces_become_files_and_databases() {
        for size in [1, 7, 4096, 1 << 20] {
            let disk = SimulatedDisk::new(1);
            let bytes = payload(true);
            let (intake, reported) = start(&disk, bytes.len() as u64);
            bytes.chunks(size).for_each(|chunk| intake.push(chunk.to_vec()));
            // The connection may end now: all announced bytes have arrived.
            drop(intake);
            let arrived = reported.recv_timeout(TIMEOUT).unwrap().unwrap();
            let databases = arrived.databases.take().unwrap();
            assert_eq!(databases.iter().map(|database| database.name()).collect::<Vec<_>>(), [b"test"]);
            assert_eq!(arrived.files.name.index, Index(9));
            assert_eq!(disk.clone().list().unwrap().len(), 2);
        }
    }

    #[test]
    fn a_damaged_database_is_refused_and_so_is_half_a_snapshot() {
        let disk = SimulatedDisk::new(1);
        let bytes = payload(false);
        let (intake, reported) = start(&disk, bytes.len() as u64);
        intake.push(bytes.clone());
        let text = reported.recv_timeout(TIMEOUT).unwrap().unwrap_err().text;
        assert!(text.contains("database 'test': page 1: expected a b-tree page"), "{text}");

        let (intake, reported) = start(&disk, bytes.len() as u64);
        intake.push(bytes[..100].to_vec());
        drop(intake);
        let text = reported.recv_timeout(TIMEOUT).unwrap().unwrap_err().text;
        assert!(text.contains("more bytes, but none arrived"), "{text}");
        assert_eq!(disk.clone().list().unwrap(), []);
    }

    #[test]
    fn whoever_is_told_to_wait_is_woken_once_when_there_is_room() {
        let (chunks, arriving) = unbounded();
        let queued = Arc::new(QueuedBytes::default());
        let woken = Cell::new(0);
        let mut source = Arriving {
            chunks: arriving,
            chunk: Vec::new(),
            given: 0,
            queued: Arc::clone(&queued),
            wake: || woken.set(woken.get() + 1),
        };
        let intake = SnapshotReceiver { chunks, queued };
        let mut buffer = vec![0; 1 << 20];
        for _ in 0..2 {
            for _ in 0..INTAKE_BYTES_MAX / buffer.len() {
                assert!(!intake.is_full());
                intake.push(buffer.clone());
            }
            assert!(intake.is_full());
            woken.set(0);
            for _ in 0..INTAKE_BYTES_MAX / buffer.len() {
                source.read_exact(&mut buffer).unwrap();
            }
            assert_eq!(woken.get(), 1);
        }
        // After the thread has ended, further bytes are not kept.
        (0..5).for_each(|_| intake.push(buffer.clone()));
        assert!(intake.is_full());
        drop(source);
        assert_eq!(woken.get(), 2);
        (0..5).for_each(|_| intake.push(buffer.clone()));
        assert!(!intake.is_full());
    }
}
