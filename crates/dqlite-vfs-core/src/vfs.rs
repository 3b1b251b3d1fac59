//! The VFS: SQLite's calls with raw pointers become calls of safe code here, and panics stop here.
#![expect(unsafe_code, reason = "SQLite calls these functions with raw pointers")]

use std::ffi::{CStr, OsStr, c_char, c_int};
use std::os::unix::ffi::OsStrExt;
use std::panic::catch_unwind;
use std::path::Path;
use std::ptr;

use libsqlite3_sys as ffi;

use crate::base::messages;
use crate::file::MainFile;
use crate::sqlite;
use crate::stubs::implicit::ImplicitStub;
use crate::stubs::target::Target;
use crate::stubs::{marker, node_folder, route, stub};

mod below;
mod journal;
mod locking_mode;
mod methods;
pub mod names;
mod pragma;

use journal::Journal;
use methods::{Busy, File, METHODS, RawFile};

/// The name under which the VFS is registered. It differs with a host, because the program may have loaded
/// `libdqlitevfs.so` too.
fn own_name() -> &'static CStr {
    if route::has_host() { c"dqlite-embed" } else { c"dqlite" }
}

/// How much of a file that is too long for a stub is searched for a URL.
const START_BYTES: usize = 4096;

/// Makes the VFS the default one of the program's SQLite. Returns SQLite's code.
pub fn register() -> c_int {
    let default = sqlite::find_vfs(None);
    if default.is_null() {
        return ffi::SQLITE_ERROR;
    }
    let Some(register) = sqlite::table().and_then(|table| table.vfs_register) else {
        return ffi::SQLITE_ERROR;
    };
    let known = sqlite::find_vfs(Some(own_name()));
    if !known.is_null() {
        // After `sqlite3_shutdown`, SQLite makes its own VFS the default one again.
        // SAFETY: a VFS that SQLite knows.
        return if default == below::find() { unsafe { register(known, 1) } } else { ffi::SQLITE_OK };
    }
    // SAFETY: SQLite has just found it.
    let Some(wrapper) = (unsafe { below::wrap(default) }) else { return ffi::SQLITE_OK };
    let size = c_int::try_from(size_of::<RawFile>()).unwrap_or(c_int::MAX);
    let vfs = Box::new(ffi::sqlite3_vfs {
        zName: own_name().as_ptr(),
        szOsFile: locking_mode::reserve(wrapper.szOsFile).max(size),
        xOpen: Some(open),
        xDelete: Some(delete),
        xAccess: Some(access),
        xFullPathname: Some(full_pathname),
        ..wrapper
    });
    // SAFETY: the VFS lives as long as the process.
    unsafe { register(Box::into_raw(vfs), 1) }
}

/// The bytes of a name from SQLite: a path need not be UTF-8.
///
/// # Safety
/// Null or a C string.
unsafe fn name_of<'a>(name: *const c_char) -> Option<&'a [u8]> {
    // SAFETY: by the contract above.
    (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_bytes())
}

fn path_of(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

/// Refuses to open a file, and prints the reason, which nobody could guess from SQLite's generic message.
fn refuse(name: &[u8], reason: &str) -> c_int {
    messages::print(format_args!("{}: {reason}", path_of(name).display()));
    ffi::SQLITE_CANTOPEN
}

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    to: *mut ffi::sqlite3_file,
    mut flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a C string or null.
    let text = unsafe { name_of(name) };
    let mut file = match catch_unwind(|| open_ours(text, flags)) {
        Ok(None) => {
            // SAFETY: the arguments are SQLite's own; `to` has room for a file of the VFS below.
            let code = unsafe { below::open(vfs, name, to, flags, out_flags) };
            if code != ffi::SQLITE_OK || flags & ffi::SQLITE_OPEN_MAIN_DB == 0 {
                return code;
            }
            let Some(text) = text else { return code };
            // SAFETY: that VFS has just opened the file.
            if !unsafe { close_stub(path_of(text), to) } {
                // SAFETY: as above.
                unsafe { locking_mode::watch(to) };
                return code;
            }
            Err(refuse(
                text,
                &format!("expected a stub of at most {} bytes, found a longer one", stub::BYTES_MAX),
            ))
        }
        Ok(Some(file)) => file,
        Err(_) => Err(ffi::SQLITE_CANTOPEN),
    };
    if let Ok(File::Main { file, journal_owner, .. }) = &mut file {
        // SAFETY: the name of a main file, as SQLite passed it.
        *journal_owner = Some(names::note_journal_owner(unsafe { sqlite::journal_name(name) }, to));
        // SAFETY: the name of a main file, as SQLite passed it.
        if [c"immutable", c"nolock"].iter().any(|parameter| unsafe { sqlite::has_parameter(name, parameter) })
        {
            file.set_lockless();
        }
        if file.is_read_only() {
            flags =
                flags & !(ffi::SQLITE_OPEN_READWRITE | ffi::SQLITE_OPEN_CREATE) | ffi::SQLITE_OPEN_READONLY;
        }
    }
    if let Ok(File::Journal { owner, .. }) = &mut file {
        *owner = names::find_journal_owner(name);
        // SAFETY: only open files are found. This one belongs to the calling pager, so none of its methods is running.
        unsafe { methods::with_owner(*owner, MainFile::note_journal) };
    }
    let (raw, code) = match file {
        Ok(file) => {
            let base = ffi::sqlite3_file { pMethods: &METHODS };
            (RawFile { base, file: Box::into_raw(Box::new(file)) }, ffi::SQLITE_OK)
        }
        Err(code) => {
            (RawFile { base: ffi::sqlite3_file { pMethods: ptr::null() }, file: ptr::null_mut() }, code)
        }
    };
    // SAFETY: `to` points to `szOsFile` aligned bytes, and `out_flags` is null or writable.
    unsafe {
        to.cast::<RawFile>().write(raw);
        if let Some(out) = out_flags.as_mut() {
            *out = flags;
        }
    }
    code
}

/// Closes a file of the underlying VFS if it looks like a stub but is too long for one. Returns whether it
/// did.
///
/// # Safety
/// The VFS below has opened `file`.
unsafe fn close_stub(path: &Path, file: *mut ffi::sqlite3_file) -> bool {
    // Skip files whose size could be a whole number of pages. The underlying VFS may be the program's own,
    // and should see no extra calls for a real database.
    if !std::fs::metadata(path).is_ok_and(|found| found.len() > stub::BYTES_MAX && found.len() % 1024 != 0) {
        return false;
    }
    let mut start = vec![0; START_BYTES];
    // SAFETY: these are the file's own methods, and the buffer has that length. The methods close a
    // descriptor only when that loses no lock.
    unsafe {
        let Some(ffi::sqlite3_io_methods { xRead: Some(read), xClose: Some(close), .. }) =
            (*file).pMethods.as_ref()
        else {
            return false;
        };
        let code = read(file, start.as_mut_ptr().cast(), c_int::try_from(start.len()).unwrap_or_default(), 0);
        [ffi::SQLITE_OK, ffi::SQLITE_IOERR_SHORT_READ].contains(&code)
            && stub::begins_like_one(&start)
            && close(file) == ffi::SQLITE_OK
    }
}

/// What a main file stands for; `None` if it is an ordinary one.
fn target_of(name: &[u8]) -> Result<Option<Target>, String> {
    let path = path_of(name);
    if route::has_host() {
        // Accept only stubs of embedded nodes. The program has not opted in to others, and a user-supplied
        // file must not make it open network connections.
        if let Some(content) = stub::read(path)
            && let Ok(target) = Target::parse(&stub::decode(&content), path.parent().unwrap_or(path))
            && target.directory.is_some()
        {
            // Do not warn of copies: identical stubs of two nodes open different databases.
            marker::record(path, &content);
            return Ok(Some(target));
        }
    } else if stub::is_url(name) {
        return Target::parse(&String::from_utf8_lossy(name), Path::new("")).map(Some);
    } else if let Some(content) = stub::read(path) {
        // Write the marker before contacting the cluster, since programs mistake an unreachable cluster for a
        // damaged file.
        let target = Target::parse(&stub::decode(&content), path.parent().unwrap_or(path));
        match &target {
            Ok(Target { directory: Some(_), .. }) => _ = marker::record(path, &content),
            _ => marker::note_stub(path, &content).map_err(|error| error.text)?,
        }
        return target.map(Some);
    }
    marker::check_local(path)?;
    // The local file's journal would be mistaken for the stub's in-memory journal.
    if names::is_open(name) {
        return Err("the stub that had this name is still in use here: close its database first".to_owned());
    }
    Ok(None)
}

/// Opens the file if this VFS handles it.
fn open_ours(name: Option<&[u8]>, flags: c_int) -> Option<Result<File, c_int>> {
    let name = name?;
    if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        let is_new_stub = match node_folder::prepare(path_of(name)) {
            Ok(is_written) => is_written,
            Err(error) => return Some(Err(refuse(name, &error.text))),
        };
        let target = target_of(name).transpose()?;
        let is_read_only = flags & ffi::SQLITE_OPEN_READONLY != 0;
        let target = target.map(|it| Target { is_read_only: it.is_read_only || is_read_only, ..it });
        let is_embedded = target.as_ref().is_ok_and(|target| target.directory.is_some());
        let implicit = if is_embedded { ImplicitStub::of(path_of(name), is_new_stub) } else { None };
        let opened = target.and_then(|target| MainFile::open(&target).map_err(|error| error.text));
        return Some(match opened {
            Ok(file) => Ok(File::Main {
                file: Box::new(file),
                db: ptr::null_mut(),
                busy: Busy { function: None, argument: ptr::null_mut() },
                is_shared: flags & ffi::SQLITE_OPEN_SHAREDCACHE != 0,
                _name: names::note(name),
                journal_owner: None,
                has_locked: false,
                implicit,
            }),
            Err(reason) => Err(refuse(name, &reason)),
        });
    }
    if flags & ffi::SQLITE_OPEN_SUPER_JOURNAL != 0 && stub::is_url(name) {
        return Some(Ok(File::SuperJournal));
    }
    // Other super-journals are real files, even next to a stub: after a crash, the transaction's ordinary
    // databases look for them.
    if flags & ffi::SQLITE_OPEN_MAIN_JOURNAL != 0 && names::is_journal(name) {
        return Some(Ok(File::Journal { journal: Journal::default(), owner: ptr::null_mut() }));
    }
    None
}

unsafe extern "C" fn delete(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, sync: c_int) -> c_int {
    // SAFETY: SQLite passes a C string.
    let text = unsafe { name_of(name) }.unwrap_or_default();
    // A stub's journal is in memory, so a file of that name is not ours to delete. An error here would also
    // fail a COMMIT that has already succeeded.
    if stub::is_url(text) || names::is_journal(text) {
        return ffi::SQLITE_OK;
    }
    // SAFETY: SQLite's arguments are passed on unchanged.
    unsafe { below::delete(vfs, name, sync) }
}

unsafe extern "C" fn access(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    flags: c_int,
    out: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a C string and a place for the answer.
    let (text, answer) = unsafe { (name_of(name).unwrap_or_default(), out.as_mut()) };
    let Some(answer) = answer else { return ffi::SQLITE_IOERR_ACCESS };
    if stub::is_url(text) || names::is_journal(text) {
        *answer = 0;
        return ffi::SQLITE_OK;
    }
    // SAFETY: SQLite's arguments are passed on unchanged.
    unsafe { below::access(vfs, name, flags, answer) }
}

unsafe extern "C" fn full_pathname(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    capacity: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a C string.
    let text = unsafe { name_of(name) }.unwrap_or_default();
    if stub::is_url(text) {
        if usize::try_from(capacity).unwrap_or(0) <= text.len() {
            return ffi::SQLITE_CANTOPEN;
        }
        // SAFETY: `out` has `capacity` bytes, and the text is shorter.
        unsafe {
            ptr::copy_nonoverlapping(text.as_ptr(), out.cast(), text.len());
            out.add(text.len()).write(0);
        }
        return ffi::SQLITE_OK;
    }
    let _must_not_reach_c = catch_unwind(|| marker::note_link(path_of(text)));
    // SAFETY: SQLite's arguments are passed on unchanged.
    let code = unsafe { below::full_pathname(vfs, name, capacity, out) };
    if code & 0xff != ffi::SQLITE_OK
        && let Some(advice) = node_folder::explain_denial(path_of(text))
    {
        return refuse(text, advice);
    }
    code
}

#[cfg(test)]
mod tests {
    use libsqlite3_sys as ffi;

    use super::{names, open_ours};

    #[test]
    fn the_journal_of_a_stub_is_in_memory_and_a_super_journal_is_a_file() {
        let _open = names::note(b"/folder/stub");
        for (suffix, flags, ours) in [
            ("-journal", ffi::SQLITE_OPEN_MAIN_JOURNAL, true),
            ("-mj0A1B2C912", ffi::SQLITE_OPEN_SUPER_JOURNAL, false),
        ] {
            let name = format!("/folder/stub{suffix}");
            assert_eq!(open_ours(Some(name.as_bytes()), flags).is_some(), ours, "{name}");
        }
    }
}
