//! Temporary files: journals and the like. They are in memory within a budget of the process, then in an unlinked file
//! on disk. On disk they leave at least as much space free as they use.
//!
//! This is not SQLite's own unix VFS, which keeps global lists and draws names from SQLite's random
//! generator, both of which race in single-thread mode.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use libsqlite3_sys as ffi;

use self::chunks::{CHUNK, Chunk};
use super::control::Control;
use super::main_file::Code;
use crate::base::limits::{
    BUDGETED_UNDO_BYTES_MAX, TEMPORARY_BYTES_MAX, UNDO_BYTES_MAX, is_reserved_descriptor,
};
use crate::base::{ProcessMutex, memory};
use crate::platform;

pub(super) mod chunks;

/// Disk space is reserved in steps of this many bytes.
const DISK_STEP: u64 = 1 << 20;

/// The size of staged data is checked against the transaction limit each time it grows by this many bytes.
const STAGED_STEP: u64 = 1 << 20;

/// Budget of all temporary files together.
pub(super) struct Budget {
    used: AtomicUsize,
    limit: AtomicUsize,
    on_disk: AtomicU64,
    /// Returns the free bytes of the file system with this file.
    free: fn(&File) -> io::Result<u64>,
    /// Creates a file on disk.
    make: fn() -> io::Result<File>,
}

/// The budget of the process.
pub(super) static BUDGET: Budget = Budget::new(TEMPORARY_BYTES_MAX, platform::free_space);

/// The budget of the journals of transactions and savepoints.
pub(super) static UNDO_BUDGET: Budget = Budget::new(UNDO_BYTES_MAX, platform::free_space);

/// From now on the journals of large transactions go to disk: a node of this process has a memory budget.
pub fn limit_undo_memory() {
    UNDO_BUDGET.limit.store(BUDGETED_UNDO_BYTES_MAX, Ordering::Relaxed);
}

impl Budget {
    pub(super) const fn new(limit: usize, free: fn(&File) -> io::Result<u64>) -> Self {
        Self {
            used: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit),
            on_disk: AtomicU64::new(0),
            free,
            make: unlinked_file,
        }
    }

    #[cfg(test)]
    pub(super) const fn with_files_of(self, make: fn() -> io::Result<File>) -> Self {
        Self { make, ..self }
    }

    /// Reserves disk space from the budget. The disk is shared with the whole machine, so a client that fills it with
    /// temporary tables must get an error before other programs do.
    fn take_disk(&self, file: &File, bytes: u64) -> Result<(), Code> {
        let free = (self.free)(file).map_err(|error| write_code(&error))?;
        let fits = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= free);
        let taken = self.on_disk.try_update(Ordering::Relaxed, Ordering::Relaxed, fits);
        taken.map(drop).map_err(|used| {
            log::warn!(
                "temporary files take {used} bytes on disk, {free} are free: the limit is reached, a statement fails"
            );
            ffi::SQLITE_FULL
        })
    }

    fn take(&self, bytes: usize) -> bool {
        let fits =
            |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.limit.load(Ordering::Relaxed));
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_ok()
    }

    fn give_back(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn used(&self) -> (usize, u64) {
        (self.used.load(Ordering::Relaxed), self.on_disk.load(Ordering::Relaxed))
    }
}

/// A file on disk, and its share of the budget.
struct OnDisk {
    budget: &'static Budget,
    file: File,
    counted: u64,
}

impl OnDisk {
    fn new(budget: &'static Budget) -> Result<Self, Code> {
        let limit = platform::descriptor_limit();
        let file = (budget.make)().map_err(|error| write_code(&error))?;
        if is_reserved_descriptor(file.as_raw_fd().unsigned_abs().into(), limit) {
            log::warn!("no file descriptor is free for a temporary file: a statement fails");
            return Err(ffi::SQLITE_CANTOPEN);
        }
        Ok(Self { budget, file, counted: 0 })
    }

    /// Reserves budget up to `end`.
    fn reach(&mut self, end: u64) -> Result<(), Code> {
        if end > self.counted {
            let missing = (end - self.counted).checked_next_multiple_of(DISK_STEP).ok_or(ffi::SQLITE_FULL)?;
            self.budget.take_disk(&self.file, missing)?;
            self.counted += missing;
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), Code> {
        self.file.write_all_at(bytes, offset).map_err(|error| write_code(&error))
    }

    fn set_len(&mut self, len: u64) -> Result<(), Code> {
        self.reach(len)?;
        self.file.set_len(len).map_err(|_| ffi::SQLITE_IOERR_TRUNCATE)?;
        self.give_back(self.counted.saturating_sub(len) / DISK_STEP * DISK_STEP);
        Ok(())
    }

    fn give_back(&mut self, bytes: u64) {
        self.budget.on_disk.fetch_sub(bytes, Ordering::Relaxed);
        self.counted -= bytes;
    }
}

impl Drop for OnDisk {
    fn drop(&mut self) {
        self.give_back(self.counted);
    }
}

/// One temporary file.
pub(super) struct TempFile {
    budget: &'static Budget,
    /// The content while it is in memory, in chunks of [`CHUNK`] bytes; zeros beyond `len`.
    chunks: Vec<Chunk>,
    len: u64,
    /// The content once it did not fit in memory.
    disk: Option<OnDisk>,
    /// The connection whose transaction will hold the content of this file.
    staged_for: Option<Arc<Control>>,
}

impl TempFile {
    pub(super) fn new(budget: &'static Budget) -> Self {
        Self { budget, chunks: Vec::new(), len: 0, disk: None, staged_for: None }
    }

    /// Marks the file as holding data that this connection stages for its transaction.
    pub(super) fn staged_for(mut self, control: Option<Arc<Control>>) -> Self {
        self.staged_for = control;
        self
    }

    pub(super) fn size(&self) -> u64 {
        self.len
    }

    /// Fills `out` from `offset` on. Returns whether all of it lies within the file; the rest is zeros.
    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> Result<bool, Code> {
        let wanted = out.len();
        let left = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let (inside, beyond) = out.split_at_mut(wanted.min(left));
        beyond.fill(0);
        match &self.disk {
            Some(disk) => disk.file.read_exact_at(inside, offset).map_err(|_| ffi::SQLITE_IOERR_READ)?,
            None => {
                for (chunk, within, part) in pieces_mut(offset, inside) {
                    let from =
                        self.chunks.get(chunk).and_then(|bytes| bytes.get(within..within + part.len()));
                    part.copy_from_slice(from.ok_or(ffi::SQLITE_IOERR_READ)?);
                }
            }
        }
        Ok(beyond.is_empty())
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Code> {
        let end = offset.checked_add(bytes.len() as u64).ok_or(ffi::SQLITE_FULL)?;
        // An index of a temporary table is not part of the transaction.
        if let Some(control) = self.staged_for.as_ref().filter(|control| control.holds_lock())
            && end / STAGED_STEP > self.len / STAGED_STEP
        {
            control.check_commit(end)?;
        }
        if self.disk.is_none() && !self.reach(end) {
            self.spill()?;
        }
        match &mut self.disk {
            Some(disk) => {
                disk.reach(end)?;
                disk.write(offset, bytes)?;
            }
            None => {
                let mut at = offset;
                let mut rest = bytes;
                while !rest.is_empty() {
                    let (chunk, within) = place(at);
                    let (part, next) = rest.split_at(rest.len().min(CHUNK - within));
                    let to =
                        self.chunks.get_mut(chunk).and_then(|to| to.get_mut(within..within + part.len()));
                    to.ok_or(ffi::SQLITE_IOERR_WRITE)?.copy_from_slice(part);
                    at += part.len() as u64;
                    rest = next;
                }
            }
        }
        self.len = self.len.max(end);
        Ok(())
    }

    pub(super) fn truncate(&mut self, len: u64) -> Result<(), Code> {
        match &mut self.disk {
            Some(disk) => disk.set_len(len)?,
            None if len > self.len => {
                if !self.reach(len) {
                    self.spill()?;
                    return self.truncate(len);
                }
            }
            None => {
                let (last, within) = place(len);
                let kept = if within == 0 { last } else { last + 1 };
                self.drop_chunks(kept);
                if let Some(tail) = self.chunks.get_mut(last).and_then(|chunk| chunk.get_mut(within..)) {
                    tail.fill(0);
                }
            }
        }
        self.len = len;
        Ok(())
    }

    /// Extends the memory up to `end`, if the budget allows.
    fn reach(&mut self, end: u64) -> bool {
        let Ok(count) = usize::try_from(end.div_ceil(CHUNK as u64)) else { return false };
        let missing = count.saturating_sub(self.chunks.len());
        // If memory is short, the content goes to the disk.
        let room = missing == 0 || memory::has_room(missing.saturating_mul(CHUNK));
        let fits = room && missing.checked_mul(CHUNK).is_some_and(|bytes| self.budget.take(bytes));
        if fits {
            self.chunks.extend((0..missing).map(|_| chunks::take()));
        }
        fits
    }

    fn drop_chunks(&mut self, kept: usize) {
        let dropped = self.chunks.len().saturating_sub(kept);
        chunks::give_back(self.chunks.drain(self.chunks.len() - dropped..));
        self.budget.give_back(dropped * CHUNK);
    }

    fn spill(&mut self) -> Result<(), Code> {
        let mut disk = OnDisk::new(self.budget)?;
        disk.reach(self.len)?;
        for (at, chunk) in (0u64..).step_by(CHUNK).zip(&self.chunks) {
            disk.write(at, chunk)?;
        }
        disk.set_len(self.len)?;
        self.drop_chunks(0);
        self.disk = Some(disk);
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn is_on_disk(&self) -> bool {
        self.disk.is_some()
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        self.drop_chunks(0);
    }
}

/// The chunk of an offset, and the offset within it.
fn place(offset: u64) -> (usize, usize) {
    let chunk = usize::try_from(offset / CHUNK as u64).unwrap_or(usize::MAX);
    (chunk, usize::try_from(offset % CHUNK as u64).unwrap_or_default())
}

/// Splits `bytes`, which lie at `offset`, at the ends of chunks.
fn pieces_mut(offset: u64, bytes: &mut [u8]) -> impl Iterator<Item = (usize, usize, &mut [u8])> {
    let mut at = offset;
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (chunk, within) = place(at);
        let len = rest.len().min(CHUNK - within);
        let (part, next) = std::mem::take(&mut rest).split_at_mut(len);
        at += len as u64;
        rest = next;
        Some((chunk, within, part))
    })
}

fn write_code(error: &io::Error) -> Code {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ffi::SQLITE_FULL,
        _ => ffi::SQLITE_IOERR_WRITE,
    }
}

/// The data directories of this process, which are tried after SQLite's usual temporary directories. In a
/// container with a read-only root, nothing else is writable.
static FALLBACKS: ProcessMutex<Vec<Arc<Path>>> = ProcessMutex::new(Vec::new());

/// Allows temporary files in a data directory until it is dropped.
#[derive(Debug)]
pub struct TempFallback(Arc<Path>);

impl TempFallback {
    pub fn new(directory: &Path) -> Self {
        // The host may change its working directory.
        let directory: Arc<Path> = std::path::absolute(directory).as_deref().unwrap_or(directory).into();
        FALLBACKS.lock().push(Arc::clone(&directory));
        Self(directory)
    }
}

impl Drop for TempFallback {
    fn drop(&mut self) {
        FALLBACKS.lock().retain(|directory| !Arc::ptr_eq(directory, &self.0));
    }
}

/// A file without a name, in the first directory in which one can be created.
///
/// # Errors
/// No directory allows it.
pub fn unlinked_file() -> io::Result<File> {
    let named = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(std::env::var_os).map(PathBuf::from);
    let usual = ["/var/tmp", "/tmp", "."].into_iter().map(PathBuf::from);
    let fallbacks = FALLBACKS.lock().clone();
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for directory in named.chain(usual).map(Arc::from).chain(fallbacks) {
        outcome = platform::unlinked_file(&directory);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}
