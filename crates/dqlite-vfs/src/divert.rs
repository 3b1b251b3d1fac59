//! Runs the unchanged tests of other projects on a cluster, by diverting every in-memory database and every
//! new file to it. `DQLITE_TEST_SERVERS` names the servers. Never part of a release.
#![expect(unsafe_code, reason = "names come from SQLite")]

use std::ffi::{CStr, CString, c_char};
use std::sync::atomic::{AtomicU32, Ordering};

/// The name to open in place of this one.
///
/// # Safety
/// `name` is null or a C string.
pub unsafe fn in_place_of(name: *const c_char) -> Option<CString> {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let servers = std::env::var("DQLITE_TEST_SERVERS").ok()?;
    if name.is_null() {
        return None;
    }
    // SAFETY: by the contract above.
    let name = unsafe { CStr::from_ptr(name) }.to_str().ok()?;
    let target = || {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        format!("dqlite://{servers}/test-{}-{count}", std::process::id())
    };
    if name == ":memory:" {
        return CString::new(target()).ok();
    }
    let path = std::path::Path::new(name);
    if path.is_absolute() && !path.exists() && path.parent().is_some_and(std::path::Path::is_dir) {
        // A file that cannot be written fails in SQLite, as it should.
        let _written = std::fs::write(path, target());
    }
    None
}
