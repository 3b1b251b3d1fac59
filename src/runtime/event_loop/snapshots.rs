//! Snapshots to write, send and receive, and old log entries to read for peers. Other threads do the work.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::{Sender, unbounded};

use super::{EventLoop, Message};
use crate::base::limits::SNAPSHOT_TIMEOUT;
use crate::base::{Event, Index, LogReadError, NodeId, SnapshotFailure, Term, Time};
use crate::codec::peer::InstallSnapshot;
use crate::node::effect::{SnapshotForm, SnapshotJob};
use crate::pages::{Database, Version};
use crate::runtime::log_writer::DiskWork;
use crate::runtime::os::clock;
use crate::runtime::os::spare::SpareThreads;
use crate::runtime::os::threads::{self, DroppedAside};
use crate::runtime::snapshot::check::ReceivedDamage;
use crate::runtime::snapshot::receive::{Arrived, IntakeJob, SnapshotReceiver};
use crate::runtime::snapshot::send::{self, TransferEnd, TransferJob};
use crate::runtime::snapshot::write;
use crate::sqlite::memory;
use crate::storage::entries;
use crate::storage::snapshots::SnapshotHeader;

/// Versions with fewer pages than this are dropped on the loop thread.
const SMALL_PAGES: u32 = 1024;

/// Snapshots in transfer. Dropping this cancels them, whatever ends the node.
#[derive(Default)]
pub struct SnapshotTransfers {
    /// Cancels the snapshot of this node's databases that is being written.
    cancelled: Arc<AtomicBool>,
    /// Receives a leader's snapshot.
    intake: Option<SnapshotReceiver>,
    damage: ReceivedDamage,
    /// Databases of the snapshot that is being installed.
    placing: DroppedAside<Vec<Arc<Database>>>,
    transfers: BTreeMap<NodeId, Transfer>,
    /// Counts attempts in both directions.
    attempts: u64,
    /// The attempt number of `intake`.
    receiving: u64,
    /// Requests for old entries; the thread behind it starts with the first one.
    entries: Option<Sender<(Index, Index)>>,
    /// Writes and receives snapshots and reads entries when no new thread can be started.
    spare: SpareThreads,
    /// The checksum of the snapshot that the node started from, if its files have none.
    loaded_checksum: Option<u32>,
}

/// A snapshot in transfer to a peer.
struct Transfer {
    attempt: u64,
    /// The term in which this node leads: the transfer ends with it.
    term: Term,
    end: TransferEnd,
}

impl SnapshotTransfers {
    /// Starts the spare thread.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub fn start(loaded_checksum: Option<u32>) -> std::io::Result<Self> {
        let mut transfers = Self::default();
        transfers.spare = SpareThreads::start(1)?;
        transfers.loaded_checksum = loaded_checksum;
        Ok(transfers)
    }

    /// Cancels all transfers.
    pub(super) fn end(&mut self) {
        self.cancel_writing();
        self.drop_intake();
        for transfer in std::mem::take(&mut self.transfers).into_values() {
            transfer.end.end();
        }
    }

    /// Returns the flag that cancels the next snapshot of this node's databases.
    fn begin_writing(&mut self) -> Arc<AtomicBool> {
        self.cancelled = Arc::default();
        Arc::clone(&self.cancelled)
    }

    fn cancel_writing(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    fn drop_intake(&mut self) {
        if let Some(intake) = self.intake.take() {
            intake.cancel();
        }
        self.receiving = 0;
    }
}

impl Drop for SnapshotTransfers {
    fn drop(&mut self) {
        self.end();
    }
}

impl EventLoop {
    pub(super) fn start_snapshot(&mut self, job: SnapshotJob, now: Time) {
        self.snapshot_began = now;
        self.handle.recorder.note(now, Event::Snapshot, [job.meta.index.0, job.meta.term.0]);
        let cancelled = self.transfers.begin_writing();
        let time = self.next_snapshot_time();
        let compression = self.compression.clone();
        let directory = self.directory.metered(&self.meters.snapshots);
        let handle = self.handle.clone();
        let held = Arc::clone(&self.lock);
        let page_file = self.page_file();
        let check_memory = self.memory_check();
        let started = self.transfers.spare.run("dqlite-snapshot", move || {
            let result = write::write(directory, page_file.as_deref(), job, &compression, time, &cancelled);
            // The directory stays locked until its files are finished or removed.
            drop(held);
            if result.is_err() && !cancelled.load(Ordering::Relaxed) {
                check_memory();
            }
            let is_table = result.as_ref().is_ok_and(|files| files.is_table);
            handle.deliver(Message::Snapshot(result));
            if is_table {
                // Writing a page table copies much of the page trees, each time in another arena of the
                // allocator.
                memory::reclaim();
            } else {
                // The snapshot was the last user of the pages that clients replaced or deleted meanwhile.
                threads::reclaim_aside();
            }
        });
        self.snapshots_running += 1;
        if let Err(error) = started {
            self.snapshots_running -= 1;
            self.core.handle_snapshot(Err(format!("no thread for the snapshot: {error}").into()), now);
        }
    }

    /// A time for the next snapshot's name. It must grow even when the machine was restarted since the last
    /// one.
    fn next_snapshot_time(&mut self) -> u64 {
        self.snapshot_time = clock::boot_ms().max(self.snapshot_time.saturating_add(1));
        self.snapshot_time
    }

    /// Reads old entries of the log for a peer that lags. One thread reads all chunks: each takes a segment's
    /// memory, and the allocator would keep that much for every thread.
    pub(super) fn read_entries(&mut self, first: Index, last: Index, now: Time) {
        if self.transfers.entries.is_none() {
            let (sender, asked) = unbounded();
            let mut read = self.entry_reader();
            let started = threads::start("dqlite-entries", move || asked.into_iter().for_each(&mut read));
            self.transfers.entries = started.ok().map(|_| sender);
        }
        if self.transfers.entries.as_ref().is_some_and(|reader| reader.send((first, last)).is_ok()) {
            return;
        }
        let mut read = self.entry_reader();
        if let Err(error) = self.transfers.spare.run("dqlite-entries", move || read((first, last))) {
            let text = format!("no thread to read them: {error}");
            self.core.handle_entries_read(first, Err(LogReadError { text, is_transient: true }), now);
        }
    }

    /// The function that reads a range of entries and reports them to the event loop.
    fn entry_reader(&self) -> impl FnMut((Index, Index)) + Send + use<> {
        let mut directory = self.directory.clone();
        let handle = self.handle.clone();
        move |(first, last)| {
            let read = AssertUnwindSafe(|| entries::read_entries(&mut directory, first, last));
            let result = catch_unwind(read)
                .unwrap_or_else(|_| Err("the thread that reads them panicked".to_owned().into()));
            handle.deliver(Message::EntriesRead { first, result });
        }
    }

    /// Starts to receive a leader's snapshot, of which the head has arrived.
    pub(super) fn take_snapshot(&mut self, head: InstallSnapshot, form: SnapshotForm, now: Time) {
        self.transfers.attempts += 1;
        let attempt = self.transfers.attempts;
        let InstallSnapshot { meta, configuration_bytes, data_bytes, .. } = head;
        let header = SnapshotHeader { meta, configuration_bytes, time: self.next_snapshot_time() };
        let job = IntakeJob {
            header,
            data_bytes,
            form,
            compression: self.compression.clone(),
            page_file: self.page_file(),
            damage: self.transfers.damage.clone(),
        };
        let woken = self.handle.clone();
        let done = self.handle.clone();
        let held = Arc::clone(&self.lock);
        let intake = SnapshotReceiver::start(
            &self.transfers.spare,
            self.directory.metered(&self.meters.snapshots),
            job,
            move || woken.mailbox.post(Message::IntakeReady),
            move |result| {
                drop(held);
                done.deliver(Message::Arrived { attempt, result });
            },
        );
        self.transfers.receiving = attempt;
        match intake {
            Ok(intake) => {
                self.snapshots_running += 1;
                self.transfers.intake = Some(intake);
            }
            Err(error) => {
                self.transfers.intake = None;
                self.core.handle_intake_failed(&format!("no thread for the snapshot: {error}").into(), now);
            }
        }
    }

    pub(super) fn pass_snapshot_bytes(&mut self, bytes: Vec<u8>, now: Time) {
        if let Some(intake) = &self.transfers.intake {
            intake.push(bytes);
            if intake.is_full() {
                self.core.pause_intake(true, now);
            }
        }
    }

    pub(super) fn drop_snapshot(&mut self) {
        self.transfers.drop_intake();
    }

    /// The thread that receives a snapshot has ended.
    pub(super) fn handle_arrived(
        &mut self,
        attempt: u64,
        result: Result<Arrived, SnapshotFailure>,
        now: Time,
    ) {
        // Run pending effects first: the core may have accepted entries that must be written before the
        // snapshot, or begun to receive another snapshot.
        self.execute_all(now);
        self.snapshots_running = self.snapshots_running.saturating_sub(1);
        let current = attempt == self.transfers.receiving;
        if current {
            self.drop_snapshot();
        }
        match result {
            Ok(Arrived { files, databases }) => {
                if current && self.core.handle_intake_stored(now) {
                    self.transfers.placing = databases;
                    self.submit(DiskWork::Restore { snapshot: files });
                } else {
                    self.submit(DiskWork::Discard { snapshot: files });
                }
            }
            Err(failure) if current => {
                log::error!("a snapshot of the leader was not received: {}", failure.text);
                self.core.handle_intake_failed(&failure, now);
            }
            Err(failure) => log::debug!("a cancelled snapshot transfer ended: {}", failure.text),
        }
    }

    pub(super) fn handle_restored(&mut self, now: Time) {
        // A local snapshot in progress is older than the restored one, and keeps the replaced databases in
        // memory.
        self.transfers.cancel_writing();
        let databases = std::mem::take(&mut self.transfers.placing).take().unwrap_or_default();
        let old = self.core.handle_restored(databases, now);
        drop_aside(old);
    }

    pub(super) fn handle_erased(&mut self, error: Option<&str>, now: Time) {
        // A local snapshot in progress belongs to the erased log.
        self.transfers.cancel_writing();
        drop_aside(self.core.handle_erased(error, now));
    }

    pub(super) fn handle_not_restored(&mut self, next: Index, no_space: bool, text: &str, now: Time) {
        self.transfers.placing = DroppedAside::default();
        self.core.handle_not_restored(next, no_space, text, now);
    }

    /// Sends the snapshot on its own connection.
    pub(super) fn send_snapshot(
        &mut self,
        (to, address): (NodeId, String),
        term: Term,
        wanted: (Term, Index),
        now: Time,
    ) {
        self.transfers.attempts += 1;
        let attempt = self.transfers.attempts;
        let end = TransferEnd::default();
        let directory = self.directory.clone();
        let handle = self.handle.clone();
        let loaded_checksum = self.transfers.loaded_checksum;
        let job = TransferJob { to, term, wanted, loaded_checksum, page_file: self.page_file() };
        let watched = end.clone();
        let place = address.clone();
        let reporter = handle.clone();
        let written = move |bytes| reporter.deliver(Message::SnapshotWritten { to, attempt, bytes });
        let run = move |socket: Result<OwnedFd, String>| {
            let result = send::guarded(|| {
                let socket = socket
                    .map_err(|text| send::TransferError::from(format!("no connection to {place}: {text}")))?;
                send::run(&directory, &job, socket, &watched, SNAPSHOT_TIMEOUT, written)
            });
            handle.deliver(Message::Transferred { to, attempt, result });
        };
        if let Some(old) = self.transfers.transfers.insert(to, Transfer { attempt, term, end }) {
            old.end.end();
        }
        if let Err(error) = self.dials.without_offer().start((to, address), true, run) {
            let text = format!("no thread to connect: {error}");
            self.handle_transferred(to, attempt, Err(text.into()), now);
        }
    }

    pub(super) fn handle_snapshot_written(&mut self, to: NodeId, attempt: u64, bytes: u64) {
        let current = self.transfers.transfers.get(&to).filter(|transfer| transfer.attempt == attempt);
        if current.is_some_and(|transfer| self.core.awaits_snapshot(to, transfer.term)) {
            self.core.handle_snapshot_written(to, bytes);
        }
    }

    pub(super) fn handle_transferred(
        &mut self,
        to: NodeId,
        attempt: u64,
        result: Result<(), send::TransferError>,
        now: Time,
    ) {
        let current = self.transfers.transfers.get(&to).filter(|transfer| transfer.attempt == attempt);
        let Some(term) = current.map(|transfer| transfer.term) else { return };
        self.transfers.transfers.remove(&to);
        if let Err(send::TransferError { text, unreadable }) = result
            && self.core.awaits_snapshot(to, term)
        {
            self.core.handle_snapshot_unsent(to, unreadable, &text, now);
        }
    }

    /// Ends transfers that are no longer needed: the peer has the snapshot, or this node does not lead.
    pub(super) fn end_transfers(&mut self) {
        if !self.transfers.transfers.is_empty() {
            let core = &self.core;
            self.transfers.transfers.retain(|to, transfer| {
                let wanted = core.awaits_snapshot(*to, transfer.term);
                if !wanted {
                    transfer.end.end();
                }
                wanted
            });
        }
    }
}

/// Drops old versions on another thread: freeing the memory of a large database would delay the event loop.
fn drop_aside(old: Vec<Arc<Version>>) {
    if old.iter().any(|version| version.n_pages() >= SMALL_PAGES) {
        threads::drop_aside(old);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use super::super::parked::{ParkedLoop, Tried};
    use super::{SnapshotTransfers, Transfer, TransferEnd};
    use crate::base::{NodeId, Term};

    #[test]
    fn snapshots_on_their_way_end_with_a_node_that_panicked() {
        let mut transfers = SnapshotTransfers::default();
        let end = TransferEnd::default();
        let cancelled = Arc::clone(&transfers.cancelled);
        transfers.transfers.insert(NodeId(2), Transfer { attempt: 1, term: Term(1), end: end.clone() });
        let parked = ParkedLoop::<SnapshotTransfers, ()>::default();
        parked.park(Box::new(transfers));
        assert_eq!(parked.try_step((), |_, ()| panic!("planned")), Tried::Failed);
        assert!(end.is_over() && cancelled.load(Ordering::Acquire));
    }

    #[test]
    fn a_snapshot_is_cancelled_alone_and_each_with_the_node() {
        let mut transfers = SnapshotTransfers::default();
        let replaced = transfers.begin_writing();
        transfers.cancel_writing();
        let next = transfers.begin_writing();
        assert!(replaced.load(Ordering::Relaxed) && !next.load(Ordering::Relaxed));
        transfers.end();
        assert!(next.load(Ordering::Relaxed));
    }
}
