//! A shared library that embeds a node in the oracle's process, on the SQLite that the oracle has loaded.
#![expect(unsafe_code, reason = "called through ctypes")]
#![expect(clippy::unwrap_used, reason = "a failure ends the test")]

use std::ffi::{CStr, CString, c_char};

use dqlite_embed::Node;

/// Starts a node.
///
/// # Safety
/// `directory` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn oracle_start(directory: *const c_char) -> Box<Node> {
    // SAFETY: by the contract above.
    let directory = unsafe { CStr::from_ptr(directory) }.to_str().unwrap();
    Box::new(Node::builder(directory).start().unwrap())
}

/// The path of a trial's database. It is never freed.
#[unsafe(no_mangle)]
pub extern "C" fn oracle_database(node: &Node, trial: u32) -> *const c_char {
    let path = node.database(&format!("trial{trial}")).unwrap();
    CString::new(path.to_str().unwrap()).unwrap().into_raw()
}

#[unsafe(no_mangle)]
pub extern "C" fn oracle_stop(node: Box<Node>) {
    node.stop().unwrap();
}
