//! Data directories of nodes that do not run: made from databases, or looked into. The C library has neither.
#![expect(unsafe_code, reason = "exported symbols, and pointers that C hands in")]

use std::ffi::{CString, OsStr, c_char, c_int, c_uint, c_void};
use std::os::unix::ffi::OsStrExt;

use super::errors::{ERROR, MISUSE, OK};
use super::guard::{bytes, guarded};
use super::handle::{dqlite_node, dqlite_node_id, with_node};
use crate::admin::AdminError;
use crate::admin::export::{Export, Finding};
use crate::admin::inspect::inspect;
use crate::admin::restore::DatabaseFile;
use crate::base::{Index, NodeId};

/// Create a new cluster from SQLite files: the node is its only member, and has these databases.
///
/// The node must not have been started, and its directory must be empty. Each file becomes the database with the name
/// at the same index. A file must be an intact database that is not in use, with pages of 4096 bytes. It is copied
/// and left unchanged.
///
/// Then start the node, and add others as usual. On failure the directory has no node, and dqlite_node_errmsg() tells
/// why.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_restore(
    n: *mut dqlite_node,
    names: *const *const c_char,
    files: *const *const c_char,
    n_files: c_uint,
) -> c_int {
    let missing =
        || AdminError::misuse("dqlite_node_restore(): expected a name and a file for each database");
    let read = |index: usize| {
        // SAFETY: the caller passes two arrays of `n_files` strings or nulls; neither is null, see below.
        let (name, file) = unsafe { (bytes(*names.add(index)), bytes(*files.add(index))) };
        let (name, file) = name.zip(file).ok_or_else(missing)?;
        Ok(DatabaseFile { name: name.to_vec(), path: OsStr::from_bytes(file).into() })
    };
    let restore = |node: &mut crate::admin::Node, _: &dqlite_node| {
        if n_files > 0 && (names.is_null() || files.is_null()) {
            return Err(missing());
        }
        let databases = (0..n_files as usize).map(read).collect::<Result<Vec<_>, AdminError>>()?;
        node.restore(&databases)
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { with_node(n, restore) }
}

/// Tell what a node would start with in a data directory, and what it would repair or lose. Nothing changes there.
///
/// The function gets arg, and two strings for each finding, which are valid until it returns. The first is the kind
/// of finding: "log", "database", "member", "cluster" for its identity, "recovery" for one with which no node has
/// started yet, "loss" for entries that this recovery gives up, "repair" for damage that a start repairs, "damage" for
/// pages on disk that stay unreadable, or "error".
///
/// Returns DQLITE_ERROR if no node can start, or one is running; then "error" says why. The id is that of the node,
/// or 0 if it is not known.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_directory_inspect(
    data_dir: *const c_char,
    id: dqlite_node_id,
    f: Option<unsafe extern "C" fn(arg: *mut c_void, kind: *const c_char, text: *const c_char)>,
    arg: *mut c_void,
) -> c_int {
    // SAFETY: the caller passes null or a string.
    let (Some(f), Some(path)) = (f, unsafe { bytes(data_dir) }) else { return MISUSE };
    let report = |subject: crate::admin::inspect::Subject, text: String| {
        let text = CString::new(text.replace('\0', " ")).unwrap_or_default();
        // SAFETY: the caller's function takes its own argument and two strings.
        unsafe { f(arg, subject.name().as_ptr(), text.as_ptr()) };
    };
    guarded(ERROR, || if inspect(OsStr::from_bytes(path).as_ref(), NodeId(id), report) { OK } else { ERROR })
}

/// Write one database of a stopped node's data directory to a new SQLite file. Nothing changes in the directory.
///
/// The file has the state after the log entry at position, or after the last one for 0. The end of a log may have
/// entries that its cluster never committed. The file is in WAL mode, and is not synced.
///
/// The function is called as by dqlite_directory_inspect(), with these kinds: "position" for the last entry that was
/// applied, in decimal digits; "note"; "damage" for a damaged file, and for what the export lacks; or "error".
///
/// Returns 0 if the file was written, also from a damaged directory. Otherwise there is no file, and "error" says why.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_directory_export(
    data_dir: *const c_char,
    database: *const c_char,
    position: u64,
    file: *const c_char,
    f: Option<unsafe extern "C" fn(arg: *mut c_void, kind: *const c_char, text: *const c_char)>,
    arg: *mut c_void,
) -> c_int {
    // SAFETY: the caller passes nulls or strings.
    let (Some(f), Some(directory), Some(database), Some(target)) =
        (unsafe { (f, bytes(data_dir), bytes(database), bytes(file)) })
    else {
        return MISUSE;
    };
    let directory = OsStr::from_bytes(directory).as_ref();
    let target = OsStr::from_bytes(target).as_ref();
    let export = Export { directory, database, position: (position > 0).then_some(Index(position)), target };
    let report = |finding: Finding, text: String| {
        let text = CString::new(text.replace('\0', " ")).unwrap_or_default();
        // SAFETY: the caller's function takes its own argument and two strings.
        unsafe { f(arg, finding.name().as_ptr(), text.as_ptr()) };
    };
    guarded(ERROR, || if export.run(report) { OK } else { ERROR })
}
