//! The `sqlite3_api_routines` that SQLite passes to a loadable extension.
#![expect(unsafe_code, reason = "reads a table of SQLite")]

use std::ffi::{CStr, c_void};
use std::ptr::null_mut;

/// Positions in `sqlite3_api_routines`, which only grows at its end. `libsqlite3-sys` exposes the fields only
/// with a feature that would stop the node from using the linked SQLite.
const POSITIONS: &[(&CStr, usize)] = &[
    (c"sqlite3_auto_extension", 192),
    (c"sqlite3_column_count", 22),
    (c"sqlite3_context_db_handle", 149),
    (c"sqlite3_create_function", 45),
    (c"sqlite3_data_count", 48),
    (c"sqlite3_db_mutex", 164),
    (c"sqlite3_errmsg", 53),
    (c"sqlite3_exec", 55),
    (c"sqlite3_file_control", 127),
    (c"sqlite3_filename_journal", 247),
    (c"sqlite3_get_autocommit", 60),
    (c"sqlite3_libversion_number", 67),
    (c"sqlite3_malloc", 68),
    (c"sqlite3_mprintf", 69),
    (c"sqlite3_mutex_leave", 133),
    (c"sqlite3_mutex_try", 134),
    (c"sqlite3_next_stmt", 152),
    (c"sqlite3_result_error", 80),
    (c"sqlite3_result_int64", 83),
    (c"sqlite3_result_text", 85),
    (c"sqlite3_sql", 153),
    (c"sqlite3_stmt_busy", 184),
    (c"sqlite3_stmt_readonly", 185),
    (c"sqlite3_txn_state", 252),
    (c"sqlite3_uri_boolean", 187),
    (c"sqlite3_user_data", 101),
    (c"sqlite3_value_bytes", 103),
    (c"sqlite3_value_double", 105),
    (c"sqlite3_value_text", 109),
    (c"sqlite3_value_type", 113),
    (c"sqlite3_vfs_find", 141),
    (c"sqlite3_vfs_register", 142),
];

/// The address of a function in an extension's table. Null if SQLite was built without it, or its position is unknown.
///
/// # Safety
/// `table` is the `sqlite3_api_routines` of a release that has this function.
pub unsafe fn extension_function(table: *const *mut c_void, name: &CStr) -> *mut c_void {
    // SAFETY: by the contract above, the table reaches this position.
    POSITIONS.iter().find(|it| it.0 == name).map_or(null_mut(), |it| unsafe { table.add(it.1).read() })
}
