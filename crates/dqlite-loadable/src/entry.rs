//! The entry points and the callback of the SQL functions. Raw pointers are converted here, and panics are caught
//! before they reach C.
#![expect(unsafe_code, reason = "SQLite calls these functions with raw pointers")]

use std::cell::{Cell, RefCell};
use std::ffi::{CString, c_char, c_int, c_void};
use std::panic::catch_unwind;
use std::ptr::{self, null, null_mut};
use std::sync::Once;

use libsqlite3_sys::{self as ffi, sqlite3, sqlite3_context, sqlite3_value};

use crate::api::{self, Api, Source};
use crate::functions::{self, FUNCTIONS};
use crate::nodes;
use crate::value::{Answer, Argument, Failure, guarded};

/// The maximum size of one argument.
const ARGUMENT_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// This thread's next connection gets the functions.
    static LOADS_NEXT: Cell<bool> = const { Cell::new(false) };
    static MESSAGE: RefCell<CString> = RefCell::default();
}

/// Entry point as an extension: adds the SQL functions to this connection.
///
/// # Safety
/// Called by SQLite.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_dqliteembed_init(
    db: *mut sqlite3,
    error: *mut *mut c_char,
    table: *const *mut c_void,
) -> c_int {
    if table.is_null() {
        return ffi::SQLITE_ERROR;
    }
    // SAFETY: SQLite passes an open connection, a slot for an error message, and its function table.
    let load = || unsafe {
        match api::adopt(Source::Table(table)).map(|api| add_functions(api, db)) {
            Ok(ffi::SQLITE_OK) => ffi::SQLITE_OK_LOAD_PERMANENTLY,
            Ok(code) => code,
            Err(text) => {
                error.write(Source::Table(table).message(&text));
                ffi::SQLITE_ERROR
            }
        }
    };
    catch_unwind(load).unwrap_or(ffi::SQLITE_ERROR)
}

/// Entry point for bindings that cannot load extensions: the next connection that this thread opens gets the SQL
/// functions. Returns null, or a message that is valid until this thread's next call.
///
/// # Safety
/// `library` is a handle of `dlopen`, in which `dlsym` finds the program's SQLite.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sqlite3_dqliteembed_load_next(library: *mut c_void) -> *const c_char {
    let load = || {
        // SAFETY: by the contract above. SQLite registers an entry point only once.
        let code =
            unsafe { api::adopt(Source::Library(library)).map(|api| (api.auto_extension)(handle_open)) };
        let text = match code {
            Ok(ffi::SQLITE_OK) => {
                LOADS_NEXT.set(true);
                return null();
            }
            Ok(code) => format!("sqlite3_auto_extension fails with error {code}"),
            Err(text) => text,
        };
        MESSAGE.set(CString::new(text).unwrap_or_default());
        MESSAGE.with_borrow(|text| text.as_ptr())
    };
    catch_unwind(load).unwrap_or(c"internal error, see the log".as_ptr())
}

unsafe extern "C" fn handle_open(db: *mut sqlite3, _error: *mut *mut c_char, _table: *const c_void) -> c_int {
    let Some(api) = api::get() else { return ffi::SQLITE_OK };
    if !LOADS_NEXT.take() {
        return ffi::SQLITE_OK;
    }
    // SAFETY: SQLite is opening this connection.
    catch_unwind(|| unsafe { add_functions(api, db) }).unwrap_or(ffi::SQLITE_ERROR)
}

extern "C" fn handle_exit() {
    let _must_not_reach_c = catch_unwind(|| {
        nodes::stop_all();
        log::logger().flush();
    });
}

/// # Safety
/// `db` is an open connection of the program's SQLite.
unsafe fn add_functions(api: &Api, db: *mut sqlite3) -> c_int {
    static AT_EXIT: Once = Once::new();
    // SAFETY: this library is never unloaded. If this fails, the cluster treats the exit as a crash.
    AT_EXIT.call_once(|| _ = unsafe { libc::atexit(handle_exit) });
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DIRECTONLY;
    let mut codes = FUNCTIONS.iter().enumerate().map(|(index, (name, _))| {
        let name = format!("dqlite_{name}\0");
        let data = ptr::without_provenance_mut(index);
        // SAFETY: by the contract above; SQLite copies the name.
        unsafe {
            (api.create_function)(
                db,
                name.as_ptr().cast(),
                -1,
                flags,
                data,
                handle_call,
                null_mut(),
                null_mut(),
            )
        }
    });
    codes.find(|code| *code != ffi::SQLITE_OK).unwrap_or(ffi::SQLITE_OK)
}

unsafe extern "C" fn handle_call(
    context: *mut sqlite3_context,
    count: c_int,
    values: *mut *mut sqlite3_value,
) {
    let Some(api) = api::get() else { return };
    // SAFETY: SQLite passes a valid context and `count` values.
    let result = guarded(|| unsafe {
        // SQLITE_DIRECTONLY misses temporary triggers, and in some releases CHECK constraints and the options of
        // virtual tables. All those run inside a transaction.
        if (api.txn_state)((api.context_db_handle)(context), null()) != ffi::SQLITE_TXN_NONE {
            return Err(Failure::Misuse(
                "expected a call outside any transaction, in a SELECT without tables".to_owned(),
            ));
        }
        let name = FUNCTIONS.get((api.user_data)(context).addr()).map_or("", |it| it.0);
        let arguments =
            (0..usize::try_from(count).unwrap_or(0)).map(|at| argument(api, values.add(at).read()));
        functions::call(name, &arguments.collect::<Result<Vec<_>, _>>()?)
    });
    let length = |bytes: usize| c_int::try_from(bytes).unwrap_or(c_int::MAX);
    // SAFETY: the same context. SQLite copies both texts.
    unsafe {
        match result.map_err(|failure| failure.to_string()) {
            Ok(Answer::Null) => {}
            Ok(Answer::Integer(number) | Answer::Node(number)) => (api.result_int64)(context, number),
            Ok(Answer::Text(text)) => {
                (api.result_text)(context, text.as_ptr().cast(), length(text.len()), ffi::SQLITE_TRANSIENT());
            }
            Err(text) => (api.result_error)(context, text.as_ptr().cast(), length(text.len())),
        }
    }
}

/// # Safety
/// `value` is an argument of the running function.
unsafe fn argument(api: &Api, value: *mut sqlite3_value) -> Result<Argument, Failure> {
    // SAFETY: by the contract above. The length is asked for after the conversion to text.
    unsafe {
        if [ffi::SQLITE_INTEGER, ffi::SQLITE_FLOAT].contains(&(api.value_type)(value)) {
            return Ok(Argument::Number((api.value_double)(value)));
        }
        if (api.value_type)(value) == ffi::SQLITE_NULL {
            return Ok(Argument::Null);
        }
        let text = (api.value_text)(value);
        let bytes = usize::try_from((api.value_bytes)(value)).unwrap_or(0);
        if bytes > ARGUMENT_BYTES_MAX {
            return Err(Failure::Misuse(format!(
                "expected an argument of at most {ARGUMENT_BYTES_MAX} bytes, found {bytes}"
            )));
        }
        Ok(Argument::Bytes(if text.is_null() {
            Vec::new()
        } else {
            std::slice::from_raw_parts(text, bytes).to_vec()
        }))
    }
}
