//! The table of SQLite's functions that the VFS calls. They come from the linker, an extension's table or `dlsym`.
#![expect(unsafe_code, reason = "addresses become functions")]

use std::ffi::{CStr, c_char, c_int, c_void};

use libsqlite3_sys::{sqlite3, sqlite3_mutex, sqlite3_stmt, sqlite3_vfs};

type RowCallback =
    Option<unsafe extern "C" fn(*mut c_void, c_int, *mut *mut c_char, *mut *mut c_char) -> c_int>;

macro_rules! functions {
    ($($field:ident $name:ident($($argument:ty),*) -> $result:ty;)*) => {
        /// Functions of one SQLite, under the names that they have in `sqlite3_api_routines`.
        #[derive(Clone, Copy, Debug, Default)]
        pub struct Functions {
            $(pub $field: Option<unsafe extern "C" fn($($argument),*) -> $result>,)*
        }

        impl Functions {
            /// Looks each function up. `None` if there is no SQLite.
            ///
            /// # Safety
            /// `find` returns SQLite's function of the given name, or null.
            pub unsafe fn by_name(find: impl Fn(&CStr) -> *mut c_void) -> Option<Self> {
                let mut table = Self::default();
                $(
                    let name = CStr::from_bytes_with_nul(concat!(stringify!($name), "\0").as_bytes()).ok()?;
                    // SAFETY: the field has the type of the function of its name, and null is none.
                    unsafe { (&raw mut table.$field).cast::<*mut c_void>().write(find(name)) };
                )*
                table.vfs_find.is_some().then_some(table)
            }

            #[cfg(feature = "linked")]
            pub(crate) fn linked() -> Self {
                Self { $($field: Some(libsqlite3_sys::$name),)* }
            }
        }
    };
}

functions! {
    vfs_find sqlite3_vfs_find(*const c_char) -> *mut sqlite3_vfs;
    vfs_register sqlite3_vfs_register(*mut sqlite3_vfs, c_int) -> c_int;
    malloc sqlite3_malloc(c_int) -> *mut c_void;
    exec sqlite3_exec(*mut sqlite3, *const c_char, RowCallback, *mut c_void, *mut *mut c_char) -> c_int;
    errmsg sqlite3_errmsg(*mut sqlite3) -> *const c_char;
    file_control sqlite3_file_control(*mut sqlite3, *const c_char, c_int, *mut c_void) -> c_int;
    uri_boolean sqlite3_uri_boolean(*const c_char, *const c_char, c_int) -> c_int;
    db_mutex sqlite3_db_mutex(*mut sqlite3) -> *mut sqlite3_mutex;
    mutex_try sqlite3_mutex_try(*mut sqlite3_mutex) -> c_int;
    mutex_leave sqlite3_mutex_leave(*mut sqlite3_mutex) -> ();
    next_stmt sqlite3_next_stmt(*mut sqlite3, *mut sqlite3_stmt) -> *mut sqlite3_stmt;
    stmt_busy sqlite3_stmt_busy(*mut sqlite3_stmt) -> c_int;
    stmt_readonly sqlite3_stmt_readonly(*mut sqlite3_stmt) -> c_int;
    sql sqlite3_sql(*mut sqlite3_stmt) -> *const c_char;
    get_autocommit sqlite3_get_autocommit(*mut sqlite3) -> c_int;
    filename_journal sqlite3_filename_journal(*const c_char) -> *const c_char;
    data_count sqlite3_data_count(*mut sqlite3_stmt) -> c_int;
    column_count sqlite3_column_count(*mut sqlite3_stmt) -> c_int;
}
