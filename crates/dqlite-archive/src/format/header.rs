//! The headers of records and parts. They are never encrypted, and name no database.
//!
//! A record's header has all that the next writer needs, so archivers keep no state of their own.

use dqlite_formats::protocol::bytes::Reader;
use dqlite_wire::follow::Position;

use super::body::checksum;
use super::{Flaw, Moment, TRUNCATED};

const VERSION: u32 = 1;
const RECORD: [u8; 8] = *b"dqlite-r";
const PART: [u8; 8] = *b"dqlite-p";

/// Limit for the numbers of records and parts, far from an overflow.
const NUMBER_MAX: u64 = 1 << 48;

/// A base: a copy of all databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// The number of the record that contains the base.
    pub number: u64,
    /// The first record after the last gap. That is a base too.
    pub span: u64,
    /// The first record that may have later entries. Records are written while a base is uploaded.
    pub replay_from: u64,
    pub moment: Moment,
    /// The size of the base in the store.
    pub bytes: u64,
    /// The fingerprint of the keys that can read it, or 0.
    pub keys: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordHeader {
    pub timeline: u64,
    pub number: u64,
    /// A random ID by which a writer recognises its own record. It also names the folder of the parts.
    pub upload: u64,
    pub parts: u64,
    /// Records before this one have expired.
    pub keep_from: u64,
    /// The bytes of all entries since the base.
    pub entry_bytes: u64,
    /// The position at which the previous record ends.
    pub from: Position,
    /// The newest state up to and including this record.
    pub to: Moment,
    /// The newest base up to and including this record.
    pub base: Base,
}

impl RecordHeader {
    pub const BYTES: usize = 16 + 6 * 8 + Position::BYTES + 2 * (Position::BYTES + 8) + 5 * 8 + 8;

    pub fn is_base(&self) -> bool {
        self.base.number == self.number
    }

    /// Whether it is a base without a gap before it, which adds no commit.
    pub fn repeats_state(&self) -> bool {
        self.is_base() && self.base.span != self.number
    }

    /// The upload that has the record's parts.
    pub fn upload_id(&self) -> UploadId {
        UploadId {
            begun: if self.is_base() { self.base.replay_from } else { self.number },
            random: self.upload,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = begin(RECORD);
        let base = &self.base;
        words(
            &mut out,
            &[self.timeline, self.number, self.upload, self.parts, self.keep_from, self.entry_bytes],
        );
        out.extend(self.from.to_bytes());
        for moment in [self.to, base.moment] {
            out.extend(moment.position.to_bytes());
            words(&mut out, &[moment.time_us]);
        }
        words(&mut out, &[base.number, base.span, base.replay_from, base.bytes, base.keys]);
        out.extend(checksum(&out).to_le_bytes());
        out
    }

    /// Decodes the start of an object.
    pub fn decode(object: &[u8]) -> Result<Self, Flaw> {
        let mut fields = after_version(object, RECORD)?;
        let (checked, stated) =
            object.get(..Self::BYTES).and_then(<[u8]>::split_last_chunk).ok_or(TRUNCATED)?;
        if checksum(checked) != u64::from_le_bytes(*stated) {
            return Err(Flaw::Damaged("its header has the wrong checksum"));
        }
        let timeline = fields.u64("timeline")?;
        let number = fields.u64("number")?;
        let upload = fields.u64("upload")?;
        let parts = fields.u64("parts")?;
        let keep_from = fields.u64("keep from")?;
        let entry_bytes = fields.u64("entry bytes")?;
        let from = fields.array("from").map(Position::from_bytes)?;
        let to =
            Moment { position: fields.array("to").map(Position::from_bytes)?, time_us: fields.u64("time")? };
        let base = Base {
            moment: Moment {
                position: fields.array("base").map(Position::from_bytes)?,
                time_us: fields.u64("base time")?,
            },
            number: fields.u64("base number")?,
            span: fields.u64("span")?,
            replay_from: fields.u64("replay from")?,
            bytes: fields.u64("bytes")?,
            keys: fields.u64("keys")?,
        };
        let ascending = [base.span.max(keep_from), base.replay_from, base.number, number, NUMBER_MAX];
        if !ascending.is_sorted() || parts > NUMBER_MAX {
            return Err(Flaw::Damaged("its header contradicts itself"));
        }
        Ok(Self { timeline, number, upload, parts, keep_from, entry_bytes, from, to, base })
    }
}

/// The name of the parts of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UploadId {
    /// The number that the next record had when the upload began.
    pub begun: u64,
    pub random: u64,
}

/// The header of a part. A reader computes it too, and compares the bytes.
pub fn part_header(timeline: u64, upload: UploadId, index: u64) -> Vec<u8> {
    let mut out = begin(PART);
    words(&mut out, &[timeline, upload.random, index]);
    out
}

/// Checks that the object begins with the `expected` header of a part.
pub fn check_part_header(object: &[u8], expected: &[u8]) -> Result<(), Flaw> {
    after_version(object, PART)?;
    match object.get(..expected.len()) {
        None => Err(TRUNCATED),
        Some(found) if found != expected => Err(Flaw::Damaged("it is a part of something else")),
        Some(_) => Ok(()),
    }
}

/// Starts a header. The version is written twice, once inverted, so that damage is not mistaken for a later
/// version.
pub(super) fn begin(magic: [u8; 8]) -> Vec<u8> {
    [&magic[..], &VERSION.to_le_bytes(), &(!VERSION).to_le_bytes()].concat()
}

pub(super) fn after_version(object: &[u8], magic: [u8; 8]) -> Result<Reader<'_>, Flaw> {
    let mut fields = Reader::new(object);
    let found = fields.array::<8>("magic")?;
    let version = fields.u32("version")?;
    let inverted = fields.u32("inverted version")?;
    if found != magic || version != !inverted {
        return Err(Flaw::Damaged("it does not begin as such an object does"));
    }
    if version != VERSION {
        return Err(Flaw::Unreadable(format!(
            "expected format {VERSION}, found {version}: use a later release"
        )));
    }
    Ok(fields)
}

pub(super) fn words(out: &mut Vec<u8>, words: &[u64]) {
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}
