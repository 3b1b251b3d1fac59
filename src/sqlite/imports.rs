//! Finds imported functions that belong to a second SQLite in the process.
//!
//! A host may have SQLite compiled in. gold, lld and mold export only those of its functions that libdqlite imported when
//! the host was linked. Any further import resolves to `libsqlite3.so.0`, which must not get the handles of the host's
//! SQLite. So the imports are part of the ABI, and `tests/system/linking` records them.
//!
//! Functions in different objects prove nothing: a preloaded library may wrap some, and a program without PIE may
//! represent some by its PLT. A SQLite is located by a string constant that it returns, which passes through both.
#![expect(unsafe_code, reason = "asks the dynamic linker, and calls SQLite")]

use std::ffi::{c_char, c_void};
use std::mem::{MaybeUninit, transmute};
use std::ptr;

use libsqlite3_sys as ffi;

/// The host's connections belong to one SQLite, and this function to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TwoSqlites(pub &'static str);

macro_rules! with_names {
    ($($name:ident)*) => { [$((stringify!($name), ffi::$name as *const c_void)),*] };
}

/// All functions of SQLite that this library calls. No release of the C library imports the first.
fn imports() -> impl IntoIterator<Item = (&'static str, *const c_void)> {
    with_names! {
        sqlite3_prepare_v3 sqlite3_bind_blob64 sqlite3_bind_double sqlite3_bind_int64 sqlite3_bind_null
        sqlite3_bind_parameter_count sqlite3_bind_text64 sqlite3_changes sqlite3_clear_bindings sqlite3_close
        sqlite3_column_blob sqlite3_column_bytes sqlite3_column_count sqlite3_column_decltype sqlite3_column_name
        sqlite3_column_text sqlite3_column_type sqlite3_column_value sqlite3_config sqlite3_context_db_handle
        sqlite3_create_function_v2 sqlite3_database_file_object sqlite3_db_config sqlite3_db_handle sqlite3_db_mutex
        sqlite3_db_release_memory sqlite3_db_status sqlite3_errmsg sqlite3_exec sqlite3_extended_errcode
        sqlite3_extended_result_codes sqlite3_finalize sqlite3_free sqlite3_get_autocommit sqlite3_interrupt
        sqlite3_keyword_check sqlite3_last_insert_rowid sqlite3_libversion_number sqlite3_limit sqlite3_malloc64
        sqlite3_mprintf sqlite3_next_stmt sqlite3_open_v2 sqlite3_progress_handler sqlite3_reset sqlite3_result_blob64
        sqlite3_result_error sqlite3_result_error_nomem sqlite3_result_error_toobig sqlite3_result_int64
        sqlite3_set_authorizer sqlite3_snprintf sqlite3_sql sqlite3_status64 sqlite3_step sqlite3_stmt_busy
        sqlite3_stmt_isexplain sqlite3_stmt_readonly sqlite3_stmt_status sqlite3_threadsafe sqlite3_total_changes
        sqlite3_trace_v2 sqlite3_txn_state sqlite3_value_bytes sqlite3_value_double sqlite3_value_int64
        sqlite3_value_text sqlite3_value_type sqlite3_vfs_register
    }
}

/// Runs before the first connection is opened. It does not initialise SQLite.
pub(super) fn check() -> Result<(), TwoSqlites> {
    let stray = imports().into_iter().find(|(_, function)| is_of_other_sqlite(*function));
    stray.map_or(Ok(()), |(name, _)| Err(TwoSqlites(name)))
}

/// Whether the function belongs to a SQLite that is not the one that connections belong to.
fn is_of_other_sqlite(function: *const c_void) -> bool {
    // SAFETY: a null handle is that of an open without memory, whose message is a constant.
    let constant = unsafe { ffi::sqlite3_errmsg(ptr::null_mut()) };
    // A static program has no objects, and only one SQLite.
    let objects = Object::containing(constant.cast()).zip(Object::containing(function));
    objects.is_some_and(|(home, object)| !object.is(&home) && object.has_own_sqlite())
}

/// The program or a shared library. This library is bound to it, so it stays loaded.
struct Object(libc::Dl_info);

impl Object {
    fn containing(address: *const c_void) -> Option<Self> {
        let mut info = MaybeUninit::uninit();
        // SAFETY: `dladdr` takes any address, and fills the structure if it succeeds.
        let info = unsafe { (libc::dladdr(address, info.as_mut_ptr()) != 0).then(|| info.assume_init()) }?;
        (!info.dli_fname.is_null()).then_some(Self(info))
    }

    fn is(&self, other: &Self) -> bool {
        self.0.dli_fbase == other.0.dli_fbase
    }

    /// Whether this is a shared library that implements SQLite, and does not just forward to it.
    fn has_own_sqlite(&self) -> bool {
        // SAFETY: the name is a C string, and with these flags nothing is loaded. `sqlite3_sourceid` has this type,
        // and may be called at any time.
        let constant = unsafe {
            let library = libc::dlopen(self.0.dli_fname, libc::RTLD_LAZY | libc::RTLD_NOLOAD);
            if library.is_null() {
                return false;
            }
            let symbol = libc::dlsym(library, c"sqlite3_sourceid".as_ptr());
            let source_id = transmute::<*mut c_void, Option<unsafe extern "C" fn() -> *const c_char>>(symbol);
            let constant = source_id.map(|call| call());
            libc::dlclose(library);
            constant
        };
        constant.and_then(|text| Self::containing(text.cast())).is_some_and(|owner| owner.is(self))
    }
}
