//! Copies of a log whose writes a recovery is about to drop. Each is a subdirectory `dropped-N` that `export` can read.
//!
//! Closed segments and snapshots never change, so the copy has hard links to them where the file system allows that.
//! The page file does change, so the slots that the snapshot refers to are copied. No release of the C library looks
//! into subdirectories.
//!
//! A copy is made under another name, and renamed once it is durable. Only an operator deletes a finished one.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::base::health::shell_word;
use crate::base::limits::SEGMENT_BYTES;
use crate::base::{SLOT_BYTES, slot_offset};
use crate::disk::{Disk, Folders};
use crate::format::names::{FileName, PAGES};
use crate::format::page_table::PageTable;

const PREFIX: &str = "dropped-";

/// The name of an unfinished copy. It must not begin with `tmp-`: a start would try to delete that as a file.
const PARTIAL: &str = "dropped.partial";

/// Bytes that are copied at a time.
const CHUNK_BYTES: usize = 64 * SLOT_BYTES;

/// The files of a log.
#[derive(Debug, Default)]
pub(super) struct LogFiles {
    /// The snapshot's files and the closed segments after it, with their sizes.
    pub(super) immutable: Vec<(String, u64)>,
    /// The snapshot's data file, if it is a page table.
    pub(super) table: Option<String>,
}

/// The names of the finished copies, the oldest first.
pub fn list<D: Folders>(disk: &mut D) -> io::Result<Vec<String>> {
    let mut names = disk.folders(|name| number(name).is_some())?;
    names.sort_by_key(|name| number(name));
    Ok(names)
}

/// What an operator should do about the copy at this path.
pub fn remedy(path: &Path) -> String {
    format!("{}, then delete {}", export_advice(path), shell_word(&path.to_string_lossy()))
}

/// How to save the writes in the copy or the data directory at this path.
pub fn export_advice(path: &Path) -> String {
    format!("save them with `dqlite-node export --from {} --all FOLDER`", shell_word(&path.to_string_lossy()))
}

fn number(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX).filter(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
}

/// Deletes the copy that a crash has left unfinished, if there is one. Nothing was dropped for it.
pub fn discard_partial<D: Folders>(disk: &mut D) -> io::Result<()> {
    let mut folder = match disk.open_folder(PARTIAL) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        folder => folder?,
    };
    for (name, _) in folder.list()? {
        folder.unlink(&name)?;
    }
    disk.remove_folder(PARTIAL)
}

/// Makes a copy of these files, and returns its name. That name is not durable yet.
pub(super) fn keep<D: Folders>(disk: &mut D, files: &LogFiles) -> io::Result<String> {
    let earlier = list(disk)?;
    // A node that restarts before it has dropped anything would otherwise fill the disk with equal copies.
    if let Some(newest) = earlier.last()
        && is_copy_of(disk, newest, files).unwrap_or(false)
    {
        return Ok(newest.clone());
    }
    let last = earlier.last().and_then(|name| number(name)).unwrap_or(0);
    let name = format!("{PREFIX}{}", last.saturating_add(1));
    discard_partial(disk)?;
    let kept = fill_partial(disk, files).and_then(|()| disk.rename(PARTIAL, &name));
    if kept.is_err() {
        // The first error is more informative, and the next attempt or start tries again.
        let _ = discard_partial(disk);
    }
    kept.map(|()| name)
}

fn is_copy_of<D: Folders>(disk: &mut D, name: &str, files: &LogFiles) -> io::Result<bool> {
    let mut folder = disk.open_folder(name)?;
    let found = folder.list()?;
    let has_pages = files.table.is_none() || found.iter().any(|(name, _)| name == PAGES);
    if !has_pages || !files.immutable.iter().all(|file| found.contains(file)) {
        return Ok(false);
    }
    // The segments of two histories can have equal names. A snapshot's name includes the time when it was taken.
    for (name, _) in &files.immutable {
        if matches!(FileName::parse(name), FileName::Closed(..))
            && disk.read_all(name)? != folder.read_all(name)?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn fill_partial<D: Folders>(disk: &mut D, files: &LogFiles) -> io::Result<()> {
    disk.create_folder(PARTIAL)?;
    let mut folder = disk.open_folder(PARTIAL)?;
    for (name, size) in &files.immutable {
        if disk.link(name, &mut folder).is_err() {
            copy(disk, &mut folder, name, &[(0, *size)])?;
        }
    }
    if let Some(table) = &files.table {
        let table = PageTable::decode(&disk.read_all(table)?).map_err(io::Error::other)?;
        copy(disk, &mut folder, PAGES, &slot_ranges(table.slots()))?;
    }
    // Sync before the rename. Otherwise a crash can leave a finished copy without some of its files.
    folder.sync_dir()
}

/// The offsets and lengths of the page file's header and of these slots, with adjacent ones joined.
fn slot_ranges(slots: impl Iterator<Item = u32>) -> Vec<(u64, u64)> {
    let mut slots: Vec<u32> = slots.chain([0]).collect();
    slots.sort_unstable();
    slots.dedup();
    let runs = slots.chunk_by(|slot, next| slot + 1 == *next);
    runs.filter_map(|run| Some((slot_offset(*run.first()?), run.len() as u64 * SLOT_BYTES as u64))).collect()
}

/// Copies these ranges of a file, each an offset and a length, to the same offsets of a new one.
fn copy<D: Disk>(disk: &mut D, folder: &mut D, name: &str, ranges: &[(u64, u64)]) -> io::Result<()> {
    let needed: u64 = ranges.iter().map(|(_, len)| len).sum();
    let free = disk.free_bytes().unwrap_or(u64::MAX);
    // Each attempt would fill the disk otherwise. The node still has to store its term and the leader's entries.
    if free < needed.saturating_add(SEGMENT_BYTES) {
        let text =
            format!("not enough disk space for a copy of '{name}': {needed} bytes needed, {free} free");
        return Err(io::Error::new(ErrorKind::StorageFull, text));
    }
    let original = disk.open(name)?;
    let mut file = folder.create(name)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    for &(start, len) in ranges {
        for offset in (start..start + len).step_by(CHUNK_BYTES) {
            buffer.resize(usize::try_from(start + len - offset).unwrap_or(usize::MAX).min(CHUNK_BYTES), 0);
            let read = disk.read_at(&original, offset, &mut buffer)?;
            buffer.truncate(read);
            folder.write_at(&mut file, offset, &buffer)?;
        }
    }
    // Sync before the folder's rename. Otherwise a crash can leave a finished copy with an empty file.
    folder.sync(&mut file)
}
