//! Atomic replacement of files, so that neither a crash nor a reader sees a partial one.

pub mod text_file;

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::platform;

/// How often to retry removing a directory in which new files appear. Cancelled work keeps writing until the process
/// exits.
const REMOVE_TRIES: usize = 10;

/// Files that Linux, FreeBSD and macOS create at the root of a volume, or the Finder in any directory.
const SYSTEM_NAMES: [&str; 8] = [
    "lost+found",
    ".snap",
    ".sujournal",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trashes",
];

/// NFS and FUSE keep a deleted file that is still open under one of these, followed by hexadecimal digits.
const DELETED_PREFIXES: [&str; 2] = [".nfs", ".fuse_hidden"];

/// Whether the system makes files of this name. A directory that has no others counts as empty.
pub fn is_of_system(name: &OsStr) -> bool {
    let digits = DELETED_PREFIXES.iter().find_map(|prefix| name.to_str()?.strip_prefix(prefix));
    SYSTEM_NAMES.iter().any(|known| name == *known)
        || digits.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The directory that contains `path`; `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes a path absolute, and resolves symbolic links and `..` in the part of it that exists.
pub(crate) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let known =
        path.ancestors().find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)));
    Ok(known.unwrap_or(path))
}

/// Syncs a directory, so that changes to its entries survive a power cut.
pub fn sync_names(directory: &Path) -> io::Result<()> {
    platform::sync_all(&File::open(directory)?)
}

/// Removes a directory and its contents, if it exists. On NFS this fails while one of its files is open.
pub fn remove(directory: &Path) -> io::Result<()> {
    let mut tries = 0..REMOVE_TRIES;
    loop {
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty && tries.next().is_some() => {}
            removed => return removed,
        }
    }
}

/// Replaces a file, durably. A failed write leaves the old file in place, and no temporary file.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    let mut name = path.file_name().context("expected the name of a file")?.to_owned();
    name.push(".tmp");
    let temporary = path.with_file_name(name);
    store(path, &temporary, bytes, mode)
        .with_context(|| format!("cannot write {}", path.display()))
        .inspect_err(|_| {
            // The partial file is useless.
            let _ = fs::remove_file(&temporary);
        })
}

fn store(path: &Path, temporary: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    match fs::remove_file(temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(temporary)?;
    file.write_all(bytes)?;
    // Sync before the rename, or a crash could leave the new name without its contents.
    platform::sync_all(&file)?;
    fs::rename(temporary, path)?;
    sync_names(parent(path))
}
