//! The subdirectory for embedding programs: a stub for each database, and the lock file for starts and stops.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown, lchown};
use std::path::{Path, PathBuf};

use anyhow::Context;
pub use dqlite_server::directory::transition::TransitionLock;
use dqlite_server::directory::{self, Content, EMBED};
use dqlite_vfs_core::{EmbeddedStub, STEM_BYTES_MAX, check_embedded_stub};

use crate::error::{Error, ErrorKind};

/// Creates what is missing, and returns the data directory as SQLite resolves it.
pub fn prepare(given: &Path) -> anyhow::Result<PathBuf> {
    // Leave a directory with unrelated files untouched. If the subdirectory exists, the files may be those of a node
    // that another process is creating, since that process creates the subdirectory first.
    if let Err(error) = Content::of(given)
        && !given.join(EMBED).exists()
    {
        return Err(error);
    }
    directory::make(given)?;
    let place = || format!("cannot use the directory {}", given.display());
    let data = given.canonicalize().with_context(place)?;
    // Root may attach to another user's node, and must not lock that user out.
    let owner = rustix::process::geteuid().is_root().then_some(data.metadata().with_context(place)?.uid());
    // In root's own directory nothing would change, and systemd's `~@privileged` ends a process that calls `chown`.
    let owner = owner.filter(|user| *user != 0);
    if directory::make(&data.join(EMBED))? && owner.is_some() {
        lchown(data.join(EMBED), owner, None).with_context(place)?;
    }
    match File::create_new(TransitionLock::path(&data)) {
        Ok(lock) if owner.is_some() => fchown(lock, owner, None).with_context(place)?,
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error).with_context(place),
        _ => {}
    }
    Ok(data)
}

pub fn check_name(name: &str) -> Result<(), Error> {
    let escaped = dqlite_os::access::folder::stem_of(name);
    if escaped.len() > STEM_BYTES_MAX {
        let text = format!(
            "expected a database name of at most {STEM_BYTES_MAX} bytes, found {} with escapes",
            escaped.len()
        );
        return Err(Error::new(ErrorKind::InvalidName, text));
    }
    if name.contains('\0') || !dqlite::admin::is_name_allowed(name.as_bytes()) {
        let text = format!("expected a database name without a special meaning to SQLite, found {name:?}");
        return Err(Error::new(ErrorKind::InvalidName, text));
    }
    Ok(())
}

/// The path of a database's stub, which is written if it is missing.
pub fn stub(data: &Path, name: &str, options: &str) -> Result<PathBuf, Error> {
    check_name(name)?;
    let stub = EmbeddedStub::new(name, options);
    check_embedded_stub(&stub.text()).map_err(|text| Error::new(ErrorKind::InvalidOption, text))?;
    stub.write(data).map_err(|error| Error::of(&error.into(), ErrorKind::Directory))
}

/// Recognises the directory that a handle was started on, by its lock file. While that is open, no other file gets its
/// inode number.
pub struct Anchor(File);

impl Anchor {
    pub fn open(data: &Path) -> anyhow::Result<Self> {
        // Open it for writing: overlayfs would otherwise replace the file at the first lock.
        let file = File::options().write(true).open(TransitionLock::path(data));
        file.map(Self).with_context(|| format!("cannot use the directory {}", data.display()))
    }

    /// Whether `data` is known to no longer refer to the original directory.
    pub fn is_lost(&self, data: &Path) -> bool {
        match TransitionLock::path(data).metadata() {
            Ok(found) => {
                self.0.metadata().is_ok_and(|own| (own.dev(), own.ino()) != (found.dev(), found.ino()))
            }
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}
