//! The library as a loadable extension, which registers the VFS at once.
#![expect(unsafe_code, reason = "SQLite calls it with pointers")]

use std::ffi::{c_char, c_int};

use dqlite_vfs_core::{self as vfs, Functions};
use libsqlite3_sys as ffi;

/// Entry point as an extension: `.load libdqlitevfs`, `load_extension("libdqlitevfs")`. All later connections of the
/// process know stubs.
///
/// # Safety
/// Called by SQLite.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_dqlitevfs_init(
    _db: *mut ffi::sqlite3,
    _error: *mut *mut c_char,
    table: *mut ffi::sqlite3_api_routines,
) -> c_int {
    macro_rules! copy {
        ($($field:ident)*) => {
            // SAFETY: SQLite gives its table. That of an older release is shorter, but has these fields.
            unsafe { Functions { $($field: (*table).$field),* } }
        };
    }
    let functions = copy!(
        vfs_find vfs_register malloc exec errmsg file_control uri_boolean db_mutex mutex_try mutex_leave
        next_stmt stmt_busy stmt_readonly sql get_autocommit column_count
    );
    // SAFETY: they are those of the calling SQLite, which stays.
    if !unsafe { vfs::set_table(functions) } {
        vfs::print("one SQLite in a process expected, found a second one: only the first opens stubs");
        return ffi::SQLITE_ERROR;
    }
    match vfs::register() {
        ffi::SQLITE_OK => ffi::SQLITE_OK_LOAD_PERMANENTLY,
        code => code,
    }
}
