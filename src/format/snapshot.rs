//! Snapshots: the `.meta` file, and the payload of the data file (all databases, page by page).
//!
//! We write a form that every release reads: all pages in the main part, no WAL part. Releases up to 1.16
//! wrote a WAL part with content: its frames replace pages of the main part, the last image of a page wins,
//! and its last frame has the number of pages.

mod payload;
mod reader;
#[cfg(test)]
mod tests;
pub mod unchecked;

use std::io::Read;
use std::ops::Range;
use std::sync::Arc;

use super::{Class, FormatError};
use crate::base::crc::checksum;
use crate::base::limits::CONFIGURATION_BYTES_MAX;
use crate::base::{Index, Part, Reader, Writer};
use crate::codec::membership::Configuration;
pub(super) use payload::valid_page_size;
pub use reader::{DataForm, SnapshotReader};

const FORMAT: u64 = 1;
/// Format, checksum, configuration index, configuration length.
const META_HEADER_BYTES: usize = 32;
const DATA_CHECKSUM: Range<usize> = 12..16;

/// One database of a snapshot. `P` represents a page: its image, unless the reader puts it elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotDatabase<P = Arc<[u8]>> {
    /// The name that clients open, byte for byte.
    pub name: Vec<u8>,
    /// The size of its pages, in bytes.
    pub page_size: u32,
    /// How many pages it has: the length of `pages`.
    pub n_pages: u32,
    /// All pages in order, the first one is page 1.
    pub pages: Vec<P>,
}

/// The content of a `.meta` file.
pub fn encode_meta(configuration_index: Index, configuration: &[u8]) -> Vec<u8> {
    let mut covered = Writer::with_capacity(16 + configuration.len());
    covered.u64(configuration_index.0).u64(configuration.len() as u64).bytes(configuration);
    let mut writer = Writer::with_capacity(META_HEADER_BYTES + configuration.len());
    writer.u64(FORMAT).u64(checksum(0, covered.as_slice()).into()).bytes(covered.as_slice());
    writer.into_bytes()
}

/// Decodes the content of the `.meta` file `name`: the configuration, and the index of its entry. Index and
/// term of the snapshot are in the file's name only.
///
/// # Errors
/// The defect, the C library's message first.
pub fn decode_meta(name: &str, bytes: &[u8]) -> Result<(Configuration, Index), FormatError> {
    let short = |found: usize, wanted: u64| {
        let text = format!("short read: {found} bytes instead of {wanted}: {name} is truncated");
        FormatError::new(Class::Io, text)
    };
    let mut reader = Reader::new(bytes);
    let mut field = || reader.u64("").map_err(|_| short(bytes.len(), META_HEADER_BYTES as u64));
    let format = field()?;
    let expected = field()?;
    let configuration_index = field()?;
    let len = field()?;
    if format != FORMAT {
        let text = format!("read {name}: bad format version {format}: expected 1");
        return Err(FormatError::new(Class::Malformed, text));
    }
    if len == 0 || len > CONFIGURATION_BYTES_MAX {
        let text = format!(
            "read {name}: expected a configuration of 1 to {CONFIGURATION_BYTES_MAX} bytes, found {len}"
        );
        return Err(FormatError::new(Class::Corrupt, text));
    }
    let rest = reader.rest();
    let encoded = usize::try_from(len).ok().and_then(|len| rest.get(..len));
    let encoded = encoded.ok_or_else(|| short(rest.len(), len))?;
    let covered = bytes.part(16..META_HEADER_BYTES + encoded.len());
    let found = checksum(0, covered);
    // C compares only the lower half.
    if u64::from(found) != expected & u64::from(u32::MAX) {
        let text = format!("read {name}: checksum mismatch: expected {expected:08x}, found {found:08x}");
        return Err(FormatError::new(Class::Corrupt, text));
    }
    let configuration = Configuration::decode(encoded)
        .map_err(|error| FormatError::new(Class::Malformed, format!("read {name}: {error}")))?;
    Ok((configuration, Index(configuration_index)))
}

/// Adds the checksum of an uncompressed data file, which has none of its own, to the content of its `.meta` file. It is
/// stored in the upper half of the `.meta` file's own checksum word, which C ignores.
pub fn set_data_checksum(meta: &mut [u8], sum: u32) {
    if let Some(place) = meta.get_mut(DATA_CHECKSUM) {
        place.copy_from_slice(&sum.to_le_bytes());
    }
}

/// The checksum of the data file, if the content of its `.meta` file has one.
pub fn data_checksum(meta: &[u8]) -> Option<u32> {
    Reader::new(meta.get(DATA_CHECKSUM)?).u32("").ok().filter(|sum| *sum != 0)
}

/// The first bytes of a payload of `databases` databases.
pub fn encode_payload_header(databases: u64) -> Vec<u8> {
    let mut writer = Writer::with_capacity(16);
    writer.u64(FORMAT).u64(databases);
    writer.into_bytes()
}

/// The bytes before the `main_size` bytes of pages of one database.
pub fn encode_database_header(name: &[u8], main_size: u64) -> Vec<u8> {
    let mut writer = Writer::with_capacity(name.len() + 24);
    writer.text(name).u64(main_size).u64(0);
    writer.into_bytes()
}

/// Reads the `len` bytes of a snapshot's data, compressed or not: the first bytes show which. Holds the pages
/// and a few blocks in memory, never the whole file. For data without a `.meta` file, such as a leader's.
///
/// # Errors
/// The defect, the C library's message first; nothing of the data may be used then.
pub fn decode_data(data: impl Read, len: u64) -> Result<Vec<SnapshotDatabase>, FormatError> {
    decode_data_with(data, len, Ok)
}

/// Like [`decode_data`]; `keep` takes each page as it comes, or says why it cannot.
///
/// # Errors
/// As [`decode_data`].
pub fn decode_data_with<P>(
    data: impl Read,
    len: u64,
    keep: impl FnMut(Arc<[u8]>) -> Result<P, String>,
) -> Result<Vec<SnapshotDatabase<P>>, FormatError> {
    SnapshotReader::open(data, len, None)?.decode(keep)
}
