//! The journal of a replica: for each recent entry, the old and the new bytes of what it changed.
//!
//! An entry is a `Begin` record, a `Patch` for each page, and an `End`. Applying and undoing a patch are
//! idempotent, so it does not matter where a process was killed. The journal has at most two files, and no entry
//! spans both. Offsets count from the start of the first file ever written, and a file is named after its first
//! offset.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dqlite_wire::follow::{CommitTime, Position};
use twox_hash::XxHash3_64;

use super::diff;
use super::files::{invalid, open_file};

const PREFIX: &str = "journal-";

/// A record begins with the checksum of its rest, its length, and its kind.
const HEAD_BYTES: usize = 8 + 4 + 1;
const BEGIN: u8 = 1;
const PATCH: u8 = 2;
const END: u8 = 3;

const END_BYTES: usize = HEAD_BYTES + 2 * Position::BYTES + 5 * 8;

/// More than the patch of the largest page needs.
const RECORD_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Before,
    After,
}

/// The last record of an entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct End {
    /// The offset of the entry's first record.
    pub start: u64,
    /// The position of the previous entry. For a copy, which cannot be undone, it equals `position`.
    pub previous: Position,
    pub position: Position,
    pub time: CommitTime,
    pub page_count: u32,
    /// The digest of all databases after the entry.
    pub digest: u64,
}

/// Where the patch of a page is.
#[derive(Clone, Copy)]
pub struct PatchPlace {
    pub page: u32,
    length: u32,
    offset: u64,
}

/// The index of one entry's records.
#[derive(Default)]
pub struct Entry {
    pub start: u64,
    /// `None` if the entry changed no file.
    pub database: Option<usize>,
    pub page_count_before: u32,
    /// Sorted by page once the entry is complete.
    pub patches: Vec<PatchPlace>,
    /// `None` while the entry is being written, or if the process was killed meanwhile.
    pub end: Option<End>,
    /// The offset just past the entry's last record.
    pub next: u64,
}

pub struct Journal {
    directory: PathBuf,
    /// Each file with its first offset, oldest first.
    files: Vec<(u64, File)>,
    /// The offset just past the bytes written so far.
    end: u64,
    unwritten: Vec<u8>,
}

impl Journal {
    pub fn open(directory: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for found in fs::read_dir(directory)? {
            let found = found?;
            let start = found.file_name().to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse().ok());
            if let Some(start) = start {
                files.push((start, open_file(&found.path())?));
            }
        }
        files.sort_by_key(|(start, _)| *start);
        let end = files.last().map_or(Ok(0), |(start, file)| file.metadata().map(|it| start + it.len()))?;
        Ok(Self { directory: directory.to_owned(), files, end, unwritten: Vec::new() })
    }

    /// The offset of the oldest entry.
    pub fn start(&self) -> u64 {
        self.files.first().map_or(self.end, |(start, _)| *start)
    }

    pub fn end(&self) -> u64 {
        self.end
    }

    /// Begins an entry. If the newest file has `file_bytes`, the entry gets a new file, and older ones are deleted.
    pub fn begin(&mut self, database: Option<usize>, page_count: u32, file_bytes: u64) -> io::Result<Entry> {
        if self.files.last().is_none_or(|(start, _)| self.end - start >= file_bytes.max(1)) {
            self.keep_newest(1)?;
            self.files.push((self.end, open_file(&self.path(self.end))?));
        }
        let number = database.map_or(u64::MAX, |number| number as u64);
        self.record(BEGIN, |out| {
            out.extend([number, page_count.into()].map(u64::to_le_bytes).as_flattened())
        });
        Ok(Entry { start: self.end, database, page_count_before: page_count, ..Entry::default() })
    }

    /// Adds the patch of a page to the entry. Call [`Self::flush`] before the page is changed.
    pub fn patch(&mut self, entry: &mut Entry, page: u32, old: &[u8], new: &[u8]) {
        let at = self.unwritten.len();
        self.record(PATCH, |out| {
            out.extend(page.to_le_bytes());
            for range in diff::ranges(old, new) {
                for number in [range.start, range.len() - 1] {
                    out.extend(u16::try_from(number).unwrap_or(u16::MAX).to_le_bytes());
                }
                for image in [old, new] {
                    out.extend_from_slice(image.split_at(range.end).0.split_at(range.start).1);
                }
            }
        });
        let length = u32::try_from(self.unwritten.len() - at).unwrap_or(u32::MAX);
        entry.patches.push(PatchPlace { page, length, offset: self.end + at as u64 });
    }

    /// Completes the entry, whose pages are all written.
    pub fn finish(&mut self, entry: &mut Entry, end: End) -> io::Result<()> {
        self.record(END, |out| {
            out.extend([end.previous, end.position].map(Position::to_bytes).as_flattened());
            let words =
                [end.start, end.time.earliest_us, end.time.latest_us, end.page_count.into(), end.digest];
            out.extend(words.map(u64::to_le_bytes).as_flattened());
        });
        self.flush()?;
        entry.patches.sort_unstable_by_key(|patch| patch.page);
        entry.end = Some(end);
        entry.next = self.end;
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        let (file, at) = self.locate(self.end)?;
        file.write_all_at(&self.unwritten, at)?;
        self.end += self.unwritten.len() as u64;
        self.unwritten.clear();
        Ok(())
    }

    /// Deletes everything from `offset` on, the newest first.
    pub fn truncate(&mut self, offset: u64) -> io::Result<()> {
        while let Some((start, _)) = self.files.pop_if(|(start, _)| *start >= offset) {
            fs::remove_file(self.path(start))?;
        }
        if let Some((start, file)) = self.files.last() {
            file.set_len(offset - start)?;
        }
        self.end = offset;
        self.unwritten.clear();
        Ok(())
    }

    /// Deletes all entries, the newest last, so that after a kill the journal's end still matches the pages.
    pub fn clear(&mut self) -> io::Result<()> {
        self.keep_newest(0)?;
        self.truncate(0)
    }

    fn keep_newest(&mut self, files: usize) -> io::Result<()> {
        while self.files.len() > files {
            let (start, _) = self.files.remove(0);
            fs::remove_file(self.path(start))?;
        }
        Ok(())
    }

    /// Reads the entries from `offset` on, as long as `visit` returns true. The last one may be incomplete.
    pub fn scan(&self, mut offset: u64, mut visit: impl FnMut(Entry) -> io::Result<bool>) -> io::Result<()> {
        while offset < self.end {
            let (mut file, at) = self.locate(offset)?;
            file.seek(SeekFrom::Start(at))?;
            let mut reader = BufReader::new(file);
            let first = offset;
            while let Some(entry) = read_entry(&mut reader, offset)? {
                offset = entry.next;
                let is_complete = entry.end.is_some();
                if !visit(entry)? || !is_complete {
                    return Ok(());
                }
            }
            if offset == first {
                break;
            }
        }
        Ok(())
    }

    /// The complete entry that begins at `offset`.
    pub fn entry_at(&self, offset: u64) -> io::Result<(Entry, End)> {
        let mut found = None;
        self.scan(offset, |entry| {
            found = entry.end.map(|end| (entry, end));
            Ok(false)
        })?;
        found.ok_or_else(damaged)
    }

    /// The last record of the entry that ends at `offset`.
    pub fn end_before(&self, offset: u64) -> io::Result<End> {
        let at = offset.checked_sub(END_BYTES as u64).ok_or_else(damaged)?;
        let end = decode_end(&self.record_at(at, END_BYTES)?).filter(|end| end.start < at);
        end.ok_or_else(damaged)
    }

    /// Writes the old or the new bytes of a patch into the page's image.
    pub fn apply(&self, patch: &PatchPlace, side: Side, image: &mut [u8]) -> io::Result<()> {
        let record = self.record_at(patch.offset, patch.length as usize)?;
        record.get(4..).and_then(|ranges| set_ranges(ranges, side, image)).ok_or_else(damaged)
    }

    /// The body of a record.
    fn record_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (file, at) = self.locate(offset)?;
        let mut bytes = vec![0; length];
        let mut body = Vec::new();
        file.read_exact_at(&mut bytes, at)?;
        read_record(&mut bytes.as_slice(), &mut body)?.map(|_| body).ok_or_else(damaged)
    }

    fn record(&mut self, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
        let start = self.unwritten.len();
        self.unwritten.resize(start + HEAD_BYTES, kind);
        body(&mut self.unwritten);
        let (head, body) = self.unwritten.split_at_mut(start).1.split_at_mut(HEAD_BYTES);
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let fields = checksum(kind, body).to_le_bytes().into_iter().chain(length.to_le_bytes());
        head.iter_mut().zip(fields).for_each(|(to, byte)| *to = byte);
    }

    /// The file that has this offset, and the place in it.
    fn locate(&self, offset: u64) -> io::Result<(&File, u64)> {
        let found = self.files.iter().rfind(|(start, _)| *start <= offset);
        found.map(|(start, file)| (file, offset - start)).ok_or_else(damaged)
    }

    fn path(&self, start: u64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{start}"))
    }
}

fn damaged() -> io::Error {
    invalid("the journal is damaged")
}

fn checksum(kind: u8, body: &[u8]) -> u64 {
    XxHash3_64::oneshot(body).wrapping_add(kind.into())
}

/// Reads a record's body, and returns its kind. `None` at the end, and for a torn record.
fn read_record(reader: &mut impl Read, body: &mut Vec<u8>) -> io::Result<Option<u8>> {
    let mut fill = |buffer: &mut [u8]| match reader.read_exact(buffer) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        other => other.map(|()| true),
    };
    let mut stated = [0; 8];
    let mut length = [0; 4];
    let mut kind = [0];
    if !(fill(&mut stated)? && fill(&mut length)? && fill(&mut kind)?) {
        return Ok(None);
    }
    let [kind] = kind;
    body.resize((u32::from_le_bytes(length) as usize).min(RECORD_BYTES_MAX), 0);
    Ok((fill(body)? && checksum(kind, body) == u64::from_le_bytes(stated)).then_some(kind))
}

fn read_entry(reader: &mut impl Read, start: u64) -> io::Result<Option<Entry>> {
    let mut body = Vec::new();
    let (Some(BEGIN), [database, page_count]) = (read_record(reader, &mut body)?, body.as_chunks().0) else {
        return Ok(None);
    };
    let mut entry = Entry {
        start,
        database: Some(u64::from_le_bytes(*database))
            .filter(|it| *it != u64::MAX)
            .and_then(|it| it.try_into().ok()),
        page_count_before: u32::try_from(u64::from_le_bytes(*page_count)).map_err(|_| damaged())?,
        next: start + (HEAD_BYTES + body.len()) as u64,
        ..Entry::default()
    };
    while entry.end.is_none() {
        let offset = entry.next;
        let kind = read_record(reader, &mut body)?;
        let length = u32::try_from(HEAD_BYTES + body.len()).unwrap_or(u32::MAX);
        match (kind, body.first_chunk()) {
            (Some(PATCH), Some(page)) => {
                entry.patches.push(PatchPlace { page: u32::from_le_bytes(*page), length, offset });
            }
            (Some(END), _) => entry.end = Some(decode_end(&body).ok_or_else(damaged)?),
            _ => break,
        }
        entry.next += u64::from(length);
    }
    entry.patches.sort_unstable_by_key(|patch| patch.page);
    Ok(Some(entry))
}

fn decode_end(body: &[u8]) -> Option<End> {
    let (previous, rest) = body.split_first_chunk()?;
    let (position, rest) = rest.split_first_chunk()?;
    let words: [[u8; 8]; 5] = rest.as_chunks().0.try_into().ok()?;
    let [start, earliest_us, latest_us, page_count, digest] = words.map(u64::from_le_bytes);
    Some(End {
        start,
        previous: Position::from_bytes(*previous),
        position: Position::from_bytes(*position),
        time: CommitTime { earliest_us, latest_us },
        page_count: page_count.try_into().ok()?,
        digest,
    })
}

fn set_ranges(mut ranges: &[u8], side: Side, image: &mut [u8]) -> Option<()> {
    while let Some((&[a, b, c, d], rest)) = ranges.split_first_chunk() {
        let start = usize::from(u16::from_le_bytes([a, b]));
        let length = usize::from(u16::from_le_bytes([c, d])) + 1;
        let (old, rest) = rest.split_at_checked(length)?;
        let (new, rest) = rest.split_at_checked(length)?;
        image.get_mut(start..start + length)?.copy_from_slice(if side == Side::Before { old } else { new });
        ranges = rest;
    }
    Some(())
}
