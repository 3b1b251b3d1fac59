//! The search for batches after a damaged one. They show whether a power failure tore a write that was never
//! acknowledged, or whether synced bytes are damaged.
//!
//! An intact batch head gives the offset of the next batch. After a damaged head, the rest of the file is always
//! scanned. The scan also covers clients' data, so the caller must check the marks of the batches that it finds.

use std::ops::Range;

use super::{BatchHead, Mark, SEGMENT_HEADER, decode_head};
use crate::base::crc::checksum;
use crate::base::limits::BATCH_ENTRIES_MAX;
use crate::base::{EntryKind, Reader, SLOT_BYTES, Term, page_pool};
use crate::codec::command::{Command, Step};
use crate::codec::membership::Configuration;

/// A power failure leaves each sector in its old or in its new state.
const SECTOR_BYTES: usize = 512;

/// The size of the shortest head: checksums, count and one entry header.
const HEAD_BYTES_MIN: usize = 32;

/// The limit for the bytes that are checksummed, as a multiple of the file's length. Crafted data can be full of heads
/// that each claim the rest of the file.
const CHECKED_LENGTHS_MAX: usize = 4;

/// The search for batches of the C library finds those with at most this many entries, which bounds its work for each
/// word. It reaches larger ones from the batch before.
const UNMARKED_ENTRIES_MAX: u64 = 64;

/// A batch at or after a defect, whose head is intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Behind {
    /// The offset from the start of the file.
    pub offset: u64,
    /// The length of the checksums, headers and data.
    pub len: u64,
    /// The index of its first entry, if it has a mark.
    pub mark: Option<Mark>,
    /// How many entries it has.
    pub count: u64,
    /// The term of its last entry.
    pub term: Term,
    /// Whether its data is good too.
    pub good: bool,
    pub change: LastChange,
    /// The database of its first commit, as far as that can be read.
    pub database: Option<Vec<u8>>,
}

/// The last configuration among some entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LastChange {
    /// None of them is a configuration.
    None,
    /// There is one, or there may be one, and it cannot be read.
    Unreadable,
    To(Configuration),
}

impl LastChange {
    /// The configuration in this payload.
    pub fn decode(payload: &[u8]) -> Self {
        Configuration::decode(payload).map_or(Self::Unreadable, Self::To)
    }
}

impl Behind {
    /// Whether the batch is intact and longer than a page. A client cannot forge such a batch, since a value of that
    /// length is split over several pages.
    pub fn spans_a_page(&self) -> bool {
        self.good && self.len > SLOT_BYTES as u64
    }
}

/// The batches from `begin` on, where reading has ended; also the one at `begin`, if its head is good.
pub fn behind(bytes: &[u8], begin: u64) -> Vec<Behind> {
    let mut search = Search { bytes, unchecked: bytes.len().saturating_mul(CHECKED_LENGTHS_MAX) };
    let mut found = Vec::new();
    let mut at = usize::try_from(begin).unwrap_or(usize::MAX).max(SEGMENT_HEADER.len());
    while let Some(head) = head_at(bytes, at) {
        found.push(search.look(at, &head).0);
        at = end_of(at, &head);
    }
    let may_be_torn = is_unwritten(bytes, at);
    let end = content_end(bytes);
    let unread = at.saturating_add(8)..end;
    let chained = found.len();
    while let Some(next) = (at.saturating_add(8)..end).step_by(8).find(|at| is_marked_head(bytes, *at)) {
        let run = search.run(next);
        at = run.searched_to;
        if !may_be_torn || run.is_log {
            found.extend(run.batches);
        }
    }
    if found.len() == chained {
        found.extend(unmarked_batches(bytes, unread));
    }
    found
}

/// The batches of the C library in `range`. It lets clients' data imitate heads, so only runs with a batch that spans a
/// page count.
fn unmarked_batches(bytes: &[u8], mut range: Range<usize>) -> Vec<Behind> {
    let mut search = Search { bytes, unchecked: bytes.len().saturating_mul(CHECKED_LENGTHS_MAX) };
    let is_head = |at: &usize| {
        (1..=UNMARKED_ENTRIES_MAX).contains(&count(bytes, *at))
            && entry_mark(word(bytes, at + 24)).is_some()
            && head_at(bytes, *at).is_some()
    };
    let mut found = Vec::new();
    while let Some(next) = range.clone().step_by(8).find(is_head) {
        let run = search.run(next);
        range.start = run.searched_to + 8;
        if run.batches.iter().any(Behind::spans_a_page) {
            found.extend(run.batches);
        }
    }
    found
}

/// Whether a power failure can explain the defect at `begin`: a sector of that batch has only the segment's original
/// zeros. Pages often have such sectors too, so this proves nothing.
pub fn may_be_torn(bytes: &[u8], begin: u64) -> bool {
    let at = usize::try_from(begin).unwrap_or(usize::MAX).max(SEGMENT_HEADER.len());
    let Some(head) = head_at(bytes, at) else { return is_unwritten(bytes, at) };
    let sectors = at.div_ceil(SECTOR_BYTES)..end_of(at, &head).div_ceil(SECTOR_BYTES);
    // The format word shares its sector with the first head.
    begin > 0 && bytes.chunks(SECTOR_BYTES).take(sectors.end).skip(sectors.start).any(page_pool::is_zero)
}

/// Whether the search could mistake something in this data for a head. A power failure must not leave such data after a
/// head that was not written. All parts are multiples of 8 bytes.
pub fn imitates_head<'a>(data: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut before = [0u64; 2];
    for part in data {
        // After two words of zeros, more of them change nothing.
        let part = match part.get(..16) {
            Some(start) if page_pool::is_zero(part) => start,
            _ => part,
        };
        for word in part.as_chunks::<8>().0 {
            let word = u64::from_le_bytes(*word);
            let [count, term] = before;
            if count.wrapping_sub(1) < BATCH_ENTRIES_MAX && entry_mark(word).is_some_and(|it| it.is_some()) {
                return true;
            }
            before = [term, word];
        }
    }
    false
}

/// The length of `bytes` without the zeros at their end.
pub fn content_end(bytes: &[u8]) -> usize {
    let blank: usize =
        bytes.rchunks(4096).take_while(|block| page_pool::is_zero(block)).map(<[u8]>::len).sum();
    let (rest, _) = bytes.split_at(bytes.len() - blank);
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

struct Search<'a> {
    bytes: &'a [u8],
    /// The number of bytes that may still be checksummed.
    unchecked: usize,
}

/// Consecutive batches that the search has found. Only the last one may be bad.
struct Run {
    batches: Vec<Behind>,
    /// No batch begins between the last of them and this offset.
    searched_to: usize,
    /// Whether they look like real batches: longer than a client can store in a page, or followed by unwritten space.
    is_log: bool,
}

impl Search<'_> {
    fn run(&mut self, mut at: usize) -> Run {
        let mut run = Run { batches: Vec::new(), searched_to: at, is_log: false };
        let mut has_entries = false;
        while let Some(head) = head_at(self.bytes, at) {
            let (batch, is_applicable) = self.look(at, &head);
            let good = batch.good;
            let end = end_of(at, &head);
            has_entries |= is_applicable;
            run.is_log |= is_applicable && batch.spans_a_page();
            run.batches.push(batch);
            // A damaged batch may be client data with a forged length, which would hide real batches.
            run.searched_to = if good { end - 8 } else { at };
            at = end;
            if !good {
                break;
            }
        }
        // If in doubt, treat them as part of the log. At worst the node refuses to start, which loses nothing.
        run.is_log |= has_entries && is_unwritten(self.bytes, at) || self.unchecked == 0;
        run
    }

    /// The batch with this head, and whether it is good and all its entries can be applied.
    fn look(&mut self, at: usize, head: &BatchHead) -> (Behind, bool) {
        let begin = at.saturating_add(usize::try_from(head.head_bytes).unwrap_or(usize::MAX));
        let unverified = self.bytes.get(begin..end_of(at, head)).filter(|data| {
            self.unchecked = self.unchecked.saturating_sub(data.len());
            self.unchecked > 0
        });
        let data = unverified.filter(|data| checksum(0, data) == head.data_crc);
        let mut reader = Reader::new(data.unwrap_or_default());
        let mut change = LastChange::None;
        let mut is_applicable = data.is_some();
        for (_, kind, len) in &head.entries {
            let payload = reader.take("", *len).unwrap_or_default();
            is_applicable &= match kind {
                EntryKind::Command => Command::decode(payload).is_ok(),
                EntryKind::Barrier => true,
                EntryKind::Change => {
                    change = LastChange::decode(payload);
                    change != LastChange::Unreadable
                }
            };
        }
        let batch = Behind {
            offset: at as u64,
            len: head.head_bytes.saturating_add(head.data_bytes),
            mark: head.mark,
            count: head.entries.len() as u64,
            term: head.entries.last().map_or(Term(0), |(term, ..)| *term),
            good: data.is_some(),
            change,
            database: unverified.and_then(|data| first_database(head, data)),
        };
        (batch, is_applicable)
    }
}

fn first_database(head: &BatchHead, data: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(data);
    head.entries.iter().find_map(|(_, kind, len)| {
        match (kind, Command::decode(reader.take("", *len).ok()?)) {
            (EntryKind::Command, Ok(Command::Frames(frames))) if frames.step == Step::Whole => {
                Some(frames.filename.to_vec())
            }
            _ => None,
        }
    })
}

fn head_at(bytes: &[u8], at: usize) -> Option<BatchHead> {
    decode_head(&mut Reader::new(bytes.get(at..)?)).ok()
}

fn end_of(at: usize, head: &BatchHead) -> usize {
    let len = head.head_bytes.saturating_add(head.data_bytes);
    at.saturating_add(usize::try_from(len).unwrap_or(usize::MAX))
}

/// Whether a valid head written by this library is at `at`. Only its first entry header has a mark. So the entry
/// headers of two such heads never coincide, and a search reads each word a few times at most.
fn is_marked_head(bytes: &[u8], at: usize) -> bool {
    let count = count(bytes, at);
    if !(1..=BATCH_ENTRIES_MAX).contains(&count) {
        return false;
    }
    let mut headers = (at + 24..).step_by(16).zip(0..count);
    headers.all(|(at, number)| entry_mark(word(bytes, at)).is_some_and(|it| it.is_some() == (number == 0)))
        && head_at(bytes, at).is_some()
}

/// The mark in the second word of an entry header; `None` if the word cannot be one.
#[expect(clippy::option_option, reason = "no header, and a header without a mark")]
fn entry_mark(word: u64) -> Option<Option<Mark>> {
    let [kind, low, middle, high, size, ..] = word.to_le_bytes();
    if EntryKind::from_code(kind).is_none() || !size.is_multiple_of(8) {
        return None;
    }
    Some(Mark::decode(&[low, middle, high]))
}

/// Whether the write of a head at `at` may not have reached the disk. Then the head, in which no word is zero,
/// is good up to a sector in which it has only the segment's original zeros.
fn is_unwritten(bytes: &[u8], at: usize) -> bool {
    let Some(rest) = bytes.get(at..) else { return false };
    // The count is unverified, so trust it only as far as plausible entry headers follow.
    let headers = (at + 24..).step_by(16).zip(1..count(bytes, at).min(BATCH_ENTRIES_MAX));
    let more = headers.take_while(|(at, _)| entry_mark(word(bytes, *at)).is_some()).count();
    let head = rest.get(..HEAD_BYTES_MIN + 16 * more).unwrap_or(rest);
    let (first, others) = head.split_at(head.len().min(SECTOR_BYTES - at % SECTOR_BYTES));
    page_pool::is_zero(first) || others.chunks(SECTOR_BYTES).any(page_pool::is_zero)
}

/// The number of entries in the batch that begins at `at`, if one does.
fn count(bytes: &[u8], at: usize) -> u64 {
    word(bytes, at.saturating_add(8))
}

fn word(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u64::from_le_bytes(*word))
}
