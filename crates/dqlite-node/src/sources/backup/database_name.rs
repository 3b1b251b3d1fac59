//! Maps database names to file names in a backup directory. A database name may contain slashes or any other bytes, and
//! may be too long for a file name.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::files;

/// Limit for the name of a database's file: SQLite appends `-journal`, and file systems take 255 bytes.
const FILE_NAME_BYTES_MAX: usize = 247;

/// A database whose file name is too long or taken gets a subdirectory with these two files: its name and its content.
const LONG: [&str; 2] = ["name", "database"];

/// Where a database goes in the directory of a backup. `number` is a different one for each.
pub fn to_path(directory: &Path, database: &[u8], number: usize) -> anyhow::Result<PathBuf> {
    let name = to_file(database);
    // File systems that ignore case, as on macOS, have one file for `app` and `App`.
    if name.len() <= FILE_NAME_BYTES_MAX && !directory.join(&name).exists() {
        return Ok(directory.join(name));
    }
    // No database's file has this name.
    let own = directory.join(format!("%%{number}"));
    fs::create_dir(&own).with_context(|| format!("{}: cannot write there", own.display()))?;
    files::replace(&own.join(LONG[0]), database, 0o600)?;
    // Sync before the backup is renamed. Otherwise a crash could drop this subdirectory from the finished backup.
    files::sync_names(directory)?;
    Ok(own.join(LONG[1]))
}

/// The inverse of [`to_path`]: the database name and file for an entry of a backup directory.
pub fn from_path(path: PathBuf) -> anyhow::Result<(Vec<u8>, PathBuf)> {
    if path.is_dir() {
        let name = path.join(LONG[0]);
        let found = fs::read(&name).with_context(|| name.display().to_string())?;
        return Ok((found, path.join(LONG[1])));
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok((from_file(&name)?, path))
}

/// The names and files of the databases in a backup that is being written, in the order of their names.
pub fn list(directory: &Path) -> anyhow::Result<Vec<(Vec<u8>, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !files::is_of_system(&entry.file_name()) {
            found.push(from_path(entry.path())?);
        }
    }
    found.sort();
    Ok(found)
}

/// Percent-encodes a database name, except for letters, digits and a few punctuation characters.
pub(super) fn to_file(database: &[u8]) -> String {
    let mut name = String::new();
    for (at, byte) in database.iter().copied().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'-' => name.push(char::from(byte)),
            b'.' if at > 0 => name.push('.'),
            other => name.push_str(&format!("%{other:02x}")),
        }
    }
    // When it opens the database `x`, SQLite treats `x-shm` as its own file and deletes it. On a case-insensitive file
    // system the same goes for `x-WAL`.
    let is_sqlites = |end: &str| ["shm", "wal", "journal"].iter().any(|its| end.eq_ignore_ascii_case(its));
    let parts = name.rsplit_once('-').filter(|(_, end)| is_sqlites(end));
    parts.map(|(start, end)| format!("{start}%2d{end}")).unwrap_or(name)
}

/// The database's name.
pub(super) fn from_file(name: &str) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest = name.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let digits = [rest.next(), rest.next()].map(|digit| char::from(digit.unwrap_or(0)).to_digit(16));
        let [Some(high), Some(low)] = digits else {
            anyhow::bail!("{name}: expected two hexadecimal digits after %");
        };
        bytes.push(u8::try_from(high * 16 + low).unwrap_or_default());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::{from_file, from_path, to_file, to_path};

    #[test]
    fn a_database_whose_file_name_is_taken_gets_a_subdirectory() {
        let place = tempfile::tempdir().unwrap();
        // What `App` finds after `app`, where case is ignored.
        std::fs::write(place.path().join("App"), "").unwrap();
        let file = to_path(place.path(), b"App", 1).unwrap();
        assert!(!file.exists());
        assert_eq!(from_path(file.parent().unwrap().to_owned()).unwrap(), (b"App".to_vec(), file));
    }

    #[test]
    fn any_name_comes_back() {
        for (database, file) in [
            ("app", "app"),
            ("app.db", "app.db"),
            (".x", "%2ex"),
            ("a/../b", "a%2f..%2fb"),
            ("ä%", "%c3%a4%25"),
            ("app-shm", "app%2dshm"),
            ("app-WAL", "app%2dWAL"),
            ("a-b-Journal", "a-b%2dJournal"),
        ] {
            assert_eq!(to_file(database.as_bytes()), file);
            assert_eq!(from_file(file).unwrap(), database.as_bytes());
        }
        assert_eq!(from_file(&to_file(b"\xff")).unwrap(), b"\xff");
        for wrong in ["%", "%2", "%zz"] {
            from_file(wrong).unwrap_err();
        }
    }
}
