//! The library as a loadable extension, which registers the VFS at once.
#![expect(unsafe_code, reason = "SQLite calls it with pointers")]

use std::ffi::{c_char, c_int, c_void};

use dqlite_vfs_core::{self as vfs, Functions};
use libsqlite3_sys as ffi;

/// The extension's entry point: `.load libdqlitevfs`, `load_extension("libdqlitevfs")`. All connections that
/// the process opens afterwards can open stubs.
///
/// # Safety
/// Called by SQLite.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_dqlitevfs_init(
    _db: *mut ffi::sqlite3,
    _error: *mut *mut c_char,
    table: *const *mut c_void,
) -> c_int {
    // SAFETY: SQLite passes its function table. An older release has a shorter table, but it lacks only the
    // function that is skipped.
    let functions = unsafe {
        let version: Option<unsafe extern "C" fn() -> c_int> =
            std::mem::transmute(vfs::extension_function(table, c"sqlite3_libversion_number"));
        let is_old = version.is_none_or(|version| version() < 3_032_000);
        Functions::by_name(|name| match is_old && name == c"sqlite3_filename_journal" {
            true => std::ptr::null_mut(),
            false => vfs::extension_function(table, name),
        })
    };
    let Some(functions) = functions else { return ffi::SQLITE_ERROR };
    // SAFETY: the functions belong to the calling SQLite, which stays loaded.
    if !unsafe { vfs::set_table(functions) } {
        vfs::print("expected one SQLite in a process, found a second one: only the first opens stubs");
        return ffi::SQLITE_ERROR;
    }
    match vfs::register() {
        ffi::SQLITE_OK => ffi::SQLITE_OK_LOAD_PERMANENTLY,
        code => code,
    }
}
