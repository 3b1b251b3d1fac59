//! Parts of buffers whose bytes are stored or sent. A range outside the buffer is a bug, which an empty slice would hide:
//! it reads as the end of a file, or drops data. Ranges that come from outside go through [`Reader`](crate::protocol::Reader).

use std::fmt::Debug;
use std::io;
use std::slice::SliceIndex;

/// Slicing by a range that the caller's own logic keeps within the slice.
pub trait Part<R> {
    /// Returns the subslice, or an error if the range is out of bounds.
    fn try_part(&self, range: R) -> io::Result<&Self>;

    /// Like [`Self::try_part`], for a mutable slice.
    fn try_part_mut(&mut self, range: R) -> io::Result<&mut Self>;

    /// For callers that cannot fail.
    ///
    /// # Panics
    /// If the range is not within the slice. Like any broken invariant, that stops a node.
    fn part(&self, range: R) -> &Self;

    /// Like [`Self::part`].
    fn part_mut(&mut self, range: R) -> &mut Self;
}

#[allow(clippy::indexing_slicing, reason = "the panic is the purpose")]
impl<T, R: SliceIndex<[T], Output = [T]> + Clone + Debug> Part<R> for [T] {
    fn try_part(&self, range: R) -> io::Result<&Self> {
        self.get(range.clone()).ok_or_else(|| bad_range(&range, self.len()))
    }

    fn try_part_mut(&mut self, range: R) -> io::Result<&mut Self> {
        let len = self.len();
        self.get_mut(range.clone()).ok_or_else(|| bad_range(&range, len))
    }

    #[track_caller]
    fn part(&self, range: R) -> &Self {
        &self[range]
    }

    #[track_caller]
    fn part_mut(&mut self, range: R) -> &mut Self {
        &mut self[range]
    }
}

#[cold]
fn bad_range(range: &dyn Debug, len: usize) -> io::Error {
    io::Error::other(format!("internal error: expected a range within 0..{len}, found {range:?}"))
}

#[cfg(test)]
mod tests {
    use super::Part;

    #[test]
    fn a_bad_range_fails_and_an_empty_one_does_not() {
        assert!(b"abc".try_part(3..).unwrap().is_empty());
        let error = [0; 3].try_part_mut(2..4).unwrap_err();
        assert_eq!(error.to_string(), "internal error: expected a range within 0..3, found 2..4");
        assert!(b"abc".try_part(4..).is_err());
        assert!(std::panic::catch_unwind(|| b"abc".part(4..)).is_err());
        assert!(std::panic::catch_unwind(|| crate::protocol::Writer::new().set_u64(0, 1)).is_err());
    }
}
