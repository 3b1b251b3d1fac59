//! Decoder of a snapshot's payload: reads a stream, page by page.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;

use dqlite_formats::btree::header::{self, BYTES as DATABASE_HEADER_BYTES};

use super::{FORMAT, SnapshotDatabase};
use crate::base::limits::DATABASE_NAME_BYTES_MAX;
use crate::base::page_pool;
use crate::format::{Class, FormatError};

const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// The smallest encoded database: its name and two sizes.
const ENTRY_BYTES_MIN: u64 = 24;
/// Releases up to 1.16 count the bytes of the main part in 32 bits.
const WRAP: u64 = 1 << 32;

/// Decodes a payload of `len` bytes; `keep` takes the pages.
pub(super) fn decode<P>(
    reader: impl Read,
    len: u64,
    keep: impl FnMut(Arc<[u8]>) -> Result<P, String>,
) -> Result<Vec<SnapshotDatabase<P>>, FormatError> {
    let mut databases = Vec::new();
    decode_into(reader, len, keep, &mut databases).map(|()| databases)
}

/// As [`decode`]. After an error `databases` has those before the defect.
pub(super) fn decode_into<P>(
    reader: impl Read,
    len: u64,
    mut keep: impl FnMut(Arc<[u8]>) -> Result<P, String>,
    databases: &mut Vec<SnapshotDatabase<P>>,
) -> Result<(), FormatError> {
    let mut source = Source { reader, left: len, ahead: Vec::new() };
    let format = source.u64("format")?;
    if format != FORMAT {
        return Err(malformed(format!("format: expected {FORMAT}, found {format}")));
    }
    let count = source.u64("number of databases")?;
    let fits = source.left / ENTRY_BYTES_MIN;
    if count > fits {
        return Err(malformed(format!("number of databases: at most {fits}, found {count}")));
    }
    let mut names = BTreeSet::new();
    for _ in 0..count {
        let name = source.name()?;
        let database = decode_database(&mut source, &name, &mut keep).map_err(|error| {
            let place = format!("database '{}': ", String::from_utf8_lossy(&name));
            malformed(place + &error)
        })?;
        if !names.insert(name.clone()) {
            return Err(malformed(format!("database '{}': found twice", String::from_utf8_lossy(&name))));
        }
        databases.push(database);
    }
    Ok(())
}

fn malformed(text: String) -> FormatError {
    FormatError::new(Class::Malformed, text).within("snapshot payload: ")
}

fn decode_database<R: Read, P>(
    source: &mut Source<R>,
    name: &[u8],
    keep: &mut impl FnMut(Arc<[u8]>) -> Result<P, String>,
) -> Result<SnapshotDatabase<P>, String> {
    let mut main_size = source.u64_of("main size")?;
    let wal_size = source.u64_of("WAL size")?;
    source.check("main part and WAL", main_size.saturating_add(wal_size))?;
    let wrapped = main_size == 0 && source.left >= WRAP && source.peek(16)? == header::MAGIC;
    let mut header = None;
    if main_size > 0 || wrapped {
        let found = Header::read(&source.peek(DATABASE_HEADER_BYTES)?)?;
        let announced = found.size();
        if found.trusted && announced > main_size && (announced - main_size).is_multiple_of(WRAP) {
            source.check(
                "main part, whose size was cut to 32 bits, and WAL",
                announced.saturating_add(wal_size),
            )?;
            main_size = announced;
        }
        if found.trusted && announced > main_size && wal_size <= WAL_HEADER_BYTES {
            let size = found.page_size;
            return Err(format!(
                "expected {} pages of {size} bytes, as page 1 says, found {main_size} bytes",
                found.n_pages
            ));
        }
        header = Some(found);
    }
    let mut page_size = header.as_ref().map(|header| header.page_size);
    let mut pages = Vec::new();
    if let Some(size) = page_size {
        if !main_size.is_multiple_of(u64::from(size)) {
            return Err(format!("main size: expected a multiple of the page size {size}, found {main_size}"));
        }
        for _ in 0..main_size / u64::from(size) {
            pages.push(keep(source.page(size)?)?);
        }
    }
    let stated = header.filter(|header| header.trusted).map(|header| header.n_pages);
    if wal_size > WAL_HEADER_BYTES {
        pages = overlay(source, (pages, stated), wal_size, &mut page_size, keep)?;
    } else {
        source.skip(wal_size)?;
        if let Some(stated) = stated {
            // A file may be longer than the database in it: SQLite trusts the header.
            pages.truncate(usize::try_from(stated).unwrap_or(usize::MAX));
        }
    }
    let n_pages = u32::try_from(pages.len()).map_err(|_| format!("{} pages are too many", pages.len()))?;
    Ok(SnapshotDatabase { name: name.to_vec(), page_size: page_size.unwrap_or(4096), n_pages, pages })
}

/// Replaces pages of `main` by the frames of a WAL. `stated` is the page count in its page 1.
fn overlay<R: Read, P>(
    source: &mut Source<R>,
    (main, mut stated): (Vec<P>, Option<u32>),
    wal_size: u64,
    page_size: &mut Option<u32>,
    keep: &mut impl FnMut(Arc<[u8]>) -> Result<P, String>,
) -> Result<Vec<P>, String> {
    let header = source.bytes("WAL header", 32)?;
    let size = match *page_size {
        Some(size) => size,
        None => valid_page_size(header::field(&header, 8))?,
    };
    *page_size = Some(size);
    let frame = FRAME_HEADER_BYTES as u64 + u64::from(size);
    let frames = (wal_size - WAL_HEADER_BYTES) / frame;
    if !(wal_size - WAL_HEADER_BYTES).is_multiple_of(frame) {
        return Err(format!(
            "WAL size: expected a header and whole frames of {frame} bytes, found {wal_size}"
        ));
    }
    let mut newest = BTreeMap::new();
    let mut n_pages = 0;
    for _ in 0..frames {
        let header = source.bytes("frame header", FRAME_HEADER_BYTES)?;
        n_pages = header::field(&header, 4);
        let number = header::field(&header, 0);
        let image = source.page(size)?;
        if number == 1 {
            stated = header::page_count(&image);
        }
        newest.insert(number, keep(image)?);
    }
    if n_pages == 0 {
        return Err("WAL: expected a commit as last frame, found another frame".to_owned());
    }
    // Up to 1.18.1 the size in a commit frame never shrinks. SQLite trusts page 1.
    let n_pages = stated.map_or(n_pages, |stated| stated.min(n_pages));
    let mut main = main.into_iter();
    let mut pages = Vec::new();
    for number in 1..=n_pages {
        let below = main.next();
        let image = match newest.remove(&number).or(below) {
            Some(image) => image,
            None if number == header::pending_page(size) => keep(vec![0; size as usize].into())?,
            None => return Err(format!("expected {n_pages} pages, found page {number} nowhere")),
        };
        pages.push(image);
    }
    Ok(pages)
}

pub(in crate::format) fn valid_page_size(found: u32) -> Result<u32, String> {
    if found.is_power_of_two() && (512..=65536).contains(&found) {
        Ok(found)
    } else {
        Err(format!("page size: expected a power of two from 512 to 65536, found {found}"))
    }
}

/// The fields of page 1 that describe its database.
struct Header {
    page_size: u32,
    n_pages: u32,
    /// SQLite uses the page count only when it was written together with the change counter.
    trusted: bool,
}

impl Header {
    fn read(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() < DATABASE_HEADER_BYTES {
            return Err(format!(
                "main part: expected a header of {DATABASE_HEADER_BYTES} bytes, found {}",
                bytes.len()
            ));
        }
        let page_size = valid_page_size(header::stated_page_size(bytes))?;
        let count = header::page_count(bytes);
        Ok(Self { page_size, n_pages: count.unwrap_or(0), trusted: count.is_some() })
    }

    fn size(&self) -> u64 {
        u64::from(self.n_pages) * u64::from(self.page_size)
    }
}

/// The payload's bytes, and how many are left: nothing is allocated for bytes that are not there.
struct Source<R> {
    reader: R,
    left: u64,
    /// Bytes that `peek` has read, and that are not consumed yet.
    ahead: Vec<u8>,
}

impl<R: Read> Source<R> {
    fn check(&self, field: &str, len: u64) -> Result<(), String> {
        if len > self.left {
            return Err(format!("{field}: expected {len} bytes, found only {}", self.left));
        }
        Ok(())
    }

    fn fill(&mut self, buf: &mut [u8]) -> Result<(), String> {
        let from_ahead = self.ahead.len().min(buf.len());
        let (first, rest) = buf.split_at_mut(from_ahead);
        for (to, byte) in first.iter_mut().zip(self.ahead.drain(..from_ahead)) {
            *to = byte;
        }
        self.left = self.left.saturating_sub((first.len() + rest.len()) as u64);
        self.reader.read_exact(rest).map_err(|error| match error.kind() {
            // A plain end of file comes from an uncompressed file of the wrong size. An LZ4 error has a more precise
            // message, which is kept.
            io::ErrorKind::UnexpectedEof if error.get_ref().is_none() => "the file ends too early".to_owned(),
            _ => error.to_string(),
        })
    }

    fn bytes(&mut self, field: &str, len: usize) -> Result<Vec<u8>, String> {
        self.check(field, len as u64)?;
        let mut bytes = vec![0; len];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// The next bytes, not consumed; fewer when there are no more.
    fn peek(&mut self, len: usize) -> Result<Vec<u8>, String> {
        let len = usize::try_from(self.left).unwrap_or(usize::MAX).min(len);
        if self.ahead.len() < len {
            let missing = (len - self.ahead.len()) as u64;
            let read = self.reader.by_ref().take(missing).read_to_end(&mut self.ahead);
            read.map_err(|error| error.to_string())?;
        }
        Ok(self.ahead.get(..len).unwrap_or(&self.ahead).to_vec())
    }

    fn page(&mut self, size: u32) -> Result<Arc<[u8]>, String> {
        if size as usize != page_pool::BUFFER_BYTES {
            return Ok(self.bytes("page", size as usize)?.into());
        }
        self.check("page", size.into())?;
        page_pool::filled_by(|page| self.fill(page))
    }

    fn skip(&mut self, len: u64) -> Result<(), String> {
        let len = usize::try_from(len).map_err(|error| error.to_string())?;
        self.bytes("WAL header", len).map(drop)
    }

    fn u64_of(&mut self, field: &str) -> Result<u64, String> {
        let mut word = [0; 8];
        self.check(field, 8)?;
        self.fill(&mut word)?;
        Ok(u64::from_le_bytes(word))
    }

    fn u64(&mut self, field: &str) -> Result<u64, FormatError> {
        self.u64_of(field).map_err(malformed)
    }

    /// A name: words of 8 bytes up to the one with a NUL.
    fn name(&mut self) -> Result<Vec<u8>, FormatError> {
        let mut name = Vec::new();
        loop {
            let word = self.bytes("database name", 8).map_err(malformed)?;
            if let Some(end) = word.iter().position(|&byte| byte == 0) {
                name.extend(word.iter().take(end));
                return Ok(name);
            }
            name.extend_from_slice(&word);
            if name.len() > DATABASE_NAME_BYTES_MAX {
                let text = format!("database name: at most {DATABASE_NAME_BYTES_MAX} bytes, found more");
                return Err(malformed(text));
            }
        }
    }
}
