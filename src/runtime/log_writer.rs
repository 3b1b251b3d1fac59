//! Log writer: takes all queued work, makes it durable in order with few writes and syncs (group commit), and
//! reports it.

pub mod handle;
pub mod segments;
mod write_rate;

use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use crate::base::counters::Sizes;
use crate::base::limits::{SEGMENT_BYTES, WRITE_BYTES_MAX};
use crate::base::{Entry, FileUsage, Index, Lineage, NodeId, Resource, SpaceRequest, Term, Time};
use crate::disk::{Disk, Folders};
use crate::runtime::os::clock::Clock;
use crate::storage::snapshots::FinishedSnapshot;
use crate::storage::writer::DirectoryWriter;
use crate::storage::{Preparation, StorageError};
use segments::{PrepareRequester, SharedWriter};
use write_rate::{LARGE_WRITE_BYTES, WriteRate};

/// Work that must become durable.
#[derive(Debug)]
pub enum DiskWork {
    /// Truncates the log, then stores term and vote, then appends; each part is optional.
    Persist {
        /// Identifies the work in the report.
        ticket: u64,
        /// The first index to remove.
        truncate_from: Option<Index>,
        /// Entries for the end of the log.
        entries: Vec<Entry>,
        metadata: Option<(Term, NodeId)>,
    },
    /// Installs a finished snapshot and removes the log entries that it replaces.
    Install {
        snapshot: FinishedSnapshot,
        /// Number of entries before the snapshot that are kept.
        trailing: u64,
    },
    /// Replaces the whole log by a leader's snapshot.
    Restore { snapshot: FinishedSnapshot },
    /// Deletes the files of a snapshot that is no longer needed.
    Discard { snapshot: FinishedSnapshot },
    /// Frees disk space, and measures it.
    FreeSpace(SpaceRequest),
    /// Keeps a copy of the log, for this reason.
    KeepCopy { reason: String },
    /// Deletes the log, its snapshots and its records.
    Erase,
    /// Stores the history that the log belongs to. While that fails, so does all work that would change the log.
    StoreLineage(Lineage),
    /// Closes the files and ends the thread.
    Close,
}

/// Result of a piece of work.
#[derive(Debug)]
pub enum DiskDone {
    /// Durable, like all work before it.
    Persisted {
        ticket: u64,
    },
    /// Not durable, and neither is any work after it.
    Failed {
        ticket: u64,
        /// The resource that ran out, if that was the cause. Later work may then succeed.
        lacks: Option<Resource>,
        text: String,
    },
    Installed,
    /// The snapshot is not installed; the older ones and the log are untouched.
    NotInstalled {
        text: String,
    },
    /// The leader's snapshot has replaced the log.
    Restored,
    NotRestored {
        /// Index of the next entry: the log may have lost entries that contradict the snapshot.
        next: Index,
        /// The disk is full: later work may succeed.
        no_space: bool,
        text: String,
    },
    /// The files of a needless snapshot are deleted.
    Discarded,
    Measured(FileUsage),
    /// The name of the log's copy, or why there is none.
    Copied {
        reason: String,
        result: Result<String, String>,
    },
    /// The log is erased, unless there is an error.
    Erased {
        error: Option<String>,
    },
    /// The lineage is stored, or will be before the log changes.
    LineageTaken,
    /// The files are closed.
    Closed {
        /// The reason why they could not be closed cleanly, if so. Reported work stays durable.
        error: Option<String>,
    },
}

/// Works until [`DiskWork::Close`]. `report` is called when the work is durable, while the writer is locked.
/// After a panic all work is refused, so that no client waits for it.
pub fn run<D: Folders>(
    shared_writer: &SharedWriter<D>,
    work: &Receiver<DiskWork>,
    requester: &PrepareRequester,
    clock: Clock,
    report: impl Fn(DiskDone),
) {
    while let Ok(first) = work.recv() {
        let mut held = shared_writer.lock();
        // Includes work that arrived while this thread waited for the lock.
        let items = iter::once(first).chain(work.try_iter()).collect();
        let outcome = perform(&mut held, items, clock.now(), &report);
        drop(held);
        match outcome {
            Ok(WorkOutcome::Closed) => return,
            Ok(WorkOutcome::Worked { prepare: true }) => requester.give(),
            Ok(WorkOutcome::Worked { prepare: false }) => {}
            Err(owed) => return refuse_all(owed, work, report),
        }
    }
}

/// Does all of `items`. The caller has locked the writer.
///
/// # Errors
/// The writer has panicked, now or earlier. The error holds a failure report for the items, some of which may
/// have been reported already.
pub fn perform<D: Folders>(
    held: &mut Option<LogWriter<D>>,
    items: Vec<DiskWork>,
    now: Time,
    report: &impl Fn(DiskDone),
) -> Result<WorkOutcome, Vec<DiskDone>> {
    let owed: Vec<DiskDone> = items.iter().filter_map(refused).collect();
    // After a panic the writer is dropped without closing its files.
    let Some(mut worker) = held.take() else { return Err(owed) };
    worker.handle_time(now);
    match catch_unwind(AssertUnwindSafe(|| (worker.work(items, report), worker))) {
        Ok((outcome, worker)) => {
            *held = Some(worker);
            Ok(outcome)
        }
        Err(_) => {
            log::error!("a thread panicked in the log writer: it refuses all further work");
            Err(owed)
        }
    }
}

/// Report for work that was refused.
fn refused(work: &DiskWork) -> Option<DiskDone> {
    let text = "a thread panicked while it accessed the log".to_owned();
    Some(match work {
        DiskWork::Persist { ticket, .. } => DiskDone::Failed { ticket: *ticket, lacks: None, text },
        DiskWork::Install { .. } => DiskDone::NotInstalled { text },
        DiskWork::Restore { .. } => DiskDone::NotRestored { next: Index(0), no_space: false, text },
        DiskWork::KeepCopy { reason } => DiskDone::Copied { reason: reason.clone(), result: Err(text) },
        DiskWork::Erase => DiskDone::Erased { error: Some(text) },
        DiskWork::StoreLineage(_) => DiskDone::LineageTaken,
        DiskWork::Discard { .. } | DiskWork::FreeSpace(_) => return None,
        DiskWork::Close => DiskDone::Closed { error: Some(text) },
    })
}

fn refuse_all(mut owed: Vec<DiskDone>, work: &Receiver<DiskWork>, report: impl Fn(DiskDone)) {
    // Reports that were sent before the panic are ignored when they are repeated.
    loop {
        for done in owed {
            let closed = matches!(done, DiskDone::Closed { .. });
            report(done);
            if closed {
                return;
            }
        }
        let Ok(item) = work.recv() else { return };
        owed = refused(&item).into_iter().collect();
    }
}

/// Outcome of one round of the log writer's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkOutcome {
    /// Queued work was done. `prepare`: a segment should be prepared for later work.
    Worked {
        prepare: bool,
    },
    Closed,
}

/// The log writer without its thread.
pub struct LogWriter<D: Disk> {
    writer: DirectoryWriter<D>,
    batch: Batch,
    /// The files are closed; no new ones may be created.
    closed: bool,
}

impl<D: Disk> LogWriter<D> {
    /// Records in `sizes` how many entries share a sync.
    #[must_use]
    pub fn counting(mut self, sizes: &Arc<Sizes>) -> Self {
        self.batch.sizes = Arc::clone(sizes);
        self
    }
}

impl<D: Disk> LogWriter<D> {
    /// A log writer on top of `writer`.
    pub fn new(writer: DirectoryWriter<D>) -> Self {
        Self { writer, batch: Batch::default(), closed: false }
    }

    /// Sets the time of the next work.
    pub fn handle_time(&mut self, now: Time) {
        self.batch.rate.handle_time(now);
    }

    /// Finalises the last full segment, and returns the preparation of the next one if one is needed.
    pub fn take_preparation(&mut self) -> Option<Preparation<D::File>> {
        if self.closed {
            return None;
        }
        let mut preparation = self.writer.take_preparation().unwrap_or_else(|error| {
            log::debug!("no segment preallocated: {error}");
            None
        })?;
        if !self.batch.rate.is_zeroing_worthwhile() {
            preparation.leave_unwritten();
        }
        Some(preparation)
    }

    /// Takes a preparation back.
    pub fn give_back(&mut self, preparation: Preparation<D::File>, outcome: Result<(), StorageError>) {
        if let Err(error) = self.writer.give_back(preparation, outcome) {
            log::debug!("no segment preallocated: {error}");
        }
    }

    /// Does all of `items` in order. Of several that became durable together, only the last is reported.
    pub fn work(
        &mut self,
        items: impl IntoIterator<Item = DiskWork>,
        report: &impl Fn(DiskDone),
    ) -> WorkOutcome
    where
        D: Folders,
    {
        let Self { writer, batch, closed } = self;
        for item in items {
            match item {
                DiskWork::Persist { ticket, truncate_from, entries, metadata } => {
                    if truncate_from.is_some() || metadata.is_some() {
                        batch.flush(writer, report);
                    }
                    if let Err(error) = batch.before_entries(writer, truncate_from, metadata) {
                        let next = writer.next_index();
                        let lost_from = truncate_from.map_or(next, |from| from.min(next));
                        batch.fail(ticket, lost_from, &error, report);
                        continue;
                    }
                    batch.push(ticket, entries);
                    if batch.bytes >= WRITE_BYTES_MAX {
                        batch.flush(writer, report);
                    }
                }
                DiskWork::Install { snapshot, trailing } => {
                    batch.flush(writer, report);
                    report(match writer.install_snapshot_files(snapshot, trailing) {
                        Ok(()) => DiskDone::Installed,
                        Err(error) => DiskDone::NotInstalled { text: error.to_string() },
                    });
                }
                DiskWork::Restore { snapshot } => {
                    batch.flush(writer, report);
                    report(batch.restore(writer, snapshot));
                }
                DiskWork::Discard { snapshot } => {
                    writer.discard_snapshot(&snapshot);
                    report(DiskDone::Discarded);
                }
                DiskWork::FreeSpace(request) => {
                    batch.flush(writer, report);
                    // If the disk has failed, the next append reports that.
                    let unknown =
                        FileUsage { free: u64::MAX, segment: SEGMENT_BYTES, ..FileUsage::default() };
                    report(DiskDone::Measured(writer.free_space(request).unwrap_or(unknown)));
                }
                DiskWork::KeepCopy { reason } => {
                    batch.flush(writer, report);
                    report(DiskDone::Copied {
                        reason,
                        result: writer.keep_copy().map_err(|it| it.to_string()),
                    });
                }
                DiskWork::Erase => {
                    batch.flush(writer, report);
                    report(DiskDone::Erased { error: writer.erase().err().map(|error| error.to_string()) });
                }
                DiskWork::StoreLineage(lineage) => {
                    batch.flush(writer, report);
                    batch.lineage = Some(lineage);
                    // The next change of the log tries again, and reports the failure.
                    let _ = batch.store_lineage(writer);
                    report(DiskDone::LineageTaken);
                }
                DiskWork::Close => {
                    *closed = true;
                    batch.flush(writer, report);
                    report(DiskDone::Closed { error: writer.close().err().map(|error| error.to_string()) });
                    return WorkOutcome::Closed;
                }
            }
        }
        batch.flush(writer, report);
        WorkOutcome::Worked { prepare: writer.wants_preparation() }
    }
}

/// Appends that share one sync.
#[derive(Default)]
struct Batch {
    tickets: Vec<u64>,
    entries: Vec<Vec<Entry>>,
    bytes: usize,
    /// Histogram: entries per write.
    sizes: Arc<Sizes>,
    rate: WriteRate,
    /// The disk was full, and entries from this index on were lost or not truncated. Nothing more is written
    /// until a truncation begins there or before: entries after a hole must never be written.
    hole: Option<(Index, StorageError)>,
    /// A lineage that could not be stored yet.
    lineage: Option<Lineage>,
}

impl Batch {
    fn push(&mut self, ticket: u64, entries: Vec<Entry>) {
        self.tickets.push(ticket);
        if !entries.is_empty() {
            self.bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
            self.entries.push(entries);
        }
    }

    fn store_lineage<D: Disk>(&mut self, writer: &mut DirectoryWriter<D>) -> Result<(), StorageError> {
        if let Some(lineage) = self.lineage {
            writer.set_lineage(lineage)?;
            self.lineage = None;
        }
        Ok(())
    }

    fn before_entries<D: Disk>(
        &mut self,
        writer: &mut DirectoryWriter<D>,
        truncate_from: Option<Index>,
        metadata: Option<(Term, NodeId)>,
    ) -> Result<(), StorageError> {
        if let Some((lost_from, error)) = &self.hole
            && truncate_from.is_none_or(|from| from > *lost_from)
        {
            return Err(error.clone());
        }
        self.store_lineage(writer)?;
        if let Some(from) = truncate_from {
            writer.truncate(from)?;
            self.hole = None;
        }
        match metadata {
            Some((term, voted_for)) => writer.set_metadata(term, voted_for),
            None => Ok(()),
        }
    }

    fn flush<D: Disk>(&mut self, writer: &mut DirectoryWriter<D>, report: &impl Fn(DiskDone)) {
        let count = self.entries.iter().map(Vec::len).sum();
        let result = if count == 0 { Ok(()) } else { self.append(writer, count) };
        self.entries.clear();
        self.bytes = 0;
        let tickets = std::mem::take(&mut self.tickets);
        match (&result, tickets.last()) {
            (Ok(()), Some(&ticket)) => report(DiskDone::Persisted { ticket }),
            (Ok(()), None) => {}
            (Err(error), _) => {
                tickets.iter().for_each(|&ticket| self.fail(ticket, writer.next_index(), error, report));
            }
        }
    }

    fn append<D: Disk>(&mut self, writer: &mut DirectoryWriter<D>, count: usize) -> Result<(), StorageError> {
        self.sizes.record(count);
        self.rate.handle_write(self.bytes);
        if self.rate.is_zeroing_worthwhile() && self.bytes < LARGE_WRITE_BYTES {
            writer.zero_ahead(LARGE_WRITE_BYTES as u64)?;
        }
        writer.append(&self.entries)
    }

    fn restore<D: Disk>(&mut self, writer: &mut DirectoryWriter<D>, snapshot: FinishedSnapshot) -> DiskDone {
        let restored = match self.store_lineage(writer) {
            Ok(()) => writer.restore_snapshot(snapshot),
            Err(error) => {
                writer.discard_snapshot(&snapshot);
                Err(error)
            }
        };
        match restored {
            Ok(()) => {
                // The truncation covers all entries that were lost before.
                self.hole = None;
                DiskDone::Restored
            }
            Err(error) => DiskDone::NotRestored {
                next: writer.next_index(),
                // Entries that do not continue the log on disk were not written either.
                no_space: !matches!(error, StorageError::Failed { .. }),
                text: error.to_string(),
            },
        }
    }

    fn fail(&mut self, ticket: u64, lost_from: Index, error: &StorageError, report: &impl Fn(DiskDone)) {
        let lacks = if let StorageError::NoSpace { lacks, .. } = error { Some(*lacks) } else { None };
        if lacks.is_some() {
            let lost_from = self.hole.take().map_or(lost_from, |(known, _)| known.min(lost_from));
            self.hole = Some((lost_from, error.clone()));
        }
        report(DiskDone::Failed { ticket, lacks, text: error.to_string() });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::sync::mpsc::channel;

    use super::segments::{SharedWriter, prepare_requests};
    use super::{DiskDone, DiskWork, LogWriter, run};
    use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Term};
    use crate::disk::SimulatedDisk;
    use crate::storage::writer::{DirectoryWriter, WriterConfig, WriterState};

    #[test]
    fn entries_that_came_all_at_once_are_written_a_few_mebibytes_at_a_time_and_small_ones_together() {
        for (len, groups) in [(1 << 20, &[4, 8, 9][..]), (1 << 10, &[9])] {
            let persist = |ticket| {
                let payload = Payload::from_bytes(&vec![1; len]);
                let entry = Entry { index: Index(ticket), term: Term(1), kind: EntryKind::Command, payload };
                DiskWork::Persist { ticket, truncate_from: None, entries: vec![entry], metadata: None }
            };
            let state = WriterState { next_index: Index(1), ..WriterState::default() };
            let disk = SimulatedDisk::new(1);
            let config = WriterConfig { prewrite: false, ..WriterConfig::default() };
            let mut worker = LogWriter::new(DirectoryWriter::new(disk.clone(), state, config));
            let durable = RefCell::new(Vec::new());
            worker.work((1..=9).map(persist), &|done| {
                let DiskDone::Persisted { ticket } = done else { panic!("{done:?}") };
                durable.borrow_mut().push(ticket);
            });
            assert_eq!(*durable.borrow(), groups);
            let trace = disk.take_trace();
            let lens =
                trace.iter().filter_map(|line| line.strip_prefix("write ")?.split_once('+')?.1.parse().ok());
            assert!(lens.max().is_some_and(|most: u64| most < 5 << 20), "{trace:?}");
        }
    }

    #[test]
    fn after_a_panic_all_work_is_refused_and_the_thread_still_ends_when_told() {
        let (queue, work) = channel();
        for ticket in 1..=3 {
            let metadata = Some((Term(ticket), NodeId(1)));
            queue
                .send(DiskWork::Persist { ticket, truncate_from: None, entries: Vec::new(), metadata })
                .unwrap();
        }
        let reports = RefCell::new(Vec::new());
        let planned = Cell::new(true);
        let writer =
            DirectoryWriter::new(SimulatedDisk::new(1), WriterState::default(), WriterConfig::default());
        let shared_writer = SharedWriter::new(LogWriter::new(writer));
        let (requester, _nudges) = prepare_requests();
        let report = |done| {
            if planned.replace(false) {
                std::panic::resume_unwind(Box::new("planned"));
            }
            reports.borrow_mut().push(match done {
                DiskDone::Failed { ticket, lacks: None, .. } => format!("{ticket} failed"),
                DiskDone::Closed { error: Some(text) } => text,
                other => format!("{other:?}"),
            });
            if reports.borrow().len() == 3 {
                queue.send(DiskWork::Close).unwrap();
            }
        };
        run(&shared_writer, &work, &requester, super::Clock::start(), report);
        let expected = ["1 failed", "2 failed", "3 failed", "a thread panicked while it accessed the log"];
        assert_eq!(reports.into_inner(), expected);
    }
}
