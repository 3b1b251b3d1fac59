//! The batcher between the threads of a session: one adds events, one stores chunks, and one adds bases.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dqlite_wire::follow::FollowEvent;

use crate::decisions::POLL;
use crate::format::header::{RecordHeader, UploadId};
use crate::write::{Batcher, Chunk, UploadedBase};

/// Limit for chunks that wait for the store, about 32 MiB. At the limit the stream pauses, and further entries stay
/// in the node's log.
const CHUNKS_MAX: usize = 16;

/// The progress of a stop.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    Running,
    /// All entries are received. They are stored at once, and then upkeep runs the tasks that are due.
    Draining,
    Settled,
}

#[derive(Default)]
struct State {
    stage: Stage,
    batcher: Batcher,
    /// A chunk was taken, and is not stored yet.
    is_storing: bool,
    /// The newest record that this session has written, or that it continues.
    last: Option<RecordHeader>,
    first_written: Option<u64>,
    /// The uploads of the records since [`Pipeline::take_uploads`].
    uploads: Vec<UploadId>,
    keep_from: u64,
    is_closed: bool,
}

pub struct Pipeline {
    state: Mutex<State>,
    changed: Condvar,
}

impl Pipeline {
    pub fn new(batcher: Batcher, last: Option<RecordHeader>) -> Self {
        Self { state: Mutex::new(State { batcher, last, ..State::default() }), changed: Condvar::new() }
    }

    pub fn push(&self, event: &FollowEvent) {
        let mut state = self.state();
        let work = |state: &State| (state.batcher.chunks(), state.batcher.has_entries());
        let before = work(&state);
        state.batcher.handle_event(event);
        if work(&state) != before {
            self.changed.notify_all();
        }
    }

    /// Begins or continues a stop, and returns its stage.
    pub fn drain(&self) -> Stage {
        let mut state = self.state();
        state.batcher.flush();
        if state.stage == Stage::Running {
            state.stage = Stage::Draining;
        }
        self.changed.notify_all();
        state.stage
    }

    /// Records that upkeep has finished its tasks for the stop.
    pub fn settle(&self) {
        self.state().stage = Stage::Settled;
        self.changed.notify_all();
    }

    pub fn stage(&self) -> Stage {
        self.state().stage
    }

    /// Whether an uploaded base is waiting for the stream to reach its position.
    pub fn has_early_base(&self) -> bool {
        self.state().batcher.has_early_base()
    }

    /// Blocks while the queue of chunks is full. It also waits briefly while a stop needs no further events.
    pub fn wait_for_space(&self) {
        let is_idle = |state: &mut State| {
            state.stage == Stage::Draining && !state.is_closed && !state.batcher.has_early_base()
        };
        drop(self.changed.wait_timeout_while(self.state(), POLL, is_idle));
        drop(
            self.changed
                .wait_while(self.state(), |state| state.batcher.chunks() >= CHUNKS_MAX && !state.is_closed),
        );
    }

    /// The index up to which all entries were pushed.
    pub fn received(&self) -> u64 {
        self.state().batcher.index()
    }

    /// Whether every complete entry is in the archive.
    pub fn is_stored(&self) -> bool {
        let state = self.state();
        !state.is_storing && state.batcher.chunks() == 0 && !state.batcher.has_entries()
    }

    /// Ends the session. Complete entries can still be taken.
    pub fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_all();
    }

    pub fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    /// Takes a full chunk, or a partial one if `are_entries_due`. Also returns the number of the first record to
    /// keep.
    pub fn take(&self, are_entries_due: bool) -> Option<(Chunk, u64)> {
        let mut state = self.state();
        if state.batcher.chunks() == 0 && are_entries_due {
            state.batcher.flush();
        }
        let chunk = state.batcher.poll_chunk()?;
        state.is_storing = true;
        self.changed.notify_all();
        Some((chunk, state.keep_from))
    }

    /// Waits for a full chunk or the first entry. If there are entries, it waits at most until they are due.
    pub fn wait_for_chunk(&self, due_in: Duration) {
        let state = self.state();
        let waits = |state: &mut State| !state.is_closed && state.batcher.chunks() == 0;
        if state.batcher.has_entries() {
            drop(self.changed.wait_timeout_while(state, due_in, waits));
        } else {
            drop(self.changed.wait_while(state, |state| waits(state) && !state.batcher.has_entries()));
        }
    }

    /// Records that the chunk taken last is stored. `record` is `None` if the chunk was a part.
    pub fn note_stored(&self, record: Option<RecordHeader>) {
        let mut state = self.state();
        state.is_storing = false;
        state.last = record.or(state.last);
        state.first_written = state.first_written.or(record.map(|it| it.number));
        state.uploads.extend(record.filter(|it| it.parts > 0).map(|it| it.upload_id()));
        self.changed.notify_all();
    }

    /// The session's newest record.
    pub fn last(&self) -> Option<RecordHeader> {
        self.state().last
    }

    /// Waits up to `time` for the newest record or the stage to differ from `known`.
    pub fn wait_for_change(&self, known: (Option<RecordHeader>, Stage), time: Duration) {
        if !time.is_zero() {
            drop(self.changed.wait_timeout_while(self.state(), time, |state| {
                !state.is_closed && (state.last, state.stage) == known
            }));
        }
    }

    /// Whether this session has written the record.
    pub fn is_own(&self, record: &RecordHeader) -> bool {
        self.state().first_written.is_some_and(|first| first <= record.number)
    }

    pub fn take_uploads(&self) -> Vec<UploadId> {
        std::mem::take(&mut self.state().uploads)
    }

    pub fn keep_from(&self, number: u64) {
        self.state().keep_from = number;
    }

    /// Returns the number of the next record, and the index that the base must have at least.
    pub fn begin_base(&self) -> (u64, u64) {
        let mut state = self.state();
        // The stream may not have named a position yet.
        let (next, stored) = state.last.map_or((0, 0), |last| (last.number + 1, last.to.position.index));
        (next, state.batcher.begin_base().max(stored))
    }

    pub fn push_base(&self, base: UploadedBase) {
        self.state().batcher.handle_base(base);
        self.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
