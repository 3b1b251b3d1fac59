//! Parked loop: holds the event loop's state while its thread waits or blocks, so that other threads can step
//! or take over the loop.
//!
//! While the loop thread waits for events, the state is parked here, and any thread may step it. Before a
//! statement or a sync, the loop thread parks the poller, too. An idle loop thread then takes both over,
//! either when the work is known to be long, or after one or two milliseconds. So the event loop moves to
//! another thread, and the blocking call stays where it is. Tokio's `block_in_place` works alike.
//!
//! Invariants: one thread at a time has the state, and one the poller, which `Box` and `&mut` prove. A parked
//! poller is taken exactly once, by its owner or by another thread. After `close` both are dropped, and all
//! later calls report that.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::base::lock;

/// How often an idle thread looks for a loop to take over, while loops are parked with their pollers.
const WATCH: Duration = Duration::from_millis(1);

/// After this many checks without a new ticket, the idle thread sleeps until the next `enter_blocking`.
const QUIET_CHECKS: u32 = 8;

/// Maximum number of idle threads. Further ones exit.
const IDLE_THREADS_MAX: usize = 2;

/// The place for a loop's state `T` and its poller `D`.
#[derive(Debug)]
pub struct ParkedLoop<T, D> {
    inner: Mutex<Inner<T, D>>,
    /// Wakes idle threads for a takeover.
    called: Condvar,
    /// Wakes the threads in `wait_closed`.
    ended: Condvar,
}

#[derive(Debug)]
struct Inner<T, D> {
    place: Place<T>,
    /// The poller, while its thread blocks and no other has taken over.
    poller: Option<Box<D>>,
    /// Counts the calls of `enter_blocking`.
    ticket: u64,
    /// The blocking call is long: an idle thread may take over at once.
    released_early: bool,
    /// An idle thread looks for overdue blocking calls.
    watched: bool,
    idle_threads: usize,
    /// All loop threads: the running one, the idle ones and the blocked ones.
    threads: usize,
    /// Threads in a blocking call whose loop was taken over.
    blocked: usize,
}

#[derive(Debug)]
enum Place<T> {
    /// A thread runs or steps the loop.
    Taken,
    Here(Box<T>),
    /// The state is dropped: after a stop, or because a thread panicked while it had it.
    Closed {
        failed: bool,
    },
}

/// Result of an attempt to step the state.
#[derive(Debug, PartialEq, Eq)]
pub enum Tried<M> {
    Stepped,
    /// Another thread has the state; the message is returned.
    Missed(M),
    /// The step panicked; the parked loop is closed now.
    Failed,
}

/// Registers a loop thread until it is dropped.
#[derive(Debug)]
pub struct LoopThread<'a, T, D>(&'a ParkedLoop<T, D>);

impl<T, D> Drop for LoopThread<'_, T, D> {
    fn drop(&mut self) {
        self.0.lock().threads -= 1;
        self.0.ended.notify_all();
    }
}

impl<T, D> Default for ParkedLoop<T, D> {
    fn default() -> Self {
        let inner = Inner {
            place: Place::Taken,
            poller: None,
            ticket: 0,
            released_early: false,
            watched: false,
            idle_threads: 0,
            threads: 0,
            blocked: 0,
        };
        Self { inner: Mutex::new(inner), called: Condvar::new(), ended: Condvar::new() }
    }
}

impl<T, D> ParkedLoop<T, D> {
    /// Parks the state; the caller keeps the poller.
    pub fn park(&self, state: Box<T>) {
        let mut inner = self.lock();
        if matches!(inner.place, Place::Taken) {
            inner.place = Place::Here(state);
        }
    }

    /// Takes the state back, after a step of another thread if there is one. `None` once closed.
    pub fn take(&self) -> Option<Box<T>> {
        self.lock().place.take()
    }

    /// Steps the state with `message`, if it is parked and no other thread steps it.
    pub fn try_step<M>(&self, message: M, step: impl FnOnce(&mut T, M)) -> Tried<M> {
        let Ok(mut inner) = self.inner.try_lock() else { return Tried::Missed(message) };
        let Place::Here(state) = &mut inner.place else { return Tried::Missed(message) };
        // A panic may leave the state half changed: no thread may use it again.
        if catch_unwind(AssertUnwindSafe(|| step(state, message))).is_ok() {
            return Tried::Stepped;
        }
        self.close_inner(inner, true);
        Tried::Failed
    }

    /// Parks state and poller while this thread does `work`, which may block. `run` gets the ticket for
    /// [`Self::release_early`]. `finish` gets the result, and the state unless another thread has taken over.
    /// If no thread is available to take over, `refuse` gets the work instead. `None` when the caller lost
    /// the loop.
    pub fn block_in_place<W, R>(
        &self,
        state: Box<T>,
        poller: Box<D>,
        work: W,
        refuse: impl FnOnce(&mut T, W),
        run: impl FnOnce(W, u64) -> R,
        finish: impl FnOnce(Option<&mut T>, R),
    ) -> Option<(Box<T>, Box<D>)> {
        let ticket = match self.enter_blocking(state, poller) {
            Ok(ticket) => ticket,
            Err((mut state, poller)) => {
                refuse(&mut state, work);
                return Some((state, poller));
            }
        };
        let result = run(work, ticket);
        let mut back = self.exit_blocking(ticket);
        finish(back.as_mut().map(|(state, _)| &mut **state), result);
        back
    }

    /// Parks state and poller before a blocking call. The returned ticket is for `exit_blocking`.
    ///
    /// # Errors
    /// Returns both when no idle thread can take over.
    fn enter_blocking(&self, state: Box<T>, poller: Box<D>) -> Result<u64, (Box<T>, Box<D>)> {
        let mut inner = self.lock();
        if inner.idle_threads == 0 || !matches!(inner.place, Place::Taken) {
            return Err((state, poller));
        }
        inner.place = Place::Here(state);
        inner.poller = Some(poller);
        inner.ticket += 1;
        inner.released_early = false;
        if !inner.watched {
            self.called.notify_one();
        }
        Ok(inner.ticket)
    }

    /// Takes back what was parked under `ticket`. `None` when another thread has taken over, or after
    /// `close`.
    fn exit_blocking(&self, ticket: u64) -> Option<(Box<T>, Box<D>)> {
        let mut inner = self.lock();
        if inner.ticket == ticket
            && let Some(poller) = inner.poller.take()
        {
            return inner.place.take().map(|state| (state, poller));
        }
        inner.blocked = inner.blocked.saturating_sub(1);
        None
    }

    /// Lets an idle thread take over at once what was parked under `ticket`. False when the caller must try
    /// again.
    pub fn release_early(&self, ticket: u64) -> bool {
        let Ok(mut inner) = self.inner.try_lock() else { return false };
        if inner.ticket == ticket && inner.poller.is_some() {
            inner.released_early = true;
            self.called.notify_all();
        }
        true
    }

    /// Whether fewer than `count` threads are still in calls whose loop was taken over. False if that is not known at once.
    pub fn has_fewer_blocked(&self, count: usize) -> bool {
        self.inner.try_lock().is_ok_and(|inner| inner.blocked < count)
    }

    /// Registers the calling thread as a loop thread.
    pub fn join(&self) -> LoopThread<'_, T, D> {
        self.lock().threads += 1;
        LoopThread(self)
    }

    /// The number of loop threads: the running one, the idle ones and the blocked ones.
    pub fn threads(&self) -> usize {
        self.lock().threads
    }

    /// Whether an idle thread could take over.
    pub fn has_idle_thread(&self) -> bool {
        self.lock().idle_threads > 0
    }

    /// Waits for a loop to take over; the caller runs it then. `None` after `close`, or when there are enough
    /// idle threads.
    pub fn wait_for_takeover(&self) -> Option<(Box<T>, Box<D>)> {
        let mut inner = self.lock();
        if inner.idle_threads >= IDLE_THREADS_MAX {
            return None;
        }
        inner.idle_threads += 1;
        let mut watch = TakeoverWatch { last: inner.ticket, ..TakeoverWatch::default() };
        loop {
            if matches!(inner.place, Place::Closed { .. }) {
                inner.idle_threads -= 1;
                return None;
            }
            if inner.poller.is_some() && (inner.released_early || watch.is_overdue(inner.ticket)) {
                if watch.on {
                    inner.watched = false;
                }
                inner.idle_threads -= 1;
                return take_over(&mut inner);
            }
            watch.look(&mut inner);
            inner = if watch.on {
                let waited = self.called.wait_timeout(inner, WATCH);
                let (inner, time) = waited.unwrap_or_else(PoisonError::into_inner);
                if !time.timed_out() {
                    watch.seen = None;
                }
                inner
            } else {
                self.called.wait(inner).unwrap_or_else(PoisonError::into_inner)
            };
        }
    }

    /// Drops the state and the poller permanently. The first call decides whether the loop `failed`.
    pub fn close(&self, failed: bool) {
        self.close_inner(self.lock(), failed);
    }

    fn close_inner(&self, mut inner: MutexGuard<'_, Inner<T, D>>, failed: bool) {
        if matches!(inner.place, Place::Closed { .. }) {
            return;
        }
        let state = std::mem::replace(&mut inner.place, Place::Closed { failed });
        let poller = inner.poller.take();
        if poller.is_some() {
            // The thread that parked it is still in its blocking call.
            inner.blocked += 1;
        }
        drop(inner);
        drop((state, poller));
        self.called.notify_all();
        self.ended.notify_all();
    }

    /// Whether the state was dropped: after a stop, or a panic.
    pub fn is_closed(&self) -> bool {
        matches!(self.lock().place, Place::Closed { .. })
    }

    /// Waits for `close` and for the end of the loop threads, except those in a blocking call. Returns
    /// whether the loop failed, and how many threads are blocked.
    pub fn wait_closed(&self) -> (bool, usize) {
        let mut inner = self.lock();
        loop {
            if let Place::Closed { failed } = inner.place
                && inner.threads <= inner.blocked
            {
                return (failed, inner.blocked);
            }
            inner = self.ended.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner<T, D>> {
        lock(&self.inner)
    }
}

impl<T> Place<T> {
    fn take(&mut self) -> Option<Box<T>> {
        match std::mem::replace(self, Self::Taken) {
            Self::Here(state) => Some(state),
            other => {
                *self = other;
                None
            }
        }
    }
}

fn take_over<T, D>(inner: &mut Inner<T, D>) -> Option<(Box<T>, Box<D>)> {
    inner.released_early = false;
    inner.blocked += 1;
    inner.poller.take().zip(inner.place.take()).map(|(poller, state)| (state, poller))
}

/// The state with which an idle thread detects overdue blocking calls.
#[derive(Default)]
struct TakeoverWatch {
    /// This idle thread is the one that makes the periodic checks.
    on: bool,
    /// The ticket at the last check, if a whole interval has passed since.
    seen: Option<u64>,
    last: u64,
    quiet: u32,
}

impl TakeoverWatch {
    fn is_overdue(&self, ticket: u64) -> bool {
        self.on && self.seen == Some(ticket)
    }

    fn look<T, D>(&mut self, inner: &mut Inner<T, D>) {
        if !self.on && !inner.watched && inner.poller.is_some() {
            self.on = true;
            inner.watched = true;
            self.quiet = 0;
        }
        if !self.on {
            return;
        }
        self.seen = inner.poller.is_some().then_some(inner.ticket);
        self.quiet = if self.seen.is_none() && inner.ticket == self.last { self.quiet + 1 } else { 0 };
        self.last = inner.ticket;
        if self.quiet > QUIET_CHECKS {
            self.on = false;
            inner.watched = false;
        }
    }
}

#[cfg(test)]
mod tests;
