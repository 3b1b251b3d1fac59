//! The batcher between the threads of a session: one adds events, one stores chunks, and one adds bases.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dqlite_wire::follow::FollowEvent;

use crate::format::header::{RecordHeader, UploadId};
use crate::write::{Batcher, Chunk, UploadedBase};

/// Limit for chunks that wait for the store, about 32 MiB. Beyond it the stream waits, and the node's log has the entries.
const CHUNKS_MAX: usize = 16;

#[derive(Default)]
struct State {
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

    /// Adds an event, and waits while too many chunks do.
    pub fn push(&self, event: &FollowEvent) {
        let mut state = self.state();
        let work = |state: &State| (state.batcher.chunks(), state.batcher.has_entries());
        let before = work(&state);
        state.batcher.handle_event(event);
        if work(&state) != before {
            self.changed.notify_all();
        }
        drop(
            self.changed.wait_while(state, |state| state.batcher.chunks() >= CHUNKS_MAX && !state.is_closed),
        );
    }

    /// Whether every complete entry is in the archive.
    pub fn is_stored(&self) -> bool {
        let state = self.state();
        !state.is_storing && state.batcher.chunks() == 0 && !state.batcher.has_entries()
    }

    /// Ends the session. What is complete can still be taken.
    pub fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_all();
    }

    pub fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    /// Waits for a full chunk, or for entries from `due` on. With it comes the first record to keep.
    pub fn take(&self, due: Instant) -> Option<(Chunk, u64)> {
        let mut state = self.state();
        loop {
            let left = due.saturating_duration_since(Instant::now());
            if state.batcher.chunks() == 0 && (left.is_zero() || state.is_closed) {
                state.batcher.flush();
            }
            if let Some(chunk) = state.batcher.poll_chunk() {
                state.is_storing = true;
                self.changed.notify_all();
                return Some((chunk, state.keep_from));
            }
            if state.is_closed {
                return None;
            }
            state = if state.batcher.has_entries() {
                self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0
            } else {
                self.changed.wait(state).unwrap_or_else(PoisonError::into_inner)
            };
        }
    }

    /// The chunk that was taken is stored, as this record unless it was a part.
    pub fn note_stored(&self, record: Option<RecordHeader>) {
        let mut state = self.state();
        (state.is_storing, state.last) = (false, record.or(state.last));
        state.first_written = state.first_written.or(record.map(|it| it.number));
        state.uploads.extend(record.filter(|it| it.parts > 0).map(|it| it.upload_id()));
        self.changed.notify_all();
    }

    /// Waits until the session's newest record is `wanted`. `None` if the session ends first.
    pub fn wait_for_record(&self, wanted: impl Fn(&RecordHeader) -> bool) -> Option<RecordHeader> {
        let waits = |state: &mut State| !state.is_closed && !state.last.as_ref().is_some_and(&wanted);
        let state = self.changed.wait_while(self.state(), waits).unwrap_or_else(PoisonError::into_inner);
        state.last.filter(|_| !state.is_closed)
    }

    /// The session's newest record, once that is a later one than `number` or the time has passed.
    pub fn wait_for_news(&self, number: u64, time: Duration) -> Option<RecordHeader> {
        let waits =
            |state: &mut State| !state.is_closed && state.last.is_none_or(|last| last.number <= number);
        let state = self
            .changed
            .wait_timeout_while(self.state(), time, waits)
            .unwrap_or_else(PoisonError::into_inner)
            .0;
        state.last.filter(|_| !state.is_closed)
    }

    /// Whether this session has written the record.
    pub fn is_own(&self, record: &RecordHeader) -> bool {
        self.state().first_written.is_some_and(|first| first <= record.number)
    }

    pub fn take_uploads(&self) -> Vec<UploadId> {
        std::mem::take(&mut self.state().uploads)
    }

    /// Waits so long, or until the session ends.
    pub fn pause(&self, time: Duration) {
        drop(self.changed.wait_timeout_while(self.state(), time, |state| !state.is_closed));
    }

    pub fn keep_from(&self, number: u64) {
        self.state().keep_from = number;
    }

    /// Returns the number of the next record, and the index that the base must have at least.
    pub fn begin_base(&self) -> (u64, u64) {
        let mut state = self.state();
        (state.last.map_or(0, |last| last.number + 1), state.batcher.begin_base())
    }

    pub fn push_base(&self, base: UploadedBase) {
        self.state().batcher.handle_base(base);
        self.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
