//! The slice of processor time of the statement on this thread. The statement measures itself from SQLite's callbacks, and asks the
//! [pool](super::pool) what to do when its slice is used up.

use std::cell::RefCell;
use std::time::Duration;

use super::lane::Side;
use super::pool::Seat;
use crate::base::Time;
use crate::runtime::os::clock::thread_cpu;

struct Slice {
    seat: Seat,
    side: Side,
    /// The processor time that the statement may use in all.
    time: Duration,
    /// The thread's processor time at the first callback. Reading it is costly for a statement that has no callback.
    began: Option<Duration>,
    /// The slice cannot be used up before this time.
    look_at: Time,
    may_stop: bool,
    has_stopped: bool,
}

thread_local! {
    static SLICE: RefCell<Option<Slice>> = const { RefCell::new(None) };
}

/// Runs work that may use this much processor `time` at first. Also returns its seat, and whether it was stopped.
pub(super) fn run<R>(
    seat: Seat,
    side: Side,
    time: Duration,
    work: impl FnOnce() -> R,
) -> (R, Option<Seat>, bool) {
    let look_at = Time(0);
    SLICE.set(Some(Slice { seat, side, time, began: None, look_at, may_stop: false, has_stopped: false }));
    let result = work();
    let slice = SLICE.take();
    let has_stopped = slice.as_ref().is_some_and(|slice| slice.has_stopped);
    (result, slice.map(|slice| slice.seat), has_stopped)
}

/// `None` on a thread without a slice.
fn with<R>(access: impl FnOnce(&mut Slice) -> R) -> Option<R> {
    SLICE.with(|slice| slice.try_borrow_mut().ok()?.as_mut().map(access))
}

/// Whether a stop could help. Other clients wait for work among the writes, and a guest's thread is of no use to the pool.
pub(super) fn could_stop() -> bool {
    with(|slice| slice.side == Side::Reads && !slice.seat.is_guest()) == Some(true)
}

/// Runs a query, and also returns whether it was stopped. Its caller must then repeat it.
pub(super) fn stopping_if<R>(may_stop: bool, query: impl FnOnce() -> R) -> (R, bool) {
    if !may_stop {
        return (query(), false);
    }
    with(|slice| slice.may_stop = true);
    let result = query();
    let has_stopped = with(|slice| std::mem::take(&mut slice.may_stop) && slice.has_stopped);
    (result, has_stopped == Some(true))
}

/// The work runs a statement that writes, so it must not wait among the reads.
pub(super) fn note_write() {
    with(|slice| slice.side = Side::Writes);
}

/// Runs `wait`, in which this thread waits for the disk.
pub fn while_blocked<R>(wait: impl FnOnce() -> R) -> R {
    with(|slice| slice.seat.handle_disk_wait(true));
    let result = wait();
    with(|slice| slice.seat.handle_disk_wait(false));
    result
}

/// SQLite's slice hook. It returns once the statement may continue, or with `true` if it must stop.
pub fn handle_progress() -> bool {
    with(Slice::handle_progress) == Some(true)
}

impl Slice {
    fn handle_progress(&mut self) -> bool {
        if !self.has_stopped && self.seat.now() >= self.look_at {
            let cpu = thread_cpu();
            let used = cpu.saturating_sub(*self.began.get_or_insert(cpu));
            if used >= self.time {
                match self.seat.wait_for_slice(self.side, used, self.may_stop) {
                    Some(time) => self.time = time,
                    None => self.has_stopped = true,
                }
            }
            self.look_at = self.seat.now().after(self.time.saturating_sub(used));
        }
        self.may_stop && self.has_stopped
    }
}
