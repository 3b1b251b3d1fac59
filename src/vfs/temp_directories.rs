//! The directories for temporary files: SQLite's usual ones, then the data directories of this process. In a container
//! with a read-only root, only those are writable.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::ProcessMutex;
use crate::platform;

static FALLBACKS: ProcessMutex<Vec<Arc<Path>>> = ProcessMutex::new(Vec::new());

/// Allows temporary files in a data directory until it is dropped.
#[derive(Debug)]
pub struct TempFallback(Arc<Path>);

impl TempFallback {
    pub fn new(directory: &Path) -> Self {
        // The host may change its working directory.
        let directory: Arc<Path> = std::path::absolute(directory).as_deref().unwrap_or(directory).into();
        FALLBACKS.lock().push(Arc::clone(&directory));
        Self(directory)
    }
}

impl Drop for TempFallback {
    fn drop(&mut self) {
        FALLBACKS.lock().retain(|directory| !Arc::ptr_eq(directory, &self.0));
    }
}

/// A file without a name, in the first directory that takes one.
///
/// # Errors
/// None of them does.
pub fn unlinked_file() -> io::Result<File> {
    let named = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(std::env::var_os).map(PathBuf::from);
    let usual = ["/var/tmp", "/tmp", "."].into_iter().map(PathBuf::from);
    let fallbacks = FALLBACKS.lock().clone();
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for directory in named.chain(usual).map(Arc::from).chain(fallbacks) {
        outcome = platform::unlinked_file(&directory);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}
