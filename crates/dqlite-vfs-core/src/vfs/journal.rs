//! A rollback journal: its start and its end in memory, and the rest in a temporary file. SQLite needs it to roll back its own
//! transactions; the cluster does not.

use crate::base::error::VfsError;
use crate::base::memory;
use crate::base::overflow::{self, Overflow};

/// SQLite appends each page in three writes. The file gets them in pieces of this size.
const END_BYTES: usize = if cfg!(test) { 10_000 } else { 256 << 10 };

#[derive(Debug, Default)]
pub struct Journal {
    /// It does not grow once there is a file.
    start: Vec<u8>,
    /// Has the bytes between `start` and `end`, at their offsets in the journal.
    overflow: Overflow,
    end: Vec<u8>,
    size: u64,
}

impl Journal {
    /// Fills `out`; returns whether all of it lies within the file. The rest is zeros.
    pub fn read(&self, offset: u64, out: &mut [u8]) -> Result<bool, VfsError> {
        let wanted = out.len();
        let (there, beyond) = out.split_at_mut(count_before(self.size, offset, wanted));
        beyond.fill(0);
        let (there, last) = there.split_at_mut(count_before(self.end_offset(), offset, there.len()));
        copy_from(&self.end, offset.saturating_sub(self.end_offset()), last);
        let (head, tail) = there.split_at_mut(count_before(self.start.len() as u64, offset, there.len()));
        copy_from(&self.start, offset, head);
        if let Some(file) = self.overflow.file().filter(|_| !tail.is_empty()) {
            file.read(offset + head.len() as u64, tail)?;
        }
        Ok(beyond.is_empty())
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), VfsError> {
        let end = offset.checked_add(bytes.len() as u64).ok_or_else(memory::exhausted)?;
        let is_appended = offset == self.size;
        // SQLite may clear the header after the cluster has committed, so that write must not depend on the disk.
        if end > self.start.len() as u64 && (!is_appended || self.end.len() >= END_BYTES) {
            self.store_end()?;
        }
        if end > overflow::memory_max() as u64 {
            self.overflow.create();
        }
        if self.overflow.file().is_none() {
            self.grow(usize::try_from(end).map_err(|_| memory::exhausted())?)?;
        }
        let (head, tail) = bytes.split_at(count_before(self.start.len() as u64, offset, bytes.len()));
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        if let Some(place) = self.start.get_mut(from..).and_then(|rest| rest.get_mut(..head.len())) {
            place.copy_from_slice(head);
        }
        if is_appended {
            self.end.try_reserve(tail.len()).map_err(|_| memory::exhausted())?;
            self.end.extend_from_slice(tail);
        } else if let Some(file) = self.overflow.file().filter(|_| !tail.is_empty()) {
            file.write(offset + head.len() as u64, tail)?;
        }
        self.size = self.size.max(end);
        Ok(())
    }

    fn end_offset(&self) -> u64 {
        self.size - self.end.len() as u64
    }

    /// After a failure the bytes stay in memory, so that SQLite can still roll back.
    fn store_end(&mut self) -> Result<(), VfsError> {
        if let Some(file) = self.overflow.file().filter(|_| !self.end.is_empty()) {
            file.write(self.end_offset(), &self.end)?;
            self.end.clear();
        }
        Ok(())
    }

    fn grow(&mut self, end: usize) -> Result<(), VfsError> {
        let Some(more) = end.checked_sub(self.start.len()) else { return Ok(()) };
        // The capacity doubles, so a single reallocation can use up all remaining memory.
        let doubled = if end > self.start.capacity() { self.start.capacity() } else { 0 };
        memory::check(doubled.saturating_add(more))?;
        self.start.try_reserve(more).map_err(|_| memory::exhausted())?;
        self.start.resize(end, 0);
        Ok(())
    }

    pub fn truncate(&mut self, size: u64) -> Result<(), VfsError> {
        if size == 0 {
            // SQLite may keep the journal open for its next transaction.
            *self = Self::default();
        } else if size < self.size {
            self.overflow.file().map_or(Ok(()), |file| file.truncate(size))?;
            self.start.truncate(usize::try_from(size).unwrap_or(usize::MAX));
            self.end.truncate(count_before(size, self.end_offset(), self.end.len()));
            self.size = size;
        }
        Ok(())
    }

    pub fn size(&self) -> u64 {
        self.size
    }
}

/// How many of `count` bytes from `offset` on lie before `end`.
fn count_before(end: u64, offset: u64, count: usize) -> usize {
    usize::try_from(end.saturating_sub(offset)).map_or(count, |before| before.min(count))
}

fn copy_from(bytes: &[u8], offset: u64, out: &mut [u8]) {
    let from = usize::try_from(offset).unwrap_or(usize::MAX);
    out.iter_mut().zip(bytes.get(from..).unwrap_or_default()).for_each(|(to, from)| *to = *from);
}

#[cfg(test)]
mod tests {
    use super::{END_BYTES, Journal, overflow};

    #[test]
    fn it_is_a_file() {
        let mut journal = Journal::default();
        journal.write(4, b"abcd").unwrap();
        let mut out = [9; 6];
        assert_eq!(journal.read(2, &mut out), Ok(true));
        assert_eq!(&out, b"\0\0abcd");
        assert_eq!(journal.read(6, &mut out), Ok(false));
        assert_eq!(&out, b"cd\0\0\0\0");
        assert_eq!(journal.read(u64::MAX, &mut out), Ok(false));
        journal.write(u64::MAX, b"a").unwrap_err();
        journal.truncate(5).unwrap();
        assert_eq!(journal.size(), 5);
    }

    #[test]
    fn a_write_to_the_header_stores_nothing() {
        let mut journal = Journal::default();
        for bytes in [vec![1; overflow::memory_max()], vec![2; 100]] {
            journal.write(journal.size(), &bytes).unwrap();
        }
        journal.write(0, &[0; 28]).unwrap();
        assert_eq!(journal.end, [2; 100]);
    }

    #[test]
    fn it_stays_a_file_beyond_its_memory() {
        let mut journal = Journal::default();
        let mut expected = Vec::new();
        let mut random = 1_u64;
        let mut below = |bound: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from(random >> 33).unwrap() % bound
        };
        let mut largest = 0;
        for step in 0..2000_usize {
            let offset = match step % 100 {
                99 => 0,
                49 => expected.len().saturating_sub(below(12_000)),
                _ if below(2) == 0 => expected.len(),
                _ => below(expected.len() + 2000),
            };
            if step % 50 == 49 {
                journal.truncate(offset as u64).unwrap();
                expected.truncate(offset);
            } else {
                let bytes = step.to_le_bytes().repeat(1 + below(1000));
                journal.write(offset as u64, &bytes).unwrap();
                expected.resize(expected.len().max(offset + bytes.len()), 0);
                expected[offset..offset + bytes.len()].copy_from_slice(&bytes);
            }
            let from = below(expected.len() + 1);
            let mut found = vec![9; expected.len() - from];
            assert_eq!(journal.read(from as u64, &mut found), Ok(true));
            assert!(found == expected[from..] && journal.size() == expected.len() as u64, "{step}");
            assert!(journal.start.len() <= overflow::memory_max() && journal.end.len() < 2 * END_BYTES);
            largest = largest.max(expected.len());
        }
        assert!(largest > overflow::memory_max());
    }
}
