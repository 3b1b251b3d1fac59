//! The functions of `dqlite.h` that the program uses, behind safe ones.
#![expect(unsafe_code, reason = "calls the C API")]

pub mod offline;
mod server;

use std::ffi::c_int;

use dqlite_settings::MEMORY_MIB;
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

/// Sets the memory budget of nodes, in MiB. As [`set_variable`].
pub fn set_memory(mib: impl Into<u64>) -> anyhow::Result<()> {
    let mib = mib.into();
    MEMORY_MIB.check_option(mib).map_err(anyhow::Error::msg)?;
    let (name, value) = (MEMORY_MIB.variable, mib.to_string());
    if std::env::var(name).is_ok_and(|other| other != value) {
        crate::stdio::print_error(format_args!(
            "dqlite-node: {name} is ignored, the node has --memory {mib}: change that"
        ));
    }
    set_variable(name, &value);
    Ok(())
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
