//! Methods of open files, which SQLite calls with raw pointers.
#![expect(unsafe_code, reason = "SQLite calls these functions with raw pointers")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;

use libsqlite3_sys as ffi;

use super::journal::Journal;
use super::names::JournalOwner;
use super::{locking_mode, name_of, names, pragma};
use crate::base::error::{self, VfsError};
use crate::base::messages;
use crate::base::program::{Intent, Probe, Program};
use crate::file::{Lock, MainFile};
use crate::sqlite;
use crate::stubs::implicit::ImplicitStub;

/// The state behind a file of this VFS.
pub enum File {
    Main {
        file: Box<MainFile>,
        db: *mut *mut ffi::sqlite3,
        busy: Busy,
        /// Several connections may share the file, and one may be closed while it has a lock.
        is_shared: bool,
        /// Keeps the file's name registered, so that its journals can be recognised.
        _name: Arc<[u8]>,
        /// Lets its journals find the file.
        journal_owner: Option<Arc<JournalOwner>>,
        /// SQLite has asked for a lock.
        has_locked: bool,
        implicit: Option<ImplicitStub>,
    },
    Journal {
        journal: Journal,
        /// Its main file, which SQLite closes later. Null if that is not known.
        owner: *mut ffi::sqlite3_file,
    },
    /// The list of journals of one transaction, beside a main database that is named by a URL.
    SuperJournal,
}

/// The program's busy handler, from `SQLITE_FCNTL_BUSYHANDLER`.
#[derive(Clone, Copy)]
pub struct Busy {
    pub function: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    pub argument: *mut c_void,
}

/// The memory that SQLite allocates for a file: its own part first.
#[repr(C)]
pub struct RawFile {
    pub base: ffi::sqlite3_file,
    pub file: *mut File,
}

struct Caller {
    db: *mut ffi::sqlite3,
    busy: Busy,
    is_shared: bool,
}

impl File {
    /// A main file, with the connection that calls it.
    fn main(&mut self) -> Option<(&mut MainFile, Caller)> {
        let Self::Main { file, db, busy, is_shared, .. } = self else { return None };
        // SAFETY: `SQLITE_FCNTL_PDB` supplied the address of the connection pointer, which outlives the file.
        let db = unsafe { db.as_ref() }.copied().unwrap_or(ptr::null_mut());
        Some((file, Caller { db, busy: *busy, is_shared: *is_shared }))
    }

    /// Called once the file knows its connection. If a new stub is the target of `VACUUM INTO`, SQLite
    /// will refuse it as an existing file.
    fn note_connection(&mut self) {
        let Some((_, Caller { db, .. })) = self.main() else { return };
        if let Self::Main { implicit: Some(stub), .. } = self
            && stub.is_new()
            // SAFETY: this runs within a method of the connection's main file.
            && unsafe { sqlite::runs_vacuum_into(db) }
        {
            stub.refuse_copy();
        }
    }

    /// Called when SQLite requests the write lock. Returns false for a backup into an implicit stub, since the program may
    /// expect a real file.
    fn admit_write(&mut self) -> bool {
        let Some((_, Caller { db, .. })) = self.main() else { return true };
        let Self::Main { file, implicit: Some(stub), .. } = self else { return true };
        // SAFETY: this runs within a method of the connection's main file.
        if unsafe { sqlite::is_backup_target(db) } && stub.refuses_copy(file.is_empty()) {
            stub.refuse_copy();
            return false;
        }
        stub.note_write();
        true
    }

    /// SQLite is about to commit or to give up a lock. Only another statement would read afterwards.
    fn note_statement_end(&mut self) {
        if let Some((file, caller)) = self.main() {
            // SAFETY: this runs within a method of the connection's main file.
            file.note_statement_end(|| caller.is_shared || !unsafe { sqlite::runs_one_statement(caller.db) });
        }
    }
}

impl Program for Caller {
    fn intent(&self) -> Intent {
        // SAFETY: this exists during a method of the connection's main file only.
        unsafe { sqlite::intent(self.db) }
    }

    fn busy(&mut self) -> bool {
        // SAFETY: SQLite lends function and argument for as long as the file is open.
        self.busy.function.is_some_and(|function| unsafe { function(self.busy.argument) } != 0)
    }

    fn probe(&self) -> Probe {
        // SAFETY: as above. A connection that shares no file closes it before it frees its mutex.
        unsafe { sqlite::probe(if self.is_shared { ptr::null_mut() } else { self.db }) }
    }

    fn connection(&self) -> Option<usize> {
        (!self.db.is_null()).then_some(self.db.addr())
    }
}

pub static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

/// Runs `body` on one of our files. Returns `failure` if it panics.
///
/// # Safety
/// `file` is one that `open` of the VFS filled and [`close`] has not freed.
unsafe fn with_file(
    file: *mut ffi::sqlite3_file,
    failure: c_int,
    body: impl FnOnce(&mut File) -> c_int,
) -> c_int {
    // SAFETY: SQLite calls the methods of a file one at a time.
    let Some(file) = (unsafe { file.cast::<RawFile>().as_mut().and_then(|raw| raw.file.as_mut()) }) else {
        return failure;
    };
    let call = || {
        let code = body(file);
        if code != ffi::SQLITE_OK
            && let Some((file, caller)) = file.main()
        {
            // SAFETY: this runs within a method of the connection's main file.
            file.note_return(|| unsafe { sqlite::commits_at_reset(caller.db) });
        }
        code
    };
    catch_unwind(AssertUnwindSafe(call)).unwrap_or(failure)
}

/// Runs `body` on a main file, and returns SQLite's code. The reason of a failure is kept, and printed if `DQLITE_TRACE`
/// is set.
fn run(file: &mut MainFile, body: impl FnOnce(&mut MainFile) -> Result<c_int, VfsError>) -> c_int {
    body(file).unwrap_or_else(|error| {
        let reported = file.note_failure(&error);
        if std::env::var_os("DQLITE_TRACE").is_some() {
            messages::print(format_args!("{reported}: {}", error.text));
        }
        reported
    })
}

/// As [`run`], for a method without a result.
fn code(file: &mut MainFile, body: impl FnOnce(&mut MainFile) -> Result<(), VfsError>) -> c_int {
    run(file, |file| body(file).map(|()| ffi::SQLITE_OK))
}

/// Runs `body` on the main file of a journal. Returns whether there is one.
///
/// # Safety
/// `file` is null or open, and not borrowed.
pub unsafe fn with_owner(file: *mut ffi::sqlite3_file, body: impl FnOnce(&mut MainFile)) -> bool {
    let body = |file: &mut File| {
        if let Some((file, _)) = file.main() {
            body(file);
        }
        ffi::SQLITE_OK
    };
    // SAFETY: by the contract above; a file with these methods was opened by this VFS.
    unsafe {
        file.as_ref().is_some_and(|file| ptr::eq(file.pMethods, &METHODS))
            && with_file(file, ffi::SQLITE_ERROR, body) == ffi::SQLITE_OK
    }
}

/// SQLite's code for a call of a journal. The reason of a failure goes to the main file.
///
/// # Safety
/// As for [`with_owner`].
unsafe fn journal_code(owner: *mut ffi::sqlite3_file, result: Result<c_int, VfsError>) -> c_int {
    result.unwrap_or_else(|error| {
        if error.code == error::code::IOERR_NOMEM {
            return ffi::SQLITE_NOMEM;
        }
        // SAFETY: by the contract above.
        if !unsafe { with_owner(owner, |file| file.note_journal_failure(&error)) } {
            messages::print(&error.text);
        }
        error.code
    })
}

fn complete(complete: bool) -> c_int {
    if complete { ffi::SQLITE_OK } else { ffi::SQLITE_IOERR_SHORT_READ }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once, and passes what `open` filled.
    let Some(raw) = (unsafe { file.cast::<RawFile>().as_mut() }) else { return ffi::SQLITE_OK };
    raw.base.pMethods = ptr::null();
    let inner = std::mem::replace(&mut raw.file, ptr::null_mut());
    if inner.is_null() {
        return ffi::SQLITE_OK;
    }
    // SAFETY: it came from `Box::into_raw` in `open`, and is taken out once.
    let inner = unsafe { Box::from_raw(inner) };
    let close = move || {
        if let File::Main { file, .. } = *inner {
            file.close();
        }
    };
    catch_unwind(AssertUnwindSafe(close)).map_or(ffi::SQLITE_IOERR_CLOSE, |()| ffi::SQLITE_OK)
}

unsafe extern "C" fn read(
    file: *mut ffi::sqlite3_file,
    buffer: *mut c_void,
    amount: c_int,
    offset: i64,
) -> c_int {
    let (Ok(amount), Ok(offset)) = (usize::try_from(amount), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_READ;
    };
    // SAFETY: SQLite gives a buffer of `amount` bytes.
    let out = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), amount) };
    let body = |file: &mut File| match file {
        File::Main { file, .. } => run(file, |file| file.read(offset, out).map(complete)),
        // SAFETY: a pager calls one of its files at a time.
        File::Journal { journal, owner } => unsafe {
            journal_code(*owner, journal.read(offset, out).map(complete))
        },
        File::SuperJournal => ffi::SQLITE_IOERR_READ,
    };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, ffi::SQLITE_IOERR_READ, body) }
}

unsafe extern "C" fn write(
    file: *mut ffi::sqlite3_file,
    buffer: *const c_void,
    amount: c_int,
    offset: i64,
) -> c_int {
    let (Ok(amount), Ok(offset)) = (usize::try_from(amount), u64::try_from(offset)) else {
        return ffi::SQLITE_IOERR_WRITE;
    };
    // SAFETY: SQLite gives `amount` bytes.
    let bytes = unsafe { std::slice::from_raw_parts(buffer.cast::<u8>(), amount) };
    let body = |file: &mut File| match file {
        // On opening a file, SQLite passes the connection and the busy handler through `xFileControl`. If
        // neither has arrived, commits will not arrive either.
        File::Main { db, busy: Busy { function: None, .. }, .. } if db.is_null() => {
            messages::print(
                "a VFS on top of this one does not pass xFileControl on, so no write could be committed",
            );
            ffi::SQLITE_IOERR_WRITE
        }
        File::Main { file, .. } => code(file, |file| file.write(offset, bytes)),
        // SAFETY: a pager calls one of its files at a time.
        File::Journal { journal, owner } => unsafe {
            journal_code(*owner, journal.write(offset, bytes).map(|()| ffi::SQLITE_OK))
        },
        File::SuperJournal if lists_ours(bytes) => ffi::SQLITE_OK,
        File::SuperJournal => {
            messages::print(
                "a transaction cannot write a local file along with a main database that is named by a URL: use a stub",
            );
            ffi::SQLITE_CANTOPEN
        }
    };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, ffi::SQLITE_IOERR_WRITE, body) }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: i64) -> c_int {
    let Ok(size) = u64::try_from(size) else { return ffi::SQLITE_IOERR_TRUNCATE };
    let body = |file: &mut File| match file {
        File::Main { file, .. } => code(file, |file| file.truncate(size)),
        // SAFETY: a pager calls one of its files at a time.
        File::Journal { journal, owner } => unsafe {
            journal_code(*owner, journal.truncate(size).map(|()| ffi::SQLITE_OK))
        },
        File::SuperJournal => ffi::SQLITE_OK,
    };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, ffi::SQLITE_IOERR_TRUNCATE, body) }
}

unsafe extern "C" fn sync(_file: *mut ffi::sqlite3_file, _flags: c_int) -> c_int {
    // A commit is durable when the leader has answered.
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: SQLite gives a place for the size.
    let write_size = |size: u64| match (i64::try_from(size), unsafe { out.as_mut() }) {
        (Ok(size), Some(out)) => {
            *out = size;
            ffi::SQLITE_OK
        }
        _ => ffi::SQLITE_IOERR_FSTAT,
    };
    let body = |file: &mut File| match file {
        File::Main { file, .. } => run(file, |file| file.size().map(write_size)),
        File::Journal { journal, .. } => write_size(journal.size()),
        File::SuperJournal => write_size(0),
    };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, ffi::SQLITE_IOERR_FSTAT, body) }
}

/// Converts one of SQLite's lock constants.
fn level(number: c_int) -> Lock {
    match number {
        ffi::SQLITE_LOCK_NONE => Lock::None,
        ffi::SQLITE_LOCK_SHARED => Lock::Shared,
        ffi::SQLITE_LOCK_RESERVED => Lock::Reserved,
        _ => Lock::Exclusive,
    }
}

/// Whether SQLite may take a lock on this file. The first one of an attached file is part of its ATTACH.
///
/// # Safety
/// `file` is open, and not borrowed.
unsafe fn admit_lock(file: *mut ffi::sqlite3_file) -> bool {
    let mut first = None;
    let body = |file: &mut File| {
        if let File::Main { has_locked, .. } = file
            && !std::mem::replace(has_locked, true)
        {
            first = file.main().map(|(_, caller)| caller.db);
        }
        ffi::SQLITE_OK
    };
    // SAFETY: by the contract above. The file is not borrowed any more when SQLite is called.
    unsafe {
        with_file(file, ffi::SQLITE_OK, body);
        first.is_none_or(|db| locking_mode::admit(db, file))
    }
}

unsafe extern "C" fn lock(file: *mut ffi::sqlite3_file, number: c_int) -> c_int {
    // SAFETY: SQLite passes an open file.
    if !unsafe { admit_lock(file) } {
        return ffi::SQLITE_CANTOPEN;
    }
    let body = |file: &mut File| {
        if level(number) > Lock::Shared && !file.admit_write() {
            return ffi::SQLITE_CANTOPEN;
        }
        match file.main() {
            Some((file, mut caller)) => code(file, |file| file.lock(level(number), &mut caller)),
            None => ffi::SQLITE_OK,
        }
    };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, ffi::SQLITE_IOERR_LOCK, body) }
}

unsafe extern "C" fn unlock(file: *mut ffi::sqlite3_file, number: c_int) -> c_int {
    let body = |file: &mut File| {
        file.note_statement_end();
        if let File::Main { file, .. } = file {
            file.unlock(level(number));
        }
        ffi::SQLITE_OK
    };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, ffi::SQLITE_IOERR_UNLOCK, body) }
}

unsafe extern "C" fn check_reserved_lock(_file: *mut ffi::sqlite3_file, out: *mut c_int) -> c_int {
    // SAFETY: SQLite gives a place for the answer. No journal is ever hot.
    if let Some(out) = unsafe { out.as_mut() } {
        *out = 0;
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_control(
    file: *mut ffi::sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    if operation == ffi::SQLITE_FCNTL_PRAGMA {
        // SAFETY: an open file, and an array of three texts, as SQLite documents it.
        return unsafe { handle_pragma(file, argument.cast()) };
    }
    let commits = [ffi::SQLITE_FCNTL_SYNC, ffi::SQLITE_FCNTL_COMMIT_PHASETWO].contains(&operation);
    let body = |raw: &mut File| {
        if commits {
            raw.note_statement_end();
        }
        if let (ffi::SQLITE_FCNTL_SYNC, Some((file, caller))) = (operation, raw.main()) {
            return code(file, |file| file.commit(&caller));
        }
        let File::Main { file, db, busy, .. } = raw else { return ffi::SQLITE_NOTFOUND };
        match operation {
            // After a commit there is nothing left to end.
            ffi::SQLITE_FCNTL_COMMIT_PHASETWO => code(file, MainFile::end_write),
            ffi::SQLITE_FCNTL_OVERWRITE => code(file, MainFile::note_vacuum),
            ffi::SQLITE_FCNTL_PDB => {
                *db = argument.cast();
                raw.note_connection();
                ffi::SQLITE_OK
            }
            ffi::SQLITE_FCNTL_BUSYHANDLER => {
                // SAFETY: an array of a function and its argument, as SQLite documents it.
                *busy = unsafe {
                    let pair = argument.cast::<*mut c_void>();
                    let function = pair.cast::<Option<unsafe extern "C" fn(*mut c_void) -> c_int>>().read();
                    Busy { function, argument: pair.add(1).read() }
                };
                ffi::SQLITE_OK
            }
            ffi::SQLITE_FCNTL_MMAP_SIZE => {
                // SAFETY: a place for the limit. Nothing is mapped.
                unsafe { argument.cast::<i64>().write(0) };
                ffi::SQLITE_OK
            }
            ffi::SQLITE_FCNTL_VFSNAME => {
                // SAFETY: a place for a text.
                unsafe { argument.cast::<*mut c_char>().write(sqlite::text("dqlite")) };
                ffi::SQLITE_OK
            }
            _ => ffi::SQLITE_NOTFOUND,
        }
    };
    // A panic may happen after the commit was sent, and `Outcome` would treat a plain `SQLITE_IOERR` as safe
    // to retry.
    let failure = if commits { error::code::IN_DOUBT } else { ffi::SQLITE_IOERR };
    // SAFETY: SQLite passes an open file.
    unsafe { with_file(file, failure, body) }
}

/// Answers a PRAGMA, or leaves it to SQLite.
///
/// # Safety
/// `file` is open. `texts` has places for the answer, the name and the value, which may be null.
unsafe fn handle_pragma(file: *mut ffi::sqlite3_file, texts: *mut *mut c_char) -> c_int {
    // SAFETY: by the contract above.
    let text = |at| unsafe { name_of(texts.add(at).read()) }.map(String::from_utf8_lossy);
    let mut answered = None;
    let body = |raw: &mut File| {
        let Some((file, mut caller)) = raw.main() else { return ffi::SQLITE_NOTFOUND };
        code(file, |file| {
            let answer = file.pragma(&text(1).unwrap_or_default(), text(2).as_deref(), &mut caller);
            // SAFETY: by the contract above. SQLite shows the text of this failure.
            let answer = answer.inspect_err(|error| unsafe { texts.write(sqlite::text(&error.text)) })?;
            answered = Some((answer, caller.db));
            Ok(())
        })
    };
    // SAFETY: by the contract above.
    let code = unsafe { with_file(file, ffi::SQLITE_IOERR, body) };
    let Some((answer, db)) = answered else { return code };
    // SAFETY: by the contract above; the file is not borrowed any more.
    catch_unwind(|| unsafe { pragma::finish(answer, db, file, texts) }).unwrap_or(ffi::SQLITE_IOERR)
}

unsafe extern "C" fn sector_size(_file: *mut ffi::sqlite3_file) -> c_int {
    4096
}

unsafe extern "C" fn device_characteristics(_file: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_ATOMIC
        | ffi::SQLITE_IOCAP_SAFE_APPEND
        | ffi::SQLITE_IOCAP_SEQUENTIAL
        | ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

/// Whether a name that SQLite writes into a super-journal is that of a journal in memory: its database does not look for
/// the super-journal after a crash.
fn lists_ours(name: &[u8]) -> bool {
    CStr::from_bytes_with_nul(name).is_ok_and(|name| names::is_journal(name.to_bytes()))
}
