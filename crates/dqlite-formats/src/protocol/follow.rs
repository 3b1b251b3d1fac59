//! The request FOLLOW, and the records of its endless response: committed pages, in the order of the log.
//!
//! Each record is one message. A copy is `CopyBegin`, changes, `CopyEnd`. An entry is one change and `EntryEnd`. A
//! change is `Deleted`, or `Database` and any number of `Pages`.

use std::fmt;

use crate::protocol::bytes::{DecodeError, Reader};
use crate::protocol::request::DATABASE_NAME_BYTES_MAX;
use crate::protocol::{HEADER_BYTES, Header, Position};

/// The type of the request, and of its records.
pub const TYPE: u8 = crate::protocol::request::FOLLOW;

/// The failure code for a position that the node's log no longer reaches.
pub const TOO_OLD: u64 = 1010;

/// The failure code for a position that this cluster never had.
pub const OTHER_HISTORY: u64 = 1011;

/// The maximum number of databases that a request can name.
pub const DATABASES_MAX: usize = 256;

/// The longest pause that a request can ask for, in milliseconds.
pub const PACE_MS_MAX: u64 = 1000;

/// A node sends a record at least this often, in milliseconds.
pub const HEARTBEAT_MS: u64 = 1000;

/// The maximum number of bytes of page images in one record.
pub const IMAGE_BYTES_MAX: usize = 256 << 10;

/// The longest body of a record: the images, and the numbers of the smallest pages.
pub const BODY_BYTES_MAX: usize = IMAGE_BYTES_MAX + 4096;

const WORD: usize = 8;
const RESUMES: u64 = 1;

const COPY_BEGIN: u64 = 0;
const COPY_END: u64 = 1;
const DATABASE: u64 = 2;
const PAGES: u64 = 3;
const DELETED: u64 = 4;
const ENTRY_END: u64 = 5;
const HEARTBEAT: u64 = 6;

/// The body of FOLLOW: what a client wants to receive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The state that the client has. Without one, the stream starts with a copy.
    pub after: Option<Position>,
    /// The minimum time between two batches of entries, in milliseconds. Fewer batches cost the node less.
    pub pace_ms: u64,
    /// The databases to follow; empty for all that the client may read.
    pub databases: Vec<Vec<u8>>,
}

/// When an entry was committed, in microseconds since 1970 by the clock of the node that sent it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitTime {
    /// The entry was not committed before this; 0 if the node does not know, and `latest_us` may be far too late.
    pub earliest_us: u64,
    /// The entry was committed by then.
    pub latest_us: u64,
}

/// One message of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// The client forgets all databases. `bytes` estimates the size of the copy.
    CopyBegin { history: u64, bytes: u64 },
    /// The client has the state at `position`.
    CopyEnd { position: Position, time: CommitTime },
    /// The next pages belong to this database. With a page count, it is cut or extended to that size.
    Database { name: &'a [u8], page_size: u32, page_count: Option<u32> },
    /// Page images, and their little-endian numbers.
    Pages { numbers: &'a [[u8; 4]], images: &'a [u8] },
    /// The database is gone.
    Deleted { name: &'a [u8] },
    /// The change since the last position is complete.
    EntryEnd { position: Position, time: CommitTime },
    /// The client's state is also that at `position`. With `is_newest`, the node has applied nothing later.
    Heartbeat { position: Position, now_us: u64, is_newest: bool },
}

/// The error for a malformed request or record. It names what was expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unexpected(pub &'static str);

impl fmt::Display for Unexpected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "follow: expected {}", self.0)
    }
}

impl core::error::Error for Unexpected {}

impl From<DecodeError> for Unexpected {
    fn from(_: DecodeError) -> Self {
        Self("a longer message")
    }
}

impl Subscription {
    /// Encodes the whole message. Names must have no NUL.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        message(&mut out, 0, |out| {
            words(out, [if self.after.is_some() { RESUMES } else { 0 }]);
            out.extend(self.after.unwrap_or_default().to_bytes());
            words(out, [self.pace_ms, self.databases.len() as u64]);
            self.databases.iter().for_each(|name| text(out, name));
        });
        out
    }

    /// Decodes the body of a request.
    pub fn decode(body: &[u8]) -> Result<Self, Unexpected> {
        let mut body = Reader::new(body);
        let flags = body.u64("flags")?;
        let position = position(&mut body)?;
        let pace_ms = body.u64("pace")?;
        let count = body.u64("count")?;
        if flags & !RESUMES != 0 {
            return Err(Unexpected("flags 0 or 1"));
        }
        if pace_ms > PACE_MS_MAX {
            return Err(Unexpected("a pace of at most 1000 ms"));
        }
        if count > DATABASES_MAX as u64 {
            return Err(Unexpected("at most 256 databases"));
        }
        let databases = (0..count).map(|_| name(&mut body).map(<[u8]>::to_vec)).collect::<Result<_, _>>()?;
        Ok(Self { after: (flags == RESUMES).then_some(position), pace_ms, databases })
    }
}

impl<'a> Record<'a> {
    /// Appends the whole message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let end = |out: &mut Vec<u8>, kind, position: Position, rest: [u64; 2]| {
            words(out, [kind]);
            out.extend(position.to_bytes());
            words(out, rest);
        };
        message(out, 0, |out| match *self {
            Self::CopyBegin { history, bytes } => words(out, [COPY_BEGIN, history, bytes]),
            Self::CopyEnd { position, time } => {
                end(out, COPY_END, position, [time.earliest_us, time.latest_us])
            }
            Self::Database { name, page_size, page_count } => {
                words(out, [DATABASE, u64::from(page_size) | u64::from(page_count.unwrap_or(0)) << 32]);
                text(out, name);
            }
            Self::Pages { numbers, images } => {
                page_numbers(out, numbers.iter().copied());
                out.extend_from_slice(images);
            }
            Self::Deleted { name } => {
                words(out, [DELETED]);
                text(out, name);
            }
            Self::EntryEnd { position, time } => {
                end(out, ENTRY_END, position, [time.earliest_us, time.latest_us]);
            }
            Self::Heartbeat { position, now_us, is_newest } => {
                end(out, HEARTBEAT, position, [now_us, is_newest.into()]);
            }
        });
    }

    /// Appends a record of pages up to its images, which the caller sends without copying them.
    pub fn encode_pages_head(
        out: &mut Vec<u8>,
        numbers: impl ExactSizeIterator<Item = u32>,
        page_size: usize,
    ) {
        message(out, numbers.len() * page_size, |out| page_numbers(out, numbers.map(u32::to_le_bytes)));
    }

    /// Decodes the body of a record. Words that later releases append are ignored, except after page images.
    pub fn decode(body: &'a [u8]) -> Result<Self, Unexpected> {
        let mut body = Reader::new(body);
        Ok(match body.u64("kind")? {
            COPY_BEGIN => Self::CopyBegin { history: body.u64("history")?, bytes: body.u64("bytes")? },
            COPY_END => Self::CopyEnd { position: position(&mut body)?, time: time(&mut body)? },
            DATABASE => {
                let page_size = body.u32("page size")?;
                let count = body.u32("page count")?;
                if !is_page_size(page_size.into()) {
                    return Err(Unexpected("a page size from 512 to 65536"));
                }
                Self::Database { name: name(&mut body)?, page_size, page_count: (count > 0).then_some(count) }
            }
            PAGES => pages(&mut body)?,
            DELETED => Self::Deleted { name: name(&mut body)? },
            ENTRY_END => Self::EntryEnd { position: position(&mut body)?, time: time(&mut body)? },
            HEARTBEAT => Self::Heartbeat {
                position: position(&mut body)?,
                now_us: body.u64("now_us")?,
                is_newest: body.u64("is_newest")? != 0,
            },
            _ => return Err(Unexpected("a record of kind 0 to 6")),
        })
    }
}

fn is_page_size(bytes: u64) -> bool {
    bytes.is_power_of_two() && (512..=65536).contains(&bytes)
}

/// Appends a message whose body is what `body` appends, and `elsewhere` more bytes.
fn message(out: &mut Vec<u8>, elsewhere: usize, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; HEADER_BYTES]);
    body(out);
    let words = u32::try_from((out.len() - start - HEADER_BYTES + elsewhere) / WORD).unwrap_or(u32::MAX);
    let header = Header { words, kind: TYPE, schema: 0, extra: 0 }.encode();
    out.iter_mut().skip(start).zip(header).for_each(|(to, byte)| *to = byte);
}

fn words<const N: usize>(out: &mut Vec<u8>, words: [u64; N]) {
    words.iter().for_each(|word| out.extend(word.to_le_bytes()));
}

fn text(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(text);
    out.resize(out.len() + WORD - text.len() % WORD, 0);
}

fn page_numbers(out: &mut Vec<u8>, numbers: impl ExactSizeIterator<Item = [u8; 4]>) {
    let count = numbers.len();
    words(out, [PAGES, count as u64]);
    numbers.for_each(|number| out.extend(number));
    out.resize(out.len() + count % 2 * 4, 0);
}

fn position(body: &mut Reader<'_>) -> Result<Position, DecodeError> {
    body.array("position").map(Position::from_bytes)
}

fn time(body: &mut Reader<'_>) -> Result<CommitTime, DecodeError> {
    Ok(CommitTime { earliest_us: body.u64("earliest time")?, latest_us: body.u64("latest time")? })
}

fn name<'a>(body: &mut Reader<'a>) -> Result<&'a [u8], Unexpected> {
    let name = body.text("name").ok().filter(|name| (1..=DATABASE_NAME_BYTES_MAX).contains(&name.len()));
    name.ok_or(Unexpected("a database name of 1 to 504 bytes"))
}

fn pages<'a>(body: &mut Reader<'a>) -> Result<Record<'a>, Unexpected> {
    let count =
        usize::try_from(body.u64("count")?).ok().filter(|count| (1..=body.rest().len()).contains(count));
    let split = |count: usize| {
        let (numbers, images) = body.rest().split_at_checked(count.next_multiple_of(2).checked_mul(4)?)?;
        let numbers = numbers.as_chunks().0.get(..count)?;
        let fits = images.len().is_multiple_of(count) && is_page_size((images.len() / count) as u64);
        (fits && !numbers.contains(&[0; 4])).then_some(Record::Pages { numbers, images })
    };
    count.and_then(split).ok_or(Unexpected("page numbers from 1 on, and an image for each"))
}
