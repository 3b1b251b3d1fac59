//! Load: replaces the open database with an SQLite file, in one transaction.

use std::io::{self, Read};

use dqlite_formats::protocol::load::{LoadRequest, OFFERED};
use dqlite_formats::protocol::pages::{PageNo, PagesRequest, STAGE_OFFERED, encode_stage_start};

use crate::codec::answer;
use crate::connection::Connection;
use crate::error::Error;
use crate::pages::{CommitId, PageSet};

pub use dqlite_formats::protocol::load::HAS_TABLES;

/// Bytes that are read and sent at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Bytes of one request. Each costs a round trip, and the server holds it in memory.
const PART_BYTES: u64 = 4 << 20;

/// A file to load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The file's length, which must be a multiple of the server's page size.
    pub bytes: u64,
    /// Whether to overwrite a database that already has tables.
    pub replace: bool,
}

impl Load {
    fn request(self, id: CommitId, offset: Option<u64>) -> LoadRequest {
        LoadRequest { id, replace: self.replace, bytes: self.bytes, offset, file: None }
    }
}

impl Connection {
    /// Whether the server supports [`Self::check_load`] and [`Self::load`]. Call them only if it does.
    pub fn offers_load(&mut self) -> Result<bool, Error> {
        self.offers(OFFERED)
    }

    /// Whether the server supports [`Self::stage_pages`], and takes a file in several requests.
    pub fn offers_stage(&mut self) -> Result<bool, Error> {
        self.offers(STAGE_OFFERED)
    }

    /// Adds these page images, which must be in ascending order and without page 1, to the next commit. That commit may
    /// replace them. If this fails, the write transaction has ended.
    pub fn stage_pages(&mut self, pages: &[u32], images: &[u8]) -> Result<(), Error> {
        let pages: Vec<_> = pages.iter().copied().map(PageNo).collect();
        self.send_deferred(encode_stage_start(&pages, images))?;
        self.send_bytes(images)?;
        self.receive(answer::EMPTY).map(drop)
    }

    /// A dry run, which fails if [`Self::load`] would refuse a valid file. The result has the arguments for
    /// [`Self::commit_outcome`].
    pub fn check_load(&mut self, load: Load) -> Result<PageSet, Error> {
        let offset = self.offers_stage()?.then_some(0);
        self.ask_pages(PagesRequest::Load(load.request([0; 16], offset)).encode_message())
    }

    /// Sends the file, after [`Self::check_load`], and returns once a majority has stored it. If the file cannot be
    /// read, the server discards what it got.
    pub fn load(mut self, id: CommitId, load: Load, file: &mut dyn Read) -> Result<(), Error> {
        if !self.offers_stage()? {
            return self.send_part(&load.request(id, None), load.bytes, file);
        }
        let mut offset = 0;
        loop {
            let bytes = PART_BYTES.min(load.bytes - offset);
            self.send_part(&load.request(id, Some(offset)), bytes, file)?;
            offset += bytes;
            if offset == load.bytes {
                return Ok(());
            }
        }
    }

    fn send_part(&mut self, request: &LoadRequest, bytes: u64, file: &mut dyn Read) -> Result<(), Error> {
        let head = request.encode_head(bytes);
        self.send_bytes(
            &head.ok_or_else(|| Error::Invalid("expected whole pages below 32 GiB".to_owned()))?,
        )?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut left = bytes;
        while left > 0 {
            chunk.truncate(usize::try_from(left).unwrap_or(CHUNK_BYTES));
            let unreadable = |error: io::Error| Error::Invalid(format!("cannot read the file: {error}"));
            file.read_exact(&mut chunk).map_err(unreadable)?;
            self.send_bytes(&chunk)?;
            left -= chunk.len() as u64;
        }
        self.receive(answer::PAGES).map(drop)
    }
}
