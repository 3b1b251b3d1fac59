//! An in-memory rollback journal. SQLite needs it to roll back its own transactions; the cluster does not.

use crate::base::memory;

/// A file in memory.
#[derive(Debug, Default)]
pub struct Journal(Vec<u8>);

impl Journal {
    /// Fills `out`; returns whether all of it lies within the file. The rest is zeros.
    pub fn read(&self, offset: u64, out: &mut [u8]) -> bool {
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        let there = self.0.get(from..).unwrap_or_default();
        let count = there.len().min(out.len());
        out.fill(0);
        out.iter_mut().zip(there).for_each(|(to, from)| *to = *from);
        count == out.len()
    }

    /// Writes the bytes. Returns false if out of memory.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let Some((from, end)) =
            usize::try_from(offset).ok().and_then(|from| Some((from, from.checked_add(bytes.len())?)))
        else {
            return false;
        };
        if end > self.0.len() {
            // The capacity doubles, so a single reallocation can use up all remaining memory.
            let doubled = if end > self.0.capacity() { self.0.capacity() } else { 0 };
            if memory::check(doubled + bytes.len()).is_err()
                || self.0.try_reserve(end - self.0.len()).is_err()
            {
                return false;
            }
            self.0.resize(end, 0);
        }
        let Some(place) = self.0.get_mut(from..end) else { return false };
        place.copy_from_slice(bytes);
        true
    }

    pub fn truncate(&mut self, size: u64) {
        self.0.truncate(usize::try_from(size).unwrap_or(usize::MAX));
    }

    pub fn size(&self) -> u64 {
        self.0.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::Journal;

    #[test]
    fn it_is_a_file() {
        let mut journal = Journal::default();
        assert!(journal.write(4, b"abcd"));
        let mut out = [9; 6];
        assert!(journal.read(2, &mut out));
        assert_eq!(&out, b"\0\0abcd");
        assert!(!journal.read(6, &mut out));
        assert_eq!(&out, b"cd\0\0\0\0");
        assert!(!journal.read(u64::MAX, &mut out));
        assert!(!journal.write(u64::MAX, b"a"));
        journal.truncate(5);
        assert_eq!(journal.size(), 5);
    }
}
