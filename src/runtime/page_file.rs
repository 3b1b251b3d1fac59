//! Thread of the page file: keeps the databases within their memory budget. Other threads read the file themselves.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::os::clock::{self, Clock};
use super::os::threads;
use crate::base::Time;
use crate::base::counters::PageCounters;
use crate::base::limits::DISK_SPACE_RETRY;
use crate::disk::{DirectoryLock, Disk, RealDisk};
use crate::pages::{MemoryBudget, PageEvent};
use crate::sqlite;
use crate::storage::page_file::{PageFile, PageFileOptions, PageThreads};

/// Options for a page file without a thread.
pub fn offline(budget: MemoryBudget) -> PageFileOptions {
    // The file's ID only has to differ from that of other nodes.
    let new_id = getrandom::u64().unwrap_or_else(|_| clock::wall_ns());
    PageFileOptions { budget, new_id, threads: Box::new(()), counters: Arc::default() }
}

/// Runs a read that waits for the disk, and lets other threads do the work of this one meanwhile.
type Blocking = fn(&mut dyn FnMut() -> io::Result<()>) -> io::Result<()>;

#[derive(Clone)]
struct NodeThreads {
    requests: Sender<()>,
    blocking: Blocking,
    counters: Arc<PageCounters>,
}

impl PageThreads for NodeThreads {
    fn now_ns(&self) -> u64 {
        clock::boot_ns()
    }

    fn wait(&self, asked_ns: u64, read: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        let asking = self.now_ns().saturating_sub(asked_ns);
        let mut timed = || {
            // Do not count the handover to another thread as disk latency.
            let began = self.now_ns().saturating_sub(asking);
            let done = read();
            self.counters.waits.record(Duration::from_nanos(self.now_ns().saturating_sub(began)));
            done
        };
        (self.blocking)(&mut || sqlite::threads::while_waiting(&mut timed))
    }

    fn wake(&self) {
        // If the channel is full, a wake-up is already pending.
        let _ = self.requests.try_send(());
    }
}

/// The page file's maintenance thread, before it is started.
pub struct PageThread {
    threads: NodeThreads,
    requested: Receiver<()>,
}

impl PageThread {
    /// `blocking` wraps every page read that waits for the disk, on the thread that reads.
    pub fn new(blocking: Blocking, counters: &Arc<PageCounters>) -> Self {
        let (requests, requested) = bounded(1);
        Self { threads: NodeThreads { requests, blocking, counters: Arc::clone(counters) }, requested }
    }

    /// Options for the file that this thread will serve.
    pub fn options(&self, budget: MemoryBudget) -> PageFileOptions {
        let counters = Arc::clone(&self.threads.counters);
        PageFileOptions { threads: Box::new(self.threads.clone()), counters, ..offline(budget) }
    }

    /// Starts the thread. The directory stays locked until it has closed the file.
    ///
    /// # Errors
    /// The system cannot start the thread.
    pub fn start(
        self,
        file: Arc<PageFile>,
        (mut directory, lock): (RealDisk, Arc<DirectoryLock>),
        report: impl Fn(PageEvent) + Send + 'static,
    ) -> io::Result<(PageFileHandle, JoinHandle<()>)> {
        let handle = PageFileHandle(Arc::clone(&file));
        let thread = threads::start_for_requests("dqlite-pages", move || {
            let serve = AssertUnwindSafe(|| serve(&file, &mut directory, &self.requested, &report));
            match catch_unwind(serve) {
                Ok(()) => file.close(&mut directory),
                Err(_) => report(PageEvent::Failed("the thread of the page file panicked".to_owned())),
            }
            drop(lock);
        })?;
        Ok((handle, thread))
    }
}

/// The event loop's end of the page file. Its thread ends when this is dropped.
#[derive(Debug)]
pub struct PageFileHandle(pub Arc<PageFile>);

impl Drop for PageFileHandle {
    fn drop(&mut self) {
        self.0.end();
    }
}

fn serve(file: &PageFile, disk: &mut impl Disk, requested: &Receiver<()>, report: &dyn Fn(PageEvent)) {
    let clock = Clock::start();
    let store = file.store();
    // The file's size when it was last reported as full, and the earliest time to repeat that report.
    let mut reported: Option<(u64, Time)> = None;
    while !file.has_ended() {
        let (full, others): (Vec<_>, Vec<_>) =
            file.maintain(disk).into_iter().partition(|event| matches!(event, PageEvent::Full(_)));
        if full.is_empty() {
            others.into_iter().for_each(report);
            if requested.recv().is_err() {
                return;
            }
            continue;
        }
        // The disk is full. Limit the rate of reports and retries to avoid a busy loop: each report causes a
        // release of slots, and each attempt at maintenance causes further wake-ups.
        let bytes = store.file_bytes();
        let now = clock.now();
        let until = match reported.filter(|(before, until)| bytes <= *before && now < *until) {
            Some((_, until)) => until,
            None => {
                full.into_iter().for_each(report);
                reported.insert((bytes, now.after(DISK_SPACE_RETRY))).1
            }
        };
        others.into_iter().for_each(report);
        while !file.has_ended()
            && !store.is_release_wanted()
            && requested.recv_timeout(until.since(clock.now())).is_ok()
        {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crossbeam_channel::unbounded;

    use super::{MemoryBudget, PageEvent, PageFile, PageFileHandle, PageThread, serve};
    use crate::base::PageNo;
    use crate::disk::SimulatedDisk;
    use crate::pages::{Database, Page, View};

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn writers_that_wait_are_told_of_a_full_disk_and_the_thread_tries_again_by_itself() {
        let mut disk = SimulatedDisk::new(1);
        let thread = PageThread::new(|read| read(), &Arc::default());
        let file = Arc::new(PageFile::open(&mut disk, thread.options(MemoryBudget::new(1 << 20))).unwrap());
        let database = Database::new(b"test", 4096, 3_040_001);
        file.store().attach(&database);
        let write =
            || database.apply_pages((2..=500).map(|no| (PageNo(no), Page::zeroed(4096))).collect()).unwrap();
        write();
        assert!(database.is_overloaded(), "writers wait for the thread");
        disk.set_capacity(Some(0));
        let (report, reported) = unbounded();
        std::thread::scope(|scope| {
            let _ends = PageFileHandle(Arc::clone(&file));
            scope.spawn(|| {
                serve(&file, &mut disk.clone(), &thread.requested, &|event| report.send(event).unwrap())
            });
            assert!(matches!(reported.recv().unwrap(), PageEvent::Full(_)));
            assert_eq!(reported.recv().unwrap(), PageEvent::Spilled);
            assert!(!database.is_overloaded() && file.store().is_full());
            disk.set_capacity(None);
            while file.store().is_full() {
                std::thread::yield_now();
            }
        });
        assert_eq!(database.pin(View::Committed).evicted(PageNo(2), 5000).len(), 499);
        write();
        assert!(file.store().spill().is_err(), "nothing is written once the node ends");
    }
}
