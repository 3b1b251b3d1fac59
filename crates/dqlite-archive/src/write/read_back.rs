//! Reads the objects that one state needs, one at a time, with the checks of a restore that need no secret key.

use std::ops::Range;

use crate::Damage;
use crate::decisions::journal::ReadCursor;
use crate::format::header::{RecordHeader, UploadId};
use crate::log::Log;

pub enum ReadOutcome {
    More,
    Done,
    Damaged(Damage),
}

/// One pass.
pub struct ReadBack {
    base: u64,
    records: Range<u64>,
    /// The unread parts of the last record.
    parts: Option<(UploadId, Range<u64>)>,
    /// The parts of the next record that an earlier run has read.
    skipped: u64,
    objects: u64,
    bytes: u64,
}

impl ReadBack {
    /// A pass over what a restore of this record needs.
    pub fn new(last: &RecordHeader) -> Self {
        Self {
            base: last.base.number,
            records: last.base.replay_from..last.number + 1,
            parts: None,
            skipped: 0,
            objects: 0,
            bytes: 0,
        }
    }

    /// The rest of a pass, or a new one if the cursor is from another base.
    pub fn resume(last: &RecordHeader, cursor: ReadCursor) -> Self {
        let new = Self::new(last);
        if cursor.base != new.base || !new.records.contains(&cursor.record) {
            return new;
        }
        // What earlier runs have read also lengthens the pause after the pass.
        let objects =
            (cursor.record - last.base.replay_from).saturating_add(cursor.part).min(u32::MAX.into());
        let bytes = if objects > 0 { last.base.bytes } else { 0 };
        Self { records: cursor.record..last.number + 1, skipped: cursor.part, objects, bytes, ..new }
    }

    pub fn cursor(&self) -> ReadCursor {
        let (record, part) = match &self.parts {
            Some((_, parts)) => (self.records.start - 1, parts.start),
            None => (self.records.start, self.skipped),
        };
        ReadCursor { base: self.base, record, part }
    }

    /// The objects and bytes so far.
    pub fn cost(&self) -> (u64, u64) {
        (self.objects, self.bytes)
    }

    /// Reads the next object, unless the `newest` record no longer needs it. A call that fails can be repeated.
    pub fn advance(&mut self, log: &Log, newest: &RecordHeader) -> anyhow::Result<ReadOutcome> {
        if newest.base.number != self.base {
            return Ok(ReadOutcome::Done);
        }
        self.read(log).or_else(|error| error.downcast().map(ReadOutcome::Damaged))
    }

    fn read(&mut self, log: &Log) -> anyhow::Result<ReadOutcome> {
        let bytes = match &mut self.parts {
            Some((upload, parts)) if parts.start < parts.end => {
                log.check_part(*upload, parts.start).inspect(|_| parts.start += 1)?
            }
            _ if self.records.is_empty() => return Ok(ReadOutcome::Done),
            parts => {
                let (header, bytes) = log.check_record(self.records.start)?;
                *parts = Some((header.upload_id(), std::mem::take(&mut self.skipped)..header.parts));
                self.records.next();
                bytes
            }
        };
        self.objects += 1;
        self.bytes += bytes as u64;
        Ok(ReadOutcome::More)
    }
}
