//! Programs that find SQLite with `dlopen` and `dlsym`, as foreign function interfaces do, bypass preloaded
//! functions. So `dlsym` is replaced too, and returns wrappers that register the VFS first.
//!
//! For `RTLD_NEXT` and `RTLD_DEFAULT`, the real `dlsym` inspects its return address. So all other look-ups
//! must reach it by a tail call, which only assembly can guarantee.
#![expect(unsafe_code, reason = "a function of the C library is replaced")]

use std::arch::naked_asm;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::transmute;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

use libsqlite3_sys as ffi;

use super::{LIBRARY, Open, OpenV2, of_system, register};

type Dlsym = unsafe extern "C" fn(*mut c_void, *const c_char) -> *mut c_void;

/// The oldest glibc symbol version on this architecture, under which `dlsym` is exported.
const VERSION: &CStr = if cfg!(target_arch = "x86_64") { c"GLIBC_2.2.5" } else { c"GLIBC_2.17" };

const PREFIX: &[u8] = b"sqlite3_open";

/// Jumps, with both arguments, to the function that [`choose`] returns.
///
/// # Safety
/// As the C library documents the function of this name.
#[unsafe(naked)]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void {
    #[cfg(target_arch = "x86_64")]
    naked_asm!(
        "push rdi",
        "push rsi",
        "sub rsp, 8",
        "call {choose}",
        "add rsp, 8",
        "pop rsi",
        "pop rdi",
        "jmp rax",
        choose = sym choose,
    );
    #[cfg(target_arch = "aarch64")]
    naked_asm!(
        "stp x29, x30, [sp, #-32]!",
        "mov x29, sp",
        "stp x0, x1, [sp, #16]",
        "bl {choose}",
        "mov x16, x0",
        "ldp x0, x1, [sp, #16]",
        "ldp x29, x30, [sp], #32",
        "br x16",
        choose = sym choose,
    );
}

/// Chooses the function that handles a look-up. Allocators and sanitizers call this before they are
/// initialised, so it must not allocate or call string functions.
unsafe extern "C" fn choose(library: *mut c_void, name: *const c_char) -> Dlsym {
    let is_handle = library != libc::RTLD_NEXT && library != libc::RTLD_DEFAULT;
    // SAFETY: a C string, which is read up to the first difference, so not beyond its end.
    let is_at = |(at, byte): (usize, &u8)| unsafe { name.cast::<u8>().add(at).read_volatile() } == *byte;
    if is_handle && !name.is_null() && PREFIX.iter().enumerate().all(is_at) { find_open } else { real() }
}

/// The `dlsym` that the program would call without this library.
pub fn real() -> Dlsym {
    unsafe extern "C" fn missing(_: *mut c_void, _: *const c_char) -> *mut c_void {
        null_mut()
    }
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    // SAFETY: C strings, and functions of this name, which have this type.
    unsafe {
        let mut found = REAL.load(Ordering::Acquire);
        if found.is_null() {
            let of_libc = libc::dlvsym(libc::RTLD_NEXT, c"dlsym".as_ptr(), VERSION.as_ptr());
            if of_libc.is_null() {
                return missing;
            }
            // Another preloaded library may have one too, without a version.
            let next = transmute::<*mut c_void, Dlsym>(of_libc)(libc::RTLD_NEXT, c"dlsym".as_ptr());
            found = if next.is_null() { of_libc } else { next };
            REAL.store(found, Ordering::Release);
        }
        transmute::<*mut c_void, Dlsym>(found)
    }
}

/// Looks a function up in a library, and replaces it if it opens a database of the system's SQLite.
unsafe extern "C" fn find_open(library: *mut c_void, name: *const c_char) -> *mut c_void {
    // SAFETY: the program's arguments, and C strings. The system's SQLite is not loaded for this.
    unsafe {
        let system = libc::dlopen(LIBRARY.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        let of_system = if system.is_null() { system } else { real()(system, name) };
        if !system.is_null() {
            libc::dlclose(system);
        }
        // This look-up comes last, so that `dlerror` reports its result.
        let found = real()(library, name);
        match CStr::from_ptr(name).to_bytes() {
            _ if found.is_null() || found != of_system => found,
            b"sqlite3_open" => open as *mut c_void,
            b"sqlite3_open16" => open16 as *mut c_void,
            b"sqlite3_open_v2" => open_v2 as *mut c_void,
            _ => found,
        }
    }
}

/// Registers the VFS, and returns a function of the system's SQLite. Registering during the program's look-up
/// would be too early: it initialises SQLite, after which the program could not configure it.
fn registered(name: &CStr) -> Option<*mut c_void> {
    register();
    Some(of_system(name)).filter(|function| !function.is_null())
}

unsafe extern "C" fn open(name: *const c_void, db: *mut *mut ffi::sqlite3) -> c_int {
    let Some(open) = registered(c"sqlite3_open") else { return ffi::SQLITE_ERROR };
    // SAFETY: the program's own arguments, for the function that it has looked up.
    unsafe { transmute::<*mut c_void, Open>(open)(name, db) }
}

unsafe extern "C" fn open16(name: *const c_void, db: *mut *mut ffi::sqlite3) -> c_int {
    let Some(open) = registered(c"sqlite3_open16") else { return ffi::SQLITE_ERROR };
    // SAFETY: as above.
    unsafe { transmute::<*mut c_void, Open>(open)(name, db) }
}

unsafe extern "C" fn open_v2(
    name: *const c_char,
    db: *mut *mut ffi::sqlite3,
    flags: c_int,
    vfs: *const c_char,
) -> c_int {
    let Some(open) = registered(c"sqlite3_open_v2") else { return ffi::SQLITE_ERROR };
    // SAFETY: as above.
    unsafe { transmute::<*mut c_void, OpenV2>(open)(name, db, flags, vfs) }
}
