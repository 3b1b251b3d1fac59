//! Page deltas: appends whose pages are encoded against those that the same connection has carried before.
//!
//! Both ends keep [`SLOTS`] page images. The sender names a slot for each page; the receiver decodes the page against
//! the image in that slot, and both replace the image by the page. So only the sender decides what is evicted, and
//! every encoded message must be sent, in order.
//!
//! The header is that of an append, followed by the length of the body. For each entry the body has:
//!
//! | Field | Meaning |
//! |---|---|
//! | `u32`, `u32` | bytes before the pages, number of pages |
//! | bytes | what precedes the pages; all of an entry without pages |
//! | for each page: `u16`, `u32` | its slot, and the CRC-32 of the whole page |
//! | then `u16`, ... | runs of 8-byte words until the page is full: a [`Run`] in the two high bits, and a count |
//! | bytes | the rest of the entry |
//!
//! A page of zeros is only the `u16` [`ZERO_PAGE`]. A DELETE can erase thousands, which would evict all other images.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::encode::{EncodeError, encode_delta_head};
use super::message::AppendEntries;
use crate::base::page_pool::{self, BUFFER_BYTES as PAGE_BYTES};
use crate::base::{DecodeError, EntryKind, PageNo, Part, Payload, Reader, Writer, crc};
use crate::codec::command::{self, SharedFrames};

/// Page images that each end of a connection keeps: 4 MiB, mostly shared with the databases.
const SLOTS: u16 = 1024;

/// In place of a slot: the page has only zeros.
const ZERO_PAGE: u16 = u16::MAX;

/// Limit for the entries of an append with deltas, in bytes, without pages of zeros. The event loop encodes and decodes
/// the append in one step. Larger appends are sent as they are; they rarely repeat a page.
const CONTENT_BYTES_MAX: u64 = 8 << 20;

/// The limit with pages of zeros, which cost neither time nor memory.
pub(super) const ENTRIES_BYTES_MAX: u64 = 32 << 20;

/// The limit for the encoded body. The overhead of a run or an entry is always smaller than its content.
pub(super) const BODY_BYTES_MAX: u64 = 2 * CONTENT_BYTES_MAX;

const WORD_BYTES: usize = 8;

/// Unchanged bytes are skipped in blocks of this size, which is much faster than by words.
const BLOCK_BYTES: usize = 128;

/// The bits of a run that hold its number of words.
const COUNT_BITS: u32 = 14;

/// Where the words of a run come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Run {
    /// The same place in the slot's image.
    Unchanged = 0,
    Zeros = 1,
    /// The bytes that follow.
    Literal = 2,
}

/// Identifies a page by a checksum of its database's name, and its number. A collision only makes deltas larger.
type PageKey = (u32, PageNo);

/// The sending end of one connection.
#[derive(Debug, Default)]
pub struct DeltaEncoder {
    slots: Vec<Slot>,
    by_key: BTreeMap<PageKey, u16>,
    /// The next candidate for eviction, as in the CLOCK algorithm.
    hand: u16,
}

#[derive(Debug)]
struct Slot {
    key: PageKey,
    image: Arc<[u8]>,
    /// The page was sent again since the hand last passed.
    reused: bool,
}

impl DeltaEncoder {
    /// Whether an append is small enough for deltas, and large enough to contain a page.
    pub fn suits(append: &AppendEntries) -> bool {
        let bytes: u64 = append.entries.iter().map(|entry| entry.payload.len() as u64).sum();
        // The parts of a transaction repeat no page, so they gain only from pages of zeros.
        let has_parts = append.entries.iter().any(command::needs_parts);
        (PAGE_BYTES as u64..=ENTRIES_BYTES_MAX).contains(&bytes)
            && (!has_parts || content_bytes(append) as u64 <= bytes / 2)
            && (bytes <= CONTENT_BYTES_MAX || content_bytes(append) as u64 <= CONTENT_BYTES_MAX)
    }

    /// The whole message for an append that [suits](Self::suits). It must be the next one with deltas on its
    /// connection.
    ///
    /// # Errors
    /// If the append cannot be encoded, the slots are left unchanged.
    pub fn encode(&mut self, append: &AppendEntries) -> Result<Vec<u8>, EncodeError> {
        let (mut out, length_at) = encode_delta_head(append)?;
        let head_bytes = out.len();
        append.entries.iter().for_each(|entry| self.encode_entry(&entry.payload, &mut out));
        out.set_u64(length_at, (out.len() - head_bytes) as u64);
        Ok(out.into_bytes())
    }

    fn encode_entry(&mut self, payload: &Payload, out: &mut Writer) {
        let mut parts = payload.parts();
        // `encode_delta_head` has already checked that each entry's length fits.
        let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        if let Some(frames) = encodable_frames(payload) {
            let head = parts.next().unwrap_or_default();
            let database = crc::page_checksum(frames.filename);
            out.u32(narrow(head.len())).u32(narrow(frames.pages.len())).bytes(head);
            for ((number, image), _) in frames.pages.into_iter().zip(&mut parts) {
                self.encode_page((database, number), image, out);
            }
        } else {
            out.u32(narrow(payload.len())).u32(0);
        }
        for part in parts {
            out.bytes(part);
        }
    }

    fn encode_page(&mut self, key: PageKey, image: &Arc<[u8]>, out: &mut Writer) {
        if page_pool::is_zero(image) {
            out.u16(ZERO_PAGE);
            return;
        }
        let known = self.by_key.get(&key).copied();
        let number = known.unwrap_or_else(|| self.assign_slot(key));
        let slot = Slot { key, image: Arc::clone(image), reused: known.is_some() };
        out.u16(number).u32(crc::page_checksum(image));
        match self.slots.get_mut(usize::from(number)) {
            Some(place) => {
                let mut old = std::mem::replace(place, slot).image;
                encode_runs(known.map(|_| &*old), image, out);
                page_pool::give_back(&mut old);
            }
            None => {
                self.slots.push(slot);
                encode_runs(None, image, out);
            }
        }
    }

    /// Takes a new slot, or the next one whose page was not sent again lately.
    fn assign_slot(&mut self, key: PageKey) -> u16 {
        loop {
            let number = self.hand;
            self.hand = (number + 1) % SLOTS;
            if let Some(slot) = self.slots.get_mut(usize::from(number)) {
                if std::mem::take(&mut slot.reused) {
                    continue;
                }
                self.by_key.remove(&slot.key);
            }
            self.by_key.insert(key, number);
            return number;
        }
    }
}

/// The FRAMES command of a payload, if its pages have the size of a slot.
fn encodable_frames(payload: &Payload) -> Option<SharedFrames<'_>> {
    command::shared_frames(payload)
        .filter(|frames| frames.pages.first().is_some_and(|(_, image)| image.len() == PAGE_BYTES))
}

/// The bytes of all entries, without those that are sent as [`ZERO_PAGE`].
fn content_bytes(append: &AppendEntries) -> usize {
    let payloads = || append.entries.iter().map(|entry| &entry.payload);
    let pages = payloads().filter_map(encodable_frames).flat_map(|frames| frames.pages);
    let zero_pages = pages.filter(|(_, image)| page_pool::is_zero(image)).count();
    payloads().map(Payload::len).sum::<usize>() - zero_pages * PAGE_BYTES
}

fn encode_runs(old: Option<&[u8]>, image: &[u8], out: &mut Writer) {
    let mut runs = RunWriter { image, out, run: Run::Unchanged, start: 0 };
    let mut old_blocks = old.unwrap_or_default().as_chunks::<BLOCK_BYTES>().0.iter();
    for (number, block) in image.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
        let at = number * BLOCK_BYTES;
        let old_block = old_blocks.next();
        if old_block == Some(block) {
            runs.begin(Run::Unchanged, at);
        } else if *block == [0; BLOCK_BYTES] {
            runs.begin(Run::Zeros, at);
        } else if let Some(old_block) = old_block {
            let words = block.as_chunks::<WORD_BYTES>().0.iter().zip(old_block.as_chunks::<WORD_BYTES>().0);
            for (number, (word, old_word)) in words.enumerate() {
                runs.begin(
                    if word == old_word { Run::Unchanged } else { Run::Literal },
                    at + number * WORD_BYTES,
                );
            }
        } else {
            runs.begin(Run::Literal, at);
        }
    }
    runs.end(image.len());
}

/// Joins neighbouring words of one kind into a run.
struct RunWriter<'a> {
    image: &'a [u8],
    out: &'a mut Writer,
    run: Run,
    /// The offset at which the current run began.
    start: usize,
}

impl RunWriter<'_> {
    /// The words from offset `at` on are of this kind.
    fn begin(&mut self, run: Run, at: usize) {
        if run != self.run {
            self.end(at);
            self.run = run;
        }
    }

    fn end(&mut self, at: usize) {
        let bytes = self.image.part(std::mem::replace(&mut self.start, at)..at);
        if let Ok(words @ 1..) = u16::try_from(bytes.len() / WORD_BYTES) {
            self.out.u16((self.run as u16) << COUNT_BITS | words);
            if self.run == Run::Literal {
                self.out.bytes(bytes);
            }
        }
    }
}

impl Drop for DeltaEncoder {
    fn drop(&mut self) {
        self.slots.iter_mut().for_each(|slot| page_pool::give_back(&mut slot.image));
    }
}

/// The receiving end of one connection.
#[derive(Debug, Default)]
pub(super) struct DeltaDecoder {
    slots: Vec<Arc<[u8]>>,
}

impl Drop for DeltaDecoder {
    fn drop(&mut self) {
        self.slots.iter_mut().for_each(page_pool::give_back);
    }
}

impl DeltaDecoder {
    /// Decodes the next entry of a body; the header has announced its kind and length.
    pub(super) fn decode_entry(
        &mut self,
        kind: EntryKind,
        length: usize,
        body: &mut Reader<'_>,
    ) -> Result<Payload, DecodeError> {
        let head_bytes = at_most(body.u32("bytes before the pages")?, length, "bytes before the pages")?;
        let count = at_most(body.u32("pages")?, (length - head_bytes) / PAGE_BYTES, "pages of an entry")?;
        if count == 0 {
            return Ok(command::split(kind, body.take("entry", length)?));
        }
        let mut parts = Vec::with_capacity(2 + count);
        parts.push(Arc::from(body.take("bytes before the pages", head_bytes)?));
        for _ in 0..count {
            parts.push(self.decode_page(body)?);
        }
        let rest = body.take("bytes after the pages", length - head_bytes - count * PAGE_BYTES)?;
        if !rest.is_empty() {
            parts.push(Arc::from(rest));
        }
        Ok(Payload::from_parts(parts))
    }

    fn decode_page(&mut self, body: &mut Reader<'_>) -> Result<Arc<[u8]>, DecodeError> {
        let slot = body.u16("slot of a page")?;
        if slot == ZERO_PAGE {
            return Ok(page_pool::zeros());
        }
        let last_slot = self.slots.len().min(usize::from(SLOTS - 1));
        let number = at_most(slot.into(), last_slot, "slot of a page")?;
        let checksum = body.u32("checksum of a page")?;
        let old = self.slots.get(number).map_or(&[][..], |old| old);
        let image = page_pool::filled_by(|page| decode_runs(old, body, page))?;
        if crc::page_checksum(&image) != checksum {
            let field = "checksum of a page";
            let expected = "that of the decoded page";
            return Err(DecodeError::Value { field, expected, found: checksum.into() });
        }
        match self.slots.get_mut(number) {
            Some(place) => page_pool::give_back(&mut std::mem::replace(place, Arc::clone(&image))),
            None => self.slots.push(Arc::clone(&image)),
        }
        Ok(image)
    }
}

/// Overwrites all of `page`.
fn decode_runs(old: &[u8], body: &mut Reader<'_>, page: &mut [u8]) -> Result<(), DecodeError> {
    const UNCHANGED: u16 = Run::Unchanged as u16;
    const ZEROS: u16 = Run::Zeros as u16;
    const LITERAL: u16 = Run::Literal as u16;
    let mut at = 0;
    while at < page.len() {
        let run = body.u16("run of a page")?;
        let invalid = |expected| DecodeError::Value { field: "run of a page", expected, found: run.into() };
        let range = at..at + WORD_BYTES * usize::from(run & ((1 << COUNT_BITS) - 1));
        let target = page.get_mut(range.clone()).filter(|target| !target.is_empty());
        let target = target.ok_or_else(|| invalid("a length within the page"))?;
        at = range.end;
        match run >> COUNT_BITS {
            UNCHANGED => target.copy_from_slice(old.get(range).ok_or_else(|| invalid("a slot in use"))?),
            ZEROS => target.fill(0),
            LITERAL => target.copy_from_slice(body.take("bytes of a page", target.len())?),
            _ => return Err(invalid("a known kind")),
        }
    }
    Ok(())
}

fn at_most(found: u32, max: usize, field: &'static str) -> Result<usize, DecodeError> {
    let value = usize::try_from(found).ok().filter(|value| *value <= max);
    value.ok_or(DecodeError::Range { field, max: max as u64, found: found.into() })
}

#[cfg(test)]
mod tests;
