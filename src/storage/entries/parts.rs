//! Parts of large log entries, each verified when it is read.
//!
//! The checksum on disk covers a whole batch, and a slow client may take hours for its parts. So the first read
//! verifies the batch and remembers the checksum's state after each block, with which later reads verify their blocks.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::{Batches, CHUNK_BYTES, read_stable};
use crate::base::crc::checksum;
use crate::base::{Entry, Index, LogReadError};
use crate::disk::Disk;
use crate::format::segment::BatchHead;

const BLOCK_BYTES: u64 = CHUNK_BYTES as u64;

/// Limit for remembered batches, at 64 KiB for each GiB. The least recently used one is forgotten, and must be verified
/// again.
const BATCHES_MAX: usize = 256;

/// Reads parts of large entries, and remembers the block checksums of their batches.
#[derive(Default)]
pub struct PartReader {
    /// The most recently used first.
    verified: VecDeque<VerifiedBatch>,
}

struct VerifiedBatch {
    /// The index of its first entry, and the length and checksum of its data.
    key: (Index, u64, u32),
    /// The checksum of the data before each block, and of all.
    sums: Vec<u32>,
}

/// The wanted bytes of an entry.
pub(super) struct EntryPart<'a> {
    pub bytes: Range<usize>,
    pub reader: &'a mut PartReader,
}

impl PartReader {
    /// Reads these bytes of a durable entry, as the payload of the only entry in the result. It takes memory only for
    /// them.
    ///
    /// # Errors
    /// As [`super::read_entries`].
    pub fn read<D: Disk>(
        &mut self,
        disk: &mut D,
        index: Index,
        bytes: Range<usize>,
    ) -> Result<Vec<Entry>, LogReadError> {
        read_stable(disk, (index, index), Some(EntryPart { bytes, reader: self }))
    }

    /// `len` bytes from `start` on, in the data of the batch that begins with entry `first`. `None` if it is damaged.
    pub(super) fn read_data<'b, D: Disk>(
        &mut self,
        batches: &'b mut Batches<'_, D>,
        (head, first): (&BatchHead, Index),
        (start, len): (u64, usize),
    ) -> io::Result<Option<&'b [u8]>> {
        let Some(sums) = self.sums(batches, head, first)? else { return Ok(None) };
        let size = |number: u64| usize::try_from(number).map_err(io::Error::other);
        let blocks = start / BLOCK_BYTES..(start + len as u64).div_ceil(BLOCK_BYTES);
        let Some((before, after)) = sums.get(size(blocks.start)?).zip(sums.get(size(blocks.end)?)) else {
            return Ok(None);
        };
        let from = blocks.start * BLOCK_BYTES;
        let to = (blocks.end * BLOCK_BYTES).min(head.data_bytes);
        let bytes = batches.read(batches.at + head.head_bytes + from, size(to - from)?)?;
        let skipped = size(start - from)?;
        if checksum(*before, bytes) != *after {
            return Ok(None);
        }
        Ok(bytes.get(skipped..skipped + len))
    }

    fn sums<D: Disk>(
        &mut self,
        batches: &mut Batches<'_, D>,
        head: &BatchHead,
        first: Index,
    ) -> io::Result<Option<&[u32]>> {
        let key = (first, head.data_bytes, head.data_crc);
        let place = self.verified.iter().position(|batch| batch.key == key);
        let batch = match place.and_then(|place| self.verified.remove(place)) {
            Some(batch) => Some(batch),
            None => block_sums(batches, head)?.map(|sums| VerifiedBatch { key, sums }),
        };
        let Some(batch) = batch else { return Ok(None) };
        self.verified.push_front(batch);
        self.verified.truncate(BATCHES_MAX);
        Ok(self.verified.front().map(|batch| batch.sums.as_slice()))
    }
}

/// Reads all data of a batch. `None` if they do not match its checksum.
fn block_sums<D: Disk>(batches: &mut Batches<'_, D>, head: &BatchHead) -> io::Result<Option<Vec<u32>>> {
    let mut sums = vec![0];
    let mut sum = 0;
    for from in (0..head.data_bytes).step_by(CHUNK_BYTES) {
        let at = batches.at + head.head_bytes + from;
        let len = BLOCK_BYTES.min(head.data_bytes - from);
        let Some(longer) = batches.continue_checksum(sum, at, len)? else { return Ok(None) };
        sum = longer;
        sums.push(sum);
    }
    Ok((sum == head.data_crc).then_some(sums))
}
