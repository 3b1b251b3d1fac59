//! Reads the objects that one state needs, one at a time, with the checks of a restore that need no secret key.

use std::ops::{Range, RangeInclusive};

use crate::Damage;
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
    records: RangeInclusive<u64>,
    /// The unread parts of the last record.
    parts: Option<(UploadId, Range<u64>)>,
    objects: u64,
    bytes: u64,
}

impl ReadBack {
    /// A pass over what a restore of this record needs.
    pub fn new(last: &RecordHeader) -> Self {
        Self {
            base: last.base.number,
            records: last.base.replay_from..=last.number,
            parts: None,
            objects: 0,
            bytes: 0,
        }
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
                let (header, bytes) = log.check_record(*self.records.start())?;
                *parts = Some((header.upload_id(), 0..header.parts));
                self.records.next();
                bytes
            }
        };
        (self.objects, self.bytes) = (self.objects + 1, self.bytes + bytes as u64);
        Ok(ReadOutcome::More)
    }
}
