//! Reads as much of a snapshot's data as can be decoded, whatever its checksum says.

use std::io::{self, Read};
use std::sync::Arc;

use super::{SnapshotDatabase, SnapshotReader, payload};

/// What could be decoded.
#[derive(Debug)]
pub struct Decoded<P> {
    /// The databases before the first defect of the payload's structure.
    pub databases: Vec<SnapshotDatabase<P>>,
    /// Whether all databases were decoded.
    pub is_whole: bool,
    /// Why the bytes from some point on could not be read. They are replaced by zeros.
    pub unreadable: Option<String>,
}

/// Like [`super::decode_data_with`], and calls `keep` for the same pages in the same order.
pub fn decode<P>(data: impl Read, len: u64, keep: impl FnMut(Arc<[u8]>) -> Result<P, String>) -> Decoded<P> {
    match SnapshotReader::open(data, len, None) {
        Ok(reader) => decode_padded(reader.payload_bytes(), reader.unverified(), keep),
        Err(error) => Decoded { databases: Vec::new(), is_whole: false, unreadable: Some(error.text) },
    }
}

fn decode_padded<P>(
    len: u64,
    inner: impl Read,
    keep: impl FnMut(Arc<[u8]>) -> Result<P, String>,
) -> Decoded<P> {
    let mut padded = Padded { inner, unreadable: None };
    let mut databases = Vec::new();
    let is_whole = payload::decode_into(&mut padded, len, keep, &mut databases).is_ok();
    Decoded { databases, is_whole: is_whole && padded.unreadable.is_none(), unreadable: padded.unreadable }
}

/// A reader that returns zeros from the first error on.
struct Padded<R> {
    inner: R,
    unreadable: Option<String>,
}

impl<R: Read> Read for Padded<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.unreadable.is_none() {
            match self.inner.read(buf) {
                Err(error) => self.unreadable = Some(error.to_string()),
                read => return read,
            }
        }
        buf.fill(0);
        Ok(buf.len())
    }
}
