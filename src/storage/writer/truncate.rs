//! Truncation of the log, when the leader has different entries at the same indexes.

use super::DirectoryWriter;
use crate::base::{Entry, Index, Payload};
use crate::disk::Disk;
use crate::format::names;
use crate::format::segment::{Before, SEGMENT_HEADER, decode, encode_batch};
use crate::storage::io::StorageError;

impl<D: Disk> DirectoryWriter<D> {
    /// Deletes the entries from `from` on, working backwards from the end. So a crash leaves a valid log that has at
    /// least all entries before `from`.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: the log is as before, or some of the entries are gone and
    /// [`DirectoryWriter::next_index`] gives the new end. Call it again when there is space.
    pub fn truncate(&mut self, from: Index) -> Result<(), StorageError> {
        // The number of bytes that will be copied is not known yet.
        self.retry_after_freeing_space(0, |writer| writer.try_truncate(from))
    }

    fn try_truncate(&mut self, from: Index) -> Result<(), StorageError> {
        self.begin()?;
        if from >= self.next_index {
            return Ok(());
        }
        // The snapshot already has the effects of these entries, so others cannot take their place.
        if from <= self.snapshot_index {
            let text = format!(
                "truncate: expected an index above the snapshot's, {}, found {from}",
                self.snapshot_index
            );
            return Err(StorageError::Refused { text });
        }

        self.finish_closing()?;
        self.drop_or_finish_current(from)?;
        // The surviving part of the truncated segment is written before anything is deleted: the disk may have no space
        // for it.
        let kept = self.write_kept_part(from)?;

        while let Some(&(first, last)) = self.closed.back().filter(|(first, _)| *first >= from) {
            self.io.unlink(&names::closed_name(first, last))?;
            self.closed.pop_back();
            self.next_index = first;
            // Sync before the segment in front of it is deleted. Otherwise a crash can leave a gap in the log.
            self.io.sync_dir()?;
        }

        // Only after the later segments are gone. Otherwise a crash can leave a gap between them and the
        // shortened one.
        if let Some((first, last, temporary)) = kept {
            self.io.rename(&temporary, &names::closed_name(first, from.prev()))?;
            self.closed.pop_back();
            self.closed.push_back((first, from.prev()));
            self.next_index = from;
            self.obsolete.push(names::closed_name(first, last));
            // Sync before the old one is deleted. Otherwise a crash can lose both.
            self.io.sync_dir()?;
        }

        // Sync before new entries are written after the cut. Otherwise a crash can bring the old ones back there.
        self.delete_obsolete()
    }

    /// The segment in use is deleted when it holds nothing before `from`, else it gets its final name.
    fn drop_or_finish_current(&mut self, from: Index) -> Result<(), StorageError> {
        let Some(current) = &self.current else { return Ok(()) };
        if current.is_empty() {
            return Ok(());
        }
        if current.first < from {
            return self.finish_current();
        }
        let name = current.name.clone();
        let first = current.first;
        self.io.unlink(&name)?;
        self.current = None;
        self.next_index = first;
        // Sync before the segments in front of it are deleted. Otherwise a crash can bring it back after a shorter log,
        // where its entries get wrong indexes.
        self.io.sync_dir()
    }

    /// Writes the entries before `from` of the segment that holds it to a temporary file.
    fn write_kept_part(&mut self, from: Index) -> Result<Option<(Index, Index, String)>, StorageError> {
        let holder = self.closed.iter().copied().find(|&(first, last)| first < from && from <= last);
        let Some((first, last)) = holder else { return Ok(None) };
        let name = names::closed_name(first, last);
        let bytes = self.io.read_all(&name)?;
        let cut = match cut_segment(&name, &bytes, first, from) {
            Ok(cut) => cut,
            Err(text) => return Err(self.io.fail(format!("truncate: {text}"))),
        };
        let temporary = names::temporary_name(&names::closed_name(first, from.prev()));
        self.io.write_temporary(&temporary, &cut)?;
        Ok(Some((first, last, temporary)))
    }
}

/// The bytes of the closed segment `name` up to `from`: whole batches are copied, and the one that contains `from` is
/// encoded again.
fn cut_segment(name: &str, bytes: &[u8], first: Index, from: Index) -> Result<Vec<u8>, String> {
    debug_assert!(first < from, "a closed segment keeps at least one entry");
    let segment = decode(bytes);
    let mut left = from.0 - first.0;
    let mut end = SEGMENT_HEADER.len() as u64;
    let mut skipped = 0;
    for batch in &segment.batches {
        let Some(rest) = left.checked_sub(batch.count) else { break };
        left = rest;
        skipped += batch.count;
        end = batch.offset + batch.len;
    }

    // The result replaces the segment, so fewer entries than its new name promises would be a loss.
    let short = || format!("{name}: expected entries up to {}, found fewer", from.prev());
    let place = |at: u64| usize::try_from(at).ok();
    let mut cut = place(end).and_then(|end| bytes.get(..end)).ok_or_else(short)?.to_vec();
    let kept = place(skipped).zip(place(skipped + left));
    let rest = kept.and_then(|(start, end)| segment.entries.get(start..end)).ok_or_else(short)?;

    let mut index = Index(from.0 - rest.len() as u64);
    let mut entries = Vec::with_capacity(rest.len());
    for entry in rest {
        entries.push(Entry {
            index,
            term: entry.term,
            kind: entry.kind,
            payload: Payload::from_bytes(entry.payload),
        });
        index = index.next();
    }
    if !entries.is_empty() {
        encode_batch(&entries, Before::Durable, &mut cut);
    }
    Ok(cut)
}
