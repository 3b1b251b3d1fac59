//! The previous default VFS. All calls that do not concern a stub are forwarded to it, with its own
//! `sqlite3_vfs` pointer.
#![expect(unsafe_code, reason = "SQLite calls these functions with raw pointers")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::sync::OnceLock;

use libsqlite3_sys as ffi;

use crate::sqlite;

/// The addresses of the underlying VFS and of SQLite's built-in one, and the name of the former.
struct Below {
    vfs: usize,
    builtin: usize,
    name: CString,
}

static BELOW: OnceLock<Below> = OnceLock::new();

/// Makes `vfs` the underlying VFS, and returns a wrapper that forwards every call to it. `None` if one is
/// already set.
///
/// # Safety
/// `vfs` is registered in SQLite.
pub unsafe fn wrap(vfs: *mut ffi::sqlite3_vfs) -> Option<ffi::sqlite3_vfs> {
    let builtin = Some(sqlite::find_vfs(Some(c"unix"))).filter(|found| !found.is_null()).unwrap_or(vfs);
    // SAFETY: both are registered. A field is read only if the version of the structure has it. All zeros is a VFS
    // without methods.
    unsafe {
        let name = if (*vfs).zName.is_null() { c"" } else { CStr::from_ptr((*vfs).zName) }.to_owned();
        BELOW.set(Below { vfs: vfs.expose_provenance(), builtin: builtin.expose_provenance(), name }).ok()?;
        let mut wrapper = ffi::sqlite3_vfs {
            iVersion: (*vfs).iVersion.min(3),
            szOsFile: (*vfs).szOsFile.max((*builtin).szOsFile),
            mxPathname: (*vfs).mxPathname,
            pAppData: (*vfs).pAppData,
            ..std::mem::zeroed()
        };
        fill(&mut wrapper, vfs);
        Some(wrapper)
    }
}

/// The underlying VFS. If the program has unregistered it, and perhaps freed it, SQLite's built-in one is
/// used instead.
pub fn find() -> *mut ffi::sqlite3_vfs {
    let Some(Below { vfs, builtin, name }) = BELOW.get() else { return ptr::null_mut() };
    let is_there = vfs == builtin || sqlite::find_vfs(Some(name)).addr() == *vfs;
    ptr::with_exposed_provenance_mut(if is_there { *vfs } else { *builtin })
}

/// Whether the underlying VFS is SQLite's built-in one.
pub fn is_builtin() -> bool {
    find() == sqlite::find_vfs(Some(c"unix"))
}

type Symbol = Option<unsafe extern "C" fn(*mut ffi::sqlite3_vfs, *mut c_void, *const c_char)>;

/// Defines forwarding methods. Each line has the VFS version that introduced the method, its field, our
/// function's signature, and the result if the underlying VFS lacks the method.
macro_rules! forward {
    ($($version:literal $field:ident $name:ident($($argument:ident: $kind:ty),*) -> $result:ty = $missing:expr;)*) => {
        $(
            /// # Safety
            /// As SQLite documents the method.
            pub unsafe extern "C" fn $name(_own: *mut ffi::sqlite3_vfs, $($argument: $kind),*) -> $result {
                let vfs = find();
                // SAFETY: a registered VFS whose version has the field, and the caller's arguments.
                unsafe {
                    let method = if !vfs.is_null() && (*vfs).iVersion >= $version { (*vfs).$field } else { None };
                    method.map_or($missing, |method| method(vfs, $($argument),*))
                }
            }
        )*

        /// # Safety
        /// `vfs` is registered, and has at least the version of `wrapper`.
        unsafe fn fill(wrapper: &mut ffi::sqlite3_vfs, vfs: *mut ffi::sqlite3_vfs) {
            $(
                // SAFETY: by the contract above.
                if wrapper.iVersion >= $version && unsafe { (*vfs).$field }.is_some() {
                    wrapper.$field = Some($name);
                }
            )*
        }
    };
}

forward! {
    0 xOpen open(name: ffi::sqlite3_filename, to: *mut ffi::sqlite3_file, flags: c_int, out: *mut c_int) -> c_int
        = ffi::SQLITE_CANTOPEN;
    0 xDelete delete(name: *const c_char, sync: c_int) -> c_int = ffi::SQLITE_OK;
    0 xAccess access(name: *const c_char, flags: c_int, out: *mut c_int) -> c_int = ffi::SQLITE_IOERR_ACCESS;
    0 xFullPathname full_pathname(name: *const c_char, capacity: c_int, out: *mut c_char) -> c_int = ffi::SQLITE_CANTOPEN;
    0 xDlOpen dl_open(name: *const c_char) -> *mut c_void = ptr::null_mut();
    0 xDlError dl_error(capacity: c_int, out: *mut c_char) -> () = ();
    0 xDlSym dl_sym(library: *mut c_void, name: *const c_char) -> Symbol = None;
    0 xDlClose dl_close(library: *mut c_void) -> () = ();
    0 xRandomness randomness(count: c_int, out: *mut c_char) -> c_int = 0;
    0 xSleep sleep(microseconds: c_int) -> c_int = 0;
    0 xCurrentTime current_time(out: *mut f64) -> c_int = ffi::SQLITE_ERROR;
    0 xGetLastError last_error(capacity: c_int, out: *mut c_char) -> c_int = 0;
    2 xCurrentTimeInt64 current_time_ms(out: *mut ffi::sqlite3_int64) -> c_int = ffi::SQLITE_ERROR;
    3 xSetSystemCall set_system_call(name: *const c_char, call: ffi::sqlite3_syscall_ptr) -> c_int
        = ffi::SQLITE_NOTFOUND;
    3 xGetSystemCall system_call(name: *const c_char) -> ffi::sqlite3_syscall_ptr = None;
    3 xNextSystemCall next_system_call(name: *const c_char) -> *const c_char = ptr::null();
}
