//! Handle of the log writer for the event loop: queues work, and chooses the thread that does it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use super::segments::{self, PrepareRequester, SharedWriter};
use super::{DiskDone, DiskWork, LogWriter};
use crate::base::BrokenInvariant;
use crate::disk::DirectoryLock;
use crate::disk::real::RealDisk;
use crate::runtime::metrics::Meters;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::threads;
use crate::storage::writer::DirectoryWriter;

/// The event loop's end of the log writer.
pub struct LogWriterHandle {
    /// Queue of the log writer's thread. [`DiskWork::Close`] is the last in it: `None` afterwards.
    queue: Option<Sender<DiskWork>>,
    /// The last ticket that was submitted, and the last one that was reported.
    last: u64,
    answered: u64,
    /// Number of unreported work items, such as snapshot installs, that a commit must not overtake.
    installs: usize,
    /// Locked by the loop thread for a commit that it writes itself.
    pub(in crate::runtime) shared_writer: Arc<SharedWriter<RealDisk>>,
    /// Requests new segments ahead of time.
    pub(in crate::runtime) requester: PrepareRequester,
    /// A single writer's commit, which the loop thread writes next.
    own_work: Option<DiskWork>,
}

/// Threads that use the data directory. Dropping this waits for them; they end when their [`LogWriterHandle`]
/// is dropped.
#[derive(Default)]
pub struct DiskThreads(Vec<JoinHandle<()>>);

impl DiskThreads {
    /// Adds another such thread.
    pub fn add(&mut self, thread: JoinHandle<()>) {
        self.0.push(thread);
    }

    /// Handles of the threads, for a caller that joins them later.
    pub fn into_handles(mut self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut self.0)
    }
}

impl Drop for DiskThreads {
    fn drop(&mut self) {
        for thread in self.0.drain(..) {
            if thread.join().is_err() {
                log::error!("a thread panicked in the log writer");
            }
        }
    }
}

impl Drop for LogWriterHandle {
    fn drop(&mut self) {
        // Needed where the node panicked or never started.
        self.requester.end();
        self.send(DiskWork::Close);
    }
}

impl LogWriterHandle {
    /// Starts the log writer's thread, which ends with [`DiskWork::Close`], and the thread that prepares
    /// segments, which ends then too. The directory stays locked (`lock`) until both have ended.
    ///
    /// # Errors
    /// The system cannot start the threads.
    pub fn start(
        writer: DirectoryWriter<RealDisk>,
        directory: &RealDisk,
        lock: &Arc<DirectoryLock>,
        clock: Clock,
        meters: &Meters,
        on_done: impl Fn(DiskDone) + Send + 'static,
    ) -> io::Result<(DiskThreads, Self)> {
        // Declared first, so that on an error it joins the threads only after the values that end them are
        // dropped.
        let mut started = DiskThreads::default();
        // A receiver of the standard library's channel sleeps immediately. Crossbeam's would first spin and
        // yield a few times.
        let (queue, work) = channel();
        let shared_writer = Arc::new(SharedWriter::new(LogWriter::new(writer).counting(&meters.batches)));
        let (requester, prepare_requests) = segments::prepare_requests();
        requester.give();
        let log_writer = Self {
            queue: Some(queue),
            last: 0,
            answered: 0,
            installs: 0,
            shared_writer,
            requester,
            own_work: None,
        };
        let prepared = Arc::clone(&log_writer.shared_writer);
        let locked = Arc::clone(lock);
        let aside = directory.metered(&meters.ahead);
        started.0.push(threads::start_for_requests("dqlite-ahead", move || {
            segments::prepare(&prepared, &aside, &prepare_requests, clock);
            drop(locked);
        })?);
        let written = Arc::clone(&log_writer.shared_writer);
        let more = log_writer.requester.clone();
        let locked = Arc::clone(lock);
        started.0.push(threads::start_for_requests("dqlite-disk", move || {
            super::run(&written, &work, &more, clock, on_done);
            drop(locked);
        })?);
        Ok((started, log_writer))
    }

    /// Queues work for the log writer's thread. A commit goes to the loop thread instead, if no other work is
    /// queued and it is to be written `inline`.
    pub fn submit(&mut self, work: DiskWork, inline: impl FnOnce() -> bool) {
        let idle = self.answered >= self.last && self.installs == 0;
        match &work {
            DiskWork::Persist { ticket, truncate_from, metadata, .. } => {
                self.last = *ticket;
                let plain = truncate_from.is_none() && metadata.is_none();
                if idle && plain && inline() {
                    self.own_work = Some(work);
                    return;
                }
            }
            DiskWork::Install { .. }
            | DiskWork::Restore { .. }
            | DiskWork::KeepCopy { .. }
            | DiskWork::Erase
            | DiskWork::StoreLineage(_) => self.installs += 1,
            DiskWork::Discard { .. } | DiskWork::FreeSpace(_) => {}
            DiskWork::Close => self.requester.end(),
        }
        self.hand_over();
        self.send(work);
    }

    /// Work that the loop thread must do now.
    pub fn take_own_work(&mut self) -> Option<DiskWork> {
        self.own_work.take()
    }

    /// Passes the loop thread's work to the log writer's thread: other clients are active, or the caller is
    /// not a loop thread.
    pub fn hand_over(&mut self) {
        if let Some(work) = self.own_work.take() {
            self.send(work);
        }
    }

    pub(in crate::runtime) fn send(&mut self, work: DiskWork) {
        if matches!(work, DiskWork::Close) {
            // Fails where the thread could not be started: then there is nothing to close.
            let _ = self.queue.take().map(|queue| queue.send(work));
        } else if self.queue.as_ref().is_some_and(|queue| queue.send(work).is_err()) {
            log::error!("the log writer's thread has ended");
        }
    }

    /// A piece of work is done.
    ///
    /// # Errors
    /// The result is out of order, and must not be acted on.
    pub fn handle_done(&mut self, done: &DiskDone) -> Result<(), BrokenInvariant> {
        // Only successes are checked: after a panic, the writer also fails tickets that it has already reported.
        if let DiskDone::Persisted { ticket } = *done
            && (ticket <= self.answered || ticket > self.last)
        {
            let expected = format_args!("a ticket above {} and at most {}", self.answered, self.last);
            return Err(BrokenInvariant::new(
                "the log writer reports results in submission order",
                expected,
                ticket,
            ));
        }
        match done {
            DiskDone::Persisted { ticket } | DiskDone::Failed { ticket, .. } => {
                self.answered = self.answered.max(*ticket);
            }
            DiskDone::Installed
            | DiskDone::NotInstalled { .. }
            | DiskDone::Restored
            | DiskDone::Copied { .. }
            | DiskDone::Erased { .. }
            | DiskDone::LineageTaken
            | DiskDone::NotRestored { .. } => {
                self.installs = self.installs.saturating_sub(1);
            }
            DiskDone::Discarded | DiskDone::Measured(_) | DiskDone::Closed { .. } => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::super::{DiskDone, DiskWork};
    use super::{DiskThreads, LogWriterHandle};
    use crate::base::BrokenInvariant;
    use crate::base::log_lines::lines_of;
    use crate::disk::DirectoryLock;
    use crate::disk::real::RealDisk;
    use crate::runtime::metrics::Meters;
    use crate::runtime::os::clock::Clock;
    use crate::storage::writer::{DirectoryWriter, WriterConfig, WriterState};

    fn start(place: &Path) -> (DiskThreads, LogWriterHandle) {
        let disk = RealDisk::open(place).unwrap();
        let lock = Arc::new(DirectoryLock::take(place).unwrap());
        let writer = DirectoryWriter::new(disk.clone(), WriterState::default(), WriterConfig::default());
        LogWriterHandle::start(writer, &disk, &lock, Clock::start(), &Meters::default(), |_| {}).unwrap()
    }

    #[test]
    fn a_result_that_is_late_repeated_or_never_submitted_breaks_an_invariant() {
        BrokenInvariant::plan();
        let place = tempfile::tempdir().unwrap();
        let (_threads, mut log_writer) = start(place.path());
        for ticket in 1..=3 {
            let work = DiskWork::Persist { ticket, truncate_from: None, entries: Vec::new(), metadata: None };
            log_writer.submit(work, || false);
        }
        let mut report = |ticket| log_writer.handle_done(&DiskDone::Persisted { ticket });
        assert_eq!(report(2), Ok(()));
        for ticket in [1, 2, 4] {
            let text = format!(
                "broken invariant (the log writer reports results in submission order): expected a ticket above 2 and \
                 at most 3, found {ticket}"
            );
            assert_eq!(report(ticket).unwrap_err().to_string(), text);
        }
        assert_eq!(report(3), Ok(()));
    }

    #[test]
    fn a_node_that_stops_logs_no_error_whichever_thread_ends_first() {
        let place = tempfile::tempdir().unwrap();
        let (threads, mut log_writer) = start(place.path());
        log_writer.submit(DiskWork::Close, || false);
        // Waits until both threads have ended.
        drop(threads);
        let vote = DiskWork::Persist { ticket: 1, truncate_from: None, entries: Vec::new(), metadata: None };
        let lines = lines_of(|| {
            log_writer.submit(vote, || false);
            drop(log_writer);
        });
        assert!(lines.is_empty(), "{lines:?}");
    }
}
