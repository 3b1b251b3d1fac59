//! Interrupts: another thread sets a flag, and the connection's own callbacks stop its statement.
//!
//! `sqlite3_interrupt` is unsuitable. It stays in force until no statement of the connection runs, and FTS5 and R-tree
//! keep one running, for a blob, until their transaction ends. Even ROLLBACK would fail.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::cell::Cell;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};

/// The statement that this thread steps, and the flag of its connection.
#[derive(Clone, Copy)]
struct Stepping {
    statement: *mut ffi::sqlite3_stmt,
    interrupted: *const AtomicBool,
    rolls_back: bool,
}

thread_local! {
    static STEPPING: Cell<Option<Stepping>> = const { Cell::new(None) };
    /// An interrupt has stopped SQLite on this thread.
    static STOPPED: Cell<bool> = const { Cell::new(false) };
}

static SLICE_HOOK: OnceLock<fn() -> bool> = OnceLock::new();

/// Sets the function that running statements call often, on their own threads. It may wait, and it returns whether the statement must
/// fail as if it were interrupted. The first call of this function wins.
pub fn set_slice_hook(hook: fn() -> bool) {
    SLICE_HOOK.get_or_init(|| hook);
}

/// Whether the statement that this thread steps has been interrupted.
pub fn is_step_interrupted() -> bool {
    STEPPING.get().is_some_and(Stepping::is_interrupted)
}

/// Calls the slice hook, if a statement runs that may be stopped.
pub(super) fn gives_way() -> bool {
    STEPPING.get().is_some() && may_stop() && SLICE_HOOK.get().is_some_and(|hook| hook())
}

impl Stepping {
    /// `false` while SQLite compiles the statement again, and once it has ended.
    fn is_running(self) -> bool {
        // SAFETY: `while_stepping` has not returned, so the statement is live.
        unsafe { ffi::sqlite3_stmt_busy(self.statement) != 0 }
    }

    fn is_interrupted(self) -> bool {
        // SAFETY: `while_stepping` has not returned, and borrows the flag.
        !self.rolls_back && unsafe { &*self.interrupted }.load(Ordering::Relaxed)
    }
}

/// Runs `step`, which steps `statement`. One that `rolls_back` is never stopped.
///
/// # Safety
/// The statement is live until this returns.
pub(super) unsafe fn while_stepping<T>(
    statement: *mut ffi::sqlite3_stmt,
    interrupted: &AtomicBool,
    rolls_back: bool,
    step: impl FnOnce() -> T,
) -> T {
    /// Clears the thread-local state, even if `step` panics.
    struct Done;
    impl Drop for Done {
        fn drop(&mut self) {
            STEPPING.set(None);
        }
    }
    let _done = Done;
    STEPPING.set(Some(Stepping { statement, interrupted, rolls_back }));
    step()
}

/// Makes a call into SQLite, and also returns whether an interrupt has stopped any statement within it. The result code
/// does not show that: an extension reports the failure of its own statements as it likes, or not at all.
pub(super) fn watch<T>(call: impl FnOnce() -> T) -> (T, bool) {
    STOPPED.set(false);
    (call(), STOPPED.get())
}

/// Records that a callback is stopping SQLite because of an interrupt.
pub(super) fn note_stopped() {
    STOPPED.set(true);
}

/// The error of a call that an interrupt has stopped.
pub(super) fn error() -> SqlError {
    SqlError::new(codes::INTERRUPT, "interrupted")
}

/// Whether the progress handler may stop SQLite now. It is also called after a statement has ended: that would be
/// reported as interrupted, and keep its effects.
pub(super) fn may_stop() -> bool {
    STEPPING.get().is_none_or(|stepping| !stepping.rolls_back && stepping.is_running())
}

/// Whether the authorizer must stop SQLite from recompiling an interrupted statement.
pub(super) fn stops_compiling() -> bool {
    STEPPING.get().is_some_and(|stepping| stepping.is_interrupted() && !stepping.is_running())
}

/// Called after many page reads. `count(*)` and `integrity_check` read whole tables without a call of the progress
/// handler, so only `sqlite3_interrupt` stops them. Its effect ends with the statement if no other one runs.
pub(super) fn handle_many_reads() {
    let must_stop = |it: &Stepping| gives_way() || it.is_interrupted() && it.is_running();
    let Some(stepping) = STEPPING.get().filter(must_stop) else { return };
    // SAFETY: the statement is live, so its connection is open, and this thread uses it.
    unsafe {
        let db = ffi::sqlite3_db_handle(stepping.statement);
        if statements_of(db).all(|it| it == stepping.statement || ffi::sqlite3_stmt_busy(it) == 0) {
            note_stopped();
            ffi::sqlite3_interrupt(db);
        }
    }
}

/// All statements of a connection, with those of its virtual tables and blobs.
///
/// # Safety
/// `db` is an open connection that this thread uses, and none of its statements is finalized during the iteration.
pub(super) unsafe fn statements_of(db: *mut ffi::sqlite3) -> impl Iterator<Item = *mut ffi::sqlite3_stmt> {
    let next = move |after| {
        // SAFETY: the caller's contract; each statement comes from the call before.
        let statement = unsafe { ffi::sqlite3_next_stmt(db, after) };
        (!statement.is_null()).then_some(statement)
    };
    std::iter::successors(next(null_mut()), move |after| next(*after))
}
