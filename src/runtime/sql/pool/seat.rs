//! Seat: how a running statement asks the scheduler for more time, and waits for its turn.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{Shared, State};
use crate::base::Time;
use crate::engine::ConnectionId;
use crate::runtime::sql::lane::{Estimate, FIRST_SLICE, Side};
use crate::runtime::sql::scheduler::{Overrun, ThreadId};
use crate::runtime::sql::slice;
use crate::runtime::sql::work::{SqlDone, SqlWork, execute};
use crate::sqlite;

/// A running statement's link to the scheduler.
pub struct Seat {
    pub(super) shared: Arc<Shared>,
    /// A guest gets its ID at the end of its first slice.
    pub(super) thread: Option<ThreadId>,
    /// Set for a guest: a statement that has begun on a thread of the event loop.
    pub(super) guest: Option<(ConnectionId, Estimate)>,
}

impl Seat {
    /// Runs a guest's work on this thread.
    pub fn execute(self, work: SqlWork) -> SqlDone {
        let side = self.guest.map_or(Side::Writes, |(_, estimate)| estimate.side);
        let (done, seat, _) = slice::run(self, side, FIRST_SLICE, || execute(work));
        if let Some(Self { shared, thread: Some(thread), .. }) = seat {
            let mut state = shared.lock();
            state.threads.remove(&thread);
            state.scheduler.handle_finished(thread, done.whole_cost());
            shared.dispatch_aside(state);
        }
        done
    }

    pub(in crate::runtime::sql) fn is_guest(&self) -> bool {
        self.guest.is_some()
    }

    pub(in crate::runtime::sql) fn now(&self) -> Time {
        self.shared.clock.now()
    }

    pub(in crate::runtime::sql) fn handle_disk_wait(&self, waits: bool) {
        let Some(thread) = self.thread else { return };
        let mut state = self.shared.lock();
        state.scheduler.handle_disk_wait(thread, waits);
        if waits {
            self.shared.dispatch_aside(state);
        }
    }

    /// The statement has `used` its slice up. Returns the next slice once it is the statement's turn, or `None` if it must stop.
    pub(in crate::runtime::sql) fn wait_for_slice(
        &mut self,
        side: Side,
        used: Duration,
        may_stop: bool,
    ) -> Option<Duration> {
        let shared = &self.shared;
        let mut state = shared.lock();
        // An interrupt that comes after this check finds the statement in the queue.
        if state.is_closed || sqlite::is_step_interrupted() {
            return Some(Duration::MAX);
        }
        let thread = match (self.thread, self.guest) {
            (None, Some((conn, estimate))) => *self.thread.insert(state.add_guest(conn, estimate)),
            (thread, _) => thread?,
        };
        if state.scheduler.handle_overrun(thread, side, used, may_stop) == Overrun::Stop {
            return None;
        }
        let meter = state.threads.get(&thread).map(|thread| Arc::clone(&thread.meter));
        shared.dispatch_aside(state);
        let slice = sqlite::threads::while_waiting(|| {
            let is_paused = |state: &mut State| !state.is_closed && state.scheduler.slice(thread).is_none();
            let state = meter?.resumed.wait_while(shared.lock(), is_paused);
            state.unwrap_or_else(PoisonError::into_inner).scheduler.slice(thread)
        });
        slice.or(Some(Duration::MAX))
    }
}
