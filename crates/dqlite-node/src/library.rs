//! The functions of `dqlite.h` that the program uses, behind safe ones.
#![expect(unsafe_code, reason = "calls the C API")]

pub mod offline;
mod server;

use std::ffi::c_int;

pub use server::{ErrorKind, Server};

#[link(name = "dqlite")]
unsafe extern "C" {
    fn dqlite_version_number() -> c_int;
}

unsafe extern "C" {
    fn _exit(status: c_int) -> !;
}

/// The version of the library that the program runs with, such as `1.18.7`.
pub fn version() -> String {
    // SAFETY: the function has no arguments and no preconditions.
    let number = unsafe { dqlite_version_number() };
    format!("{}.{}.{}", number / 10000, number / 100 % 100, number % 100)
}

/// Sets an environment variable that the library reads. Call this before there are threads.
pub fn set_variable(name: &str, value: &str) {
    // SAFETY: the caller has no second thread that could read the environment meanwhile.
    unsafe { std::env::set_var(name, value) };
}

/// As [`set_variable`], unless the user has set it.
pub fn set_default(name: &str, value: &str) {
    if std::env::var_os(name).is_none() {
        set_variable(name, value);
    }
}

/// Ends the process without waiting for anything, threads of the library included.
pub fn exit_now(status: c_int) -> ! {
    // SAFETY: the function has no preconditions.
    unsafe { _exit(status) }
}
