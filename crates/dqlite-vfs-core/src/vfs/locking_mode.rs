//! Keeps SQLite's exclusive locking mode away from attached stubs.
//!
//! In that mode SQLite trusts its cache without calling the VFS, so it would miss the commits of others. A PRAGMA without a
//! schema name sets the mode for all databases of a connection, and for later ones, but only the main file is told. So
//! [`admit`] refuses an ATTACH that follows the PRAGMA, and [`watch`] limits a PRAGMA that follows an ATTACH.
#![expect(unsafe_code, reason = "SQLite calls these functions with raw pointers")]

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::panic::catch_unwind;
use std::ptr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use libsqlite3_sys as ffi;

use super::{below, name_of, pragma};
use crate::base::messages;
use crate::sqlite;

/// Called at the first lock of a stub. Returns false, and prints why, if it is being attached in exclusive mode.
///
/// # Safety
/// `db` is null or the connection of `file`, and no file is borrowed.
pub unsafe fn admit(db: *mut ffi::sqlite3, file: *mut ffi::sqlite3_file) -> bool {
    // A stub that is the main database answers for itself, in a column of another name.
    let is_exclusive = |(column, mode): (String, String)| column == "locking_mode" && mode == "exclusive";
    // SAFETY: by the contract above.
    if unsafe {
        sqlite::has_file(db, c"main", file)
            || !sqlite::ask(db, None, "locking_mode").is_some_and(is_exclusive)
    } {
        return true;
    }
    messages::print(
        "a stub cannot be attached after PRAGMA locking_mode=EXCLUSIVE, which would hide the commits of others: limit the \
         mode to the local file, with PRAGMA main.locking_mode=EXCLUSIVE",
    );
    false
}

/// What we keep behind the structure of a local database file. That stays at the start, since programs may read it.
struct Watched {
    /// The file's own methods, with our `xFileControl`.
    methods: ffi::sqlite3_io_methods,
    file_control: unsafe extern "C" fn(*mut ffi::sqlite3_file, c_int, *mut c_void) -> c_int,
    /// From `SQLITE_FCNTL_PDB`.
    db: Cell<*mut *mut ffi::sqlite3>,
    /// Our own PRAGMA is running.
    is_nested: Cell<bool>,
}

/// The offset of [`Watched`] in a file.
static OFFSET: AtomicUsize = AtomicUsize::new(0);

/// Returns the size of a file that can be watched, given the size that the VFS below needs.
pub fn reserve(bytes: c_int) -> c_int {
    let offset = usize::try_from(bytes).unwrap_or(0).next_multiple_of(align_of::<Watched>());
    OFFSET.store(offset, Relaxed);
    c_int::try_from(offset + size_of::<Watched>()).unwrap_or(c_int::MAX)
}

fn watched(file: *mut ffi::sqlite3_file) -> *mut Watched {
    file.wrapping_byte_add(OFFSET.load(Relaxed)).cast()
}

/// Watches the PRAGMAs of a local database file. The files of a program's own VFS are left alone, since that may keep data
/// beside its methods.
///
/// # Safety
/// The VFS below has just opened `file`, which has the size from [`reserve`].
pub unsafe fn watch(file: *mut ffi::sqlite3_file) {
    // SAFETY: by the contract above. The tables of SQLite's own VFS have all fields.
    unsafe {
        if below::is_builtin()
            && let Some(own) = (*file).pMethods.as_ref()
            && let Some(original) = own.xFileControl
        {
            watched(file).write(Watched {
                methods: ffi::sqlite3_io_methods { xFileControl: Some(file_control), ..*own },
                file_control: original,
                db: Cell::new(ptr::null_mut()),
                is_nested: Cell::new(false),
            });
            (*file).pMethods = &raw const (*watched(file)).methods;
        }
    }
}

unsafe extern "C" fn file_control(
    file: *mut ffi::sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: only `watch` gives a file this method, and SQLite passes the arguments that it documents.
    unsafe {
        let watched = &*watched(file);
        if operation == ffi::SQLITE_FCNTL_PDB {
            watched.db.set(argument.cast());
        } else if operation == ffi::SQLITE_FCNTL_PRAGMA && !watched.is_nested.replace(true) {
            let db = watched.db.get().as_ref().copied().unwrap_or(ptr::null_mut());
            let _must_not_reach_c = catch_unwind(|| limit_to_main(db, file, argument.cast()));
            watched.is_nested.set(false);
        }
        (watched.file_control)(file, operation, argument)
    }
}

/// If a PRAGMA could make an attached stub exclusive, applies it to the main database alone, and turns it into a query.
/// SQLite does not say whether it has a schema name.
///
/// # Safety
/// `texts` is the argument of `SQLITE_FCNTL_PRAGMA` on `file`, and `db` is null or its connection.
unsafe fn limit_to_main(db: *mut ffi::sqlite3, file: *mut ffi::sqlite3_file, texts: *mut *mut c_char) {
    // SAFETY: by the contract above.
    unsafe {
        let is =
            |at, word: &[u8]| name_of(texts.add(at).read()).is_some_and(|it| it.eq_ignore_ascii_case(word));
        if is(1, b"locking_mode")
            && is(2, b"exclusive")
            && sqlite::has_file(db, c"main", file)
            && sqlite::schemas(db)
                .iter()
                .any(|schema| sqlite::ask(db, Some(schema), "dqlite_status").is_some())
        {
            let _the_query_shows_the_result = sqlite::run_pragma(db, c"main", "locking_mode=EXCLUSIVE");
            pragma::set_zero(texts);
        }
    }
}
