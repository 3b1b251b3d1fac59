//! Chunks: runs of bytes that wait to be written to a socket.

use std::sync::Arc;

use super::page_pool;

/// A run of bytes: owned, or shared with other users.
#[derive(Debug)]
pub enum Chunk {
    /// Bytes of this chunk alone.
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
        // It may be the last to hold a page.
        if let Self::Shared(bytes) = self {
            page_pool::give_back(bytes);
        }
    }
}
