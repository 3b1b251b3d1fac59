//! The hook through which `dqlite-node` loads SQLite extensions into every connection.
//!
//! The library loads no code itself, and its VFS refuses to.
#![expect(unsafe_code, reason = "passes a connection's handle on")]

use std::sync::OnceLock;

use libsqlite3_sys as ffi;

use super::Conn;
use super::codes::{self, SqlError};

static INSTALLED: OnceLock<Box<dyn Extensions>> = OnceLock::new();

/// The extensions of a process.
pub trait Extensions: Send + Sync {
    /// Identifies them in the node's report.
    fn description(&self) -> &str;

    /// Loads them into a connection.
    ///
    /// # Errors
    /// The reason, for the client.
    ///
    /// # Safety
    /// `db` is an open connection that only this thread uses.
    unsafe fn load(&self, db: *mut ffi::sqlite3) -> Result<(), String>;
}

/// Sets the extensions, before the first node starts. The first call decides.
pub fn install(extensions: Box<dyn Extensions>) {
    INSTALLED.get_or_init(|| extensions);
}

/// Like [`Extensions::description`], if there are any.
pub fn description() -> Option<&'static str> {
    INSTALLED.get().map(|extensions| extensions.description())
}

impl Conn {
    /// Loads the extensions. This runs before the hooks and rules are installed, so that an extension cannot replace
    /// those.
    pub(super) fn load_extensions(&mut self) -> Result<(), SqlError> {
        let Some(extensions) = INSTALLED.get() else { return Ok(()) };
        // SAFETY: the handle is open, and `&mut` excludes other threads.
        unsafe { extensions.load(self.db.as_ptr()) }.map_err(|text| SqlError::new(codes::ERROR, text))
    }
}
