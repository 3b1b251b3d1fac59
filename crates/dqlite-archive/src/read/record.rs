//! The events of one record, through its parts.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::replica::DatabaseFiles;
use dqlite_formats::protocol::Part;
use dqlite_formats::protocol::bytes::Reader;
use dqlite_wire::follow::FollowEvent;

use super::prefetch::Prefetch;
use crate::format::header::RecordHeader;
use crate::format::payload::{Decoder, EntryEnd, Item, decode_ends};
use crate::format::{Decrypt, Flaw};
use crate::log::Log;

const INCOMPLETE: Flaw = Flaw::Damaged("its entries do not match its header");

/// A payload that is being decoded.
#[derive(Default)]
struct Payload {
    object: String,
    bytes: Vec<u8>,
    at: usize,
}

pub struct RecordReader {
    log: Log,
    header: RecordHeader,
    /// The entries that have not ended yet.
    ends: VecDeque<EntryEnd>,
    parts: Prefetch<anyhow::Result<(usize, Vec<u8>)>>,
    current: Payload,
    /// The record's own items, which follow those of its parts.
    tail: Option<Payload>,
    decoder: Decoder,
    /// The database of the next pages.
    database: Vec<u8>,
    part_bytes: u64,
}

impl RecordReader {
    pub fn new(
        log: &Log,
        keys: Option<Arc<dyn Decrypt>>,
        (header, bytes): (RecordHeader, Vec<u8>),
    ) -> anyhow::Result<Self> {
        let object = log.record_name(header.number);
        let mut rest = Reader::new(&bytes);
        let ends =
            decode_ends(&mut rest, header.to.position.history).map_err(|flaw| log.error(&object, flaw))?;
        let last = if header.is_base() { header.base.moment } else { header.to };
        if ends.last().is_none_or(|(position, _)| position.index != last.position.index)
            || !ends.is_sorted_by(|one, next| one.0.index < next.0.index)
            || (header.is_base() && ends.len() > 1)
        {
            return Err(log.error(&object, INCOMPLETE));
        }
        let at = bytes.len() - rest.rest().len();
        let source = log.clone();
        let fetch = move |index| source.part(header.upload_id(), index, keys.as_deref());
        Ok(Self {
            log: log.clone(),
            header,
            ends: ends.into(),
            parts: Prefetch::start(0..header.parts, fetch)?,
            current: Payload::default(),
            tail: Some(Payload { object, bytes, at }),
            decoder: Decoder::default(),
            database: Vec::new(),
            part_bytes: 0,
        })
    }

    /// The entry or copy that the next events belong to.
    pub fn entry(&self) -> Option<EntryEnd> {
        self.ends.front().copied()
    }

    /// The stored bytes of the parts so far.
    pub fn part_bytes(&self) -> u64 {
        self.part_bytes
    }

    /// The next event of the current entry, for the databases that are `wanted`. `None` ends the entry.
    pub fn next_event(
        &mut self,
        files: &DatabaseFiles,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> anyhow::Result<Option<FollowEvent>> {
        loop {
            self.fill()?;
            let Payload { object, bytes, at } = &mut self.current;
            let mut rest = Reader::new(bytes.try_part(*at..)?);
            let item = self.decoder.item(&mut rest).map_err(|flaw| self.log.error(object, flaw))?;
            *at = bytes.len() - rest.rest().len();
            match &item {
                Item::Database { name, .. } | Item::Deleted { name } => {
                    (*name).clone_into(&mut self.database)
                }
                Item::Pages { .. } => {}
                Item::End => {
                    self.ends.pop_front();
                    return Ok(None);
                }
            }
            if wanted(&self.database) {
                let event = item.into_event(|page, image| files.read_page(&self.database, page, image))?;
                return event.map(Some).map_err(|flaw| self.log.error(object, flaw));
            }
        }
    }

    /// Advances to the next payload that has items, if the current one has none left.
    fn fill(&mut self) -> anyhow::Result<()> {
        while self.current.at >= self.current.bytes.len() {
            self.current = match self.parts.next()? {
                Some((index, part)) => {
                    let (stored, bytes) = part?;
                    self.part_bytes += stored as u64;
                    Payload { object: self.log.part_name(self.header.upload_id(), index), bytes, at: 0 }
                }
                None => self.tail.take().ok_or_else(|| self.log.error(&self.current.object, INCOMPLETE))?,
            };
        }
        Ok(())
    }
}
