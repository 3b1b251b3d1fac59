//! One log entry as records: its database, and its pages in ascending order, as the applier would take them. The entry
//! that commits a transaction in parts stands for all their pages.

use std::collections::VecDeque;
use std::ops::Range;

use super::log_reader::{CHUNK_BYTES, EntryBytes, LogReader, Wanted};
use super::stream::{BATCH_BYTES, Selection};
use super::{compacted, too_old};
use crate::base::crc::page_checksum;
use crate::base::{EntryKind, Index, PageNo, limits};
use crate::codec::client::Failure;
use crate::codec::client::follow::{IMAGE_BYTES_MAX, Record};
use crate::codec::command::{FramesLayout, Step, frames_filename};
use crate::node::clients::context::Context;
use crate::pages::page1;

/// The start of an entry that its fingerprint covers: the name, and as a rule the page numbers and three pages.
/// Positions are stored, so the fingerprint of an entry must never change.
const FINGERPRINT_BYTES: usize = 16 << 10;
const _: () = assert!(limits::DATABASE_NAME_BYTES_MAX + 16 <= FINGERPRINT_BYTES);

/// The result of a step that may have to wait for the disk.
pub(super) enum Loaded<T> {
    Ready(T),
    Reading,
}

/// The length of an entry, if it is a command.
fn command_length(index: Index, node: &Context<'_>) -> Result<Option<usize>, Failure> {
    let (kind, length) = node.consensus.entry_shape(index).ok_or_else(|| compacted(index, node))?;
    Ok((kind == EntryKind::Command).then_some(length))
}

/// The fingerprint of an entry. It is 0 unless the entry has pages of a selected database: the client may have no
/// right to know anything about others.
pub(super) fn fingerprint(
    index: Index,
    selection: &Selection,
    log: &mut LogReader,
    node: &mut Context<'_>,
) -> Result<Loaded<u32>, Failure> {
    let Some(length) = command_length(index, node)? else { return Ok(Loaded::Ready(0)) };
    let end = length.min(FINGERPRINT_BYTES);
    let Some(bytes) = log.get(Wanted { index, bytes: 0..end, read_to: end }, node)? else {
        return Ok(Loaded::Reading);
    };
    Ok(Loaded::Ready(if is_selected(bytes, selection) { fingerprint_of(bytes, length) } else { 0 }))
}

fn is_selected(bytes: &EntryBytes, selection: &Selection) -> bool {
    bytes.parts().next().and_then(frames_filename).is_some_and(|name| selection.contains(name))
}

fn fingerprint_of(bytes: &EntryBytes, length: usize) -> u32 {
    let mut start = Vec::with_capacity(FINGERPRINT_BYTES + 8);
    for part in bytes.parts() {
        start.extend_from_slice(part.get(..FINGERPRINT_BYTES - start.len()).unwrap_or(part));
        if start.len() == FINGERPRINT_BYTES {
            break;
        }
    }
    start.extend((length as u64).to_le_bytes());
    page_checksum(&start).max(1)
}

/// What an entry means for a stream.
pub(super) enum Opened {
    Nothing,
    /// It is a part of a transaction on a selected database, which began with the entry `first`.
    Part {
        first: Index,
    },
    Transaction(OutgoingEntry),
}

/// An entry whose records are being sent. This holds only the offsets of its page images.
pub(super) struct OutgoingEntry {
    fingerprint: u32,
    name: Vec<u8>,
    /// Whether the database's record is sent.
    has_begun: bool,
    page_size: usize,
    /// The entry that has `pages`: this one, and then each of its parts.
    index: Index,
    /// The numbers of the pages in ascending order, each with the offset of its image in the entry.
    pages: Vec<(u32, usize)>,
    /// How many of them are sent; `None` before they are announced to the caller.
    sent: Option<usize>,
    /// The parts that are not sent completely.
    parts: VecDeque<Index>,
}

/// The start of an entry, with the whole head if it is a command with pages. Also returns the entry's length.
fn head<'a>(
    index: Index,
    log: &'a mut LogReader,
    node: &mut Context<'_>,
) -> Result<Loaded<Option<(&'a EntryBytes, usize)>>, Failure> {
    let Some(length) = command_length(index, node)? else { return Ok(Loaded::Ready(None)) };
    // Read enough for the list of page numbers, which has 8 bytes for each page of at least 512 bytes.
    let mut end = length.min(CHUNK_BYTES.max(length / 64 + FINGERPRINT_BYTES));
    match log.get(Wanted { index, bytes: 0..end, read_to: end }, node)? {
        None => return Ok(Loaded::Reading),
        // Its list of parts can be most of the entry.
        Some(bytes) if bytes.commits_parts() => end = length,
        Some(_) => {}
    }
    let bytes = log.get(Wanted { index, bytes: 0..end, read_to: end }, node)?;
    Ok(bytes.map_or(Loaded::Reading, |bytes| Loaded::Ready(Some((bytes, length)))))
}

/// The pages of a command in ascending order, each with the offset of its image.
fn ascending(layout: &FramesLayout<'_>) -> Vec<(u32, usize)> {
    let offsets = (0..layout.numbers.len()).map(|place| layout.pages_at + place * layout.page_size);
    // If a page occurs twice, the last image counts.
    let mut pages: Vec<(u32, usize)> = layout.numbers.iter().map(|no| no.0).zip(offsets).rev().collect();
    pages.sort_by_key(|(no, _)| *no);
    pages.dedup_by_key(|(no, _)| *no);
    pages
}

impl OutgoingEntry {
    /// Reads the entry's header.
    pub fn open(
        index: Index,
        selection: &Selection,
        log: &mut LogReader,
        node: &mut Context<'_>,
    ) -> Result<Loaded<Opened>, Failure> {
        let (bytes, length) = match head(index, log, node)? {
            Loaded::Reading => return Ok(Loaded::Reading),
            Loaded::Ready(None) => return Ok(Loaded::Ready(Opened::Nothing)),
            Loaded::Ready(Some(found)) => found,
        };
        let head = bytes.parts().next().unwrap_or_default();
        if frames_filename(head).is_none() {
            return Ok(Loaded::Ready(Opened::Nothing));
        }
        let layout = FramesLayout::of(head, length).filter(|layout| layout.step != Step::Unfinished);
        let layout = layout.ok_or_else(|| too_old(&format!("entry {index} is not a whole transaction")))?;
        let parts = match &layout.step {
            _ if !selection.contains(layout.filename) => return Ok(Loaded::Ready(Opened::Nothing)),
            Step::Part { first, .. } => {
                return Ok(Loaded::Ready(Opened::Part { first: first.unwrap_or(index) }));
            }
            Step::Commit { parts, .. } => VecDeque::from(parts.clone()),
            Step::Whole | Step::Unfinished => VecDeque::new(),
        };
        // Fail before any record of the transaction is sent.
        parts.front().map(|first| command_length(*first, node)).transpose()?;
        Ok(Loaded::Ready(Opened::Transaction(Self {
            fingerprint: fingerprint_of(bytes, length),
            name: layout.filename.to_vec(),
            has_begun: false,
            page_size: layout.page_size,
            index,
            pages: ascending(&layout),
            sent: None,
            parts,
        })))
    }

    pub fn fingerprint(&self) -> u32 {
        self.fingerprint
    }

    /// The first part that is still needed.
    pub fn next_part(&self) -> Option<Index> {
        self.parts.front().copied()
    }

    /// Appends records until the batch is full or a read is needed. Returns whether that was all of the entry. `note`
    /// gets the database and number of each page before it is sent.
    pub fn write(
        &mut self,
        out: &mut Vec<u8>,
        note: &mut impl FnMut(&[u8], PageNo),
        log: &mut LogReader,
        node: &mut Context<'_>,
    ) -> Result<bool, Failure> {
        loop {
            if self.sent.is_none() {
                self.pages.iter().for_each(|(no, _)| note(&self.name, PageNo(*no)));
            }
            if !self.write_images(out, log, node)? {
                return Ok(false);
            }
            if self.next_part() == Some(self.index) {
                self.parts.pop_front();
            }
            let Some(part) = self.next_part() else { return Ok(true) };
            let Loaded::Ready(found) = head(part, log, node)? else { return Ok(false) };
            let layout = found.and_then(|(bytes, length)| FramesLayout::of(bytes.parts().next()?, length));
            let layout = layout.filter(|it| matches!(it.step, Step::Part { .. }) && it.filename == self.name);
            self.pages = ascending(&layout.ok_or_else(|| too_old(&format!("entry {part} is not a part")))?);
            self.index = part;
            self.sent = None;
        }
    }

    /// Like [`Self::write`], for the images of one entry.
    fn write_images(
        &mut self,
        out: &mut Vec<u8>,
        log: &mut LogReader,
        node: &mut Context<'_>,
    ) -> Result<bool, Failure> {
        while let Some(&(no, offset)) = self.pages.get(*self.sent.get_or_insert(0)) {
            if out.len() >= BATCH_BYTES {
                return Ok(false);
            }
            let range = self.range(offset);
            let wanted = Wanted { index: self.index, bytes: range.clone(), read_to: self.end_of_run() };
            let Some(bytes) = log.get(wanted, node)? else { return Ok(false) };
            let image = bytes.page(&range).ok_or_else(|| too_old(&format!("entry {} is cut", self.index)))?;
            if self.has_begun {
                self.write_pages(bytes, out);
            } else {
                self.write_database((no == 1).then_some(image), out);
            }
        }
        if !self.has_begun {
            self.write_database(None, out);
        }
        Ok(true)
    }

    fn unsent(&self) -> impl Iterator<Item = &(u32, usize)> {
        self.pages.iter().skip(self.sent.unwrap_or(0))
    }

    fn range(&self, offset: usize) -> Range<usize> {
        offset..offset + self.page_size
    }

    /// The end of the next images that follow each other in the entry, within one chunk.
    fn end_of_run(&self) -> usize {
        let offsets = self.unsent().take(CHUNK_BYTES / self.page_size).map(|(_, at)| *at);
        let mut end = None;
        for offset in offsets {
            if end.is_some_and(|end| end != offset) {
                break;
            }
            end = Some(offset + self.page_size);
        }
        end.unwrap_or_default()
    }

    /// Appends the database's record. Its size, or its deletion, is known only if the entry has page 1, which
    /// is `first`.
    fn write_database(&mut self, first: Option<&[u8]>, out: &mut Vec<u8>) {
        self.has_begun = true;
        let name = self.name.as_slice();
        if first.is_some_and(page1::is_marker) {
            self.pages.clear();
            return Record::Deleted { name }.encode(out);
        }
        let page_count = first.map(|first| page1::page_count(first).max(1));
        self.pages.retain(|(no, _)| page_count.is_none_or(|count| *no <= count));
        let page_size = u32::try_from(self.page_size).unwrap_or(0);
        Record::Database { name, page_size, page_count }.encode(out);
    }

    /// Appends one record with the next pages that `bytes` has.
    fn write_pages(&mut self, bytes: &EntryBytes, out: &mut Vec<u8>) {
        let next = self.unsent().take(IMAGE_BYTES_MAX / self.page_size);
        let pages: Vec<_> =
            next.map_while(|(no, offset)| Some((*no, bytes.page(&self.range(*offset))?))).collect();
        Record::encode_pages_head(out, pages.iter().map(|(no, _)| *no), self.page_size);
        pages.iter().for_each(|(_, image)| out.extend_from_slice(image));
        self.sent = Some(self.sent.unwrap_or(0) + pages.len());
    }
}
