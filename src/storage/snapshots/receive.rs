//! Receiver of a leader's snapshot: streams it to a temporary file, syncs it, reads it back and decodes it before it is
//! accepted. No existing file is touched.

use std::io::{self, Read};
use std::sync::Arc;

use super::{CHUNK_BYTES, Compression, FinishedSnapshot, SnapshotHeader, encode, write_files};
use crate::disk::Disk;
use crate::format::snapshot::{SnapshotDatabase, decode_data_with};
use crate::storage::io::StorageError;

/// Stores the `data_bytes` bytes of `source`, which every node sends uncompressed. `judge` gets the content
/// of the file, all databases with what `keep` made of their pages, and may refuse it. Its result is returned
/// with the files, for [`crate::storage::DirectoryWriter::restore_snapshot`].
///
/// # Errors
/// As [`StorageError`] says; [`StorageError::Refused`] when the bytes end too early or are no snapshot, or
/// `judge` refuses. The temporary files are deleted then, unless the disk failed.
pub fn receive_snapshot<D: Disk, R: Read, P, T>(
    disk: &mut D,
    header: &SnapshotHeader,
    source: R,
    data_bytes: u64,
    compression: &Compression,
    keep: impl FnMut(Arc<[u8]>) -> Result<P, String>,
    judge: impl FnOnce(Vec<SnapshotDatabase<P>>) -> Result<T, String>,
) -> Result<(FinishedSnapshot, T), StorageError> {
    let exact = Exactly::new(source, data_bytes);
    let look = |reader: &mut dyn Read, len: u64| {
        let databases = decode_data_with(io::BufReader::with_capacity(CHUNK_BYTES, reader), len, keep)
            .map_err(|error| io::Error::other(error.to_string()))?;
        judge(databases).map_err(io::Error::other)
    };
    compression.store(disk, header, data_bytes, &|| false, |disk, compressed| {
        write_files(disk, header, |out| encode(exact, data_bytes, compressed, out), look)
    })
}

/// Reads exactly the announced number of bytes; fewer are an error, more are left alone.
pub struct Exactly<R> {
    inner: R,
    left: u64,
}

impl<R> Exactly<R> {
    /// The next `len` bytes of `inner`.
    pub fn new(inner: R, len: u64) -> Self {
        Self { inner, left: len }
    }
}

impl<R: Read> Read for Exactly<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let most = usize::try_from(self.left).unwrap_or(usize::MAX).min(buf.len());
        let Some(room) = buf.get_mut(..most).filter(|room| !room.is_empty()) else { return Ok(0) };
        let len = self.inner.read(room)?;
        self.left -= len as u64;
        if len == 0 {
            let text = format!("expected {} more bytes, but none arrived", self.left);
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests;
