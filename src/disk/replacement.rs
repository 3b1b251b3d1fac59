//! Atomic replacement of a small file.

use std::io::{self, ErrorKind};

use super::Disk;

/// Replaces a file durably. After a failure or a crash it is the old or the new one.
pub fn replace<D: Disk>(disk: &mut D, temporary: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
    place(disk, temporary, name, bytes)?;
    // Sync before the caller acts on the new content. Otherwise a crash brings the old one back.
    disk.sync_dir()
}

/// Like [`replace`], for a caller that syncs the directory itself.
pub fn place<D: Disk>(disk: &mut D, temporary: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
    // A killed process may have left one.
    match disk.unlink(temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = disk.create(temporary)?;
    let written = disk.write_at(&mut file, 0, bytes);
    // Sync before the rename. Otherwise a crash can leave an empty or torn file under the name.
    let placed = written.and_then(|()| disk.sync(&mut file)).and_then(|()| disk.rename(temporary, name));
    if placed.is_err() {
        // The disk has failed already; the first error is more informative.
        let _ = disk.unlink(temporary);
    }
    placed
}
