//! Erasure of deleted data, where SQLite is built with `secure_delete` on.
//!
//! SQLite then overwrites each page that a transaction frees. Those pages go to the journal and the log like all
//! others, so a DROP TABLE of gigabytes could never be committed. Once a transaction has overwritten
//! [`ERASED_BYTES_MAX`](crate::base::limits::ERASED_BYTES_MAX), the rest of it runs with `secure_delete=FAST`, which
//! leaves freed pages unwritten. Dumps blank those.
//!
//! A single instruction of SQLite frees a whole table, and calls nothing but its files meanwhile. So the switch is made
//! from there, by compiling the PRAGMA. That only changes a flag, which SQLite reads anew for each page.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::cell::Cell;
use std::ffi::CStr;
use std::ptr::{NonNull, null_mut};

use libsqlite3_sys as ffi;

use super::Conn;

/// Whether a connection overwrites the pages that it frees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Erasure {
    /// As the client has set it, or as a SQLite does that is not built to overwrite them.
    Fixed,
    /// Yes, up to the limit for a transaction.
    Limited,
    /// Not for the rest of this transaction.
    Suspended,
}

thread_local! {
    /// The connection that this thread steps, as long as its erasure is [`Erasure::Limited`].
    static STEPPING: Cell<Option<NonNull<ffi::sqlite3>>> = const { Cell::new(None) };
}

impl Conn {
    /// Runs a step in which [`suspend`] takes effect.
    pub(super) fn with_erasure_limit<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        /// Also when `step` panics.
        struct Done;
        impl Drop for Done {
            fn drop(&mut self) {
                STEPPING.set(None);
            }
        }
        let _done = Done;
        STEPPING.set((self.erasure == Erasure::Limited).then_some(self.db));
        let outcome = step(self);
        if self.erasure == Erasure::Limited && STEPPING.get().is_none() {
            self.erasure = Erasure::Suspended;
        }
        let has_ended = self.erasure == Erasure::Suspended && !self.in_transaction();
        // SAFETY: the handle is open.
        if has_ended && unsafe { compile(self.db, c"PRAGMA main.secure_delete=ON") } {
            self.erasure = Erasure::Limited;
        }
        outcome
    }
}

/// Stops the erasure in the transaction that this thread runs. The main file calls this after each write beyond the
/// limit.
pub(super) fn suspend() {
    // SAFETY: the connection is named only while this thread steps it.
    if STEPPING.get().is_some_and(|db| unsafe { compile(db, c"PRAGMA main.secure_delete=FAST") }) {
        STEPPING.set(None);
    }
}

/// Compiles a PRAGMA that takes effect by that, and reads no page. Returns whether it succeeded.
///
/// # Safety
/// `db` is an open connection that this thread uses.
unsafe fn compile(db: NonNull<ffi::sqlite3>, pragma: &CStr) -> bool {
    let mut statement = null_mut();
    // SAFETY: the caller's contract, and a text that ends with a NUL. Finalizing takes a null statement too.
    unsafe {
        let code = ffi::sqlite3_prepare_v2(db.as_ptr(), pragma.as_ptr(), -1, &raw mut statement, null_mut());
        ffi::sqlite3_finalize(statement);
        code == ffi::SQLITE_OK
    }
}
