//! Writer of the data directory of a running node: all its changes, one call at a time.
//!
//! Every call returns when its effect is durable. After a crash at any moment a node can start on the directory, with
//! every acknowledged entry and none that was truncated. That holds for this library and for the C one, except for one
//! moment of a truncation, which only this library repairs.
//!
//! Invariants:
//! - Bytes go only into segments whose name and length are durable ([`super::segment_file`]).
//! - After the last good batch of the segment in use there are zeros before the next batch is written.
//! - Closed segments get their names in the order of the log, each durably before the next.
//! - *The anchor*: open segments carry no index. While one of them may have entries, the newest closed segment ends
//!   right before it, or there is none and it begins right after the newest snapshot (or at index 1).
//! - After a failure other than a full disk nothing is written any more.

mod ahead;
mod begin;
mod erase;
mod install;
mod space;
#[cfg(test)]
pub(super) mod tests;
mod truncate;

use std::collections::VecDeque;

use super::dropped::{self, LogFiles};
use super::io::{Io, StorageError};
use super::loader::Loaded;
use super::records;
use super::segment_file::{Closing, OpenSegment, Preparation};
use super::snapshots::complete_snapshots;
use crate::base::limits::{BATCH_ENTRIES_MAX, SEGMENT_BYTES, WRITE_BYTES_MAX};
use crate::base::{BrokenInvariant, Entry, Index, Lineage, NodeId, Term};
use crate::disk::{Disk, Folders};
use crate::format::metadata::Metadata;
use crate::format::names::{self, FileName};
use crate::format::segment::{Before, batch_bytes, batch_data, encode_batch_head, imitates_head};

/// Bytes per write call, unless one part of a payload has more. A buffer of this size stays in the processor's cache.
const PIECE_BYTES_MAX: usize = 256 << 10;

/// How large the buffer stays between appends. It grows by doubling.
const BUFFER_BYTES_KEPT: usize = 2 * PIECE_BYTES_MAX;

/// Payload bytes of a batch with several entries: enough for all that usually share a sync.
const BATCH_BYTES_MAX: usize = 2 * WRITE_BYTES_MAX;

/// Settings of the writer; none of them changes what can be read back.
#[derive(Clone, Debug)]
pub struct WriterConfig {
    /// The size of a segment is a multiple of this many bytes.
    pub block_size: u64,
    /// The size at which a segment is full.
    pub segment_bytes: u64,
    /// Whether segments are written with zeros ahead of time: twice the bytes, half the time of a sync.
    pub prewrite: bool,
}

impl Default for WriterConfig {
    fn default() -> Self {
        Self { block_size: 4096, segment_bytes: SEGMENT_BYTES, prewrite: true }
    }
}

/// The part of the loader's result that the writer starts from.
#[derive(Clone, Debug, Default)]
pub struct WriterState {
    /// The index of the next entry: one past the last one of log and snapshot.
    pub next_index: Index,
    /// The version of the newest metadata; 0 when there is none.
    pub metadata_version: u64,
    /// The closed segments that hold the log, ascending.
    pub closed: Vec<(Index, Index)>,
    /// The last index that the newest snapshot covers; 0 when there is none.
    pub snapshot_index: Index,
    /// Whether that snapshot is a page table.
    pub snapshot_is_table: bool,
}

impl<P> From<&Loaded<P>> for WriterState {
    fn from(loaded: &Loaded<P>) -> Self {
        Self {
            next_index: loaded.last_index.next(),
            metadata_version: loaded.metadata_version,
            closed: loaded.closed_segments.clone(),
            snapshot_index: loaded.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.index),
            snapshot_is_table: loaded.snapshot.as_ref().is_some_and(|it| it.table_name().is_some()),
        }
    }
}

/// The only writer of a running node's data directory.
#[derive(Debug)]
pub struct DirectoryWriter<D: Disk> {
    io: Io<D>,
    config: WriterConfig,
    next_index: Index,
    snapshot_index: Index,
    snapshot_is_table: bool,
    metadata_version: u64,
    closed: VecDeque<(Index, Index)>,
    closing: VecDeque<Closing<D::File>>,
    current: Option<OpenSegment<D::File>>,
    preparation: Option<Preparation<D::File>>,
    /// The name of a segment that another thread is preparing.
    in_preparation: Option<String>,
    /// Set while a snapshot needs the free disk space, so that none is preallocated.
    is_unreserved: bool,
    counter: u64,
    /// Files that do not belong to the log any more and must be deleted before anything else is written.
    obsolete: Vec<String>,
    /// Whether the deletion of some may not be durable yet.
    obsolete_unsynced: bool,
    begun: bool,
    buffer: Vec<u8>,
}

impl<D: Disk> DirectoryWriter<D> {
    /// A writer that continues the loader's result. Changes nothing yet.
    pub fn new(disk: D, state: WriterState, config: WriterConfig) -> Self {
        Self {
            io: Io::new(disk),
            config,
            next_index: Index(state.next_index.0.max(1)),
            snapshot_index: state.snapshot_index,
            snapshot_is_table: state.snapshot_is_table,
            metadata_version: state.metadata_version,
            closed: state.closed.into(),
            closing: VecDeque::new(),
            current: None,
            preparation: None,
            in_preparation: None,
            is_unreserved: false,
            counter: 0,
            obsolete: Vec::new(),
            obsolete_unsynced: false,
            begun: false,
            buffer: Vec::new(),
        }
    }

    /// The index of the next entry.
    pub fn next_index(&self) -> Index {
        self.next_index
    }

    /// Bytes written since the start, without zeros and the renaming of snapshots.
    pub fn bytes_written(&self) -> u64 {
        self.io.bytes_written
    }

    /// How many syncs there were since the start.
    pub fn syncs(&self) -> u64 {
        self.io.syncs
    }

    /// Appends batches, each slice as one batch on disk, with one sync for all.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: none of them is on disk, and the log is as before. After any other error
    /// the writer is of no use any more, and any of them may be on disk.
    pub fn append(&mut self, batches: &[Vec<Entry>]) -> Result<(), StorageError> {
        let bytes = split_batches(batches).map(batch_bytes).sum();
        self.retry_after_freeing_space(bytes, |writer| writer.try_append(batches, bytes))
    }

    /// Appends batches whose encoded size is `bytes`.
    fn try_append(&mut self, batches: &[Vec<Entry>], bytes: u64) -> Result<(), StorageError> {
        self.begin()?;
        let next = self.index_after(batches)?;
        if next == self.next_index {
            return Ok(());
        }
        if let Some(current) = &mut self.current {
            // Do this even if the segment is about to be closed: a finished segment must end at its last good batch.
            current.clean_tail(&mut self.io)?;
        }
        let full = |current: &OpenSegment<D::File>| current.used + bytes > self.config.segment_bytes;
        if self.current.as_ref().is_some_and(|current| !current.is_empty() && full(current)) {
            self.roll()?;
        }
        self.provide_segment(bytes)?;
        self.write(batches, bytes)?;
        self.next_index = next;
        Ok(())
    }

    /// The index after the last entry of the batches, all of which must follow each other.
    fn index_after(&mut self, batches: &[Vec<Entry>]) -> Result<Index, StorageError> {
        let mut next = self.next_index;
        for entry in batches.iter().flatten() {
            if entry.index != next {
                let text = format!("append: expected entry {next}, found entry {}", entry.index);
                return Err(self.io.fail(text));
            }
            next = next.next();
        }
        Ok(next)
    }

    /// Retires the current segment. It is closed later, so as not to delay the next appends. At most one segment waits
    /// for that.
    fn roll(&mut self) -> Result<(), StorageError> {
        self.finish_closing()?;
        if let Some(segment) = self.current.take() {
            self.closing.push_back(Closing::new(segment, self.next_index.prev()));
        }
        Ok(())
    }

    /// Writes the batches, whose encoded size is `bytes`, and makes them durable.
    fn write(&mut self, batches: &[Vec<Entry>], bytes: u64) -> Result<(), StorageError> {
        let Some(current) = &mut self.current else { return Ok(()) };
        if current.is_empty() {
            current.first = self.next_index;
        }
        let end = current.used + bytes;
        check_room(current, end).map_err(|broken| self.io.fail(broken.to_string()))?;
        let written = write_in_pieces(&mut self.io, current, batches, &mut self.buffer);
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        if let Err(error) = written {
            current.dirty_to = current.dirty_to.max(end);
            if matches!(error, StorageError::NoSpace { .. }) {
                // If cleaning fails now it is repeated before the next batch.
                match current.clean_tail(&mut self.io) {
                    Ok(()) | Err(StorageError::NoSpace { .. } | StorageError::Refused { .. }) => {}
                    Err(failed @ StorageError::Failed { .. }) => return Err(failed),
                }
            }
            return Err(error);
        }
        // Sync before the entries are acknowledged. Otherwise a crash loses them.
        self.io.sync(&current.name, &mut current.file)?;
        current.used = end;
        Ok(())
    }

    /// Stores the term and the vote.
    ///
    /// # Errors
    /// After an error, the previously stored values are still in force.
    pub fn set_metadata(&mut self, term: Term, voted_for: NodeId) -> Result<(), StorageError> {
        self.begin()?;
        let version = self.metadata_version + 1;
        // Odd versions go to the first file, even ones to the second, so that the previous one stays intact.
        let name = names::metadata_name(version);
        let bytes = Metadata { version, term, voted_for }.encode();
        // Unlike the C library, never overwrite in place: a write that fails halfway would leave a new version with an
        // old vote.
        let temporary = names::temporary_name(name);
        self.retry_after_freeing_space(bytes.len() as u64, |writer| {
            writer.io.write_temporary(&temporary, &bytes)
        })?;
        self.io.rename(&temporary, name)?;
        // Sync before any message depends on the term or the vote. Otherwise a crash lets this node vote twice.
        self.io.sync_dir()?;
        self.metadata_version = version;
        Ok(())
    }

    /// Shuts down cleanly: closes all segments, durably.
    ///
    /// # Errors
    /// Even after an error, everything that was acknowledged is durable.
    pub fn close(&mut self) -> Result<(), StorageError> {
        self.begin()?;
        self.drop_preparation()?;
        self.finish_current()?;
        // Sync before this returns. Otherwise a crash can bring an open segment back.
        self.io.sync_changed_names()
    }

    /// Finalises all full segments, and adds them to the closed ones.
    fn finish_closing(&mut self) -> Result<(), StorageError> {
        while let Some(closing) = self.closing.front_mut() {
            let indexes = closing.finish(&mut self.io)?;
            self.closing.pop_front();
            self.closed.push_back(indexes);
        }
        Ok(())
    }

    /// Finalises all segments, also the one in use; one without entries is deleted.
    fn finish_current(&mut self) -> Result<(), StorageError> {
        self.finish_closing()?;
        if let Some(current) = &self.current {
            if current.is_empty() {
                let name = current.name.clone();
                self.io.unlink(&name)?;
                self.current = None;
            } else {
                self.roll()?;
                self.finish_closing()?;
            }
        }
        Ok(())
    }

    /// Stores the history that the log belongs to.
    pub fn set_lineage(&mut self, lineage: Lineage) -> Result<(), StorageError> {
        self.begin()?;
        let text = records::encode_lineage(lineage);
        let temporary = names::temporary_name(records::LINEAGE);
        self.retry_after_freeing_space(text.len() as u64, |writer| {
            writer.io.write_temporary(&temporary, text.as_bytes())
        })?;
        self.io.rename(&temporary, records::LINEAGE)?;
        // Sync before the entries of that history. Otherwise a crash leaves them under the name of another one.
        self.io.sync_dir()
    }
}

/// Checks that the segment can take batches up to the offset `end`.
fn check_room<F>(segment: &OpenSegment<F>, end: u64) -> Result<(), BrokenInvariant> {
    if end > segment.len {
        let expected = format_args!("an end of at most {}", segment.len);
        return Err(BrokenInvariant::new(
            "entries go only into the durable length of a segment",
            expected,
            end,
        ));
    }
    if segment.dirty_to > segment.used {
        return Err(BrokenInvariant::new(
            "a failed write is erased before the next batch",
            format_args!("zeros from offset {}", segment.used),
            format_args!("its bytes up to {}", segment.dirty_to),
        ));
    }
    Ok(())
}

/// Splits batches for writing, so that none has more entries than can be read back. Their bytes are limited too, since
/// a whole batch is verified whenever one of its entries is read.
fn split_batches(batches: &[Vec<Entry>]) -> impl Iterator<Item = &[Entry]> {
    let entries_max = usize::try_from(BATCH_ENTRIES_MAX).unwrap_or(usize::MAX);
    batches.iter().flat_map(move |batch| batch.chunks(entries_max)).flat_map(|mut rest| {
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let beyond = rest.iter().position(|entry| {
                bytes += entry.payload.len();
                bytes > BATCH_BYTES_MAX
            });
            rest.split_off(..beyond.map_or(rest.len(), |count| count.max(1))).filter(|part| !part.is_empty())
        })
    })
}

/// Writes the batches after the last good one, in pieces of [`PIECE_BYTES_MAX`].
fn write_in_pieces<D: Disk>(
    io: &mut Io<D>,
    segment: &mut OpenSegment<D::File>,
    batches: &[Vec<Entry>],
    buffer: &mut Vec<u8>,
) -> Result<(), StorageError> {
    if split_batches(batches).any(|batch| imitates_head(batch_data(batch))) {
        segment.write_heads(io, split_batches(batches))?;
    }
    let mut at = segment.used;
    let mut flush = |buffer: &mut Vec<u8>| {
        let written = io.write_at(&segment.name, &mut segment.file, at, buffer);
        at += buffer.len() as u64;
        buffer.clear();
        written
    };
    let mut before = Before::Durable;
    for batch in split_batches(batches) {
        encode_batch_head(batch, before, buffer);
        before = Before::SameWrite;
        for part in batch_data(batch) {
            if buffer.len().saturating_add(part.len()) > PIECE_BYTES_MAX {
                flush(buffer)?;
            }
            buffer.extend_from_slice(part);
        }
    }
    flush(buffer)
}

impl<D: Folders> DirectoryWriter<D> {
    /// Keeps a durable copy of the log and its snapshot, and returns the name of its folder.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if the copy could not be made. The log is as before.
    pub fn keep_copy(&mut self) -> Result<String, StorageError> {
        self.begin()?;
        // An open segment can still change, so close it first.
        self.finish_current()?;
        let files = self.log_files()?;
        let kept = dropped::keep(self.io.disk(), &files);
        let name = kept.map_err(|error| StorageError::Refused { text: error.to_string() })?;
        // Sync before anything is dropped. Otherwise a crash can leave the copy under the name that a start deletes.
        self.io.sync_dir()?;
        Ok(name)
    }

    fn log_files(&mut self) -> Result<LogFiles, StorageError> {
        let mut listing = self.io.list()?;
        let snapshot = self.newest_of(&complete_snapshots(&listing));
        listing.retain(|(name, _)| match FileName::parse(name) {
            FileName::SnapshotData(found) | FileName::SnapshotMeta(found) => Some(found) == snapshot,
            FileName::Closed(first, last) => {
                last > self.snapshot_index && self.closed.contains(&(first, last))
            }
            _ => false,
        });
        let table = if self.snapshot_is_table { snapshot.map(names::snapshot_name) } else { None };
        Ok(LogFiles { immutable: listing, table })
    }
}
