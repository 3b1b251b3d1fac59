//! Marker: the record that a path was a stub, so that it never becomes a local database unnoticed, and a copy of it is
//! not taken for a database of its own.
//!
//! Programs delete or rename their database file, and open the name again. The marker of `app.db` is `.app.db.dqlite`,
//! a copy of the stub. The process remembers the path too, since a program may remove the whole directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::stub;
use crate::base::error::{VfsError, code};
use crate::base::{messages, try_lock};

const SUFFIX: &str = ".dqlite";

/// How many paths a process remembers. Any others are protected only by their marker.
const PATHS_MAX: usize = 4096;

/// How many entries of a stub's directory are searched for the warning of a copy.
const NEIGHBOURS_MAX: usize = 1024;

/// The stubs that this process has opened, with their content.
type Known = BTreeMap<PathBuf, Vec<u8>>;

static KNOWN: Mutex<Known> = Mutex::new(BTreeMap::new());

/// Locks the known paths for a fork, unless they are in use.
pub fn try_hold_paths() -> Option<impl Sized> {
    try_lock(&KNOWN)
}

fn known() -> MutexGuard<'static, Known> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A stub is being opened. Fails if it is a new copy of a stub in its directory. The first time, this warns of any other
/// copy: a program may have made it as a backup.
pub fn note_stub(path: &Path, content: &[u8]) -> Result<(), VfsError> {
    if let Some(original) = find_original(path, content) {
        let text = format!(
            "this is a copy of the stub {original:?}, and would open the same live database: delete it, and copy the data \
             with .backup or VACUUM INTO. If both stubs are meant, add a comment to this one"
        );
        return Err(VfsError::new(code::CANTOPEN, text));
    }
    if record(path, content)
        && let Some(copy) = find_copy(path, content)
    {
        messages::print(format_args!(
            "{path:?} and {copy:?} are copies of one stub, and name the same live database. Neither is a backup: make \
             one with .backup or VACUUM INTO. If both are meant, add a comment to one"
        ));
    }
    Ok(())
}

/// Called while a name is resolved. Records a symbolic link to a stub too, since the link is what a program
/// would delete.
pub fn note_link(name: &Path) {
    if name.is_symlink()
        && let Some(content) = stub::read(name)
        && let (Ok(folder), Some(file)) = (name.with_file_name(".").canonicalize(), name.file_name())
    {
        record(&folder.join(file), &content);
    }
}

/// Called when a file is about to be opened as a local database. Fails if a stub used to be there.
pub fn check_local(path: &Path) -> Result<(), String> {
    let marker = marker_of(path);
    let is_marked = stub::read(&marker).is_some() || is_unreadable(&marker);
    // A host passes the stubs of servers on, and SQLite refuses them.
    if (!is_marked && !known().contains_key(path)) || stub::read(path).is_some() {
        return Ok(());
    }
    let (for_cluster, for_local) = match is_marked {
        true => (format!("copy {marker:?} to this name"), "delete that file and restart the program"),
        false => ("write the stub again".to_owned(), "restart the program"),
    };
    // SQLite treats a one-byte file as empty.
    let refusal = match fs::metadata(path).map_or(0, |found| found.len()) {
        0 | 1 => {
            "this was a stub, so no local database is created in its place. To use the cluster,".to_owned()
        }
        bytes => format!(
            "this was a stub: expected at most {} bytes, found a file of {bytes}, whose commits would not reach the \
             cluster. To use the cluster, move the file away, import it with `dqlite-node load --replace` if it should \
             replace the database, and",
            stub::BYTES_MAX
        ),
    };
    Err(format!("{refusal} {for_cluster}. To use a local database, {for_local}"))
}

/// Whether a marker exists that we may not read, such as one that root created during an import.
fn is_unreadable(marker: &Path) -> bool {
    fs::metadata(marker).is_ok_and(|found| found.is_file() && found.len() <= stub::BYTES_MAX)
        && fs::File::open(marker).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Writes the marker. Returns whether the stub is new to this process.
pub fn record(path: &Path, content: &[u8]) -> bool {
    let marker = marker_of(path);
    if stub::read(&marker).as_deref() != Some(content) {
        // A program that cannot write the directory cannot replace the stub either.
        let _written = write_marker(&marker, path, content);
    }
    let mut known = known();
    known.len() < PATHS_MAX && known.insert(path.to_owned(), content.to_vec()).is_none()
}

/// Deletes a stub, and the records of it. Another file that has taken its place stays.
pub fn remove_stub(path: &Path) -> io::Result<()> {
    if stub::read(path).is_none() {
        return Ok(());
    }
    known().remove(path);
    fs::remove_file(path).and_then(|()| fs::remove_file(marker_of(path)))
}

fn marker_of(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), SUFFIX.as_ref()]);
    path.with_file_name(name)
}

fn write_marker(marker: &Path, stub: &Path, content: &[u8]) -> io::Result<()> {
    // Replace an outdated or unfinished marker, but no other file of this name.
    if stub::read(marker).is_some() || fs::symlink_metadata(marker).is_ok_and(|found| found.len() == 0) {
        fs::remove_file(marker)?;
    }
    let mode = fs::metadata(stub)?.mode() & 0o666;
    OpenOptions::new().write(true).create_new(true).mode(mode).open(marker)?.write_all(content)
}

/// The stub in the same directory from which this one was copied: it has been opened, and this one has not.
fn find_original(path: &Path, content: &[u8]) -> Option<PathBuf> {
    let last_opened = |path: &Path| stub::read(&marker_of(path)).or_else(|| known().get(path).cloned());
    let own = last_opened(path);
    if own.as_deref() == Some(content) {
        return None;
    }
    // The original may have been edited since its last use, and this one may have been another stub.
    let is_original =
        |other: &PathBuf| last_opened(other).is_some_and(|last| own.is_none() || last == content);
    neighbours(path).filter(|other| is_copy(other, path, content)).find(is_original)
}

/// Another file with this content: one that this process has opened, or one in the same directory.
fn find_copy(path: &Path, content: &[u8]) -> Option<PathBuf> {
    let opened: Vec<PathBuf> =
        known().iter().filter(|(_, other)| *other == content).map(|(path, _)| path.clone()).collect();
    opened
        .into_iter()
        .chain(neighbours(path).take(NEIGHBOURS_MAX))
        .find(|other| is_copy(other, path, content))
}

/// The entries of a file's directory, without markers.
fn neighbours(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = path.parent().and_then(|folder| fs::read_dir(folder).ok()).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|it| !it.as_os_str().as_encoded_bytes().ends_with(SUFFIX.as_bytes()))
}

/// Whether `other` has the content of the stub at `path`, and is not a link to it. It may be a link to another file.
fn is_copy(other: &Path, path: &Path, content: &[u8]) -> bool {
    let identity = |found: &Metadata| (found.dev(), found.ino());
    fs::metadata(other).is_ok_and(|found| {
        found.is_file()
            && found.len() == content.len() as u64
            && fs::metadata(path).is_ok_and(|own| identity(&own) != identity(&found))
    }) && stub::read(other).as_deref() == Some(content)
}

#[cfg(test)]
mod tests {
    use super::{fs, remove_stub};

    #[test]
    fn a_database_that_has_taken_the_place_of_a_stub_is_not_deleted() {
        let path = std::env::temp_dir().join(format!("dqlite-test-replaced-stub-{}", std::process::id()));
        fs::write(&path, b"SQLite format 3\0").unwrap();
        remove_stub(&path).unwrap();
        fs::remove_file(&path).expect("it is still there");
    }
}
