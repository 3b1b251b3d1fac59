//! When a new base is due, and what may be deleted.
//!
//! A record first announces what has expired, and only then is that deleted. So a reader can tell an object that has
//! expired from one that is lost.

use crate::Damage;
use crate::format::header::{Base, RecordHeader, UploadId};
use crate::log::Log;
use crate::read::Timeline;

const DAY_US: u64 = 24 * 3600 * 1_000_000;

/// Entries of fewer bytes are replayed in about a second, and are not worth a base.
const ENTRY_BYTES_MIN: u64 = 64 << 20;

/// The request for a record takes about as long as so many more bytes.
const REQUEST_BYTES: u64 = 4096;

/// Whether to make a base: the entries since the last one are as large as it, or span a day or the time to keep, or it was
/// encrypted for other keys, or a wrong clock has dated it.
pub fn is_base_due(last: &RecordHeader, keep_us: u64, keys: u64) -> bool {
    let replay_bytes = last.entry_bytes.saturating_add((last.number - last.base.number) * REQUEST_BYTES);
    let age_us = last.to.time_us.saturating_sub(last.base.moment.time_us);
    !last.is_base()
        && (replay_bytes >= last.base.bytes.max(ENTRY_BYTES_MIN)
            || age_us >= keep_us.min(DAY_US)
            || keys != last.base.keys
            || last.base.moment.is_misdated(last.to))
}

/// The retention of one appender. Each header that it gets must be that appender's newest, and no base may be under way.
pub struct Retention {
    log: Log,
    /// Oldest first.
    bases: Vec<Base>,
    /// No damage may have hidden a base.
    knows_all_bases: bool,
    /// `keep_from` and the base of the header of the last sweep.
    swept: Option<(u64, u64)>,
    /// Uploads that began before this record were checked.
    checked: u64,
}

impl Retention {
    pub fn load(log: Log) -> anyhow::Result<Self> {
        let timeline = Timeline::load(log.clone())?;
        let bases = timeline.spans().iter().flat_map(|span| span.bases()).collect();
        Ok(Self { log, bases, knows_all_bases: timeline.damage().is_empty(), swept: None, checked: 0 })
    }

    /// The first record that is needed to restore every moment from `since_us` on.
    pub fn keep_from(&mut self, last: &RecordHeader, since_us: u64) -> u64 {
        self.note(last);
        let own =
            self.bases.iter().filter(|base| base.number <= last.number && !base.moment.is_misdated(last.to));
        own.take_while(|base| base.moment.time_us <= since_us).last().map_or(0, |base| base.replay_from)
    }

    /// Deletes what has expired, and the parts that no record names. It makes no request unless there is news.
    pub fn sweep(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        self.note(last);
        if self.swept == Some((last.keep_from, last.base.number)) {
            return Ok(());
        }
        self.log.delete_below(last.keep_from)?;
        for upload in self.log.uploads()? {
            // An upload that began before `last` was written, and has no record yet, never gets one.
            let is_decided = self.knows_all_bases && (self.checked..=last.number).contains(&upload.begun);
            if upload.begun < last.keep_from || (is_decided && !self.may_have_record(upload)?) {
                self.log.delete_upload(upload)?;
            }
        }
        (self.swept, self.checked) = (Some((last.keep_from, last.base.number)), last.number + 1);
        Ok(())
    }

    fn note(&mut self, last: &RecordHeader) {
        self.bases.retain(|base| base.replay_from >= last.keep_from);
        if self.bases.last().is_none_or(|known| known.number < last.base.number) {
            self.bases.push(last.base);
        }
    }

    fn may_have_record(&self, upload: UploadId) -> anyhow::Result<bool> {
        let bases = self.bases.iter().filter(|base| base.replay_from == upload.begun).map(|base| base.number);
        for number in bases.chain([upload.begun]) {
            match self.log.header(number) {
                Ok(header) if header.upload_id() != upload => {}
                Err(error) if !error.is::<Damage>() => return Err(error),
                _ => return Ok(true),
            }
        }
        Ok(false)
    }
}
