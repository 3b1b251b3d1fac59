//! Threading mode of the process's SQLite, and the lock that replaces its missing mutexes.
//!
//! Go programs put SQLite into single-thread mode at their start: then it has no mutexes at all. The first
//! node of a process tries to undo that, and finds out which mode is in force. In single-thread mode every
//! SQLite call by this library takes one fair lock, which is handed over at yield points. Otherwise the lock costs
//! one relaxed load.
#![expect(unsafe_code, reason = "configures and probes SQLite")]

use std::any::Any;
use std::ffi::c_int;
use std::fmt;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use libsqlite3_sys as ffi;

use super::lock::{FairLock, Held};
use super::{imports, static_mutexes};
use crate::base::ProcessMutex;

/// The operator's setting for SQLite's threading mode: `LIBDQLITE_SQLITE_THREADS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Setting {
    /// Ask SQLite for its mutexes; lock if it has none nevertheless.
    #[default]
    Auto,
    /// Configure nothing; lock if there are no mutexes.
    Keep,
    /// Configure nothing; lock in any case.
    Lock,
    /// Configure nothing and never lock: crashes in single-thread mode.
    Free,
}

impl Setting {
    /// The setting of this name.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "auto" => Some(Self::Auto),
            "keep" => Some(Self::Keep),
            "lock" => Some(Self::Lock),
            "free" => Some(Self::Free),
            _ => None,
        }
    }
}

/// The mode that was found and chosen, once per process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mode {
    /// SQLite is in single-thread mode: it has no mutexes.
    pub single: bool,
    /// Every call goes through the lock.
    pub locked: bool,
}

/// The reason why SQLite cannot be used at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadsError {
    /// It was compiled without mutexes. Holds the value that `sqlite3_threadsafe` returned.
    NotThreadSafe(i32),
    /// The connection that probes the mode could not be opened. Holds SQLite's result code.
    Probe(i32),
    /// The host has its own, which lacks this function or does not export it.
    TwoSqlites(&'static str),
}

impl fmt::Display for ThreadsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotThreadSafe(found) => {
                write!(f, "libsqlite3: must be built with SQLITE_THREADSAFE 1 or 2, found {found}")
            }
            Self::Probe(code) => write!(f, "libsqlite3: cannot open an empty database, code {code}"),
            Self::TwoSqlites(function) => write!(
                f,
                "the program has its own SQLite, but does not export {function}, which this libdqlite calls: build that \
                 SQLite with the function, and link the program again with this library",
            ),
        }
    }
}

impl std::error::Error for ThreadsError {}

static MODE: OnceLock<Mode> = OnceLock::new();
/// Held while [`MODE`] is being decided.
static DECIDING: ProcessMutex<()> = ProcessMutex::new(());
/// The `locked` of [`MODE`], readable in one load.
static LOCKED: AtomicBool = AtomicBool::new(false);
static LOCK: FairLock = FairLock::new();

/// One hold on the lock, or nothing if SQLite has its own mutexes.
#[derive(Debug)]
#[must_use = "the lock is let go when this is dropped"]
pub struct Guard(#[expect(dead_code, reason = "held for its drop")] Option<Held<'static>>);

/// Finds out the mode, once per process: the first successful call decides, later ones return its result.
///
/// # Errors
/// [`ThreadsError`] when this SQLite cannot be used from several threads at all, or not now, for lack of
/// memory.
pub fn initialise(setting: Setting) -> Result<Mode, ThreadsError> {
    if let Some(mode) = mode() {
        return Ok(mode);
    }
    let _alone = DECIDING.lock();
    if let Some(mode) = mode() {
        return Ok(mode);
    }
    let mode = decide(setting)?;
    LOCKED.store(mode.locked, Ordering::Relaxed);
    if mode.locked {
        // Single instructions that never reach the progress handler, such as count(*), read many pages.
        crate::vfs::set_yield_hook(yield_now);
    }
    Ok(*MODE.get_or_init(|| mode))
}

/// Turns SQLite's memory statistics off for the process, and with them its heap limits and the mutex in each allocation.
/// Returns whether that was done, now or before: it is impossible once SQLite is in use.
pub fn disable_memory_statistics() -> bool {
    static IS_DONE: OnceLock<bool> = OnceLock::new();
    let _alone = DECIDING.lock();
    let off: c_int = 0;
    // SAFETY: this option takes an int. If SQLite is in use after all, it returns 21 and changes nothing.
    let configure = || unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MEMSTATUS, off) };
    *IS_DONE.get_or_init(|| !is_in_use() && configure() == ffi::SQLITE_OK)
}

/// The mode in force, if it was decided already.
pub fn mode() -> Option<Mode> {
    MODE.get().copied()
}

/// Takes the lock around one or more SQLite calls, if one is needed. The lock is reentrant.
pub fn enter() -> Guard {
    Guard(LOCKED.load(Ordering::Relaxed).then(|| LOCK.enter()))
}

/// Takes the lock if that needs no waiting, for a thread that must not wait.
#[must_use]
pub fn try_enter() -> Option<Guard> {
    if LOCKED.load(Ordering::Relaxed) {
        LOCK.try_enter().map(|held| Guard(Some(held)))
    } else {
        Some(Guard(None))
    }
}

/// Keeps all threads away from SQLite's global state. `None` if one is using it.
pub fn try_hold_for_fork() -> Option<impl Any> {
    let mutexes = match mode() {
        Some(Mode { single: false, .. }) => Some(static_mutexes::try_hold_all()?),
        Some(_) | None => None,
    };
    Some((mutexes, LOCK.try_keep_free()?))
}

/// Progress of SQLite while threads wait for the lock: the number changes whenever one gets in.
pub fn lock_progress() -> Option<u64> {
    (LOCKED.load(Ordering::Relaxed) && LOCK.waiting() > 0).then(|| LOCK.moves())
}

/// Lets waiting threads into SQLite. Call it only where SQLite itself holds none of its global mutexes: in a progress
/// handler, at the entry of a VFS method, between rows.
pub fn yield_now() {
    if LOCKED.load(Ordering::Relaxed) {
        LOCK.yield_now();
    }
}

/// Runs `wait`, which waits for the disk, and lets other threads into SQLite meanwhile. Call it only where
/// [`yield_now`] is allowed.
pub fn while_waiting<R>(wait: impl FnOnce() -> R) -> R {
    if LOCKED.load(Ordering::Relaxed) { LOCK.while_waiting(wait) } else { wait() }
}

fn decide(setting: Setting) -> Result<Mode, ThreadsError> {
    imports::check().map_err(|imports::TwoSqlites(function)| ThreadsError::TwoSqlites(function))?;
    // SAFETY: returns a constant of the build.
    let threadsafe = unsafe { ffi::sqlite3_threadsafe() };
    if threadsafe != 1 && threadsafe != 2 {
        return Err(ThreadsError::NotThreadSafe(threadsafe));
    }
    if setting == Setting::Auto && !is_in_use() {
        // SAFETY: this option takes no argument. If SQLite is in use after all, it returns 21 and changes
        // nothing, which leaves the mode as it was: the probe finds it out.
        unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_SERIALIZED) };
    }
    let single = is_single_thread()?;
    let locked = match setting {
        Setting::Auto | Setting::Keep => single,
        Setting::Lock => true,
        Setting::Free => false,
    };
    Ok(Mode { single, locked })
}

/// Whether SQLite was initialised, so that it can no longer be configured. An attempt would write a line
/// about misuse into the program's log of SQLite. SQLite has allocated memory since then, unless the program
/// switched off its memory statistics.
fn is_in_use() -> bool {
    let mut now = 0;
    let mut most = 0;
    // SAFETY: both out-pointers are valid; this initialises nothing.
    unsafe { ffi::sqlite3_status64(ffi::SQLITE_STATUS_MEMORY_USED, &raw mut now, &raw mut most, 0) };
    most > 0
}

/// Whether a connection that asks for a mutex gets none. Comparing two allocated mutexes instead would be
/// fooled by a static one allocated before the host's configuration.
fn is_single_thread() -> Result<bool, ThreadsError> {
    let flags: c_int = ffi::SQLITE_OPEN_READWRITE | ffi::SQLITE_OPEN_CREATE | ffi::SQLITE_OPEN_FULLMUTEX;
    let mut db = ptr::null_mut();
    // SAFETY: a NUL-terminated name, a valid out-pointer for the handle, the default VFS.
    let code = unsafe { ffi::sqlite3_open_v2(c":memory:".as_ptr(), &raw mut db, flags, ptr::null()) };
    if db.is_null() {
        return Err(ThreadsError::Probe(code));
    }
    // SAFETY: `db` is not null, so it is a handle, whatever the code: asked once, then closed.
    let mutex = unsafe { ffi::sqlite3_db_mutex(db) };
    // SAFETY: as above; no other code has the handle.
    unsafe { ffi::sqlite3_close(db) };
    if code == ffi::SQLITE_OK { Ok(mutex.is_null()) } else { Err(ThreadsError::Probe(code)) }
}

/// The version number of the SQLite library in use, as in the first page of new databases.
pub fn library_version() -> u32 {
    // SAFETY: reads a constant of the library; allowed at any time, initialised or not.
    let version = unsafe { libsqlite3_sys::sqlite3_libversion_number() };
    version.unsigned_abs()
}
