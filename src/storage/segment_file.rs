//! Segment files before they are written (prepared) and after (finalised).
//!
//! A segment accepts batches only when its name, its full length and its format word are durable. So a batch never
//! extends past the end of the file: the C library does not survive that at its next start. And a batch is never found
//! after a format word that a crash has lost, which the C library refuses.

use std::ops::Range;

use super::io::{Io, StorageError};
use crate::base::{Entry, Index};
use crate::disk::Disk;
use crate::format::names;
use crate::format::segment::{Before, SEGMENT_HEADER, batch_bytes, encode_batch_head};

/// The number of bytes zeroed in one step. It is small, so that a concurrent commit hardly waits longer than it would
/// for another commit.
pub const ZERO_STEP_BYTES: u64 = 64 << 10;

/// Zeros per write call. Linux keeps the bytes of one call in one piece of its page cache. It would count (and some
/// file systems write) all of that piece again for each batch that goes into it.
const ZERO_PIECE_BYTES: u64 = 4 << 10;

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// An open segment that is ready for batches, or has some.
#[derive(Debug)]
pub(super) struct OpenSegment<F> {
    pub name: String,
    pub file: F,
    /// The index of the first entry in it; meaningless while there is none.
    pub first: Index,
    /// Valid bytes, with the format word.
    pub used: u64,
    /// The durable length of the file.
    pub len: u64,
    /// The end of the range after `used` that may hold bytes of a failed write.
    pub dirty_to: u64,
    /// The offset up to which zeros were written. Only speed depends on it: reserved blocks read as zeros too.
    zeroed: u64,
}

/// A segment that is being prepared to become an [`OpenSegment`]: reserved, then written with zeros, because
/// a sync of reserved but unwritten blocks takes twice as long.
#[derive(Debug)]
pub struct Preparation<F> {
    name: String,
    len: u64,
    file: Option<F>,
    reserved: bool,
    /// Bytes written so far; the format word is the first.
    zeroed: u64,
    zero_to: u64,
    named: bool,
}

impl<F> Preparation<F> {
    pub(super) fn new(counter: u64, len: u64, prewrite: bool) -> Self {
        let zero_to = if prewrite { len } else { 0 };
        Self {
            name: names::open_name(counter),
            len,
            file: None,
            reserved: false,
            zeroed: 0,
            zero_to,
            named: false,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the file may exist.
    pub(super) fn is_begun(&self) -> bool {
        self.file.is_some()
    }

    /// Whether the file's disk space is allocated.
    pub(super) fn is_reserved(&self) -> bool {
        self.reserved
    }

    /// Whether the preparation is finished.
    pub fn is_done(&self) -> bool {
        self.named && self.zeroed >= self.zero_to
    }

    /// Skips the remaining zeroing, for cases where it would cost more than it saves.
    pub fn leave_unwritten(&mut self) {
        self.zero_to = self.zero_to.min(self.zeroed);
    }

    /// One step of the work on a [`Disk`] of its own, for a thread beside the writer's.
    ///
    /// # Errors
    /// Pass the error to [`super::writer::DirectoryWriter::give_back`], together with this preparation.
    pub fn step_on<D: Disk<File = F>>(&mut self, disk: D) -> Result<bool, StorageError> {
        self.step(&mut Io::new(disk))
    }

    /// One step of the work; returns whether more is left. A step that failed on a full disk can be repeated.
    pub(super) fn step<D: Disk<File = F>>(&mut self, io: &mut Io<D>) -> Result<bool, StorageError> {
        let Some(file) = &mut self.file else {
            self.file = Some(io.create(&self.name)?);
            return Ok(true);
        };
        if !self.reserved {
            self.reserve(io, self.len)?;
        } else if self.zeroed == 0 {
            io.write_at(&self.name, file, 0, &SEGMENT_HEADER)?;
            // Sync before the first batch. Otherwise a crash can leave a later part of that without the format word.
            self.sync(io)?;
            self.zeroed = SEGMENT_HEADER.len() as u64;
        } else if !self.named {
            // Sync before the first acknowledged batch. Otherwise a crash can delete the file together with it.
            io.sync_dir()?;
            self.named = true;
        } else if self.zeroed < self.zero_to {
            let end = (self.zeroed + 1).next_multiple_of(ZERO_STEP_BYTES).min(self.zero_to);
            write_zeros(io, &self.name, file, self.zeroed..end)?;
            // This sync is only for speed: without it, the first append's sync would have to write all the zeros.
            self.sync(io)?;
            self.zeroed = end;
        }
        Ok(!self.is_done())
    }

    fn reserve<D: Disk<File = F>>(&mut self, io: &mut Io<D>, len: u64) -> Result<(), StorageError> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(io.create(&self.name)?),
        };
        io.preallocate(&self.name, file, 0, len)?;
        // Sync before the first batch. Otherwise a crash can keep its beginning and forget the length that holds the
        // rest, and a C library that starts on this directory crashes.
        self.sync(io)?;
        self.reserved = true;
        self.len = len;
        self.zero_to = self.zero_to.min(len);
        Ok(())
    }

    /// Syncs the file. After a failure, nobody knows what it holds, and a second sync could succeed without writing it.
    /// So the preparation then begins again, with a new file.
    fn sync<D: Disk<File = F>>(&mut self, io: &mut Io<D>) -> Result<(), StorageError> {
        let Some(file) = &mut self.file else { return Ok(()) };
        io.sync_disposable(&self.name, file).inspect_err(|_| {
            self.file = None;
            self.reserved = false;
            self.zeroed = 0;
            self.named = false;
            io.discard(&self.name);
        })
    }

    /// Finishes the work that is needed before batches may go into it, if necessary before all of it is
    /// zeroed. `lens` are the lengths to try: the first that fits the disk is used.
    pub(super) fn make_usable<D: Disk<File = F>>(
        &mut self,
        io: &mut Io<D>,
        lens: [u64; 2],
    ) -> Result<(), StorageError> {
        while !self.named {
            if self.file.is_some() && !self.reserved {
                first_that_fits(lens, |len| self.reserve(io, len))?;
            } else {
                self.step(io)?;
            }
        }
        Ok(())
    }

    /// The segment; `None` (and nothing is lost) when it is not usable yet.
    pub(super) fn into_segment(self) -> Option<OpenSegment<F>> {
        let Self { name, len, file, named, zeroed, .. } = self;
        if !named {
            return None;
        }
        let file = file?;
        Some(OpenSegment {
            name,
            file,
            first: Index(0),
            used: SEGMENT_HEADER.len() as u64,
            len,
            dirty_to: 0,
            zeroed,
        })
    }
}

/// Tries the second length where the disk has no space for the first one, which is at least as long.
pub(super) fn first_that_fits(
    [wanted, least]: [u64; 2],
    mut reserve: impl FnMut(u64) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    match reserve(wanted) {
        Err(error @ StorageError::NoSpace { .. }) if least < wanted => match reserve(least) {
            // Report the first error, which states the size of a whole segment.
            Err(StorageError::NoSpace { .. }) => Err(error),
            done => done,
        },
        done => done,
    }
}

fn write_zeros<D: Disk>(
    io: &mut Io<D>,
    name: &str,
    file: &mut D::File,
    range: Range<u64>,
) -> Result<(), StorageError> {
    let mut at = range.start;
    while at < range.end {
        let piece_end = (at + 1).next_multiple_of(ZERO_PIECE_BYTES).min(range.end);
        io.write_at(name, file, at, zeros(piece_end - at))?;
        at = piece_end;
    }
    Ok(())
}

/// A slice of `len` zeros, up to the size of one step.
fn zeros(len: u64) -> &'static [u8] {
    usize::try_from(len).ok().and_then(|len| ZEROS.get(..len)).unwrap_or(&ZEROS)
}

impl<F> OpenSegment<F> {
    /// Whether no batch was written.
    pub fn is_empty(&self) -> bool {
        self.used == SEGMENT_HEADER.len() as u64
    }

    /// Makes the file `len` bytes long, durably. On a full disk it keeps its length.
    pub fn grow<D: Disk<File = F>>(&mut self, io: &mut Io<D>, len: u64) -> Result<(), StorageError> {
        io.preallocate(&self.name, &mut self.file, self.len, len)?;
        // Sync before the batch. Otherwise a crash can leave its beginning in a file that is too short for the rest, and
        // a C library that starts on this directory crashes.
        if let Err(error) = io.sync_disposable(&self.name, &mut self.file) {
            // The entries were synced before, so only zeros are in doubt. If they stayed, the next attempt would find
            // nothing to allocate, and its sync could succeed without writing them.
            io.set_len(&self.name, &mut self.file, self.len).map_err(|_| io.fail(error.to_string()))?;
            return Err(error);
        }
        self.len = len;
        Ok(())
    }

    /// Writes zeros after the last batch, without a sync, unless the next `bytes` are already zeroed. The file's length
    /// does not change.
    pub fn zero_ahead<D: Disk<File = F>>(&mut self, io: &mut Io<D>, bytes: u64) -> Result<(), StorageError> {
        if self.used + bytes <= self.zeroed {
            return Ok(());
        }
        let from = self.zeroed.max(self.used);
        self.zeroed = (from + ZERO_STEP_BYTES).next_multiple_of(ZERO_PIECE_BYTES).min(self.len);
        write_zeros(io, &self.name, &mut self.file, from..self.zeroed)
    }

    /// Makes the heads of the next batches durable before their data, some of which looks like a head.
    pub fn write_heads<'a, D: Disk<File = F>>(
        &mut self,
        io: &mut Io<D>,
        batches: impl Iterator<Item = &'a [Entry]>,
    ) -> Result<(), StorageError> {
        let mut at = self.used;
        let mut before = Before::Durable;
        for batch in batches {
            let mut head = Vec::new();
            encode_batch_head(batch, before, &mut head);
            io.write_at(&self.name, &mut self.file, at, &head)?;
            at += batch_bytes(batch);
            before = Before::SameWrite;
        }
        // Sync before the data. Otherwise a crash can leave it without a head, and a start mistakes it for a later
        // write.
        io.sync(&self.name, &mut self.file)
    }

    /// Zeroes the rest of a failed write after the last good batch, or cuts it off.
    ///
    /// Old bytes there could continue the next batch as if they were part of the log: a batch of an abandoned write may
    /// begin exactly where the next one, of the same size, ends.
    pub fn clean_tail<D: Disk<File = F>>(&mut self, io: &mut Io<D>) -> Result<(), StorageError> {
        if self.dirty_to <= self.used {
            return Ok(());
        }
        if self.dirty_to > self.len {
            io.set_len(&self.name, &mut self.file, self.len)?;
            self.dirty_to = self.len;
        }
        let mut at = self.used;
        while at < self.dirty_to {
            let step = ZERO_STEP_BYTES.min(self.dirty_to - at);
            match io.write_at(&self.name, &mut self.file, at, zeros(step)) {
                // A file system that copies on write needs space even for this.
                Err(StorageError::NoSpace { .. }) => {
                    io.set_len(&self.name, &mut self.file, self.used)?;
                    self.len = self.used;
                    break;
                }
                written => written?,
            }
            at += step;
        }
        // Sync before the next batch is written. Otherwise a crash can keep that one and the old bytes after it.
        io.sync(&self.name, &mut self.file)?;
        self.dirty_to = 0;
        Ok(())
    }
}

/// A full segment on its way to its final name. Each step can be repeated after a full disk.
#[derive(Debug)]
pub(super) struct Closing<F> {
    segment: OpenSegment<F>,
    last: Index,
    cut: bool,
    renamed: bool,
}

impl<F> Closing<F> {
    pub fn new(segment: OpenSegment<F>, last: Index) -> Self {
        Self { segment, last, cut: false, renamed: false }
    }

    /// Gives the segment its exact size and its final name, durably; returns the indexes it holds.
    pub fn finish<D: Disk<File = F>>(&mut self, io: &mut Io<D>) -> Result<(Index, Index), StorageError> {
        let segment = &mut self.segment;
        if !self.cut {
            io.set_len(&segment.name, &mut segment.file, segment.used)?;
            // Sync before the rename. Otherwise a crash can leave zeros after the last batch of a closed segment.
            io.sync(&segment.name, &mut segment.file)?;
            self.cut = true;
        }
        if !self.renamed {
            io.rename(&segment.name, &names::closed_name(segment.first, self.last))?;
            self.renamed = true;
        }
        // Sync before a later segment gets its name, and before anything relies on this one. Otherwise a crash can
        // leave a gap, or an open segment that is mistaken for what follows a later one.
        io.sync_dir()?;
        Ok((segment.first, self.last))
    }
}
