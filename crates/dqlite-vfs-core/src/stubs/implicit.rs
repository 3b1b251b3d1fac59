//! Implicit stubs: those in a node's folder that exist only because a program has opened their path.
//!
//! A program that copies a database to such a path may expect a file with the data, so the copy is refused. The empty
//! file `.app.db.auto` records that `app.db` is implicit, until a program asks the node for that path.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::marker;
use crate::base::messages;

/// An implicit stub that a connection has open.
pub struct ImplicitStub {
    path: PathBuf,
    /// This connection has created it, and has not written yet.
    is_new: bool,
}

impl ImplicitStub {
    /// Called when a stub of an embedded node is opened. `is_new`: this open has written it.
    pub fn of(path: &Path, is_new: bool) -> Option<Self> {
        record_of(path).exists().then(|| Self { path: path.to_owned(), is_new })
    }

    pub fn is_new(&self) -> bool {
        self.is_new
    }

    pub fn note_write(&mut self) {
        self.is_new = false;
    }

    /// Whether to refuse a copy into its database. Once that has content, a copy through a stub that was already there is a
    /// restore.
    pub fn refuses_copy(&self, is_empty: bool) -> bool {
        // The stub is gone after a refusal.
        (self.is_new || is_empty) && (record_of(&self.path).exists() || !self.path.exists())
    }

    /// Says why the caller fails a copy, and deletes the stub, so that it is not taken for the backup.
    pub fn refuse_copy(&self) {
        let _gone_after_an_earlier_attempt = marker::remove_stub(&self.path);
        forget(&self.path);
        messages::print(format_args!(
            "{} would not be a backup: a new name in this folder is a database of the cluster, and the file is only its stub. \
             Write backups to another folder. To fill a database of the cluster, ask the node for its path, and open that \
             path again",
            self.path.display()
        ));
    }
}

/// Records that the stub at this path was written only because it was opened.
pub fn record(path: &Path) -> io::Result<()> {
    match File::create_new(record_of(path)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// The stub at this path is not implicit, or is gone.
pub fn forget(path: &Path) {
    let _most_stubs_have_none = fs::remove_file(record_of(path));
}

fn record_of(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), ".auto".as_ref()]);
    path.with_file_name(name)
}
