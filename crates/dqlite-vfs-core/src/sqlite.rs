//! The program's SQLite, through the table of its functions.
#![expect(unsafe_code, reason = "SQLite is called through pointers")]

mod extension_table;
mod functions;
mod statement;

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::sync::OnceLock;

use libsqlite3_sys as ffi;

use crate::base::program::{Intent, Probe};
pub use extension_table::extension_function;
pub use functions::Functions;

static TABLE: OnceLock<Functions> = OnceLock::new();

/// Installs the function table. Returns false if the table of a different SQLite in this process is already
/// in use, since the two cannot be mixed.
///
/// # Safety
/// `table` has the functions of one SQLite, which stays loaded for the life of the process.
pub unsafe fn set_table(table: Functions) -> bool {
    if TABLE.set(table).is_ok() {
        return true;
    }
    // Two tables may belong to the same SQLite, so compare their default VFS.
    // SAFETY: by the contract above; a null name asks for the default VFS.
    table.vfs_find.is_some_and(|find| unsafe { find(ptr::null()) } == find_vfs(None))
}

/// The VFS of this name, or the default one; null if there is none.
pub fn find_vfs(name: Option<&CStr>) -> *mut ffi::sqlite3_vfs {
    let find = table().and_then(|table| table.vfs_find);
    // SAFETY: a C string or null.
    find.map_or(ptr::null_mut(), |find| unsafe { find(name.map_or(ptr::null(), CStr::as_ptr)) })
}

/// Whether the URI of a database switches this parameter on.
///
/// # Safety
/// `name` is that of a main file, as SQLite passed it to `xOpen`.
pub unsafe fn has_parameter(name: ffi::sqlite3_filename, parameter: &CStr) -> bool {
    let boolean = table().and_then(|table| table.uri_boolean);
    // SAFETY: by the contract above.
    boolean.is_some_and(|boolean| unsafe { boolean(name, parameter.as_ptr(), 0) } != 0)
}

/// The function table, once it has been set.
pub fn table() -> Option<&'static Functions> {
    TABLE.get()
}

/// The functions to call on `db`. `None` if it is null, which means that the connection is unknown.
fn table_for(db: *mut ffi::sqlite3) -> Option<&'static Functions> {
    if db.is_null() { None } else { table() }
}

/// What a connection's running statement is going to do. If that is unknown, it counts as a read, and SQLite
/// requests the write lock when it needs it.
///
/// # Safety
/// `db` is null or the connection on which the calling VFS method runs.
pub unsafe fn intent(db: *mut ffi::sqlite3) -> Intent {
    let Some(Functions { stmt_readonly: Some(only_reads), get_autocommit: Some(autocommit), .. }) =
        table_for(db)
    else {
        return Intent::Read;
    };
    // SAFETY: the caller is within a call on this connection, so nobody closes it or its statements, and its mutex is
    // held by this thread.
    unsafe {
        let is_autocommit = autocommit(db) != 0;
        let mut writing = running(db).filter(|it| only_reads(*it) == 0);
        let found = writing.find_map(|it| statement::intent(text_of(it).unwrap_or_default(), is_autocommit));
        found.unwrap_or(if is_autocommit { Intent::Read } else { Intent::Deferred })
    }
}

/// The statements of a connection that have begun and not ended. An open blob counts as one.
///
/// # Safety
/// As for [`intent`], for as long as the result lives.
unsafe fn running(db: *mut ffi::sqlite3) -> impl Iterator<Item = *mut ffi::sqlite3_stmt> {
    let functions = table_for(db).and_then(|table| table.next_stmt.zip(table.stmt_busy));
    // SAFETY: as in `intent`.
    functions.into_iter().flat_map(move |(next, is_busy)| unsafe {
        let after = move |last| Some(next(db, last)).filter(|it| !it.is_null());
        std::iter::successors(after(ptr::null_mut()), move |last| after(*last))
            .filter(move |it| is_busy(*it) != 0)
    })
}

/// # Safety
/// The statement outlives the result.
unsafe fn text_of<'a>(statement: *mut ffi::sqlite3_stmt) -> Option<&'a [u8]> {
    let sql = table()?.sql?;
    // SAFETY: by the contract above; SQLite gives a C string or null.
    unsafe { Some(sql(statement)).filter(|text| !text.is_null()).map(|text| CStr::from_ptr(text).to_bytes()) }
}

/// Returns a probe for a connection that is taking the write lock. The probe reports whether the connection
/// is inside an SQLite call, by testing its mutex. Without a mutex, that is only known if the statement
/// commits before it returns.
///
/// # Safety
/// As for [`intent`], and the probe is dropped before the connection is closed.
pub unsafe fn probe(db: *mut ffi::sqlite3) -> Probe {
    if let Some(&Functions {
        db_mutex: Some(of), mutex_try: Some(enter), mutex_leave: Some(leave), ..
    }) = table_for(db)
        // SAFETY: by the contract above.
        && let mutex = unsafe { of(db) }.expose_provenance()
        && mutex != 0
    {
        return Box::new(move || {
            let mutex = ptr::with_exposed_provenance_mut(mutex);
            // SAFETY: the mutex lives as long as its connection, and any thread may try it.
            unsafe {
                let is_held = enter(mutex) != ffi::SQLITE_OK;
                if !is_held {
                    leave(mutex);
                }
                is_held
            }
        });
    }
    // SAFETY: by the contract above.
    let commits_by_itself = unsafe { writes_alone(db) };
    Box::new(move || commits_by_itself)
}

/// Whether a statement runs that writes outside a transaction and returns no row: SQLite commits before it returns.
///
/// # Safety
/// As for [`intent`].
unsafe fn writes_alone(db: *mut ffi::sqlite3) -> bool {
    let Some(Functions { get_autocommit: Some(autocommit), column_count: Some(columns), .. }) = table_for(db)
    else {
        return false;
    };
    // SAFETY: as in `intent`.
    unsafe {
        let mut running = running(db).peekable();
        // BEGIN IMMEDIATE takes the lock before it ends autocommit.
        autocommit(db) != 0
            && running.peek().is_some()
            && running.all(|it| columns(it) == 0 && !text_of(it).is_none_or(statement::begins_transaction))
    }
}

/// Whether the connection has a write that commits when it is reset or closed: outside a transaction, a statement that has
/// returned a row, or a blob. Many bindings discard the result of those calls.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn commits_at_reset(db: *mut ffi::sqlite3) -> bool {
    let Some(Functions {
        get_autocommit: Some(autocommit),
        stmt_readonly: Some(only_reads),
        data_count: Some(values),
        ..
    }) = table_for(db)
    else {
        return false;
    };
    // SAFETY: as in `intent`. Only the statement of a blob has no text.
    unsafe {
        autocommit(db) != 0
            && running(db).any(|it| only_reads(it) == 0 && (values(it) > 0 || text_of(it).is_none()))
    }
}

/// Whether exactly one statement of the connection is running.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn runs_one_statement(db: *mut ffi::sqlite3) -> bool {
    // SAFETY: by the contract above.
    unsafe { running(db) }.count() == 1
}

/// Whether a connection that asks for the write lock is the target of the backup API: nothing else writes without a statement.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn is_backup_target(db: *mut ffi::sqlite3) -> bool {
    // SAFETY: by the contract above.
    !db.is_null() && unsafe { running(db) }.next().is_none()
}

/// Whether a file that the connection opens now is the target of `VACUUM INTO`.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn runs_vacuum_into(db: *mut ffi::sqlite3) -> bool {
    // SAFETY: by the contract above.
    unsafe { running(db).any(|it| text_of(it).is_some_and(statement::is_vacuum_into)) }
}

/// The name that SQLite will pass for the journal of a main file; null before SQLite 3.32.
///
/// # Safety
/// `main` is the name of a main file, as SQLite passed it to `xOpen`.
pub unsafe fn journal_name(main: ffi::sqlite3_filename) -> *const c_char {
    let find = table().and_then(|table| table.filename_journal);
    // SAFETY: by the contract above.
    find.map_or(ptr::null(), |find| unsafe { find(main) })
}

/// The names of a connection's databases.
///
/// # Safety
/// As for [`intent`], and no file is borrowed: SQLite may call it.
pub unsafe fn schemas(db: *mut ffi::sqlite3) -> Vec<CString> {
    // SAFETY: by the contract above.
    let rows = unsafe { query_pragma(db, None, "database_list") }.unwrap_or_default();
    rows.into_iter().filter_map(|row| Some(row.into_iter().nth(1)?.value)).collect()
}

/// The name and the value of the first column of a PRAGMA. `None` if it fails, or has no result.
///
/// # Safety
/// As for [`schemas`].
pub unsafe fn ask(db: *mut ffi::sqlite3, schema: Option<&CStr>, pragma: &str) -> Option<(String, String)> {
    // SAFETY: by the contract above.
    let first = unsafe { query_pragma(db, schema, pragma) }.ok()?.into_iter().flatten().next()?;
    Some((first.name.to_string_lossy().into_owned(), first.value.to_string_lossy().into_owned()))
}

/// A column of a row. NULL is an empty text.
struct Column {
    name: CString,
    value: CString,
}

type Rows = Vec<Vec<Column>>;

/// The rows of a PRAGMA, or SQLite's code and text. There are none if the connection is unknown.
///
/// # Safety
/// As for [`schemas`].
unsafe fn query_pragma(
    db: *mut ffi::sqlite3,
    schema: Option<&CStr>,
    pragma: &str,
) -> Result<Rows, (c_int, String)> {
    unsafe extern "C" fn add(
        rows: *mut c_void,
        count: c_int,
        values: *mut *mut c_char,
        names: *mut *mut c_char,
    ) -> c_int {
        // With `PRAGMA empty_result_callbacks`, SQLite reports an empty result in this way.
        if values.is_null() {
            return ffi::SQLITE_OK;
        }
        // SAFETY: `rows` is the vector below. Both arrays have `count` strings, of which any may be null.
        unsafe {
            let copy = |text: *mut c_char| if text.is_null() { c"" } else { CStr::from_ptr(text) }.to_owned();
            let column = |at| Column { name: copy(names.add(at).read()), value: copy(values.add(at).read()) };
            (*rows.cast::<Rows>()).push((0..usize::try_from(count).unwrap_or(0)).map(column).collect());
        }
        ffi::SQLITE_OK
    }
    let mut rows = Rows::new();
    let Some(Functions { exec: Some(exec), errmsg: Some(message), .. }) = table_for(db) else {
        return Ok(rows);
    };
    let sql = pragma_text(schema, pragma);
    // SAFETY: by the contract above, and C strings; the rows outlive the call.
    unsafe {
        match exec(db, sql.as_ptr().cast(), Some(add), (&raw mut rows).cast(), ptr::null_mut()) {
            ffi::SQLITE_OK => Ok(rows),
            code => Err((code, CStr::from_ptr(message(db)).to_string_lossy().into_owned())),
        }
    }
}

/// The statement, with a NUL at its end.
fn pragma_text(schema: Option<&CStr>, pragma: &str) -> Vec<u8> {
    let prefix = schema.map_or_else(Vec::new, |schema| {
        let quoted = schema.to_bytes().split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
        [&b"\""[..], &quoted, b"\"."].concat()
    });
    [&b"PRAGMA "[..], &prefix, pragma.as_bytes(), b"\0"].concat()
}

/// Whether `file` is the main file of this database of the connection.
///
/// # Safety
/// As for [`intent`].
pub unsafe fn has_file(db: *mut ffi::sqlite3, schema: &CStr, file: *mut ffi::sqlite3_file) -> bool {
    let mut found: *mut ffi::sqlite3_file = ptr::null_mut();
    if let Some(control) = table_for(db).and_then(|table| table.file_control) {
        // SAFETY: by the contract above, and a place for a pointer.
        unsafe { control(db, schema.as_ptr(), ffi::SQLITE_FCNTL_FILE_POINTER, (&raw mut found).cast()) };
    }
    found == file
}

/// Runs a PRAGMA on one database of a connection. Fails with SQLite's code and text.
///
/// # Safety
/// As for [`schemas`].
pub unsafe fn run_pragma(db: *mut ffi::sqlite3, schema: &CStr, pragma: &str) -> Result<(), (c_int, String)> {
    // SAFETY: by the contract above.
    unsafe { query_pragma(db, Some(schema), pragma) }.map(drop)
}

/// Copies the text into memory from `sqlite3_malloc`, for SQLite to free. Returns null if out of memory.
pub fn text(text: &str) -> *mut c_char {
    let Some(Functions { malloc: Some(malloc), .. }) = table() else {
        return ptr::null_mut();
    };
    let Ok(bytes) = c_int::try_from(text.len() + 1) else { return ptr::null_mut() };
    // SAFETY: the memory has room for the text and a NUL.
    unsafe {
        let copy = malloc(bytes).cast::<u8>();
        if !copy.is_null() {
            ptr::copy_nonoverlapping(text.as_ptr(), copy, text.len());
            copy.add(text.len()).write(0);
        }
        copy.cast()
    }
}
