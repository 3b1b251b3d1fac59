//! Shared writer and segment preparation. The thread that has locked the [`SharedWriter`] may change the data
//! directory. The log writer's thread locks it for queued work, and the loop thread for a single writer's
//! commit. A third thread locks it briefly, to get segments to prepare.
//!
//! Invariant: reports are sent while the writer is locked, so they come in the order of the work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::LogWriter;
use crate::base::limits::SEGMENT_BYTES;
use crate::base::{Time, lock, try_lock};
use crate::disk::Disk;
use crate::runtime::os::clock::Clock;
use crate::storage::{Preparation, StorageError, ZERO_STEP_BYTES};

/// The longest pause between two steps of zeroing.
const PAUSE_MAX: Duration = Duration::from_millis(2);

/// The log writer, for one thread at a time; `None` after a panic.
pub struct SharedWriter<D: Disk>(Mutex<Option<LogWriter<D>>>);

/// Requests new segments. Cheap to clone; a repeated request changes nothing.
#[derive(Clone)]
pub struct PrepareRequester {
    sender: SyncSender<()>,
    ended: Arc<AtomicBool>,
}

/// Receives the requests.
pub struct PrepareRequests {
    receiver: Receiver<()>,
    ended: Arc<AtomicBool>,
}

/// A channel for requests to prepare segments.
pub fn prepare_requests() -> (PrepareRequester, PrepareRequests) {
    let (sender, receiver) = sync_channel(1);
    let ended = Arc::<AtomicBool>::default();
    (PrepareRequester { sender, ended: Arc::clone(&ended) }, PrepareRequests { receiver, ended })
}

impl PrepareRequester {
    /// Sends a request.
    pub fn give(&self) {
        // Ignore failure: a request is already queued, or the node is stopping.
        let _ = self.sender.try_send(());
    }

    /// Ends the preparation: the node stops, and must not wait for a segment that is half done.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.give();
    }
}

impl PrepareRequests {
    fn have_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

impl<D: Disk> SharedWriter<D> {
    /// Shares `worker` between threads.
    pub fn new(worker: LogWriter<D>) -> Self {
        Self(Mutex::new(Some(worker)))
    }

    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, Option<LogWriter<D>>> {
        lock(&self.0)
    }

    /// The lock, if no other thread has it.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, Option<LogWriter<D>>>> {
        try_lock(&self.0)
    }

    fn take_preparation(&self) -> Option<Preparation<D::File>> {
        self.lock().as_mut()?.take_preparation()
    }

    fn give_back(&self, preparation: Preparation<D::File>, outcome: Result<(), StorageError>) {
        if let Some(worker) = self.lock().as_mut() {
            worker.give_back(preparation, outcome);
        }
    }
}

/// The pause between two steps of a preparation, given how long the previous segment took to fill. All pauses
/// add up to half of that time, so few commits coincide with a step, and the segment is still ready early.
fn pause(filled_in: Duration) -> Duration {
    let steps = u32::try_from(SEGMENT_BYTES / ZERO_STEP_BYTES).unwrap_or(u32::MAX);
    (filled_in / 2 / steps).min(PAUSE_MAX)
}

/// Prepares segments until no more are needed or all requesters are dropped. It writes on `disk` itself, so
/// that appends never wait for it.
pub fn prepare<D: Disk + Clone>(
    shared_writer: &SharedWriter<D>,
    disk: &D,
    prepare_requests: &PrepareRequests,
    clock: Clock,
) {
    let mut last: Option<Time> = None;
    let mut asked = false;
    while (asked || prepare_requests.receiver.recv().is_ok()) && !prepare_requests.have_ended() {
        asked = false;
        let Some(mut preparation) = shared_writer.take_preparation() else { continue };
        let now = clock.now();
        let filled_in = last.replace(now).map(|last| now.since(last));
        let mut pause = pause(filled_in.unwrap_or_default());
        let outcome = loop {
            match preparation.step_on(disk.clone()) {
                Ok(true) => {}
                Ok(false) => break Ok(()),
                Err(error) => break Err(error),
            }
            if !pause.is_zero() && prepare_requests.receiver.recv_timeout(pause).is_ok() {
                // The segment in use is full already.
                asked = true;
                pause = Duration::ZERO;
            }
            if prepare_requests.have_ended() {
                break Ok(());
            }
        };
        if let Err(error) = &outcome {
            log::debug!("no segment preallocated: {error}");
        }
        shared_writer.give_back(preparation, outcome);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::write_rate::LARGE_WRITE_BYTES;
    use super::super::{DiskWork, LogWriter};
    use super::{PAUSE_MAX, SharedWriter, pause, prepare, prepare_requests};
    use crate::base::{Entry, EntryKind, Index, Payload, Term};
    use crate::disk::{Disk, SimulatedDisk};
    use crate::runtime::os::clock::Clock;
    use crate::storage::writer::{DirectoryWriter, WriterConfig, WriterState};

    #[test]
    fn a_node_that_stops_waits_for_no_segment_and_leaves_no_half_one() {
        let mut disk = SimulatedDisk::new(1);
        let shared_writer = SharedWriter::new(LogWriter::new(DirectoryWriter::new(
            disk.clone(),
            WriterState::default(),
            WriterConfig::default(),
        )));
        let (requester, prepare_requests) = prepare_requests();
        requester.give();
        // The first segment is begun, and no other thread could request another.
        let preparation = shared_writer.take_preparation().unwrap();
        shared_writer.lock().as_mut().unwrap().work([DiskWork::Close], &|_| requester.end());
        shared_writer.give_back(preparation, Ok(()));
        prepare(&shared_writer, &disk, &prepare_requests, Clock::start());
        assert!(shared_writer.take_preparation().is_none(), "nothing is begun any more");
        assert_eq!(disk.list().unwrap(), []);
    }

    #[test]
    fn a_segment_is_zeroed_ahead_only_after_small_writes() {
        let state = WriterState { next_index: Index(1), ..WriterState::default() };
        let disk = SimulatedDisk::new(1);
        let mut writer = LogWriter::new(DirectoryWriter::new(disk.clone(), state, WriterConfig::default()));
        let mut index = 0;
        for (len, zeroed) in [(LARGE_WRITE_BYTES, false), (LARGE_WRITE_BYTES - 8, true), (1 << 20, false)] {
            // The first round uses up a segment that was prepared after other writes.
            for round in 0..2 {
                let mut preparation = loop {
                    index += 1;
                    let payload = Payload::from_bytes(&vec![1; len]);
                    let entries =
                        vec![Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, payload }];
                    let work =
                        DiskWork::Persist { ticket: index, truncate_from: None, entries, metadata: None };
                    writer.work([work], &|_| {});
                    if let Some(preparation) = writer.take_preparation() {
                        break preparation;
                    }
                };
                disk.take_trace();
                while preparation.step_on(disk.clone()).unwrap() {}
                let writes = disk.take_trace().iter().filter(|line| line.starts_with("write ")).count();
                assert!(round == 0 || (writes > 1) == zeroed, "{writes} writes after entries of {len} bytes");
                writer.give_back(preparation, Ok(()));
            }
        }
    }

    #[test]
    fn zeroing_takes_half_of_the_time_that_the_segment_before_took() {
        assert_eq!(pause(Duration::ZERO), Duration::ZERO);
        assert_eq!(pause(Duration::from_millis(256)), Duration::from_millis(1));
        assert_eq!(pause(Duration::from_secs(3600)), PAUSE_MAX);
    }
}
