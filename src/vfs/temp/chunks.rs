//! The memory of temporary files. An SQL thread keeps the chunks of one statement for its next one.
//!
//! A sort frees megabytes at the end of its thread's arena. glibc would return them to the system, and the next sort would fault them
//! in again, which costs up to a quarter of its time. The kept chunks also lie above the cache that SQLite frees with them.

use std::cell::RefCell;

use crate::base::memory;

pub(super) const CHUNK: usize = 8 << 10;

/// The chunks of a statement that has used more are all freed. A few could keep a large arena resident.
const KEPT_MAX: usize = (8 << 20) / CHUNK;

pub(super) type Chunk = Box<[u8]>;

#[derive(Default)]
struct Kept {
    chunks: Vec<Chunk>,
    /// The chunks that the current statement has taken.
    taken: usize,
}

thread_local! {
    /// `None` on threads that keep nothing.
    static KEPT: RefCell<Option<Kept>> = const { RefCell::new(None) };
}

/// Runs a statement, and keeps its chunks on this thread. Those of the last one are freed if this one needs none.
pub fn keeping_chunks<R>(statement: impl FnOnce() -> R) -> R {
    KEPT.with_borrow_mut(|kept| kept.get_or_insert_default().taken = 0);
    let result = statement();
    KEPT.with_borrow_mut(|kept| {
        kept.take_if(|kept| !(1..=KEPT_MAX).contains(&kept.taken) || memory::is_short())
    });
    result
}

/// Frees the chunks that this thread keeps.
pub fn free_chunks() {
    KEPT.take();
}

/// A chunk of zeros.
pub(super) fn take() -> Chunk {
    let kept = with_kept(|kept| {
        kept.taken += 1;
        kept.chunks.pop()
    });
    let Some(mut chunk) = kept.flatten() else { return vec![0; CHUNK].into_boxed_slice() };
    chunk.fill(0);
    chunk
}

pub(super) fn give_back(chunks: impl Iterator<Item = Chunk>) {
    with_kept(|kept| {
        let room = KEPT_MAX.saturating_sub(kept.chunks.len());
        kept.chunks.extend(chunks.take(room));
    });
}

/// A connection may be closed while its thread ends.
fn with_kept<R>(call: impl FnOnce(&mut Kept) -> R) -> Option<R> {
    KEPT.try_with(|kept| kept.borrow_mut().as_mut().map(call)).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a statement that dirties this many chunks, and returns how many are kept afterwards.
    fn kept_after(count: usize) -> usize {
        keeping_chunks(|| {
            let mut chunks = Vec::from_iter((0..count).map(|_| take()));
            assert!(chunks.iter().all(|chunk| **chunk == [0; CHUNK]));
            chunks.iter_mut().for_each(|chunk| chunk.fill(7));
            give_back(chunks.into_iter());
        });
        with_kept(|kept| kept.chunks.len()).unwrap_or(0)
    }

    #[test]
    fn chunks_are_reused_as_zeros_until_a_statement_needs_none_or_too_many() {
        assert_eq!([3, 2, 5, 0, 4, KEPT_MAX + 1, 2].map(kept_after), [3, 3, 5, 0, 4, 0, 2]);
        free_chunks();
        give_back([take()].into_iter());
        assert_eq!(with_kept(|_| ()), None);
    }
}
