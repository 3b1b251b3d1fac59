//! Restore: makes the data directory of a new cluster from SQLite files.
//!
//! The databases become the first snapshot, with the node as the only member. So every release of the C
//! library starts with the directory, too, and nodes that join get the databases as from any leader. With a memory
//! budget large databases go to the page file instead, as that node's own snapshots would have them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dqlite_formats::btree::header;

use super::failure::AdminError;
use crate::base::limits::DATABASE_NAME_BYTES_MAX;
use crate::base::{Role, Term};
use crate::codec::membership::{Configuration, Server, SnapshotMeta};
use crate::disk::{DirectoryLock, RealDisk, SharedDisk};
use crate::format::snapshot::SnapshotDatabase;
use crate::pages::{PAGE_NO_MAX, StoredPage, page1};
use crate::runtime::node::PAGE_BYTES;
use crate::runtime::os::clock;
use crate::runtime::settings::MemorySetting;
use crate::runtime::snapshot::pages::{SnapshotPages, committed};
use crate::runtime::{NodeOptions, page_file};
use crate::session::is_name_allowed;
use crate::storage::page_file::PageFile;
use crate::storage::snapshots::Compression;
use crate::storage::{PageSource, SnapshotHeader, loader, write_snapshot};

/// Pages that are read from a file at a time.
const PAGES_AT_ONCE: u32 = 64;

/// A database to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseFile {
    /// The name that clients will open.
    pub name: Vec<u8>,
    /// An SQLite file that nobody changes meanwhile.
    pub path: PathBuf,
}

/// Makes the node's directory that of a new cluster with these databases.
///
/// # Errors
/// `DQLITE_MISUSE` for names that no client could open; `DQLITE_ERROR` if the directory has a node already, if a file
/// is not a database that a node can have, or if the disk fails. The directory has no node then. After a crash
/// it has the whole node, or the call can be repeated.
pub fn restore(options: &NodeOptions, databases: &[DatabaseFile]) -> Result<(), AdminError> {
    const CALL: &str = "dqlite_node_restore()";
    check_names(databases).map_err(|text| AdminError::misuse(format!("{CALL}: {text}")))?;
    write(options, databases).map_err(|text| AdminError::error(format!("{CALL}: {text}")))
}

fn check_names(databases: &[DatabaseFile]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    for DatabaseFile { name, .. } in databases {
        let shown = String::from_utf8_lossy(name);
        if name.len() > DATABASE_NAME_BYTES_MAX {
            let max = DATABASE_NAME_BYTES_MAX;
            let found = name.len();
            return Err(format!("expected a database name of at most {max} bytes, found one of {found}"));
        }
        if !is_name_allowed(name) {
            return Err(format!("expected the name of a database, found '{shown}'"));
        }
        if !names.insert(name) {
            return Err(format!("expected each database once, found '{shown}' twice"));
        }
    }
    Ok(())
}

fn write(options: &NodeOptions, databases: &[DatabaseFile]) -> Result<(), String> {
    let sources = databases.iter().map(SourceFile::open).collect::<Result<Vec<_>, _>>()?;
    let _lock = DirectoryLock::take(&options.directory).map_err(|error| error.to_string())?;
    let mut disk = RealDisk::open(&options.directory).map_err(|error| error.to_string())?;
    if !loader::make_new(&mut disk).map_err(|error| error.to_string())? {
        let place = options.directory.display();
        return Err(format!("expected an empty directory, but '{place}' has a node, or a part of one"));
    }
    super::identity::restoring(&mut disk, |disk| begin(disk, options, &sources))
}

fn begin<D: SharedDisk>(disk: &mut D, options: &NodeOptions, sources: &[SourceFile]) -> Result<(), String> {
    let servers = vec![Server { id: options.id, address: options.address.clone(), role: Role::Voter }];
    let meta = SnapshotMeta {
        index: loader::RESTORED_AT,
        term: Term(1),
        configuration: Configuration { servers },
        configuration_index: loader::RESTORED_AT,
    };
    let header = SnapshotHeader::new(meta, clock::boot_ms());
    let bytes = sources.iter().map(|source| u64::from(source.n_pages) * u64::from(PAGE_BYTES)).sum();
    if let MemorySetting::Budget(budget) = options.settings.memory
        && budget.wants_table(bytes)
    {
        let file = PageFile::open(disk, page_file::offline(budget))
            .map_err(|error| format!("page file: {error}"))?;
        let begun = begin_with_table(disk, &file, &header, sources);
        file.close(disk);
        return begun;
    }
    let written = if options.compression {
        Compression::with_retry(true, |compression| compression.write_snapshot(disk, &header, sources))
    } else {
        // No fallback to compression: the directory may be meant for a library without LZ4.
        write_snapshot(disk, &header, sources, false)
    };
    let snapshot = written.map_err(|error| error.to_string())?;
    loader::begin_with(disk, &snapshot).map_err(|error| error.to_string())
}

fn begin_with_table<D: SharedDisk>(
    disk: &mut D,
    file: &PageFile,
    header: &SnapshotHeader,
    sources: &[SourceFile],
) -> Result<(), String> {
    file.adopt(disk, None)?;
    let pages = SnapshotPages::for_table(file);
    let found = sources.iter().map(|source| source.import(&pages)).collect::<Result<Vec<_>, _>>()?;
    let snapshot = file
        .write_snapshot(disk, header, committed(&pages.databases(&found)?))
        .map_err(|failure| failure.text)?;
    loader::begin_with(disk, &snapshot).map_err(|error| error.to_string())
}

/// An SQLite file as a source of pages for a snapshot. It is open only during a read, since there may be
/// thousands.
struct SourceFile {
    name: Vec<u8>,
    shown: String,
    path: PathBuf,
    /// Page 1 in its stored form.
    first: Vec<u8>,
    n_pages: u32,
    /// Pages that were read ahead, and the number of the first.
    ahead: RefCell<(u32, Vec<u8>)>,
}

impl SourceFile {
    fn open(database: &DatabaseFile) -> Result<Self, String> {
        let shown = database.path.display().to_string();
        let failed = |error: io::Error| format!("{shown}: {error}");
        let found = fs::metadata(&database.path).map_err(failed)?;
        if !found.is_file() {
            return Err(format!("{shown}: expected an SQLite file"));
        }
        // SQLite keeps its other files beside the target of a link.
        let target = fs::canonicalize(&database.path).map_err(failed)?;
        for kind in ["-wal", "-journal"] {
            let mut beside = target.clone().into_os_string();
            beside.push(kind);
            if fs::metadata(beside).is_ok_and(|found| found.len() > 0) {
                return Err(format!(
                    "{shown}: expected a closed database, found a file with {kind}: open it with SQLite once"
                ));
            }
        }
        let file = open_source(&target).map_err(failed)?;
        let mut first = Vec::new();
        file.take(PAGE_BYTES.into()).read_to_end(&mut first).map_err(failed)?;
        let n_pages = check_header(&first, found.len()).map_err(|text| format!("{shown}: {text}"))?;
        // Convert page 1 to its stored form, as if it had replaced a zeroed page.
        let stored = page1::normalise(&first, &vec![0; first.len()], n_pages);
        let first = stored.map_or(first, |page| page.as_slice().to_vec());
        let name = database.name.clone();
        let ahead = RefCell::default();
        Ok(Self { name, shown, path: target, first, n_pages, ahead })
    }

    /// Adds all its pages to `pages`.
    fn import(&self, pages: &SnapshotPages<'_>) -> Result<SnapshotDatabase<StoredPage>, String> {
        let mut stored = Vec::with_capacity(self.n_pages as usize);
        let mut image = Vec::new();
        for number in 1..=self.n_pages {
            image.clear();
            self.page(number, &mut image).map_err(|error| error.to_string())?;
            stored.push(pages.add(image.as_slice().into())?);
        }
        Ok(SnapshotDatabase {
            name: self.name.clone(),
            page_size: PAGE_BYTES,
            n_pages: self.n_pages,
            pages: stored,
        })
    }

    /// Reads pages from `number` on.
    fn read(&self, number: u32) -> io::Result<Vec<u8>> {
        let count = PAGES_AT_ONCE.min(self.n_pages.saturating_sub(number) + 1);
        let mut pages = vec![0; count as usize * PAGE_BYTES as usize];
        open_source(&self.path)?.read_exact_at(&mut pages, u64::from(number - 1) * u64::from(PAGE_BYTES))?;
        Ok(pages)
    }
}

#[expect(clippy::disallowed_methods, reason = "the user's file is outside the data directory")]
fn open_source(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Checks the first page of a file of this length; returns the number of pages.
fn check_header(first: &[u8], length: u64) -> Result<u32, String> {
    if !first.starts_with(header::MAGIC) {
        return Err("expected an SQLite file".to_owned());
    }
    let size = header::stated_page_size(first);
    let reserved = header::reserved_bytes(first);
    if size != PAGE_BYTES || reserved != 0 {
        return Err(format!(
            "expected pages of {PAGE_BYTES} bytes with 0 reserved, found {size} with {reserved}: copy it into a new \
             database with .dump of SQLite's shell"
        ));
    }
    let n_pages = u32::try_from(length / u64::from(PAGE_BYTES)).unwrap_or(u32::MAX);
    if first.len() < PAGE_BYTES as usize || !length.is_multiple_of(PAGE_BYTES.into()) || n_pages > PAGE_NO_MAX
    {
        return Err(format!("expected whole pages of {PAGE_BYTES} bytes, found {length} bytes"));
    }
    match header::page_count(first) {
        Some(count) if count > n_pages => {
            Err(format!("expected {count} pages, found {n_pages}: the file is truncated"))
        }
        // A program may have reserved space after the last page.
        count => Ok(count.unwrap_or(n_pages)),
    }
}

impl PageSource for SourceFile {
    fn name(&self) -> &[u8] {
        &self.name
    }

    fn page_size(&self) -> u32 {
        PAGE_BYTES
    }

    fn n_pages(&self) -> u32 {
        self.n_pages
    }

    fn page(&self, number: u32, out: &mut Vec<u8>) -> io::Result<()> {
        if number == 1 {
            out.extend_from_slice(&self.first);
            return Ok(());
        }
        let mut ahead = self.ahead.borrow_mut();
        let range = |first: u32| {
            let start = number.checked_sub(first)? as usize * PAGE_BYTES as usize;
            Some(start..start + PAGE_BYTES as usize)
        };
        if range(ahead.0).is_none_or(|range| ahead.1.get(range).is_none()) {
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", self.shown));
            *ahead = (number, self.read(number).map_err(named)?);
        }
        let page = range(ahead.0).and_then(|range| ahead.1.get(range));
        out.extend_from_slice(page.ok_or(io::ErrorKind::UnexpectedEof)?);
        if number == self.n_pages {
            *ahead = Default::default();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
