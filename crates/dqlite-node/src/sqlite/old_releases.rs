//! Stand-ins for functions that rusqlite calls and SQLite 3.34 lacks. The program would not start without them there.
//!
//! `build.rs` makes the linker redirect the calls with `--wrap`, which leaves SQLite's own calls alone.

use std::ffi::c_int;

use rusqlite::ffi;

/// Since 3.37.
#[unsafe(export_name = "__wrap_sqlite3_changes64")]
unsafe extern "C" fn changes(db: *mut ffi::sqlite3) -> i64 {
    // SAFETY: the caller passes an open connection, as for the original.
    unsafe { ffi::sqlite3_changes(db) }.into()
}

/// Since 3.38. This value means that the error has no position.
#[unsafe(export_name = "__wrap_sqlite3_error_offset")]
extern "C" fn error_offset(_: *mut ffi::sqlite3) -> c_int {
    -1
}

/// Link-time optimisation does not see the redirected calls, and would remove both.
#[used]
static KEPT: (unsafe extern "C" fn(*mut ffi::sqlite3) -> i64, extern "C" fn(*mut ffi::sqlite3) -> c_int) =
    (changes, error_offset);
