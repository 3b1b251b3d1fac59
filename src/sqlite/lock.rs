//! Fair lock around all of SQLite, for processes in which SQLite has no mutexes. It is reentrant, and handed over
//! directly.
//!
//! Invariants: the holder hands the lock to the next waiter directly, so no other thread, not even the last
//! holder, can take it in between. A thread that holds the lock may take it again. [`FairLock::yield_now`]
//! releases all its holds at once and takes them all back.
//!
//! Threads that wait for the first time are served first, in order. A thread that yielded often has a long statement.
//! Such threads take turns: they run while no other thread waits, or after a fixed number of other threads have been
//! served. Lock order: this lock first, the engine's mutexes after it; no thread waits here while it holds one of
//! those.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread, ThreadId};

use crate::base::{lock, try_lock};

/// A statement counts as long after this many yields while other threads wait. Yields are 1 to 50 us apart.
const SHORT_YIELDS: u32 = 16;

/// Yields between two handovers among long statements: one at each yield would cost more than the work
/// between them.
const TURN_YIELDS: u32 = 200;

/// The most short statements that are served in a row while a long one waits.
const AHEAD_MAX: usize = 16;

/// The fair lock.
#[derive(Debug)]
pub struct FairLock {
    state: Mutex<State>,
    /// The length of both queues, so that a yield without waiters is one load.
    waiting: AtomicUsize,
    /// The number of threads that wait for the first time.
    waiting_new: AtomicUsize,
    /// Yields of the holder while others waited.
    yields: AtomicU32,
    /// Counts these yields, and each handover to a waiter.
    moves: AtomicU64,
}

#[derive(Debug)]
struct State {
    owner: Option<ThreadId>,
    depth: usize,
    queue: VecDeque<Arc<Waiter>>,
    /// Threads in long statements.
    long: VecDeque<Arc<Waiter>>,
    /// The number of threads served since a long statement last held the lock.
    ahead: usize,
}

#[derive(Debug)]
struct Waiter {
    thread: Thread,
    /// Its number of holds: more than one when it yielded inside nested holds.
    depth: usize,
    yields: u32,
    granted: AtomicBool,
}

/// One hold on the lock; released when dropped, even when its thread panics.
#[derive(Debug)]
pub struct Held<'a> {
    lock: &'a FairLock,
    /// The lock belongs to a thread, so a hold cannot move to another one.
    thread_bound: PhantomData<*const ()>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.lock.leave();
    }
}

impl Default for FairLock {
    fn default() -> Self {
        Self::new()
    }
}

impl FairLock {
    /// A free lock.
    pub const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                owner: None,
                depth: 0,
                queue: VecDeque::new(),
                long: VecDeque::new(),
                ahead: 0,
            }),
            waiting: AtomicUsize::new(0),
            waiting_new: AtomicUsize::new(0),
            yields: AtomicU32::new(0),
            moves: AtomicU64::new(0),
        }
    }

    /// Takes the lock after all earlier waiters; at once if this thread holds it.
    pub fn enter(&self) -> Held<'_> {
        let mut state = self.state();
        if !take(&mut state) {
            self.wait(state, 1, 0);
        }
        Held { lock: self, thread_bound: PhantomData }
    }

    /// Takes the lock if no other thread holds it or waits for it.
    pub fn try_enter(&self) -> Option<Held<'_>> {
        let taken = take(&mut self.state());
        taken.then(|| Held { lock: self, thread_bound: PhantomData })
    }

    /// Keeps a free lock free, without letting threads queue: a forked child would hand the lock to a thread that does
    /// not exist there.
    pub fn try_keep_free(&self) -> Option<impl Sized> {
        try_lock(&self.state).filter(|state| state.owner.is_none())
    }

    /// Lets waiting threads go first, if this thread holds the lock and it is their turn; else does nothing.
    pub fn yield_now(&self) {
        if self.waiting.load(Ordering::Relaxed) == 0 {
            return;
        }
        // Only yields of the holder count, but SQLite's own threads may call this for it.
        let yields = self.yields.load(Ordering::Relaxed).wrapping_add(1);
        self.yields.store(yields, Ordering::Relaxed);
        self.moves.fetch_add(1, Ordering::Relaxed);
        if self.waiting_new.load(Ordering::Relaxed) == 0 && !yields.is_multiple_of(TURN_YIELDS) {
            return;
        }
        let mut state = self.state();
        if state.owner != Some(thread::current().id()) || state.queue.is_empty() && state.long.is_empty() {
            return;
        }
        let depth = state.depth;
        self.hand_over(&mut state);
        self.wait(state, depth, yields);
    }

    /// Runs `wait`, which waits for something else, and lets other threads take the lock meanwhile.
    pub fn while_waiting<R>(&self, wait: impl FnOnce() -> R) -> R {
        /// Takes the holds back, even when `wait` panics.
        struct Back<'a>(&'a FairLock, usize);
        impl Drop for Back<'_> {
            fn drop(&mut self) {
                let mut state = self.0.state();
                if take(&mut state) {
                    state.depth = self.1;
                } else {
                    self.0.wait(state, self.1, 0);
                }
            }
        }
        let mut state = self.state();
        if state.owner != Some(thread::current().id()) {
            drop(state);
            return wait();
        }
        let _back = Back(self, state.depth);
        self.hand_over(&mut state);
        drop(state);
        wait()
    }

    /// How many threads wait.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// A progress counter. While threads wait, it changes whenever the holder yields or hands the lock over.
    pub fn moves(&self) -> u64 {
        self.moves.load(Ordering::Relaxed)
    }

    /// Whether this thread holds the lock.
    pub fn is_held_here(&self) -> bool {
        self.state().owner == Some(thread::current().id())
    }

    fn leave(&self) {
        let mut state = self.state();
        debug_assert_eq!(state.owner, Some(thread::current().id()), "a hold is dropped by its own thread");
        state.depth = state.depth.saturating_sub(1);
        if state.depth == 0 {
            self.hand_over(&mut state);
        }
    }

    /// Gives the lock to the next waiter, or frees it.
    fn hand_over(&self, state: &mut State) {
        match self.next(state) {
            Some(next) => {
                self.waiting.fetch_sub(1, Ordering::Relaxed);
                self.moves.fetch_add(1, Ordering::Relaxed);
                self.yields.store(next.yields, Ordering::Relaxed);
                state.owner = Some(next.thread.id());
                state.depth = next.depth;
                next.granted.store(true, Ordering::Release);
                next.thread.unpark();
            }
            None => {
                self.yields.store(0, Ordering::Relaxed);
                state.owner = None;
                state.depth = 0;
            }
        }
    }

    fn next(&self, state: &mut State) -> Option<Arc<Waiter>> {
        if (state.queue.is_empty() || state.ahead >= AHEAD_MAX)
            && let Some(next) = state.long.pop_front()
        {
            state.ahead = 0;
            return Some(next);
        }
        let next = state.queue.pop_front()?;
        self.waiting_new.fetch_sub(1, Ordering::Relaxed);
        state.ahead += 1;
        Some(next)
    }

    /// Waits until the lock is granted, with `depth` holds. The thread joins the back of its queue, except that a long
    /// statement whose turn is not over goes to the front.
    fn wait(&self, mut state: MutexGuard<'_, State>, depth: usize, yields: u32) {
        let thread = thread::current();
        let waiter = Arc::new(Waiter { thread, depth, yields, granted: AtomicBool::new(false) });
        let queued = Arc::clone(&waiter);
        if yields < SHORT_YIELDS {
            state.queue.push_back(queued);
            self.waiting_new.fetch_add(1, Ordering::Relaxed);
        } else if yields.is_multiple_of(TURN_YIELDS) {
            state.long.push_back(queued);
        } else {
            state.long.push_front(queued);
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        drop(state);
        // `park` may wake spuriously, so only the flag counts.
        while !waiter.granted.load(Ordering::Acquire) {
            thread::park();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Takes a free lock, or one more hold on this thread's own.
fn take(state: &mut State) -> bool {
    let here = thread::current().id();
    match state.owner {
        None => {
            state.owner = Some(here);
            state.depth = 1;
            true
        }
        Some(owner) if owner == here => {
            state.depth = state.depth.saturating_add(1);
            true
        }
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests;
