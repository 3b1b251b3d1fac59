//! The request LOAD, which replaces a database with the pages of an SQLite file. Its response, and the request for
//! its outcome, are the same as for a commit of pages.

use crate::protocol::frame::{begin, finish_head};
use crate::protocol::pages::CommitId;

use crate::protocol::Failure;
use crate::protocol::failure::{NO_MEMORY, REQUEST_TYPE};
use crate::protocol::{DecodeError, Reader, Writer, memory};

pub use crate::protocol::request::LOAD;

/// The bit of the welcome's second word that offers the request.
pub const OFFERED: u64 = 8;

/// Flag: the database may have tables.
pub const REPLACE: u64 = 1;

/// Flag: no pages follow. The server only reports whether it would accept a file of this size now.
pub const DRY_RUN: u64 = 2;

/// Flag: the file comes in several requests, and a word with the offset of this one's pages precedes them. The request
/// with the last page commits the file. The others have the response of a dry run.
pub const IN_PARTS: u64 = 4;

/// The failure code for a file that exceeds one transaction: `SQLITE_TOOBIG`.
pub const TOO_LARGE: u64 = 18;

/// The failure code for a database that has tables, without [`REPLACE`]: `SQLITE_CONSTRAINT`.
pub const HAS_TABLES: u64 = 19;

/// A request to load a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadRequest {
    pub id: CommitId,
    /// The database may have tables.
    pub replace: bool,
    /// The length of the file.
    pub bytes: u64,
    /// The offset of `file`, if the file comes in several requests.
    pub offset: Option<u64>,
    /// Pages, in order. `None` in a dry run.
    pub file: Option<Vec<u8>>,
}

impl LoadRequest {
    /// Whether the request has the end of the file, and so commits it.
    pub fn is_last(&self) -> bool {
        let end = |file: &Vec<u8>| self.offset.unwrap_or(0).saturating_add(file.len() as u64);
        self.file.as_ref().map(end) == Some(self.bytes)
    }

    /// Decodes the body of a message of type [`LOAD`].
    pub fn decode(body: &[u8]) -> Result<Self, Failure> {
        let mut r = Reader::new(body);
        let mut head = || -> Result<_, DecodeError> {
            Ok((r.take("commit id", 16)?.try_into().unwrap_or_default(), r.u64("flags")?, r.u64("bytes")?))
        };
        let (id, flags, bytes) = head().map_err(invalid)?;
        if flags & !(REPLACE | DRY_RUN | IN_PARTS) != 0 {
            return Err(invalid(format_args!("expected flags from 0 to 7, found {flags}")));
        }
        let offset = (flags & IN_PARTS != 0).then(|| r.u64("offset")).transpose().map_err(invalid)?;
        let is_dry = flags & DRY_RUN != 0;
        let found = r.rest().len() as u64;
        let rest = if is_dry { 0 } else { bytes.saturating_sub(offset.unwrap_or(0)) };
        if found > rest || (found < rest && offset.is_none()) {
            return Err(invalid(format_args!("expected {rest} bytes of pages, found {found}")));
        }
        let file = if is_dry { None } else { Some(memory::concat(&[r.rest()]).ok_or(NO_MEMORY)?) };
        Ok(Self { id, replace: flags & REPLACE != 0, bytes, offset, file })
    }

    /// Appends the body of a message with this request.
    pub fn encode(&self, w: &mut Writer) {
        self.encode_fields(w, self.file.is_none());
        w.bytes(self.file.as_deref().unwrap_or_default());
    }

    /// The message up to `bytes` of pages, for a client that streams them instead of giving `file`. `None` unless those
    /// are whole words below 32 GiB.
    pub fn encode_head(&self, bytes: u64) -> Option<Vec<u8>> {
        if !bytes.is_multiple_of(8) {
            return None;
        }
        let mut w = begin();
        self.encode_fields(&mut w, false);
        finish_head(w, LOAD, 0, bytes)
    }

    fn encode_fields(&self, w: &mut Writer, is_dry: bool) {
        let flags = [(self.replace, REPLACE), (is_dry, DRY_RUN), (self.offset.is_some(), IN_PARTS)];
        w.bytes(&self.id)
            .u64(flags.iter().map(|(is_set, flag)| u64::from(*is_set) * flag).sum())
            .u64(self.bytes);
        if let Some(offset) = self.offset {
            w.u64(offset);
        }
    }
}

/// The failure for a malformed request or file.
pub fn invalid(text: impl std::fmt::Display) -> Failure {
    Failure::new(REQUEST_TYPE.code, format!("load: {text}"))
}

/// The failure for a file of `found` bytes where `max` are allowed, for this reason.
pub fn too_large(found: u64, max: u64, reason: &str) -> Failure {
    let found = found.div_ceil(1 << 20);
    let max = max >> 20;
    Failure::new(TOO_LARGE, format!("expected a file of at most {max} MiB, found {found} MiB: {reason}"))
}

/// The failure for a database that has tables, and is not to be replaced.
pub fn has_tables() -> Failure {
    Failure::new(HAS_TABLES, "expected an empty database, found one with tables")
}

#[cfg(test)]
mod tests {
    use super::{LoadRequest, Writer};

    #[test]
    fn a_request_is_read_back_and_never_from_other_lengths_or_flags() {
        for (replace, file) in [(true, None), (false, Some(vec![7; 16]))] {
            let request = LoadRequest { id: [3; 16], replace, bytes: 16, offset: None, file };
            let mut w = Writer::new();
            request.encode(&mut w);
            let mut body = w.into_bytes();
            assert_eq!(LoadRequest::decode(&body), Ok(request));
            for length in 0..body.len() {
                LoadRequest::decode(&body[..length]).unwrap_err();
            }
            LoadRequest::decode(&[&body[..], &[0; 8]].concat()).unwrap_err();
            body[16] |= 8;
            LoadRequest::decode(&body).unwrap_err();
        }
    }

    #[test]
    fn a_part_may_end_before_the_file_but_not_after_it() {
        for (offset, is_last) in [(0, Some(false)), (16, Some(true)), (24, None), (u64::MAX, None)] {
            let file = Some(vec![7; 16]);
            let request = LoadRequest { id: [3; 16], replace: false, bytes: 32, offset: Some(offset), file };
            let mut w = Writer::new();
            request.encode(&mut w);
            let found = LoadRequest::decode(&w.into_bytes()).ok();
            assert_eq!(found.as_ref().map(LoadRequest::is_last), is_last);
            assert!(found.is_none_or(|found| found == request));
        }
    }
}
