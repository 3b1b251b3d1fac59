//! The functions of the program's SQLite.
#![expect(unsafe_code, reason = "addresses become functions")]

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{self, null_mut};
use std::sync::OnceLock;

use dqlite_vfs_core::{Functions, extension_function};
use libsqlite3_sys::{sqlite3, sqlite3_context, sqlite3_destructor_type, sqlite3_value};

/// The oldest release with all functions below.
const VERSION_MIN: c_int = 3_034_000;

static API: OnceLock<Api> = OnceLock::new();

type SqlFunction = unsafe extern "C" fn(*mut sqlite3_context, c_int, *mut *mut sqlite3_value);
type EntryPoint = unsafe extern "C" fn(*mut sqlite3, *mut *mut c_char, *const c_void) -> c_int;

/// Where the functions are found.
#[derive(Clone, Copy)]
pub enum Source {
    /// The `sqlite3_api_routines` that an extension gets.
    Table(*const *mut c_void),
    /// A handle of `dlopen`.
    Library(*mut c_void),
}

impl Source {
    /// # Safety
    /// The source is valid, a table is long enough for this function, and `F` is its type or a plain pointer.
    unsafe fn find<F>(self, name: &CStr) -> Result<F, String> {
        // SAFETY: by the contract above.
        let found = unsafe {
            let address = match self {
                Self::Table(table) => extension_function(table, name),
                Self::Library(handle) => libc::dlsym(handle, name.as_ptr()),
            };
            (!address.is_null()).then(|| std::mem::transmute_copy(&address))
        };
        found.ok_or_else(|| format!("the program's SQLite does not offer {}", name.to_string_lossy()))
    }

    /// Copies the text into memory that this SQLite can free. Returns null on failure.
    ///
    /// # Safety
    /// The source is valid.
    pub unsafe fn message(self, text: &str) -> *mut c_char {
        let text = CString::new(text).unwrap_or_default();
        // SAFETY: every release has this function, and the format takes one C string.
        unsafe {
            let print =
                self.find::<unsafe extern "C" fn(*const c_char, ...) -> *mut c_char>(c"sqlite3_mprintf");
            print.map_or(null_mut(), |print| print(c"%s".as_ptr(), text.as_ptr()))
        }
    }
}

macro_rules! api {
    ($($field:ident($($argument:ty),*) -> $result:ty;)*) => {
        pub struct Api {
            $(pub $field: unsafe extern "C" fn($($argument),*) -> $result,)*
        }

        impl Api {
            /// # Safety
            /// The source is valid, and of a supported release.
            unsafe fn find(source: Source) -> Result<Self, String> {
                let name = |text: &'static str| CStr::from_bytes_with_nul(text.as_bytes()).unwrap_or_default();
                // SAFETY: each field has the type of the function of its name.
                unsafe { Ok(Self { $($field: source.find(name(concat!("sqlite3_", stringify!($field), "\0")))?,)* }) }
            }
        }
    };
}

api! {
    auto_extension(EntryPoint) -> c_int;
    context_db_handle(*mut sqlite3_context) -> *mut sqlite3;
    create_function(*mut sqlite3, *const c_char, c_int, c_int, *mut c_void, SqlFunction, *mut c_void, *mut c_void) -> c_int;
    result_error(*mut sqlite3_context, *const c_char, c_int) -> ();
    result_int64(*mut sqlite3_context, i64) -> ();
    result_text(*mut sqlite3_context, *const c_char, c_int, sqlite3_destructor_type) -> ();
    txn_state(*mut sqlite3, *const c_char) -> c_int;
    user_data(*mut sqlite3_context) -> *mut c_void;
    value_bytes(*mut sqlite3_value) -> c_int;
    value_double(*mut sqlite3_value) -> f64;
    value_text(*mut sqlite3_value) -> *const u8;
    value_type(*mut sqlite3_value) -> c_int;
}

/// `None` before the first [`adopt`].
pub fn get() -> Option<&'static Api> {
    API.get()
}

/// Registers this SQLite as the program's, for the SQL functions and the VFS. A later call with a different SQLite
/// fails.
///
/// # Safety
/// The source is valid.
pub unsafe fn adopt(source: Source) -> Result<&'static Api, String> {
    // SAFETY: by the contract above. The table's end is read only after the version is checked.
    unsafe {
        let version = source.find::<unsafe extern "C" fn() -> c_int>(c"sqlite3_libversion_number")?();
        if version < VERSION_MIN {
            return Err(format!("expected SQLite 3.34 or newer, found 3.{}", version / 1000 % 1000));
        }
        let api = Api::find(source)?;
        let is_known = get().is_some_and(|known| ptr::fn_addr_eq(known.create_function, api.create_function));
        if !is_known && !dqlite_vfs_core::set_table(functions_of_vfs(source)?) {
            return Err(
                "another copy of SQLite in this process has loaded the library: use one binding for all \
                        dqlite databases"
                    .to_owned(),
            );
        }
        if !is_known {
            keep_loaded(api.create_function as *const c_void);
        }
        Ok(API.get_or_init(|| api))
    }
}

/// Pins the library that has this function: Node.js unloads a binding with the last worker thread that used it.
fn keep_loaded(function: *const c_void) {
    // SAFETY: `dladdr` fills the structure, whose name is a C string. With these flags `dlopen` loads nothing. It fails for
    // the program itself, which needs no pin.
    unsafe {
        let mut found: libc::Dl_info = std::mem::zeroed();
        if libc::dladdr(function, &raw mut found) != 0 {
            libc::dlopen(found.dli_fname, libc::RTLD_LAZY | libc::RTLD_NOLOAD | libc::RTLD_NODELETE);
        }
    }
}

/// # Safety
/// The source is valid, and of a supported release.
unsafe fn functions_of_vfs(source: Source) -> Result<Functions, String> {
    let missing = Cell::new(None);
    // SAFETY: by the contract above.
    let functions = unsafe {
        Functions::by_name(|name| {
            source.find(name).map_err(|text| missing.set(Some(text))).unwrap_or(null_mut())
        })
    };
    match (functions, missing.take()) {
        (Some(functions), None) => Ok(functions),
        (_, text) => Err(text.unwrap_or_default()),
    }
}
