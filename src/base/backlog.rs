//! Socket buffers: [`Backlog`] holds received bytes until they are decoded, and [`Chunk`] holds bytes to be sent.

use std::sync::Arc;

use super::{memory, page_pool};
use crate::base::Part;

/// Capacity above which an emptied buffer is freed.
const KEPT_CAPACITY: usize = 64 << 10;

/// The unread part of a stream. Memory grows with the bytes that arrive, never with a length that the sender claims.
#[derive(Debug, Default)]
pub struct Backlog {
    buffer: Vec<u8>,
    /// Where the unread bytes begin in `buffer`.
    start: usize,
}

impl Backlog {
    /// Appends `bytes`. `due` is the length of the message that they belong to, as far as it is known. Returns `false`,
    /// and appends nothing, if the allocation fails.
    #[must_use]
    pub fn push(&mut self, bytes: &[u8], due: usize) -> bool {
        // Moving the rest to the front only when it is the smaller half keeps the total cost linear.
        if self.start > 0 && self.start >= self.buffer.len() / 2 {
            self.buffer.drain(..self.start);
            self.start = 0;
            self.shrink();
        }
        if !self.grow(bytes.len(), due) {
            return false;
        }
        self.buffer.extend_from_slice(bytes);
        true
    }

    /// Reserves space for `more` bytes. The capacity doubles, to keep copying rare, but not beyond the end of the
    /// message.
    fn grow(&mut self, more: usize, due: usize) -> bool {
        let len = self.buffer.len();
        let capacity = self.buffer.capacity();
        let needed = len.saturating_add(more);
        if needed <= capacity || needed < memory::LARGE_BYTES {
            return true;
        }
        let wanted = capacity.saturating_mul(2).min(self.start.saturating_add(due)).max(needed);
        self.buffer.try_reserve_exact(wanted.saturating_sub(len)).is_ok()
            || self.buffer.try_reserve_exact(more).is_ok()
    }

    /// The unread bytes.
    pub fn rest(&self) -> &[u8] {
        self.buffer.part(self.start..)
    }

    /// The number of unread bytes.
    pub fn len(&self) -> usize {
        self.buffer.len().saturating_sub(self.start)
    }

    /// Whether there are no unread bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reads the next `len` bytes; `None` when they have not all arrived.
    pub fn take(&mut self, len: usize) -> Option<&[u8]> {
        let end = self.start.checked_add(len)?;
        let bytes = self.buffer.get(self.start..end)?;
        self.start = end;
        Some(bytes)
    }

    /// Frees the memory of a large message when nothing is left to read.
    pub fn release(&mut self) {
        if self.is_empty() {
            self.buffer.clear();
            self.start = 0;
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > KEPT_CAPACITY {
            self.buffer = Vec::new();
        }
    }

    /// Returns the unread bytes.
    pub fn into_rest(mut self) -> Vec<u8> {
        self.buffer.drain(..self.start);
        self.buffer
    }

    /// The reserved memory.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }
}

/// Bytes that wait to be written to a socket, either owned or shared.
#[derive(Debug)]
pub enum Chunk {
    /// Bytes that this chunk owns.
    Owned(Vec<u8>),
    /// Bytes that are not copied, such as pages.
    Shared(Arc<[u8]>),
}

impl Chunk {
    /// The bytes.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        // This may be the last reference to a page buffer, which then returns to the pool.
        if let Self::Shared(bytes) = self {
            page_pool::give_back(bytes);
        }
    }
}
