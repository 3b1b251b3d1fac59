//! The temporary file for the part of a transaction that does not stay in memory.
//!
//! Invariant: only the process that has created a file uses it. A forked child shares the file with its parent, and
//! would otherwise damage the parent's transaction when it rolls back its own copy.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::OnceLock;

use super::error::{VfsError, code};
use super::platform;

const MEMORY_MAX: usize = if cfg!(test) { 16 << 10 } else { 32 << 20 };

/// How many bytes of a transaction's pages stay in memory, and how many of its journal.
pub fn memory_max() -> usize {
    static BYTES: OnceLock<usize> = OnceLock::new();
    let for_tests = || std::env::var("DQLITE_TEST_OVERFLOW_BYTES").ok()?.parse().ok();
    *BYTES.get_or_init(|| for_tests().unwrap_or(MEMORY_MAX))
}

/// A file that is created when it is first needed.
#[derive(Debug, Default)]
pub enum Overflow {
    #[default]
    Unused,
    Open(Box<TemporaryFile>),
    /// No directory is writable, so everything stays in memory.
    Unavailable,
}

impl Overflow {
    pub fn file(&self) -> Option<&TemporaryFile> {
        if let Self::Open(file) = self { Some(file) } else { None }
    }

    pub fn create(&mut self) -> Option<&TemporaryFile> {
        if matches!(self, Self::Unused) {
            *self = TemporaryFile::create().map(Box::new).map_or(Self::Unavailable, Self::Open);
        }
        self.file()
    }
}

/// A file without a name.
#[derive(Debug)]
pub struct TemporaryFile {
    file: File,
    directory: PathBuf,
    pid: u32,
}

impl TemporaryFile {
    /// Uses the first writable one of SQLite's directories for temporary files.
    fn create() -> Option<Self> {
        let named = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(std::env::var_os).map(PathBuf::from);
        named.chain(["/var/tmp", "/tmp", "."].map(PathBuf::from)).find_map(|directory| {
            Some(Self { file: platform::unlinked_file(&directory).ok()?, directory, pid: std::process::id() })
        })
    }

    pub fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), VfsError> {
        self.call(|file| file.read_exact_at(out, offset))
    }

    pub fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), VfsError> {
        self.call(|file| file.write_all_at(bytes, offset))
    }

    pub fn truncate(&self, size: u64) -> Result<(), VfsError> {
        self.call(|file| file.set_len(size))
    }

    fn call(&self, call: impl FnOnce(&File) -> io::Result<()>) -> Result<(), VfsError> {
        if self.pid != std::process::id() {
            let text = "the process was forked within this transaction: begin it again";
            return Err(VfsError::new(code::IOERR, text));
        }
        call(&self.file).map_err(|error| {
            let is_full = matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge
            );
            let text = format!(
                "cannot keep a large transaction in a temporary file in {}: {error}: free space there, or set \
                 SQLITE_TMPDIR to another directory",
                self.directory.display()
            );
            VfsError::new(if is_full { code::FULL } else { code::IOERR }, text)
        })
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // A forked child's descriptor would keep the space in use.
        let _closing_frees_it_otherwise = self.truncate(0);
    }
}
