//! The commands of the state machine: payloads of log entries of kind command.
//!
//! The decoder accepts every command that any release of the C library has written. This library writes FRAMES, each
//! with one whole transaction or several merged ones. It writes UNDO only after a transaction that an old release left
//! incomplete. The engine applies the commands.
//!
//! PART and COMMIT are this library's own, for a transaction in several entries. They have the layout of FRAMES, and
//! use its two unused fields:
//!
//! | Field | PART | COMMIT |
//! |---|---|---|
//! | transaction ID | the index of the first part; 0 in that part | the number of parts, whose indexes follow the page numbers |
//! | truncate | the number of pages in all parts | the same |

use std::sync::Arc;

use crate::base::{
    CommitId, DecodeError, Entry, EntryKind, Index, PageNo, Payload, Reader, Writer, limits, page_pool,
};

const FORMAT: u8 = 1;
const OPEN: u8 = 1;
const FRAMES: u8 = 2;
const UNDO: u8 = 3;
const CHECKPOINT: u8 = 4;
const PART: u8 = 5;
const COMMIT: u8 = 6;

/// The largest page number that C accepts.
pub const PAGE_NUMBER_MAX: u64 = 0x7fff_ffff;

/// One command, borrowed from the entry's payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// Does nothing. Written by releases before 1.0 only.
    Open { filename: &'a [u8] },
    /// Pages of a transaction: FRAMES, PART or COMMIT.
    Frames(Frames<'a>),
    /// Drops the pages of FRAMES commands whose `is_commit` was not set. Written by releases before 1.0 only.
    Undo {
        /// Ignored when it is read.
        tx_id: u64,
    },
    /// Does nothing. Written by leaders up to 1.18.2.
    Checkpoint { filename: &'a [u8] },
}

/// What the pages of a command are to their transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// FRAMES with the commit flag: the transaction ends here.
    Whole,
    /// FRAMES without it: the pages wait for the next FRAMES that has it, of any database.
    Unfinished,
    /// PART: ascending pages after those of the part before, but not page 1. They wait for COMMIT.
    Part {
        /// The entry with the first part, unless it is this one.
        first: Option<Index>,
        /// The number of pages in all parts.
        count: u32,
    },
    /// COMMIT: the transaction consists of these entries, and of page 1 if this command has it.
    Commit { parts: Vec<Index>, count: u32 },
}

/// The page images of one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frames<'a> {
    /// The database, byte for byte as the client named it; never a path.
    pub filename: &'a [u8],
    pub step: Step,
    /// A power of two between 512 and 32768: the field on disk has 16 bits.
    pub page_size: u32,
    /// In the order of the command; if a number occurs twice the last image wins.
    pub pages: Vec<(PageNo, &'a [u8])>,
}

impl Command<'_> {
    /// Decodes a command. Bytes after it are ignored, as in C.
    pub fn decode(bytes: &[u8]) -> Result<Command<'_>, DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8("command format")?;
        if format != FORMAT {
            return Err(DecodeError::Value { field: "command format", expected: "1", found: format.into() });
        }
        let code = reader.u8("command type")?;
        reader.take("command header", 6)?;
        match code {
            OPEN => Ok(Command::Open { filename: filename(&mut reader)? }),
            FRAMES | PART | COMMIT => Ok(Command::Frames(frames(code, &mut reader)?)),
            UNDO => Ok(Command::Undo { tx_id: reader.u64("transaction id")? }),
            CHECKPOINT => Ok(Command::Checkpoint { filename: filename(&mut reader)? }),
            found => {
                let expected = "1 (open), 2 (frames), 3 (undo), 4 (checkpoint), 5 (part) or 6 (commit)";
                Err(DecodeError::Value { field: "command type", expected, found: found.into() })
            }
        }
    }
}

fn filename<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let field = "database name length";
    let name = reader.text("database name")?;
    if name.is_empty() {
        return Err(DecodeError::Value { field, expected: "at least 1 byte", found: 0 });
    }
    if name.len() > limits::DATABASE_NAME_BYTES_MAX {
        let max = limits::DATABASE_NAME_BYTES_MAX as u64;
        return Err(DecodeError::Range { field, max, found: name.len() as u64 });
    }
    Ok(name)
}

fn frames<'a>(code: u8, reader: &mut Reader<'a>) -> Result<Frames<'a>, DecodeError> {
    let FramesHead { filename, step, page_size, numbers } = frames_head(code, reader, 0)?;
    let mut pages = Vec::with_capacity(numbers.len());
    for number in numbers {
        pages.push((number, reader.take("page", page_size.into())?));
    }
    Ok(Frames { filename, step, page_size: page_size.into(), pages })
}

/// A FRAMES command up to its pages.
struct FramesHead<'a> {
    filename: &'a [u8],
    step: Step,
    page_size: u16,
    numbers: Vec<PageNo>,
}

/// Reads a FRAMES command up to its pages. `elsewhere` is the number of the command's bytes that `reader` lacks.
fn frames_head<'a>(
    code: u8,
    reader: &mut Reader<'a>,
    elsewhere: usize,
) -> Result<FramesHead<'a>, DecodeError> {
    let filename = filename(reader)?;
    let id = reader.u64("transaction id")?;
    let total = reader.u32("truncate")?;
    let is_commit = reader.u8("is_commit")? != 0;
    reader.take("unused bytes after is_commit", 3)?;
    let n_pages = u64::from(reader.u32("page count")?);
    let page_size = reader.u16("page size")?;
    reader.u16("unused bytes after page size")?;
    if !page_size.is_power_of_two() || page_size < 512 {
        let expected = "a power of two between 512 and 32768";
        return Err(DecodeError::Value { field: "page size", expected, found: page_size.into() });
    }
    let fits = reader.rest().len().saturating_add(elsewhere) as u64 / (8 + u64::from(page_size));
    let count = match usize::try_from(n_pages) {
        Ok(count) if n_pages <= fits => count,
        _ => return Err(DecodeError::Range { field: "page count", max: fits, found: n_pages }),
    };
    let mut listed = Reader::new(reader.take("page numbers", count.saturating_mul(8))?);
    let mut numbers = Vec::with_capacity(count);
    for _ in 0..count {
        numbers.push(page_number(listed.u64("page number")?, page_size.into())?);
    }
    let step = match code {
        PART => Step::Part { first: (id > 0).then_some(Index(id)), count: total },
        COMMIT => Step::Commit { parts: indexes(reader, id)?, count: total },
        _ if is_commit => Step::Whole,
        _ => Step::Unfinished,
    };
    Ok(FramesHead { filename, step, page_size, numbers })
}

fn indexes(reader: &mut Reader<'_>, count: u64) -> Result<Vec<Index>, DecodeError> {
    let bytes = usize::try_from(count.saturating_mul(8)).unwrap_or(usize::MAX);
    let (words, _) = reader.take("indexes of the parts", bytes)?.as_chunks();
    Ok(words.iter().map(|word| Index(u64::from_le_bytes(*word))).collect())
}

fn page_number(found: u64, page_size: u32) -> Result<PageNo, DecodeError> {
    let field = "page number";
    if found == 0 {
        return Err(DecodeError::Value { field, expected: "at least 1", found });
    }
    if found > PAGE_NUMBER_MAX {
        return Err(DecodeError::Range { field, max: PAGE_NUMBER_MAX, found });
    }
    if found == u64::from(dqlite_formats::btree::header::pending_page(page_size)) {
        return Err(DecodeError::Value { field, expected: "not the page of the pending byte", found });
    }
    let number = u32::try_from(found);
    number.map(PageNo).map_err(|_| DecodeError::Range { field, max: PAGE_NUMBER_MAX, found })
}

/// A FRAMES command whose pages are parts of a payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedFrames<'a> {
    pub filename: &'a [u8],
    pub step: Step,
    pub pages: Vec<(PageNo, &'a Arc<[u8]>)>,
}

/// Copies `bytes` into a payload. Each page of a FRAMES command becomes a separate part, so that [`shared_frames`] can
/// find it, and the log and the databases can share its buffer.
pub fn split(kind: EntryKind, bytes: &[u8]) -> Payload {
    let pages = if kind == EntryKind::Command { pages_of(bytes) } else { None };
    let Some((head, pages, rest)) = pages else { return Payload::from_bytes(bytes) };
    let mut parts: Vec<Arc<[u8]>> = Vec::with_capacity(2 + pages.len());
    parts.push(Arc::from(head));
    parts.extend(pages.map(page_pool::copy_of));
    if !rest.is_empty() {
        parts.push(Arc::from(rest));
    }
    Payload::from_parts(parts)
}

/// The bytes before the pages of a FRAMES command, the pages, and the bytes after them.
fn pages_of(bytes: &[u8]) -> Option<(&[u8], std::slice::ChunksExact<'_, u8>, &[u8])> {
    let mut reader = Reader::new(bytes);
    let head = head_if_frames(&mut reader, 0)?;
    let size = usize::from(head.page_size);
    let rest = reader.rest();
    let (pages, beyond) = rest.split_at_checked(size.checked_mul(head.numbers.len())?)?;
    let before = bytes.get(..bytes.len().checked_sub(rest.len())?)?;
    Some((before, pages.chunks_exact(size), beyond))
}

/// Reads a command up to its pages. Returns `None` unless it is a valid command with pages.
fn head_if_frames<'a>(reader: &mut Reader<'a>, elsewhere: usize) -> Option<FramesHead<'a>> {
    let code = read_code(reader).filter(|code| [FRAMES, PART, COMMIT].contains(code))?;
    frames_head(code, reader, elsewhere).ok()
}

/// Reads the header of a command, and returns its type.
fn read_code(reader: &mut Reader<'_>) -> Option<u8> {
    match reader.take("command header", 8).ok()? {
        [FORMAT, code, ..] => Some(*code),
        _ => None,
    }
}

fn code_of(payload: &Payload) -> Option<u8> {
    read_code(&mut Reader::new(payload.parts().next()?))
}

/// Whether the command is PART, which changes no database yet.
pub fn is_part(payload: &Payload) -> bool {
    code_of(payload) == Some(PART)
}

/// Whether the command is COMMIT.
pub fn commits_parts(payload: &Payload) -> bool {
    code_of(payload) == Some(COMMIT)
}

/// Whether the entry belongs to a transaction in parts, which the C library and release 11 cannot apply.
pub fn needs_parts(entry: &Entry) -> bool {
    entry.kind == EntryKind::Command && matches!(code_of(&entry.payload), Some(PART | COMMIT))
}

/// Returns the FRAMES command of a payload that is split into a head and pages, as by [`encode_frames`] and [`split`].
/// Returns `None` for any other payload, which then needs [`Command::decode`].
pub fn shared_frames(payload: &Payload) -> Option<SharedFrames<'_>> {
    let mut parts = payload.shared_parts();
    let head = parts.next()?;
    let mut reader = Reader::new(head);
    let elsewhere = payload.len().checked_sub(head.len())?;
    let FramesHead { filename, step, page_size, numbers } = head_if_frames(&mut reader, elsewhere)?;
    let wanted = numbers.len();
    let fitting = parts.take_while(|part| part.len() == usize::from(page_size));
    let pages: Vec<(PageNo, &Arc<[u8]>)> = numbers.into_iter().zip(fitting).collect();
    let found = pages.len() == wanted && reader.is_empty();
    found.then_some(SharedFrames { filename, step, pages })
}

/// The database of a command with pages that begins with these bytes.
pub fn frames_filename(start: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader::new(start);
    read_code(&mut reader).filter(|code| [FRAMES, PART, COMMIT].contains(code))?;
    filename(&mut reader).ok()
}

/// The position of the pages within a FRAMES command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FramesLayout<'a> {
    pub filename: &'a [u8],
    pub step: Step,
    pub page_size: usize,
    pub numbers: Vec<PageNo>,
    /// The offset of the first image.
    pub pages_at: usize,
}

impl<'a> FramesLayout<'a> {
    /// The layout of a command of `length` bytes, from a `start` that has all page numbers.
    pub fn of(start: &'a [u8], length: usize) -> Option<Self> {
        let mut reader = Reader::new(start);
        let elsewhere = length.checked_sub(start.len())?;
        let FramesHead { filename, step, page_size, numbers } = head_if_frames(&mut reader, elsewhere)?;
        let pages_at = start.len() - reader.rest().len();
        Some(Self { filename, step, page_size: page_size.into(), numbers, pages_at })
    }
}

/// The marker that introduces the commit IDs after the pages of a FRAMES command. Every release's decoder ignores such
/// trailing bytes.
const COMMIT_IDS: &[u8; 8] = b"txn ids:";

/// The payload of a FRAMES command with the ids of the commits in it.
pub fn with_commit_ids(frames: Payload, ids: &[CommitId]) -> Payload {
    if ids.is_empty() {
        return frames;
    }
    let mut tail = Writer::with_capacity(16 + size_of_val(ids));
    tail.bytes(COMMIT_IDS).u64(ids.len() as u64);
    for id in ids {
        tail.bytes(id);
    }
    let parts = frames.shared_parts().cloned();
    Payload::from_parts(parts.chain(std::iter::once(tail.into_bytes().into())).collect())
}

/// The ids of the commits in a payload that [`with_commit_ids`] or [`split`] made.
pub fn commit_ids(payload: &Payload) -> Vec<CommitId> {
    let tail = payload.shared_parts().last().and_then(|last| last.strip_prefix(COMMIT_IDS));
    let Some((count, ids)) = tail.and_then(|tail| tail.split_first_chunk()) else { return Vec::new() };
    let count = usize::try_from(u64::from_le_bytes(*count)).unwrap_or(usize::MAX);
    let (ids, _) = ids.as_chunks();
    ids.iter().take(count).copied().collect()
}

/// Encodes UNDO. The C library ignores it from 1.18.3 on, where transactions no longer span several commands.
pub fn encode_undo() -> Payload {
    let mut bytes = Writer::new();
    bytes.u8(FORMAT).u8(UNDO).bytes(&[0; 6]).u64(0);
    Payload::from_bytes(bytes.as_slice())
}

/// Encodes FRAMES as we write it: one whole transaction. The page images become part of the payload uncopied.
///
/// # Panics
/// If a page is not `page_size` bytes long, or the page size or count does not fit its field.
pub fn encode_frames(filename: &[u8], page_size: u32, pages: Vec<(PageNo, Arc<[u8]>)>) -> Payload {
    encode_step(&Step::Whole, filename, page_size, pages)
}

/// Like [`encode_frames`], for any command with pages.
///
/// # Panics
/// As [`encode_frames`].
pub fn encode_step(step: &Step, filename: &[u8], page_size: u32, pages: Vec<(PageNo, Arc<[u8]>)>) -> Payload {
    let (code, id, total, indexes) = match step {
        Step::Whole | Step::Unfinished => (FRAMES, 0, 0, &[][..]),
        Step::Part { first, count } => (PART, first.unwrap_or_default().0, *count, &[][..]),
        Step::Commit { parts, count } => (COMMIT, parts.len() as u64, *count, &parts[..]),
    };
    let size = u16::try_from(page_size).unwrap_or(0);
    let count = u32::try_from(pages.len()).unwrap_or(0);
    assert!(
        size.is_power_of_two() && count as usize == pages.len(),
        "{} pages of {page_size} bytes do not fit a command",
        pages.len()
    );
    let mut head = Writer::with_capacity(48 + filename.len() + 8 * pages.len());
    head.u8(FORMAT).u8(code).bytes(&[0; 6]).text(filename);
    head.u64(id).u32(total).u8(matches!(step, Step::Whole | Step::Commit { .. }).into()).bytes(&[0; 3]);
    head.u32(count).u16(size).u16(0);
    let mut parts: Vec<Arc<[u8]>> = Vec::with_capacity(1 + pages.len());
    for (number, image) in &pages {
        assert!(image.len() == usize::from(size), "page {number} has {} bytes, not {size}", image.len());
        head.u64(number.0.into());
    }
    for index in indexes {
        head.u64(index.0);
    }
    parts.push(head.into_bytes().into());
    parts.extend(pages.into_iter().map(|(_, image)| image));
    Payload::from_parts(parts)
}

#[cfg(test)]
mod tests;
