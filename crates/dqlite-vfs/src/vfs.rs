//! The VFS: SQLite's calls with raw pointers become calls of safe code here, and panics stop here.
#![expect(unsafe_code, reason = "SQLite calls these functions with raw pointers")]

use std::ffi::{CStr, c_char, c_int};
use std::panic::catch_unwind;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use libsqlite3_sys as ffi;

use crate::file::MainFile;
use crate::journal::Journal;
use crate::link::Link;
use crate::names;
use crate::sqlite;
use crate::target::{SCHEME, STUB_BYTES_MAX, Target};
use crate::trouble::{self, Trouble};

mod methods;

use methods::{Busy, File, METHODS, RawFile};

/// The name under which the VFS can be asked for.
const NAME: &CStr = c"dqlite";

/// The VFS that was the default before; set once.
static UNDER: AtomicPtr<ffi::sqlite3_vfs> = AtomicPtr::new(ptr::null_mut());

/// Makes the VFS the default one of the program's SQLite. Returns SQLite's code.
pub fn register() -> c_int {
    let Some(ffi::sqlite3_api_routines { vfs_find: Some(find), vfs_register: Some(register), .. }) =
        sqlite::table()
    else {
        return ffi::SQLITE_ERROR;
    };
    // SAFETY: a VFS that SQLite knows stays; a null name asks for the default one.
    let Some(under) = (unsafe { find(ptr::null()).as_ref() }) else { return ffi::SQLITE_ERROR };
    let raw = ptr::from_ref(under).cast_mut();
    // SAFETY: a C string.
    let known = unsafe { find(NAME.as_ptr()) };
    if !known.is_null() && raw == UNDER.load(Ordering::Acquire) {
        // After `sqlite3_shutdown`, SQLite makes its own VFS the default one again.
        // SAFETY: a VFS that SQLite knows.
        return unsafe { register(known, 1) };
    }
    if UNDER.compare_exchange(ptr::null_mut(), raw, Ordering::AcqRel, Ordering::Acquire).is_err() {
        return ffi::SQLITE_OK;
    }
    let size = c_int::try_from(size_of::<RawFile>()).unwrap_or(c_int::MAX);
    let vfs = Box::new(ffi::sqlite3_vfs {
        pNext: ptr::null_mut(),
        zName: NAME.as_ptr(),
        szOsFile: under.szOsFile.max(size),
        xOpen: Some(open),
        xDelete: Some(delete),
        xAccess: Some(access),
        xFullPathname: Some(full_pathname),
        ..*under
    });
    // SAFETY: the VFS lives as long as the process.
    unsafe { register(Box::into_raw(vfs), 1) }
}

fn under() -> Option<&'static ffi::sqlite3_vfs> {
    // SAFETY: null, or a VFS that SQLite keeps.
    unsafe { UNDER.load(Ordering::Acquire).as_ref() }
}

/// Text of a name from SQLite.
///
/// # Safety
/// Null or a C string.
unsafe fn name_of<'a>(name: *const c_char) -> Option<&'a str> {
    // SAFETY: by the contract above.
    (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }).and_then(|name| name.to_str().ok())
}

fn explain(name: &str, trouble: &Trouble) {
    // SQLite has no text of its own for this, and nobody could guess the reason.
    trouble::print(format_args!("{name}: {}", trouble.text));
}

unsafe extern "C" fn open(
    _vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    to: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a C string or null.
    let text = unsafe { name_of(name) };
    let opened = catch_unwind(|| open_ours(text, flags));
    let file = match opened {
        Ok(None) => {
            let Some(ffi::sqlite3_vfs { xOpen: Some(open), .. }) = under() else {
                return ffi::SQLITE_CANTOPEN;
            };
            // SAFETY: the arguments are SQLite's own; `to` has room for a file of the VFS below.
            let code = unsafe { open(UNDER.load(Ordering::Acquire), name, to, flags, out_flags) };
            // SAFETY: that VFS has just opened the file.
            if code != ffi::SQLITE_OK || flags & ffi::SQLITE_OPEN_MAIN_DB == 0 || !unsafe { close_stub(to) } {
                return code;
            }
            let what = format!("a stub of at most {STUB_BYTES_MAX} bytes expected, found a longer one");
            explain(text.unwrap_or_default(), &Trouble::new(ffi::SQLITE_CANTOPEN, what));
            Err(ffi::SQLITE_CANTOPEN)
        }
        Ok(Some(file)) => file,
        Err(_) => Err(ffi::SQLITE_CANTOPEN),
    };
    let (raw, code) = match file {
        Ok(file) => {
            let base = ffi::sqlite3_file { pMethods: &METHODS };
            (RawFile { base, file: Box::into_raw(Box::new(file)) }, ffi::SQLITE_OK)
        }
        Err(code) => {
            (RawFile { base: ffi::sqlite3_file { pMethods: ptr::null() }, file: ptr::null_mut() }, code)
        }
    };
    // SAFETY: SQLite gives `szOsFile` bytes, aligned, and null or a place for the flags.
    unsafe {
        to.cast::<RawFile>().write(raw);
        if let Some(out) = out_flags.as_mut() {
            *out = flags;
        }
    }
    code
}

/// Closes a file of the VFS below if it is a stub, too long to be read as one. Returns whether it is.
///
/// # Safety
/// The VFS below has opened `file`.
unsafe fn close_stub(file: *mut ffi::sqlite3_file) -> bool {
    let mut start = [0; SCHEME.len()];
    // SAFETY: the file's own methods, and a buffer of that length. They close a descriptor only when no lock is lost with
    // it.
    unsafe {
        let Some(ffi::sqlite3_io_methods { xRead: Some(read), xClose: Some(close), .. }) =
            (*file).pMethods.as_ref()
        else {
            return false;
        };
        let length = c_int::try_from(start.len()).unwrap_or_default();
        let whole = read(file, start.as_mut_ptr().cast(), length, 0) == ffi::SQLITE_OK;
        whole && start == *SCHEME.as_bytes() && close(file) == ffi::SQLITE_OK
    }
}

/// Opens the file if it is one of ours.
fn open_ours(name: Option<&str>, flags: c_int) -> Option<Result<File, c_int>> {
    let name = name?;
    if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        let target = match Target::of(name) {
            // Its journal would be taken for one of ours.
            None if names::is_open(name) => {
                Err("the stub that had this name is still in use here: close its database first".to_owned())
            }
            found => found?,
        };
        let opened =
            target.map_err(|text| Trouble::new(ffi::SQLITE_CANTOPEN, text)).and_then(|it| Link::open(&it));
        return Some(match opened {
            Ok(link) => Ok(File::Main {
                file: Box::new(MainFile::new(link)),
                db: ptr::null_mut(),
                busy: Busy { function: None, argument: ptr::null_mut() },
                _name: names::note(name),
            }),
            Err(trouble) => {
                explain(name, &trouble);
                Err(ffi::SQLITE_CANTOPEN)
            }
        });
    }
    if flags & ffi::SQLITE_OPEN_SUPER_JOURNAL != 0 && name.starts_with(SCHEME) {
        return Some(Ok(File::SuperJournal));
    }
    // Others are files, also beside a stub: after a crash, ordinary databases of the transaction look for them.
    (flags & ffi::SQLITE_OPEN_MAIN_JOURNAL != 0 && names::is_journal(name))
        .then(|| Ok(File::Journal(Journal::default())))
}

unsafe extern "C" fn delete(_vfs: *mut ffi::sqlite3_vfs, name: *const c_char, sync: c_int) -> c_int {
    // SAFETY: SQLite passes a C string.
    let text = unsafe { name_of(name) }.unwrap_or_default();
    // What lies beside a stub is no journal of it. A failure here would be one of a COMMIT that has succeeded.
    if text.starts_with(SCHEME) || names::is_journal(text) {
        return ffi::SQLITE_OK;
    }
    let Some(ffi::sqlite3_vfs { xDelete: Some(delete), .. }) = under() else {
        return ffi::SQLITE_IOERR_DELETE;
    };
    // SAFETY: as SQLite called.
    unsafe { delete(UNDER.load(Ordering::Acquire), name, sync) }
}

unsafe extern "C" fn access(
    _vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    flags: c_int,
    out: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a C string and a place for the answer.
    let (text, answer) = unsafe { (name_of(name).unwrap_or_default(), out.as_mut()) };
    let Some(answer) = answer else { return ffi::SQLITE_IOERR_ACCESS };
    if text.starts_with(SCHEME) || names::is_journal(text) {
        *answer = 0;
        return ffi::SQLITE_OK;
    }
    let Some(ffi::sqlite3_vfs { xAccess: Some(access), .. }) = under() else {
        return ffi::SQLITE_IOERR_ACCESS;
    };
    // SAFETY: as SQLite called.
    unsafe { access(UNDER.load(Ordering::Acquire), name, flags, answer) }
}

unsafe extern "C" fn full_pathname(
    _vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    room: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a C string.
    let text = unsafe { name_of(name) }.unwrap_or_default();
    if text.starts_with(SCHEME) {
        if usize::try_from(room).unwrap_or(0) <= text.len() {
            return ffi::SQLITE_CANTOPEN;
        }
        // SAFETY: `out` has room for so many bytes, and the text is shorter.
        unsafe {
            ptr::copy_nonoverlapping(text.as_ptr(), out.cast(), text.len());
            out.add(text.len()).write(0);
        }
        return ffi::SQLITE_OK;
    }
    let Some(ffi::sqlite3_vfs { xFullPathname: Some(full), .. }) = under() else {
        return ffi::SQLITE_CANTOPEN;
    };
    // SAFETY: as SQLite called.
    unsafe { full(UNDER.load(Ordering::Acquire), name, room, out) }
}

#[cfg(test)]
mod tests {
    use libsqlite3_sys as ffi;

    use super::{names, open_ours};

    #[test]
    fn the_journal_of_a_stub_is_in_memory_and_a_super_journal_is_a_file() {
        let main = names::note("/folder/stub");
        for (suffix, flags, ours) in [
            ("-journal", ffi::SQLITE_OPEN_MAIN_JOURNAL, true),
            ("-mj0A1B2C912", ffi::SQLITE_OPEN_SUPER_JOURNAL, false),
        ] {
            let name = format!("{main}{suffix}");
            assert_eq!(open_ours(Some(&name), flags).is_some(), ours, "{name}");
        }
    }
}
