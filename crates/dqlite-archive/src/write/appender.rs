//! Appends records to a timeline.
//!
//! Invariant: a record is appended only if all records since its upload began are this appender's. A call that fails
//! changes nothing, and can be repeated.

use std::sync::Arc;

use anyhow::{anyhow, ensure};

use super::Chunk;
use crate::Damage;
use crate::decisions::resume::ArchiverFault;
use crate::format::body::{self, Encrypt};
use crate::format::header::{Base, RecordHeader, UploadId, part_header};
use crate::format::{Moment, is_step_back};
use crate::log::Log;

/// Fails unless the store still has a writer's last record.
pub fn check_end(log: &Log, last: &RecordHeader) -> Result<(), ArchiverFault> {
    if log.intact_header(last.number)?.as_ref() == Some(last) {
        return Ok(());
    }
    Err(ArchiverFault::EndLost(log.store.describe(&log.record_name(last.number))))
}

/// The parts of one future record.
#[derive(Clone, Copy)]
pub struct Upload {
    pub id: UploadId,
    parts: u64,
    bytes: u64,
}

impl Upload {
    /// `begun` is the number of the next record.
    pub fn new(begun: u64) -> anyhow::Result<Self> {
        let random = getrandom::u64().map_err(|error| anyhow!("no random numbers: {error}"))?;
        Ok(Self { id: UploadId { begun, random }, parts: 0, bytes: 0 })
    }

    pub fn add_part(&mut self, log: &Log, keys: Option<&dyn Encrypt>, payload: &[u8]) -> anyhow::Result<()> {
        let object = body::seal(part_header(log.timeline, self.id, self.parts), &body::pack(payload, keys)?);
        let name = log.part_name(self.id, self.parts);
        // An earlier attempt that seemed to fail may have created the part. S3 also refuses while that attempt is
        // still running.
        let is_stored = log.store.create(&name, &object)? || log.store.read(&name, 1)?.is_some();
        ensure!(is_stored, "cannot write {}: the store reports a conflict", log.store.describe(&name));
        self.parts += 1;
        self.bytes += object.len() as u64;
        Ok(())
    }

    /// Deletes the parts of an upload that no record will name.
    pub fn discard(&self, log: &Log) {
        if self.parts > 0 {
            // The next sweep deletes whatever remains.
            let _ = log.delete_upload(self.id);
        }
    }
}

/// A copy whose parts are stored.
pub struct UploadedBase {
    pub upload: Upload,
    pub payload: Vec<u8>,
    pub moment: Moment,
}

pub struct Appender {
    log: Log,
    keys: Option<Arc<dyn Encrypt>>,
    /// The newest record, if entries can follow it.
    last: Option<RecordHeader>,
    keep_from: u64,
    /// The upload for the next record. Its `begun` is that record's number.
    upload: Upload,
}

impl Appender {
    /// Finds the end of the log. If the newest record or its base is damaged, it also returns the damage, and the
    /// next record must be a copy.
    pub fn open(log: Log, keys: Option<Arc<dyn Encrypt>>) -> anyhow::Result<(Self, Option<Damage>)> {
        let newest = log.newest_below(u64::MAX)?;
        let with_base = |number| {
            log.check_record(number).and_then(|(last, _)| log.header(last.base.number).map(|_| last))
        };
        let (last, damage) = match newest.map(with_base).transpose() {
            Ok(last) => (last, None),
            Err(error) => (None, Some(error.downcast()?)),
        };
        let readable = match newest {
            Some(number) if last.is_none() => log.newest_header(number, 0, &mut Vec::new())?,
            _ => last,
        };
        let keep_from = readable.map_or(0, |it| it.keep_from);
        let next = newest.map_or(0, |number| number + 1);
        Ok((Self { log, keys, last, keep_from, upload: Upload::new(next)? }, damage))
    }

    pub fn last(&self) -> Option<RecordHeader> {
        self.last
    }

    /// Makes the next record declare that those before `number` have expired.
    pub fn keep_from(&mut self, number: u64) {
        self.keep_from = self.keep_from.max(number);
    }

    /// Fails if the last record has disappeared from the store.
    pub fn check_end(&self) -> Result<(), ArchiverFault> {
        self.last.map_or(Ok(()), |last| check_end(&self.log, &last))
    }

    /// Whether no record was added since [`Self::open`].
    pub fn is_at_end(&self) -> anyhow::Result<bool> {
        Ok(self.log.newest_below(u64::MAX)?.map_or(0, |number| number + 1) == self.upload.id.begun)
    }

    /// Deletes the parts of an entry or a copy that was abandoned.
    pub fn discard_parts(&self) {
        self.upload.discard(&self.log);
    }

    pub fn write(&mut self, chunk: &Chunk) -> Result<(), ArchiverFault> {
        let (upload, payload, moment) = match chunk {
            Chunk::Part(payload) => {
                return Ok(self.upload.add_part(&self.log, self.keys.as_deref(), payload)?);
            }
            Chunk::Entries(payload, moment) | Chunk::Copy(payload, moment) => (self.upload, payload, *moment),
            Chunk::Base(base) => (base.upload, &base.payload, base.moment),
        };
        let packed = body::pack(payload, self.keys.as_deref())?;
        let number = self.upload.id.begun;
        let bytes = upload.bytes + packed.len() as u64;
        let keys = self.keys.as_ref().map_or(0, |keys| keys.fingerprint());
        let base = |span| Base { number, span, replay_from: upload.id.begun, moment, bytes, keys };
        let (from, to, base, entry_bytes) = match (chunk, self.last) {
            (Chunk::Copy(..), _) => (moment.position, moment, base(number), 0),
            (Chunk::Base(_), Some(last)) => {
                let position =
                    if moment.position.index > last.to.position.index { moment } else { last.to }.position;
                let to = Moment { position, time_us: moment.time_us.max(last.to.time_us) };
                (last.to.position, to, base(last.base.span), 0)
            }
            (_, Some(last)) => (last.to.position, moment, last.base, last.entry_bytes.saturating_add(bytes)),
            (_, None) => return Err(anyhow!("expected a copy at the start of an archive").into()),
        };
        let timeline = self.log.timeline;
        let keep_from = self.keep_from;
        let parts = upload.parts;
        let header = RecordHeader {
            timeline,
            number,
            upload: upload.id.random,
            parts,
            keep_from,
            entry_bytes,
            from,
            to,
            base,
        };
        if self.last.is_some_and(|last| is_step_back(last.to.time_us, to.time_us)) {
            self.log.mark_clock_step(number)?;
        }
        let next = Upload::new(number + 1)?;
        match self.append(header, &packed) {
            Ok(stored) => {
                self.last = Some(stored);
                self.upload = next;
            }
            Err(error) => {
                if matches!(error, ArchiverFault::Overtaken) {
                    upload.discard(&self.log);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the header as it is stored, which may be that of an earlier attempt that seemed to fail.
    fn append(&self, header: RecordHeader, packed: &[u8]) -> Result<RecordHeader, ArchiverFault> {
        let name = self.log.record_name(header.number);
        if self.log.store.create(&name, &body::seal(header.encode(), packed))? {
            return Ok(header);
        }
        match self.log.store.read(&name, RecordHeader::BYTES)?.map(|object| RecordHeader::decode(&object)) {
            Some(Ok(stored)) if stored.upload == header.upload => Ok(stored),
            Some(_) => Err(ArchiverFault::Overtaken),
            None => {
                Err(anyhow!("cannot write {}: the store reports a conflict", self.log.store.describe(&name))
                    .into())
            }
        }
    }
}
