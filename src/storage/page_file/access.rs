//! The page store's reads and writes of the page file. They are counted, and a read notifies the runtime before it
//! blocks.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::base::counters::PageCounters;
use crate::base::lock;
use crate::disk::SharedFile;
use crate::pages::{FailedRead, PageError, PageIo};

/// What a page file needs of the threads around it.
pub trait PageThreads: Send + Sync {
    /// A clock in nanoseconds.
    fn now_ns(&self) -> u64 {
        0
    }

    /// Runs `read`, which waits for the disk, and lets other threads take over the work that this one would block. The
    /// disk was asked for the page at `asked_ns`.
    fn wait(&self, _asked_ns: u64, read: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        read()
    }

    /// Wakes the thread that calls [`super::PageFile::maintain`].
    fn wake(&self) {}
}

/// For a caller that does all work on its own thread.
impl PageThreads for () {}

pub(super) struct Access {
    pub(super) file: Box<dyn SharedFile>,
    pub(super) threads: Box<dyn PageThreads>,
    pub(super) counters: Arc<PageCounters>,
    /// Set when the node shuts down. No page is written afterwards.
    pub(super) ended: AtomicBool,
    /// The error that was logged last: clients that try again would fill the log with it.
    pub(super) logged: Mutex<Option<PageError>>,
    /// For each database, the last failed read of which the node has yet to be told.
    pub(super) failed_reads: Mutex<BTreeMap<Vec<u8>, FailedRead>>,
}

impl Access {
    fn release_space(&self, release: impl FnOnce() -> io::Result<()>) {
        if !self.ended.load(Ordering::Acquire)
            && let Err(error) = release()
        {
            // The slots are used again regardless.
            log::debug!("page file: the disk space of free slots is not released: {error}");
        }
    }
}

impl PageIo for Access {
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        // Take the time first, since even a failed `try_read` starts the disk read.
        let asked_ns = self.threads.now_ns();
        if self.file.try_read(offset, out) {
            self.counters.from_system.add(1);
            return Ok(());
        }
        self.counters.from_disk.add(1);
        self.threads.wait(asked_ns, &mut || {
            // Retry once. A failure stops commits until the whole database has been read, so a transient one is only
            // reported.
            let Err(error) = self.file.read(offset, out) else { return Ok(()) };
            self.file.read(offset, out)?;
            self.counters.errors.add(1);
            log::warn!("page file: a read succeeded only at the second attempt: {error}");
            Ok(())
        })
    }

    fn prefetch(&self, bytes: Range<u64>) {
        self.file.prefetch(bytes);
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.ended.load(Ordering::Acquire) {
            return Err(io::Error::other("the node ends"));
        }
        self.file.write(offset, bytes)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.file.free_bytes().ok()
    }

    fn punch_hole(&self, bytes: Range<u64>) {
        self.release_space(|| self.file.punch_hole(bytes));
    }

    fn truncate(&self, len: u64) {
        self.release_space(|| self.file.set_len(len));
    }

    fn request_spill(&self) {
        self.threads.wake();
    }

    fn note_error(&self, read: FailedRead) {
        let error = &read.error;
        self.counters.errors.add(1);
        if lock(&self.logged).replace(error.clone()).as_ref() != Some(error) {
            log::error!("{error}");
        }
        lock(&self.failed_reads).insert(read.database.clone(), read);
        self.threads.wake();
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.file.fmt(f)
    }
}
