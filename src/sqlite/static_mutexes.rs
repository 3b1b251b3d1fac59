//! SQLite's static mutexes, which a fork must not copy while a thread of a node has one.
//!
//! SQLite has no fork handlers, and its mutex methods cannot be replaced once the program has used it. Its manual
//! reserves these mutexes for itself, so they are only tried, and SQLite is not called while they are held.
#![expect(unsafe_code, reason = "calls SQLite's mutex functions")]

use std::any::Any;

use libsqlite3_sys as ffi;

struct Entered(*mut ffi::sqlite3_mutex);

impl Drop for Entered {
    fn drop(&mut self) {
        // SAFETY: this thread has entered it, or is the forked copy of that thread.
        unsafe { ffi::sqlite3_mutex_leave(self.0) };
    }
}

/// Enters all static mutexes that SQLite itself uses, or none if one is in use. SQLite must be initialised.
pub(super) fn try_hold_all() -> Option<impl Any> {
    let enter = |id| {
        // SAFETY: every supported release has these mutexes, and never frees them.
        unsafe {
            let mutex = ffi::sqlite3_mutex_alloc(id);
            (ffi::sqlite3_mutex_try(mutex) == ffi::SQLITE_OK).then(|| Entered(mutex))
        }
    };
    let of_core = ffi::SQLITE_MUTEX_STATIC_MAIN..=ffi::SQLITE_MUTEX_STATIC_PMEM;
    of_core.chain([ffi::SQLITE_MUTEX_STATIC_VFS1]).map(enter).collect::<Option<Vec<_>>>()
}
