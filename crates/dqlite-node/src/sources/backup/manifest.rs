//! The manifest of a backup directory: its databases, each with a checksum. It shows what a disk or a transfer has
//! damaged or lost since the backup was made.
//!
//! The first line has the number of databases, so that a truncated manifest is noticed. Each further line has a file's
//! XXH3 and the database's escaped name. The file is hidden, since earlier releases take other files for databases.

use std::fs::{self, File};
use std::hash::Hasher;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use twox_hash::XxHash3_64;

use super::database_name::{from_file, list, to_file};
use crate::files;
use crate::terminal::progress::Progress;

const NAME: &str = ".manifest";

/// The start of the first line.
const HEAD: &str = "dqlite backup, xxh3, databases: ";

const BUFFER_BYTES: usize = 1 << 20;

/// Writes the manifest of a new backup, whose directory has nothing but its databases.
pub fn write(directory: &Path, progress: &Progress) -> anyhow::Result<()> {
    let mut lines = Vec::new();
    progress.stage("writing the manifest", None);
    for (name, path) in list(directory)? {
        let sum = checksum(&path, progress).context("the new file cannot be read back, so check its disk")?;
        lines.push(format!("{sum:016x} {}\n", to_file(&name)));
    }
    let text = format!("{HEAD}{}\n{}", lines.len(), lines.concat());
    files::replace(&directory.join(NAME), text.as_bytes(), 0o600)
}

/// Describes each database of the manifest that is missing or has changed. `find` returns a database's file. A directory
/// without a manifest has no differences.
pub fn differences(
    directory: &Path,
    find: impl Fn(&[u8]) -> Option<PathBuf>,
    progress: &Progress,
) -> anyhow::Result<Vec<String>> {
    let path = directory.join(NAME);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.with_context(|| path.display().to_string())?,
    };
    let Some(listed) = parse(&bytes) else {
        return Ok(vec![format!("{}: expected a list of databases, found a damaged file", path.display())]);
    };
    let mut found = Vec::new();
    for (name, expected) in listed {
        let Some(file) = find(&name) else {
            found.push(format!(
                "{}: expected a database, found none",
                directory.join(to_file(&name)).display()
            ));
            continue;
        };
        let place = file.display();
        let sum = checksum(&file, progress).with_context(|| place.to_string())?;
        if sum != expected {
            found.push(format!(
                "{place} has changed since the backup: expected checksum {expected:016x}, found {sum:016x}"
            ));
        }
    }
    Ok(found)
}

/// The names of the databases, with their checksums.
fn parse(bytes: &[u8]) -> Option<Vec<(Vec<u8>, u64)>> {
    let mut lines = std::str::from_utf8(bytes).ok()?.lines();
    let count: usize = lines.next()?.strip_prefix(HEAD)?.parse().ok()?;
    let entry = |line: &str| {
        let (sum, name) = line.split_once(' ')?;
        Some((from_file(name).ok()?, u64::from_str_radix(sum, 16).ok()?))
    };
    lines.map(entry).collect::<Option<Vec<_>>>().filter(|listed| listed.len() == count)
}

fn checksum(path: &Path, progress: &Progress) -> io::Result<u64> {
    let mut file = progress.reading(File::open(path)?);
    let mut hasher = XxHash3_64::new();
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while file.by_ref().take(BUFFER_BYTES as u64).read_to_end(&mut buffer)? > 0 {
        hasher.write(&buffer);
        buffer.clear();
    }
    Ok(hasher.finish())
}
