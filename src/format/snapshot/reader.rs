//! The only reader of a snapshot's data file: it detects the form, decompresses, and verifies.
//!
//! Invariant: the last byte of the payload is returned only after the checksum of the whole file has been verified. So
//! a caller with all bytes has the right ones, even a peer to which they were streamed. Only [`super::unchecked`] opts
//! out.

use std::io::{self, Chain, Cursor, ErrorKind, Read};
use std::sync::Arc;

use super::{SnapshotDatabase, payload};
use crate::base::Part;
use crate::base::crc::checksum;
use crate::format::lz4::{self, Lz4Reader};
use crate::format::{Class, FormatError, page_table};

/// What a snapshot's data file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataForm {
    /// The payload itself. Its checksum, if any, is in the `.meta` file.
    Uncompressed,
    /// The payload in an LZ4 frame, which ends with its checksum.
    Compressed,
    /// A [page table](page_table), which has a checksum of itself and of each page.
    Table,
}

impl DataForm {
    /// The number of bytes at the start of a file that identify its form.
    pub const HEAD_BYTES: usize = page_table::MAGIC.len();

    /// The form of a file that begins with `head`.
    pub fn of(head: &[u8]) -> Self {
        if head.starts_with(&lz4::MAGIC) {
            Self::Compressed
        } else if head.starts_with(&page_table::MAGIC) {
            Self::Table
        } else {
            Self::Uncompressed
        }
    }
}

/// The uncompressed payload of a data file. After an error every read fails.
pub struct SnapshotReader<R: Read> {
    content: Content<Chain<Cursor<Vec<u8>>, R>>,
    expected: Option<u32>,
    payload_bytes: u64,
    left: u64,
    failure: Option<FormatError>,
}

enum Content<R: Read> {
    /// The file, and the checksum of the bytes read so far.
    Uncompressed(R, u32),
    Compressed(Box<Lz4Reader<R>>),
}

impl<R: Read> SnapshotReader<R> {
    /// Begins to read a file of `len` bytes. `expected` is its checksum if it is uncompressed.
    ///
    /// # Errors
    /// The file cannot be read, has a damaged LZ4 header, or is a page table.
    pub fn open(mut file: R, len: u64, expected: Option<u32>) -> Result<Self, FormatError> {
        let mut head = Vec::new();
        file.by_ref().take(DataForm::HEAD_BYTES as u64).read_to_end(&mut head).map_err(failed)?;
        let form = DataForm::of(&head);
        let whole = Cursor::new(head).chain(file);
        let (payload_bytes, content) = match form {
            DataForm::Uncompressed => (len, Content::Uncompressed(whole, 0)),
            DataForm::Compressed => {
                let frame = Lz4Reader::open(whole).map_err(failed)?;
                (frame.content_size(), Content::Compressed(Box::new(frame)))
            }
            DataForm::Table => {
                return Err(FormatError::new(Class::Malformed, "expected pages, found a page table"));
            }
        };
        Ok(Self { content, expected, payload_bytes, left: payload_bytes, failure: None })
    }

    /// The length of the whole payload.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_bytes
    }

    /// The checksum of what was read, if the file came without one to compare it with.
    pub fn unconfirmed_checksum(&self) -> Option<u32> {
        match self.content {
            Content::Uncompressed(_, sum) if self.expected.is_none() => Some(sum),
            Content::Uncompressed(..) | Content::Compressed(_) => None,
        }
    }

    /// Decodes and verifies the whole payload. `keep` takes each page as it comes, or says why it cannot.
    ///
    /// # Errors
    /// Returns the defect, starting with the C library's message. None of the data may be used after an error.
    pub fn decode<P>(
        &mut self,
        keep: impl FnMut(Arc<[u8]>) -> Result<P, String>,
    ) -> Result<Vec<SnapshotDatabase<P>>, FormatError> {
        let len = self.payload_bytes;
        let databases = payload::decode(&mut *self, len, keep);
        if databases.is_err() && self.unconfirmed_checksum().is_some() {
            return databases;
        }
        // A damaged file also makes the payload malformed. Report the file's defect, which is more precise.
        self.verify().and(databases)
    }

    /// Reads the rest of the file.
    ///
    /// # Errors
    /// Its first defect.
    pub fn verify(&mut self) -> Result<(), FormatError> {
        let copied = io::copy(self, &mut io::sink());
        copied.map(drop).map_err(|error| self.failure.clone().unwrap_or_else(|| failed(error)))
    }

    /// The payload, whatever its checksum says.
    pub(super) fn unverified(self) -> impl Read {
        self.content
    }

    fn read_verified(&mut self, buf: &mut [u8]) -> Result<usize, FormatError> {
        let most = usize::try_from(self.left).unwrap_or(usize::MAX).min(buf.len());
        let mut len = 0;
        if let Some(buf) = buf.get_mut(..most).filter(|buf| !buf.is_empty()) {
            len = self.content.read(buf).map_err(failed)?;
            if len == 0 {
                return Err(FormatError::new(Class::Io, "the file ends too early"));
            }
        }
        self.left = self.left.saturating_sub(len as u64);
        if self.left == 0 {
            self.check_end()?;
        }
        Ok(len)
    }

    fn check_end(&mut self) -> Result<(), FormatError> {
        match (&mut self.content, self.expected) {
            (Content::Uncompressed(_, found), Some(expected)) if *found != expected => {
                let text = format!("checksum mismatch: expected {expected:08x}, found {found:08x}");
                Err(FormatError::new(Class::Corrupt, text))
            }
            (Content::Uncompressed(..), _) => Ok(()),
            // A frame compares its length and its checksum at its end.
            (Content::Compressed(frame), _) => io::copy(frame, &mut io::sink()).map(drop).map_err(failed),
        }
    }
}

impl<R: Read> Read for SnapshotReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.failure.take().map_or_else(|| self.read_verified(buf), Err);
        read.map_err(|error| io::Error::new(ErrorKind::InvalidData, self.failure.insert(error).text.clone()))
    }
}

impl<R: Read> Read for Content<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Uncompressed(file, sum) => {
                let len = file.read(buf)?;
                *sum = checksum(*sum, buf.try_part(..len)?);
                Ok(len)
            }
            Self::Compressed(frame) => frame.read(buf),
        }
    }
}

fn failed(error: io::Error) -> FormatError {
    FormatError::new(Class::Io, error.to_string())
}
