//! Output buffer of a session.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::{Chunk, Part};

/// Bytes to be sent. There is one reply, or one part of one, at a time.
#[derive(Debug, Default)]
pub(super) struct Output {
    pieces: VecDeque<Chunk>,
    /// Bytes written of the first chunk.
    written: usize,
}

impl Output {
    /// Appends `bytes`, without a copy.
    pub(super) fn push(&mut self, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.pieces.push_back(Chunk::Owned(bytes));
        }
    }

    /// Appends bytes that other threads share.
    pub(super) fn push_shared(&mut self, parts: Vec<Arc<[u8]>>) {
        self.pieces.extend(parts.into_iter().filter(|part| !part.is_empty()).map(Chunk::Shared));
    }

    /// The first of [`Output::parts`]; empty if there is none.
    pub(super) fn first(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece.bytes().part(self.written..))
    }

    /// The bytes to write, in pieces.
    pub(super) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut written = self.written;
        self.pieces.iter().map(move |piece| piece.bytes().part(std::mem::take(&mut written)..))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// `len` more bytes of [`Output::parts`] were written; the memory of each chunk is freed after its last
    /// byte.
    pub(super) fn advance(&mut self, len: usize) {
        self.written = self.written.saturating_add(len);
        while let Some(front) = self.pieces.front()
            && self.written >= front.bytes().len()
        {
            self.written -= front.bytes().len();
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Output;

    #[test]
    fn one_write_can_take_all_pieces_from_the_first_unwritten_byte_on() {
        let mut out = Output::default();
        out.push(vec![1, 2]);
        out.push_shared(vec![Arc::from([3, 4]), Arc::from([5])]);
        for (written, left) in [(0, &[1, 2, 3, 4, 5][..]), (1, &[2, 3, 4, 5]), (2, &[4, 5]), (2, &[])] {
            out.advance(written);
            assert_eq!(out.parts().collect::<Vec<_>>().concat(), left);
        }
        assert!(out.is_empty());
    }
}
