//! Load: replaces the open database with an SQLite file, in one transaction.

use std::io::{self, Read, Write};

use dqlite_protocol::load::{DRY_RUN, OFFERED, REPLACE};
use dqlite_protocol::{Header, extension};

use crate::codec::{Decoder, Encoder, WORD, answer, request};
use crate::connection::Connection;
use crate::error::Error;
use crate::pages::{CommitId, PageSet};

pub use dqlite_protocol::load::{HAS_TABLES, TOO_LARGE};

/// Bytes that are read and sent at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// A file to load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Its length, in whole pages of the server's size.
    pub bytes: u64,
    /// Whether the database may have tables.
    pub replace: bool,
}

impl Load {
    /// The body of the request, up to the pages.
    fn head(self, id: CommitId, flags: u64) -> Vec<u8> {
        let flags = flags | if self.replace { REPLACE } else { 0 };
        [&id[..], &flags.to_le_bytes(), &self.bytes.to_le_bytes()].concat()
    }
}

impl Connection {
    /// Whether the server knows [`Self::check_load`] and [`Self::load`]. Others must not be sent these.
    pub fn offers_load(&mut self) -> Result<bool, Error> {
        let answer = self.ask(Encoder::new(request::CLIENT).u64(extension::ASK), answer::WELCOME)?;
        let mut body = Decoder::new(&answer.body);
        let offers = body.u64("heartbeat timeout").and_then(|_| body.u64("extensions"));
        Ok(offers.is_ok_and(|offers| offers & OFFERED != 0))
    }

    /// Fails as [`Self::load`] would with a sound file. The answer has what [`Self::commit_outcome`] needs.
    pub fn check_load(&mut self, load: Load) -> Result<PageSet, Error> {
        self.ask_pages(Encoder::new(request::LOAD).bytes(&load.head([0; 16], DRY_RUN)))
    }

    /// Sends the file, after [`Self::check_load`], and returns once a majority has stored it. If the file cannot be
    /// read, the server discards what it got.
    pub fn load(mut self, id: CommitId, load: Load, file: &mut dyn Read) -> Result<(), Error> {
        let head = load.head(id, 0);
        let words = u32::try_from((head.len() as u64).saturating_add(load.bytes) / WORD as u64).ok();
        let words = words.filter(|_| load.bytes.is_multiple_of(WORD as u64));
        let words = words.ok_or_else(|| Error::Invalid("whole pages below 32 GiB expected".to_owned()))?;
        let header = Header { words, kind: request::LOAD, schema: 0, extra: 0 }.encode();
        self.send_bytes(&[&header[..], &head].concat())?;
        let (mut chunk, mut left) = (vec![0; CHUNK_BYTES], load.bytes);
        while left > 0 {
            chunk.truncate(usize::try_from(left).unwrap_or(CHUNK_BYTES));
            let unreadable = |error: io::Error| Error::Invalid(format!("cannot read the file: {error}"));
            file.read_exact(&mut chunk).map_err(unreadable)?;
            self.send_bytes(&chunk)?;
            left -= chunk.len() as u64;
        }
        self.receive(answer::PAGES).map(drop)
    }

    fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let sent = self.stream().write_all(bytes).and_then(|()| self.stream().flush());
        sent.map_err(|error| self.io(error))
    }
}
