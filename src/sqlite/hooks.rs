//! Callbacks of SQLite: the progress handler, and our random functions.
#![expect(unsafe_code, reason = "callbacks from SQLite")]

use std::ffi::{CStr, c_int, c_void};
use std::panic::catch_unwind;
use std::slice;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use libsqlite3_sys as ffi;

use super::codes::SqlError;
use super::{interrupt, recursion, threads};

/// VM instructions between two checks for an interrupt. The number is small, since one function on a large value can
/// take long.
const TICK_STEPS: c_int = 100;

/// The number of interrupt checks in one *progress call*, which does all other periodic work, every 30 to 50 us.
const TICKS_PER_CALL: u64 = 10;

static PROGRESS_HOOK: OnceLock<fn()> = OnceLock::new();

/// Sets the function that long statements of all connections call, on the thread that runs them. The first
/// call of this function wins.
pub fn set_progress_hook(hook: fn()) {
    PROGRESS_HOOK.get_or_init(|| hook);
}

/// State that a connection shares with its callbacks and its interrupters.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) interrupted: AtomicBool,
    /// Calls of the progress handler so far.
    ticks: AtomicU64,
    /// The number of progress calls beyond which statements are stopped.
    pub(super) progress_calls_max: AtomicU64,
    /// Returns whether the statement is out of time. It is called at each progress call while a limit is set.
    pub(super) is_late: OnceLock<fn() -> bool>,
}

impl Shared {
    pub(super) fn new() -> Self {
        Self {
            interrupted: AtomicBool::new(false),
            ticks: AtomicU64::new(0),
            progress_calls_max: AtomicU64::new(u64::MAX),
            is_late: OnceLock::new(),
        }
    }

    pub(super) fn progress_calls(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed) / TICKS_PER_CALL
    }

    /// Counts a call of the progress handler, and returns whether the statement must stop.
    fn must_stop(&self) -> bool {
        // Only the thread that has the connection writes this.
        let ticks = self.ticks.load(Ordering::Relaxed) + 1;
        self.ticks.store(ticks, Ordering::Relaxed);
        let is_call = ticks.is_multiple_of(TICKS_PER_CALL);
        let exceeds_limit = is_call && !self.handle_progress();
        let is_interrupted = is_call && interrupt::gives_way() || self.interrupted.load(Ordering::Relaxed);
        let stops = (exceeds_limit || is_interrupted) && interrupt::may_stop();
        if stops && is_interrupted {
            interrupt::note_stopped();
        }
        stops
    }

    /// Returns whether the statement is within its limits.
    fn handle_progress(&self) -> bool {
        threads::yield_now();
        if let Some(hook) = PROGRESS_HOOK.get() {
            hook();
        }
        let max = self.progress_calls_max.load(Ordering::Relaxed);
        let is_late = max != u64::MAX && self.is_late.get().is_some_and(|is_late| is_late());
        recursion::handle_progress() && self.progress_calls() <= max && !is_late
    }
}

/// Installs the callbacks.
///
/// # Safety
/// `db` is an open connection, and `shared` outlives it.
pub(super) unsafe fn install(db: *mut ffi::sqlite3, shared: *const Shared) -> Result<(), SqlError> {
    // SAFETY: the caller's contract; the handler only reads `shared`.
    unsafe { ffi::sqlite3_progress_handler(db, TICK_STEPS, Some(progress), shared.cast_mut().cast()) };
    if threads::mode().is_some_and(|mode| mode.single) {
        // SAFETY: the caller's contract.
        unsafe { replace_random(db) }?;
    }
    Ok(())
}

unsafe extern "C" fn progress(data: *mut c_void) -> c_int {
    // SAFETY: `install`'s caller promised that the data outlives the connection, which runs a statement.
    let shared = unsafe { &*data.cast::<Shared>() };
    // A panic must not get into SQLite's frames; it ends the statement instead.
    c_int::from(catch_unwind(|| shared.must_stop()).unwrap_or(true))
}

/// Replaces `random()` and `randomblob()`: SQLite's generator has no mutex in single-thread mode, and the host may be
/// using it at the same time.
///
/// # Safety
/// `db` is an open connection.
unsafe fn replace_random(db: *mut ffi::sqlite3) -> Result<(), SqlError> {
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_INNOCUOUS;
    let functions: [(&CStr, c_int, Function); 2] = [(c"random", 0, random), (c"randomblob", 1, random_blob)];
    for (name, arguments, function) in functions {
        // SAFETY: the caller's contract; the functions need no data and nothing to free it.
        let code = unsafe {
            ffi::sqlite3_create_function_v2(
                db,
                name.as_ptr(),
                arguments,
                flags,
                std::ptr::null_mut(),
                Some(function),
                None,
                None,
                None,
            )
        };
        if code != ffi::SQLITE_OK {
            return Err(SqlError::new(code, "cannot replace the random functions"));
        }
    }
    Ok(())
}

pub(super) type Function =
    unsafe extern "C" fn(*mut ffi::sqlite3_context, c_int, *mut *mut ffi::sqlite3_value);

/// # Safety
/// `context` is the one of a running function.
unsafe fn fail(context: *mut ffi::sqlite3_context) {
    let text = "cannot get random bytes from the system";
    let text_len = c_int::try_from(text.len()).unwrap_or(0);
    // SAFETY: the caller's contract; SQLite copies the text.
    unsafe { ffi::sqlite3_result_error(context, text.as_ptr().cast(), text_len) };
}

unsafe extern "C" fn random(context: *mut ffi::sqlite3_context, _: c_int, _: *mut *mut ffi::sqlite3_value) {
    let mut bytes = [0; 8];
    if getrandom::fill(&mut bytes).is_err() {
        // SAFETY: SQLite's own context.
        return unsafe { fail(context) };
    }
    // Like SQLite, never return `i64::MIN`, whose absolute value overflows.
    let number = i64::from_le_bytes(bytes);
    let number = if number < 0 { -(number & i64::MAX) } else { number };
    // SAFETY: SQLite's own context.
    unsafe { ffi::sqlite3_result_int64(context, number) };
}

unsafe extern "C" fn random_blob(
    context: *mut ffi::sqlite3_context,
    count: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    if count != 1 || arguments.is_null() {
        // SAFETY: SQLite's own context.
        return unsafe { fail(context) };
    }
    // SAFETY: SQLite passes as many values as it says, one here.
    let wanted = unsafe { ffi::sqlite3_value_int64(*arguments) }.max(1);
    // SAFETY: SQLite's own context; a negative value only asks for the limit.
    let limit =
        unsafe { ffi::sqlite3_limit(ffi::sqlite3_context_db_handle(context), ffi::SQLITE_LIMIT_LENGTH, -1) };
    if wanted > i64::from(limit) {
        // SAFETY: SQLite's own context.
        return unsafe { ffi::sqlite3_result_error_toobig(context) };
    }
    let Ok(size) = usize::try_from(wanted) else {
        // SAFETY: SQLite's own context.
        return unsafe { ffi::sqlite3_result_error_toobig(context) };
    };
    // SAFETY: SQLite's allocator; the buffer is checked for null, filled whole, and given back to SQLite to
    // free.
    unsafe {
        let buffer = ffi::sqlite3_malloc64(size as u64).cast::<u8>();
        if buffer.is_null() {
            return ffi::sqlite3_result_error_nomem(context);
        }
        buffer.write_bytes(0, size);
        if getrandom::fill(slice::from_raw_parts_mut(buffer, size)).is_err() {
            ffi::sqlite3_free(buffer.cast());
            return fail(context);
        }
        ffi::sqlite3_result_blob64(context, buffer.cast(), size as u64, Some(ffi::sqlite3_free));
    }
}
