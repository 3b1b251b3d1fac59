//! Old log entries, read from the segments of a running node for a node that lags.
//!
//! A lagging peer needs one chunk after another. So the cost of a chunk does not depend on the rest of its
//! segments: of a closed one only the heads of its batches are read, and the data of those with wanted
//! entries.
//!
//! This runs concurrently with the writer, on a [`Disk`] of its own. The writer renames, truncates and deletes segments
//! meanwhile, and open ones do not contain their first index. So the result is valid only if the directory has the same
//! segments afterwards as before.

mod parts;
mod scrub;

use std::io;

use super::snapshots::complete_snapshots;
use crate::base::crc::checksum;
use crate::base::page_pool::is_zero;
use crate::base::{Entry, EntryKind, Index, LogReadError, Part, Payload};
use crate::codec::command;
use crate::disk::{Disk, is_no_space};
use crate::format::names::FileName;
use crate::format::recovery::{SegmentFile, StoredEntry};
use crate::format::segment::{BatchHead, BatchInfo, SEGMENT_HEADER};
use parts::EntryPart;
pub use parts::PartReader;
pub use scrub::scrub_log;

/// The number of attempts to read while the writer keeps changing the segments.
const TRIES: usize = 16;

/// Bytes that are read to decode the head of a batch: most heads fit.
const HEAD_BYTES: usize = 4 << 10;

/// Bytes that are read at a time when only the checksum of the data is needed.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads the entries from `first` to `last`, which must be durable. Needs memory for all of them, plus a second copy of
/// the largest.
///
/// The caller compares kinds, lengths and terms with its own index.
///
/// # Errors
/// The missing entry, with the first or last one that was found; or the error of the system.
pub fn read_entries<D: Disk>(disk: &mut D, first: Index, last: Index) -> Result<Vec<Entry>, LogReadError> {
    read_stable(disk, (first, last), None)
}

fn read_stable<D: Disk>(
    disk: &mut D,
    (first, last): (Index, Index),
    mut part: Option<EntryPart<'_>>,
) -> Result<Vec<Entry>, LogReadError> {
    let mut outcome = Err(LogReadError::from(String::new()));
    for _ in 0..TRIES {
        let before = Segments::list(disk)?;
        outcome = before.read(disk, first, last, part.as_mut());
        if Segments::list(disk)? == before {
            return outcome;
        }
    }
    // The log changes faster than it can be read, so the result proves nothing.
    let found = outcome.map_or_else(|unread| unread.text, |_| "read".to_owned());
    let text = format!("entries {first} to {last}: the segments changed {TRIES} times meanwhile: {found}");
    Err(LogReadError { text, is_transient: true })
}

/// Passes to `take` the entries from `first` to `last`, as [`read_entries`] reads them, a segment at a time.
///
/// # Errors
/// Like [`read_entries`], or that of `take`.
pub fn read_each<D: Disk>(
    disk: &mut D,
    (mut first, last): (Index, Index),
    mut take: impl FnMut(&Entry) -> Result<(), String>,
) -> Result<(), LogReadError> {
    let ends = Segments::list(disk)?.closed.into_iter().map(|(_, end, _)| end.min(last));
    for end in ends.chain([last]) {
        if first <= end {
            read_entries(disk, first, end)?.iter().try_for_each(&mut take)?;
            first = end.next();
        }
    }
    Ok(())
}

/// The entries up to `last` that the directory has: a range for each closed segment, and one for the open ones.
pub(super) fn stored_ranges<D: Disk>(disk: &mut D, last: Index) -> Result<Vec<(Index, Index)>, LogReadError> {
    let segments = Segments::list(disk)?;
    let closed = segments.closed.iter().map(|(first, end, _)| (*first, last.min(*end)));
    Ok(closed.chain([(segments.open_from, last)]).filter(|(first, end)| first <= end).collect())
}

/// Reads only the batch heads of a closed segment of `size` bytes. Returns `None` if it has to be read whole, since it
/// has a defect or a configuration. With `checks`, the data is verified too, a chunk at a time.
pub(super) fn skim<D: Disk>(disk: &mut D, name: &str, size: u64, checks: bool) -> Option<SegmentFile> {
    let file = disk.open(name).ok()?;
    let mut reader = Batches { disk, file, at: SEGMENT_HEADER.len() as u64, buffer: Vec::new() };
    if reader.read(0, SEGMENT_HEADER.len()).ok()? != SEGMENT_HEADER {
        return None;
    }
    let mut entries = Vec::new();
    let mut batches = Vec::new();
    while reader.at < size {
        let Next::Batch(head) = reader.next().ok()? else { return None };
        if checks && !reader.is_good(&head).ok()? {
            return None;
        }
        let len = head.head_bytes + head.data_bytes;
        let count = head.entries.len() as u64;
        batches.push(BatchInfo { offset: reader.at, len, count, mark: head.mark });
        let stored = |(term, kind, len)| StoredEntry { term, kind, payload: Payload::on_disk(len) };
        entries.extend(head.entries.into_iter().map(stored));
        reader.at += len;
    }
    let is_plain = entries.iter().all(|entry| entry.kind != EntryKind::Change);
    (reader.at == size && is_plain && !batches.is_empty())
        .then(|| SegmentFile::whole(name, size, entries, batches))
}

fn failed(what: &str, error: &io::Error) -> LogReadError {
    let is_transient = is_no_space(error) || error.kind() == io::ErrorKind::OutOfMemory;
    LogReadError { text: format!("{what}: {error}"), is_transient }
}

/// The segments of the directory at one moment.
#[derive(PartialEq, Eq)]
struct Segments {
    closed: Vec<(Index, Index, String)>,
    open: Vec<(u64, String)>,
    /// Where the first open segment begins.
    open_from: Index,
}

impl Segments {
    fn list<D: Disk>(disk: &mut D) -> Result<Self, LogReadError> {
        let listing = disk.list().map_err(|error| failed("list the data directory", &error))?;
        let snapshot = complete_snapshots(&listing).iter().map(|name| name.index).max();
        let mut closed = Vec::new();
        let mut open = Vec::new();
        for (name, _) in listing {
            match FileName::parse(&name) {
                FileName::Closed(first, last) => closed.push((first, last, name)),
                FileName::Open(counter) => open.push((counter, name)),
                _ => {}
            }
        }
        closed.sort();
        open.sort();
        let end = closed.iter().map(|(_, last, _)| *last).max().or(snapshot);
        Ok(Self { closed, open, open_from: end.unwrap_or_default().next() })
    }

    fn read<D: Disk>(
        &self,
        disk: &mut D,
        first: Index,
        last: Index,
        part: Option<&mut EntryPart<'_>>,
    ) -> Result<Vec<Entry>, LogReadError> {
        let mut found = Found { entries: Vec::new(), next: first, last, part };
        let mut taken_to = Index(0);
        for (from, to, name) in &self.closed {
            // A segment that begins inside another one is about to be deleted.
            if *from > taken_to && *from <= found.next && found.next <= *to && !found.is_complete() {
                // Its name has the number of its entries, so data that is not wanted need not be read.
                found.take(disk, name, *from, false)?;
                taken_to = *to;
            }
        }

        // Indexes in open segments are found by counting. So unwanted batches are verified too: counting a
        // torn one would shift all later entries.
        let mut from = self.open_from;
        for (_, name) in &self.open {
            if found.is_complete() {
                break;
            }
            let whole;
            (from, whole) = found.take(disk, name, from, true)?;
            if !whole {
                // The first index of the next segment is unknown.
                break;
            }
        }

        if found.is_complete() {
            return Ok(found.entries);
        }
        let begin = self.closed.first().map_or(self.open_from, |(from, ..)| *from);
        let text = format!(
            "entries {first} to {last}: {} not found in a log from {begin} to {}",
            found.next,
            from.prev()
        );
        Err(text.into())
    }
}

struct Found<'a, 'r> {
    entries: Vec<Entry>,
    next: Index,
    last: Index,
    /// Only this part of the entry is wanted.
    part: Option<&'a mut EntryPart<'r>>,
}

impl Found<'_, '_> {
    fn is_complete(&self) -> bool {
        self.next > self.last
    }

    /// Takes the wanted entries of a segment that begins at `from`. Returns the index after the last entry that was
    /// read, and whether no defect was found. With `checks`, the data of unwanted batches is verified too.
    fn take<D: Disk>(
        &mut self,
        disk: &mut D,
        name: &str,
        from: Index,
        checks: bool,
    ) -> Result<(Index, bool), LogReadError> {
        let failed = |error: io::Error| failed(&format!("read {name}"), &error);
        let file = disk.open(name).map_err(failed)?;
        let mut batches = Batches { disk, file, at: SEGMENT_HEADER.len() as u64, buffer: Vec::new() };
        let format = batches.read(0, SEGMENT_HEADER.len()).map_err(failed)?;
        if format != SEGMENT_HEADER {
            // A prepared segment is all zeros. It has no entries, and is no defect.
            return Ok((from, is_zero(format)));
        }

        let mut index = from;
        while !self.is_complete() {
            let head = match batches.next().map_err(failed)? {
                Next::Batch(head) => head,
                Next::End => break,
                Next::Damage => return Ok((index, false)),
            };
            let after = Index(index.0.saturating_add(head.entries.len() as u64));
            let good = match after > self.next {
                true if self.part.is_some() => self.take_part(&mut batches, &head, index),
                true => self.take_batch(&mut batches, &head, index),
                false if checks => batches.is_good(&head),
                false => Ok(true),
            };
            if !good.map_err(failed)? {
                return Ok((index, false));
            }
            batches.at += head.head_bytes + head.data_bytes;
            index = after;
        }
        Ok((index, true))
    }

    /// Takes the wanted entries of the batch with this head that begins at `index`. False if its data is
    /// damaged: then nothing is taken.
    fn take_batch<D: Disk>(
        &mut self,
        batches: &mut Batches<'_, D>,
        head: &BatchHead,
        mut index: Index,
    ) -> io::Result<bool> {
        let taken = self.entries.len();
        let first = self.next;

        // One checksum covers the whole batch, so the unwanted entries must be read too.
        let mut sum = 0;
        let mut at = batches.at + head.head_bytes;
        for (term, kind, len) in &head.entries {
            if index == self.next && !self.is_complete() {
                let bytes = batches.read(at, *len)?;
                if bytes.len() < *len {
                    break;
                }
                sum = checksum(sum, bytes);
                let payload = command::split(*kind, bytes);
                self.entries.push(Entry { index, term: *term, kind: *kind, payload });
                self.next = index.next();
            } else {
                let Some(longer) = batches.continue_checksum(sum, at, *len as u64)? else { break };
                sum = longer;
            }
            at += *len as u64;
            index = index.next();
        }

        // A damaged entry must not leave this function: a peer would store it under a new, valid checksum.
        let good = at == batches.at + head.head_bytes + head.data_bytes && sum == head.data_crc;
        if !good {
            self.entries.truncate(taken);
            self.next = first;
        }
        Ok(good)
    }

    /// Like [`Self::take_batch`], for a part of one entry.
    fn take_part<D: Disk>(
        &mut self,
        batches: &mut Batches<'_, D>,
        head: &BatchHead,
        first: Index,
    ) -> io::Result<bool> {
        let place = self.next.0.checked_sub(first.0).and_then(|place| usize::try_from(place).ok());
        let Some((before, [(term, kind, len), ..])) =
            place.and_then(|place| head.entries.split_at_checked(place))
        else {
            return Ok(false);
        };
        let Some(part) = self.part.as_mut().filter(|part| part.bytes.end <= *len) else { return Ok(false) };
        let skipped: u64 = before.iter().map(|(.., len)| *len as u64).sum();
        let wanted = (skipped + part.bytes.start as u64, part.bytes.len());
        let Some(bytes) = part.reader.read_data(batches, (head, first), wanted)? else { return Ok(false) };
        self.entries.push(Entry {
            index: self.next,
            term: *term,
            kind: *kind,
            payload: Payload::from_bytes(bytes),
        });
        self.next = self.next.next();
        Ok(true)
    }
}

/// The bytes after a batch.
enum Next {
    Batch(BatchHead),
    /// The file ends, or nothing was written there yet.
    End,
    Damage,
}

/// A segment file, batch by batch.
struct Batches<'a, D: Disk> {
    disk: &'a mut D,
    file: D::File,
    /// Where the next batch begins.
    at: u64,
    buffer: Vec<u8>,
}

impl<D: Disk> Batches<'_, D> {
    /// Reads this many bytes, or those up to the end of the file.
    fn read(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        // A large transaction is a single entry, so this allocation may fail.
        let more = len.saturating_sub(self.buffer.len());
        self.buffer.try_reserve_exact(more).map_err(|_| io::ErrorKind::OutOfMemory)?;
        self.buffer.resize(len, 0);
        let found = self.disk.read_at(&self.file, at, &mut self.buffer)?;
        self.buffer.try_part(..found)
    }

    /// Decodes the head of the next batch.
    fn next(&mut self) -> io::Result<Next> {
        let mut wanted = HEAD_BYTES;
        loop {
            let bytes = self.read(self.at, wanted)?;
            match BatchHead::decode(bytes) {
                Ok(Ok(head)) => return Ok(Next::Batch(head)),
                // Read more only if the file has not ended yet.
                Ok(Err(len)) if bytes.len() == wanted => wanted = len,
                Ok(Err(_)) | Err(_) if is_zero(bytes) => return Ok(Next::End),
                Ok(Err(_)) | Err(_) => return Ok(Next::Damage),
            }
        }
    }

    /// Whether the data after this head match its checksum.
    fn is_good(&mut self, head: &BatchHead) -> io::Result<bool> {
        Ok(self.continue_checksum(0, self.at + head.head_bytes, head.data_bytes)? == Some(head.data_crc))
    }

    /// Continues a checksum over `left` bytes, a chunk at a time. `None` if the file ends first.
    fn continue_checksum(&mut self, mut sum: u32, mut at: u64, mut left: u64) -> io::Result<Option<u32>> {
        while left > 0 {
            let len = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            let bytes = self.read(at, len)?;
            if bytes.len() < len {
                return Ok(None);
            }
            sum = checksum(sum, bytes);
            at += len as u64;
            left -= len as u64;
        }
        Ok(Some(sum))
    }
}

#[cfg(test)]
mod tests;
