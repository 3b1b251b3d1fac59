//! Rules for the SQL of clients: SQLite's own switches and limits for untrusted SQL, and the authorizer.
//!
//! `TRUSTED_SCHEMA` stays on. Off, it would keep the program's own functions out of indexes and views,
//! without any protection: a client that writes the schema may call the same functions directly.
#![expect(unsafe_code, reason = "configures SQLite, which calls the authorizer")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;

use libsqlite3_sys as ffi;

use super::codes::SqlError;
use super::conn::ConnOptions;
use super::hooks::Function;
use super::{effects, interrupt, recursion};
use crate::base::{SLOT_BYTES, limits};

/// Switches that keep SQL from running code of its choice in the process.
const SWITCHES: [(c_int, c_int); 2] =
    [(ffi::SQLITE_DBCONFIG_ENABLE_FTS3_TOKENIZER, 0), (ffi::SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0)];

/// SQLite's usual limits for recursion, whatever it was built with, and no threads of its own: files of the
/// VFS are used by one thread at a time.
const LIMITS: [(c_int, c_int); 5] = [
    (ffi::SQLITE_LIMIT_EXPR_DEPTH, limits::SQL_EXPRESSION_DEPTH_MAX as c_int),
    (ffi::SQLITE_LIMIT_COMPOUND_SELECT, 500),
    (ffi::SQLITE_LIMIT_TRIGGER_DEPTH, 1000),
    (ffi::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 50_000),
    (ffi::SQLITE_LIMIT_WORKER_THREADS, 0),
];

const ZERO_IS_NO_LIMIT: [c_int; 2] = [ffi::SQLITE_LIMIT_EXPR_DEPTH, ffi::SQLITE_LIMIT_COMPOUND_SELECT];

/// The rule for a PRAGMA of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// Clients may read and set it.
    Free,
    /// Clients may read it. Setting it is refused.
    Read,
    /// Clients may read it. Setting it succeeds without effect.
    Keep,
    /// Like [`Self::Keep`], for a PRAGMA that returns a row when it is set. The row has the unchanged value.
    KeepAndReport,
}

/// The PRAGMAs that clients may use. An existing one that is missing here is refused: it changes how the
/// database is stored or locked.
const PRAGMAS: [(Rule, &[&str]); 4] = [
    (
        Rule::Free,
        &[
            "analysis_limit",
            "application_id",
            "auto_vacuum",
            "automatic_index",
            "cache_size",
            "cache_spill",
            "case_sensitive_like",
            "cell_size_check",
            "checkpoint_fullfsync",
            "collation_list",
            "compile_options",
            "count_changes",
            "data_version",
            "database_list",
            "default_cache_size",
            "defer_foreign_keys",
            "empty_result_callbacks",
            "encoding",
            "foreign_key_check",
            "foreign_key_list",
            "foreign_keys",
            "freelist_count",
            "full_column_names",
            "fullfsync",
            "function_list",
            "ignore_check_constraints",
            "incremental_vacuum",
            "index_info",
            "index_list",
            "index_xinfo",
            "integrity_check",
            "journal_size_limit",
            "legacy_alter_table",
            "max_page_count",
            "mmap_size",
            "module_list",
            "optimize",
            "page_count",
            "pragma_list",
            "query_only",
            "quick_check",
            "recursive_triggers",
            "reverse_unordered_selects",
            "schema_version",
            "secure_delete",
            "short_column_names",
            "shrink_memory",
            "table_info",
            "table_list",
            "table_xinfo",
            "trusted_schema",
            "user_version",
            "writable_schema",
        ],
    ),
    (Rule::Read, &["journal_mode", "page_size", "synchronous", "wal_autocheckpoint"]),
    // Temporary data is in memory anyway while it fits, and must go to disk otherwise. The directories, heap limits and
    // threads belong to the whole process, with the program's own databases.
    (Rule::Keep, &["data_store_directory", "temp_store", "temp_store_directory"]),
    (Rule::KeepAndReport, &["hard_heap_limit", "soft_heap_limit", "threads"]),
];

/// This function accepts and returns raw pointers. With bound parameters it does so even if its option is turned off.
const TOKENIZER: &CStr = c"fts3_tokenizer";

/// Replacements for functions that reach the process, with their numbers of arguments. The authorizer is not enough:
/// it does not see the expressions of a schema, such as the CHECK constraint of a temporary table.
const REPLACED_FUNCTIONS: [(&CStr, c_int, Function); 3] =
    [(TOKENIZER, 1, refuse_tokenizer), (TOKENIZER, 2, refuse_tokenizer), (c"sqlite_log", 2, return_null)];

/// The PRAGMAs that this SQLite has. Others have no effect, and are passed to SQLite, as in C.
static KNOWN_PRAGMAS: OnceLock<Vec<Vec<u8>>> = OnceLock::new();

/// Whether [`set_known_pragmas`] was called.
pub(super) fn knows_pragmas() -> bool {
    KNOWN_PRAGMAS.get().is_some()
}

/// Sets the result of `PRAGMA pragma_list`. The first call of the process wins.
pub(super) fn set_known_pragmas(names: Vec<Vec<u8>>) {
    KNOWN_PRAGMAS.get_or_init(|| names);
}

/// Applies these rules to a connection from now on. If it is `defensive`, SQL cannot write the schema table, the schema
/// cookie, shadow tables of virtual tables or raw pages, with which it could damage its database.
///
/// # Safety
/// `db` is an open connection.
pub(super) unsafe fn impose(db: *mut ffi::sqlite3, options: &ConnOptions) -> Result<(), SqlError> {
    let defensive = options.defensive || options.read_only;
    for (name, arguments, function) in REPLACED_FUNCTIONS {
        let name = name.as_ptr();
        let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;
        // SAFETY: the caller's contract; the functions need no data and nothing to free it.
        let code = unsafe {
            ffi::sqlite3_create_function_v2(
                db,
                name,
                arguments,
                flags,
                null_mut(),
                Some(function),
                None,
                None,
                None,
            )
        };
        if code != ffi::SQLITE_OK {
            return Err(SqlError::new(code, "cannot replace the functions that reach the process"));
        }
    }
    for (option, value) in SWITCHES.into_iter().chain([(ffi::SQLITE_DBCONFIG_DEFENSIVE, defensive.into())]) {
        // SAFETY: the caller's contract; these options take an int and a pointer that may be null.
        let code = unsafe { ffi::sqlite3_db_config(db, option, value, null_mut::<c_int>()) };
        if code != ffi::SQLITE_OK {
            return Err(SqlError::new(code, format!("SQLite is too old: it lacks switch {option}")));
        }
    }
    for (limit, value) in LIMITS {
        // SAFETY: the caller's contract. A negative value changes nothing.
        let found = unsafe { ffi::sqlite3_limit(db, limit, -1) };
        let is_unlimited = found == 0 && ZERO_IS_NO_LIMIT.contains(&limit);
        // Keep a limit that the host has lowered.
        if found > value || is_unlimited {
            // SAFETY: the caller's contract.
            unsafe { ffi::sqlite3_limit(db, limit, value) };
        }
    }
    let authorizer = match (defensive, options.read_only) {
        (_, true) => authorize::<true, true>,
        (true, false) => authorize::<true, false>,
        (false, false) => authorize::<false, false>,
    };
    // SAFETY: the caller's contract; the authorizer gets the connection only while that is open.
    match unsafe { ffi::sqlite3_set_authorizer(db, Some(authorizer), db.cast()) } {
        ffi::SQLITE_OK => Ok(()),
        code => Err(SqlError::new(code, "cannot set the authorizer")),
    }
}

unsafe extern "C" fn refuse_tokenizer(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite's own context; it copies the text up to its NUL.
    unsafe {
        ffi::sqlite3_result_error(context, c"not authorized to use function: fts3_tokenizer".as_ptr(), -1)
    };
}

unsafe extern "C" fn return_null(_: *mut ffi::sqlite3_context, _: c_int, _: *mut *mut ffi::sqlite3_value) {}

fn pragma_verdict(name: &[u8], sets: bool) -> c_int {
    let is = |other: &&&str| name.eq_ignore_ascii_case(other.as_bytes());
    match PRAGMAS.iter().find_map(|(rule, names)| Some((rule, *names.iter().find(is)?))) {
        Some((Rule::Free, _)) => ffi::SQLITE_OK,
        Some(_) if !sets => ffi::SQLITE_OK,
        Some((Rule::Keep, _)) => ffi::SQLITE_IGNORE,
        Some((Rule::KeepAndReport, name)) => {
            effects::record_ignored_setting(name);
            ffi::SQLITE_IGNORE
        }
        Some((Rule::Read, _)) => ffi::SQLITE_DENY,
        None if is_known_pragma(name, KNOWN_PRAGMAS.get().map_or(&[], Vec::as_slice)) => ffi::SQLITE_DENY,
        None => ffi::SQLITE_OK,
    }
}

/// Whether SQLite knows this PRAGMA. Always true if SQLite was built without `pragma_list`.
pub(super) fn is_known_pragma(name: &[u8], known: &[Vec<u8>]) -> bool {
    known.is_empty() || known.iter().any(|other| name.eq_ignore_ascii_case(other))
}

fn verdict(action: c_int, first: Option<&[u8]>, second: Option<&[u8]>) -> c_int {
    if recursion::refuses() {
        return ffi::SQLITE_DENY;
    }
    let refused = match action {
        ffi::SQLITE_PRAGMA if first.zip(second).is_some_and(|(name, to)| exceeds_cache_limit(name, to)) => {
            return ffi::SQLITE_IGNORE;
        }
        ffi::SQLITE_PRAGMA => return pragma_verdict(first.unwrap_or_default(), second.is_some()),
        // An expression instead of a literal arrives without a name. VACUUM attaches the empty name itself.
        ffi::SQLITE_ATTACH => first != Some(b""),
        ffi::SQLITE_FUNCTION => second.is_some_and(|name| name.eq_ignore_ascii_case(TOKENIZER.to_bytes())),
        _ => false,
    };
    if refused { ffi::SQLITE_DENY } else { ffi::SQLITE_OK }
}

unsafe extern "C" fn authorize<const DEFENSIVE: bool, const READ_ONLY: bool>(
    db: *mut c_void,
    action: c_int,
    first: *const c_char,
    second: *const c_char,
    database: *const c_char,
    _trigger: *const c_char,
) -> c_int {
    // SAFETY: SQLite passes null or a NUL-terminated text that lives as long as this call; `bytes` copies
    // none.
    let bytes = |text: *const c_char| unsafe { (!text.is_null()).then(|| CStr::from_ptr(text).to_bytes()) };
    let first = bytes(first);
    let second = bytes(second);
    effects::record(action, first, second, bytes(database));
    let sets = |pragma: &[u8]| {
        action == ffi::SQLITE_PRAGMA
            && second.is_some()
            && first.is_some_and(|name| name.eq_ignore_ascii_case(pragma))
    };
    // In defensive mode SQLite would allow this or ignore it, depending on its release.
    if DEFENSIVE && sets(b"schema_version") {
        return ffi::SQLITE_DENY;
    }
    // While a statement runs, as one of FTS5 or R-tree may until the transaction ends, SQLite cannot replace `like()`. It
    // changes the built-in one instead, and LIKE then loses rows in all databases of the process.
    if sets(b"case_sensitive_like")
        // SAFETY: SQLite compiles on this connection, in this thread.
        && unsafe { interrupt::statements_of(db.cast()).any(|it| ffi::sqlite3_stmt_busy(it) != 0) }
    {
        return ffi::SQLITE_DENY;
    }
    if READ_ONLY && sets(b"query_only") {
        return ffi::SQLITE_IGNORE;
    }
    verdict(action, first, second)
}

/// The largest cache that a client may set, in bytes.
///
/// The size of a transaction is checked as SQLite writes its pages to the main file, and it writes none before its cache
/// is full. With a large cache, or without spills, a transaction that can never be committed would take any amount of
/// memory before it is refused. Pages are read in place, so reads gain nothing from a large cache.
const CACHE_BYTES_MAX: u64 = 64 << 20;

/// The nearest value of `PRAGMA cache_size` that is within that limit. Negative values count KiB, and others pages.
pub(super) fn clamp_cache_size(size: i64) -> i64 {
    size.clamp(-(CACHE_BYTES_MAX / 1024).cast_signed(), (CACHE_BYTES_MAX / SLOT_BYTES as u64).cast_signed())
}

/// Whether this PRAGMA would let SQLite keep more changed pages than [`CACHE_BYTES_MAX`], in any schema. Then it
/// succeeds without effect.
fn exceeds_cache_limit(name: &[u8], value: &[u8]) -> bool {
    let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
    let is_allowed = |number: i64| match number {
        // SQLite also interprets the lowest byte of this number as a boolean: 256 turns spills off, as 0 does.
        _ if is("cache_spill") => (1..=255).contains(&number),
        ..0 if is("cache_size") => number.unsigned_abs() <= CACHE_BYTES_MAX / 1024,
        _ => number.unsigned_abs() <= CACHE_BYTES_MAX / SLOT_BYTES as u64,
    };
    // SQLite also accepts keywords and other number formats. None of those is allowed here.
    let number = || str::from_utf8(value).ok()?.parse().ok();
    (is("cache_size") || is("default_cache_size") || is("cache_spill")) && !number().is_some_and(is_allowed)
}
