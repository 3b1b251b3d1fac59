//! The library under `LD_PRELOAD`, which registers the VFS at the first `sqlite3_open`.
#![expect(unsafe_code, reason = "functions of the program's SQLite are found by their names")]

#[cfg(all(
    target_env = "gnu",
    target_pointer_width = "64",
    any(target_arch = "x86_64", target_arch = "aarch64")
))]
mod dlsym;
mod frames;

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::{MaybeUninit, transmute};
use std::path::Path;
use std::sync::Once;

use dqlite_vfs_core::{self as vfs, Functions};
use libsqlite3_sys as ffi;

const LIBRARY: &CStr = c"libsqlite3.so.0";

type OpenV2 = unsafe extern "C" fn(*const c_char, *mut *mut ffi::sqlite3, c_int, *const c_char) -> c_int;
type Open = unsafe extern "C" fn(*const c_void, *mut *mut ffi::sqlite3) -> c_int;

/// Looks up a function in a library. Unlike our replacement for `dlsym`, this never returns a wrapper.
///
/// # Safety
/// `library` is a handle of `dlopen`.
unsafe fn of_library(library: *mut c_void, name: &CStr) -> *mut c_void {
    #[cfg(all(
        target_env = "gnu",
        target_pointer_width = "64",
        any(target_arch = "x86_64", target_arch = "aarch64")
    ))]
    let find = dlsym::real();
    #[cfg(not(all(
        target_env = "gnu",
        target_pointer_width = "64",
        any(target_arch = "x86_64", target_arch = "aarch64")
    )))]
    let find = libc::dlsym;
    // SAFETY: by the contract above, and a C string.
    unsafe { find(library, name.as_ptr()) }
}

/// A function of the system's SQLite; null if there is none.
fn of_system(name: &CStr) -> *mut c_void {
    // SAFETY: C strings; the program's own library if it has one, which is not closed again.
    unsafe {
        let mut library = libc::dlopen(LIBRARY.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        if library.is_null() {
            library = libc::dlopen(LIBRARY.as_ptr(), libc::RTLD_LAZY);
        }
        if library.is_null() { library } else { of_library(library, name) }
    }
}

/// The loaded object (executable or shared library) that contains this address.
fn object_at(address: *const c_void) -> Option<libc::Dl_info> {
    let mut object = MaybeUninit::uninit();
    // SAFETY: any address may be asked about, and an object that is found is described in full.
    unsafe { (libc::dladdr(address, object.as_mut_ptr()) != 0).then(|| object.assume_init()) }
}

/// Looks up a function as our caller's shared object would see it without this library; null if there is
/// none. The caller may be a Python module that has its own SQLite, for example.
fn of_caller(name: &CStr) -> *mut c_void {
    let frames = frames::innermost();
    let own = object_at(at_start as *const c_void).map(|object| object.dli_fbase);
    let mut callers = frames.iter().filter_map(|frame| object_at(*frame));
    let Some(caller) = callers.find(|object| Some(object.dli_fbase) != own) else {
        return std::ptr::null_mut();
    };
    // SAFETY: the names are C strings, and the caller's object stays loaded during its call.
    unsafe {
        let object = libc::dlopen(caller.dli_fname, libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        if object.is_null() {
            return object;
        }
        let found = of_library(object, name);
        libc::dlclose(object);
        found
    }
}

/// Returns the real function that the program meant to call, or null. If it belongs to the system's SQLite,
/// the VFS is registered first.
fn called(name: &CStr) -> *mut c_void {
    let system = of_system(name);
    // SAFETY: the name is a C string. The global scope is searched first, as for any call.
    let mut function = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    if function.is_null() {
        function = of_caller(name);
    }
    if function.is_null() {
        function = system;
    }
    if function == system {
        register();
    }
    function
}

/// Registers the VFS in the system's SQLite, unless it is already the default. Any other copy of SQLite has
/// to load the extension.
fn register() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // SQLite passes its function table only to extensions, and opening a connection to obtain it would
        // run the program's extensions too.
        // SAFETY: these are SQLite's functions, and its library is never closed.
        let Some(table) = (unsafe { Functions::by_name(of_system) }) else { return };
        // SAFETY: as above.
        let _is_first = unsafe { vfs::set_table(table) };
        // Register inside the `Once`, so that no other thread opens a stub before the VFS exists.
        vfs::register();
    });
    // The program may have called `sqlite3_shutdown` since.
    vfs::register();
}

/// Opens a database with the program's own function of this name. If that is the system's, the VFS is registered first.
///
/// # Safety
/// As SQLite documents the function of this name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_open_v2(
    name: *const c_char,
    db: *mut *mut ffi::sqlite3,
    flags: c_int,
    vfs: *const c_char,
) -> c_int {
    let open = called(c"sqlite3_open_v2");
    #[cfg(feature = "divert")]
    // SAFETY: a C string or null, as SQLite documents it.
    let diverted = unsafe { crate::divert::in_place_of(name) };
    #[cfg(feature = "divert")]
    let name = diverted.as_ref().map_or(name, |diverted| diverted.as_ptr());
    if open.is_null() {
        return ffi::SQLITE_ERROR;
    }
    // SAFETY: the program's own arguments, for the function that it has called.
    unsafe { transmute::<*mut c_void, OpenV2>(open)(name, db, flags, vfs) }
}

/// As [`sqlite3_open_v2`].
///
/// # Safety
/// As SQLite documents the function of this name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_open(name: *const c_char, db: *mut *mut ffi::sqlite3) -> c_int {
    let open = called(c"sqlite3_open");
    if open.is_null() {
        return ffi::SQLITE_ERROR;
    }
    // SAFETY: the program's own arguments, for the function that it has called.
    unsafe { transmute::<*mut c_void, Open>(open)(name.cast(), db) }
}

/// As [`sqlite3_open_v2`].
///
/// # Safety
/// As SQLite documents the function of this name.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_open16(name: *const c_void, db: *mut *mut ffi::sqlite3) -> c_int {
    let open = called(c"sqlite3_open16");
    if open.is_null() {
        return ffi::SQLITE_ERROR;
    }
    // SAFETY: the program's own arguments, for the function that it has called.
    unsafe { transmute::<*mut c_void, Open>(open)(name, db) }
}

/// Registers the VFS at program start, for PHP and if `DQLITE_EAGER` is set. PHP binds its extensions so that
/// they bypass preloaded functions, but they do see a VFS that is already registered. This is not done for
/// all programs, because a program may have its own SQLite.
extern "C" fn at_start() {
    let program = std::env::current_exe().ok();
    if program.is_some_and(|program| runs_php(&program)) || std::env::var_os("DQLITE_EAGER").is_some() {
        register();
    }
}

/// Whether a program is PHP, or Apache, which has it as a module.
fn runs_php(program: &Path) -> bool {
    let name = program.file_name().unwrap_or_default().as_encoded_bytes();
    name.starts_with(b"php") || [&b"apache2"[..], b"httpd"].contains(&name)
}

#[used]
#[unsafe(link_section = ".init_array")]
static AT_START: extern "C" fn() = at_start;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::runs_php;

    #[test]
    fn servers_of_php_register_the_vfs_when_they_start() {
        for (program, expected) in [
            ("/usr/bin/php8.2", true),
            ("/usr/sbin/php-fpm8.2", true),
            ("/usr/sbin/apache2", true),
            ("/usr/sbin/httpd", true),
            ("/usr/bin/python3.11", false),
            ("/opt/php/bin/ruby", false),
        ] {
            assert_eq!(runs_php(Path::new(program)), expected, "{program}");
        }
    }
}
