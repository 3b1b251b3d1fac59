//! Finds imported functions that belong to a second SQLite in the process.
//!
//! A host may have SQLite compiled in. gold, lld and mold export only those of its functions that libdqlite imported when
//! the host was linked. Any further import resolves to `libsqlite3.so.0`, which must not get the handles of the host's
//! SQLite. So the imports are part of the ABI, and `tests/system/linking` records them.
//!
//! Functions in different objects prove nothing: a preloaded library may wrap some, and a program without PIE may
//! represent some by its PLT. A SQLite is located by a string constant that it returns, which passes through both.
#![expect(unsafe_code, reason = "asks the dynamic linker, and calls SQLite")]

use std::ffi::{CStr, c_char, c_void};
use std::mem::{MaybeUninit, transmute};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};

use libsqlite3_sys as ffi;

/// The host's connections belong to one SQLite, and their statements would belong to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TwoSqlites;

static HAS_VALUE_FUNCTIONS: AtomicBool = AtomicBool::new(true);

/// Whether `sqlite3_column_value` and the functions that read its result may be called.
///
/// A host that was linked with release 9 exports these, but not `sqlite3_column_int64` and `sqlite3_column_double`.
/// With an earlier release it is the other way round.
pub(super) fn has_value_functions() -> bool {
    HAS_VALUE_FUNCTIONS.load(Ordering::Relaxed)
}

/// Runs before the first connection is opened. It does not initialise SQLite.
pub(super) fn check() -> Result<(), TwoSqlites> {
    // All our releases import this, and none of the C library's does.
    if other_sqlite(&[ffi::sqlite3_prepare_v3 as _]).is_some() {
        return Err(TwoSqlites);
    }
    let of_values = [
        ffi::sqlite3_column_value as _,
        ffi::sqlite3_value_bytes as _,
        ffi::sqlite3_value_double as _,
        ffi::sqlite3_value_text as _,
        ffi::sqlite3_value_type as _,
    ];
    HAS_VALUE_FUNCTIONS.store(other_sqlite(&of_values).is_none(), Ordering::Relaxed);
    Ok(())
}

/// For hosts of releases before 6, which work if both SQLites have the same structures.
pub fn warn_of_stray_calls() {
    // Each of those releases lacks one of these.
    if let Some(other) = other_sqlite(&[ffi::sqlite3_db_status as _, ffi::sqlite3_txn_state as _]) {
        log::warn!("the program has its own SQLite, but some calls reach {}: link it again", other.name());
    }
}

/// A SQLite that has one of these functions, and is not the one that connections belong to.
fn other_sqlite(functions: &[*const c_void]) -> Option<Object> {
    // SAFETY: a null handle is that of an open without memory, whose message is a constant.
    let constant = unsafe { ffi::sqlite3_errmsg(ptr::null_mut()) };
    // A static program has no objects, and only one SQLite.
    let home = Object::containing(constant.cast())?;
    let mut objects = functions.iter().filter_map(|&function| Object::containing(function));
    objects.find(|object| !object.is(&home) && object.has_own_sqlite())
}

/// The program or a shared library. This library is bound to it, so it stays loaded.
struct Object(libc::Dl_info);

impl Object {
    fn containing(address: *const c_void) -> Option<Self> {
        let mut info = MaybeUninit::uninit();
        // SAFETY: `dladdr` takes any address, and fills the structure if it succeeds.
        let info = unsafe { (libc::dladdr(address, info.as_mut_ptr()) != 0).then(|| info.assume_init()) }?;
        (!info.dli_fname.is_null()).then_some(Self(info))
    }

    fn is(&self, other: &Self) -> bool {
        self.0.dli_fbase == other.0.dli_fbase
    }

    fn name(&self) -> String {
        // SAFETY: not null, so a C string that lives as long as the object.
        unsafe { CStr::from_ptr(self.0.dli_fname) }.to_string_lossy().into_owned()
    }

    /// Whether this is a shared library that implements SQLite, and does not just forward to it.
    fn has_own_sqlite(&self) -> bool {
        // SAFETY: the name is a C string, and with these flags nothing is loaded. `sqlite3_sourceid` has this type,
        // and may be called at any time.
        let constant = unsafe {
            let library = libc::dlopen(self.0.dli_fname, libc::RTLD_LAZY | libc::RTLD_NOLOAD);
            if library.is_null() {
                return false;
            }
            let symbol = libc::dlsym(library, c"sqlite3_sourceid".as_ptr());
            let source_id = transmute::<*mut c_void, Option<unsafe extern "C" fn() -> *const c_char>>(symbol);
            let constant = source_id.map(|call| call());
            libc::dlclose(library);
            constant
        };
        constant.and_then(|text| Self::containing(text.cast())).is_some_and(|owner| owner.is(self))
    }
}
