//! When a new base is due, and what may be deleted.
//!
//! A record first announces what has expired, and only then is that deleted. So a reader can tell an object that has
//! expired from one that is lost. An announcement alone deletes nothing: the archiver that made it may have had a wrong
//! option or clock.

use std::time::Duration;

use crate::format::header::{Base, RecordHeader, UploadId};
use crate::format::is_step_back;
use crate::log::Log;
use crate::read::{Inventory, Timeline};
use crate::{Damage, Moment};

const DAY_US: u64 = 24 * 3600 * 1_000_000;

/// Entries of fewer bytes are replayed in about a second, and are not worth a base.
const ENTRY_BYTES_MIN: u64 = 64 << 20;

/// The overhead of requesting a record, as the number of bytes that take equally long to read.
const REQUEST_BYTES: u64 = 4096;

/// Whether to make a new base. One is due if the entries since the last base are as large as that base, if they
/// span a day or the retention period, or if the last base was dated by a wrong clock.
pub fn is_base_due(last: &RecordHeader, keep_us: u64) -> bool {
    let replay_bytes = last.entry_bytes.saturating_add((last.number - last.base.number) * REQUEST_BYTES);
    let age_us = last.to.time_us.saturating_sub(last.base.moment.time_us);
    !last.is_base()
        && (replay_bytes >= last.base.bytes.max(ENTRY_BYTES_MIN)
            || age_us >= keep_us.min(DAY_US)
            || last.base.moment.is_misdated(last.to))
}

/// Expires the objects of one appender. Each header passed in must be that appender's newest, and no base may be
/// uploading.
pub struct Retention {
    log: Log,
    /// The known bases, oldest first.
    bases: Vec<Base>,
    /// The moments on both sides of clock steps, up to the newest base.
    steps: Vec<(u64, Moment)>,
    /// The first record that this archiver has found to be needed.
    needed_from: u64,
    /// The last base that was old enough, and incomplete.
    damaged: Option<u64>,
    /// No damage was found that could hide a base from `bases`.
    knows_all_bases: bool,
    /// The limit and the newest base of the last sweep.
    swept: Option<(u64, u64)>,
    /// Uploads that began before this record were checked.
    checked: u64,
}

impl Retention {
    pub fn load(log: Log) -> anyhow::Result<Self> {
        let timeline = Timeline::load(log.clone())?;
        let bases: Vec<Base> = timeline.spans().iter().flat_map(|span| span.bases()).collect();
        let steps = log.clock_steps()?;
        let knows_all_bases = timeline.damage().is_empty();
        Ok(Self {
            log,
            bases,
            steps,
            needed_from: 0,
            damaged: None,
            knows_all_bases,
            swept: None,
            checked: 0,
        })
    }

    /// The first record that is needed to restore every moment of the last `keep_us`. `now_us` is the archiver's time.
    pub fn keep_from(&mut self, last: &RecordHeader, now_us: u64, keep_us: u64) -> anyhow::Result<u64> {
        self.note(last)?;
        if let Some(base) =
            self.newest_old_base(last, now_us, keep_us).filter(|it| it.replay_from > self.needed_from)
        {
            // A damaged base cannot replace the ones before it.
            let alone = RecordHeader { number: base.number, base, ..*last };
            match Inventory::new(&self.log)?.find_hole(&alone)? {
                None => self.needed_from = base.replay_from,
                Some(_) => self.damaged = Some(base.number),
            }
        }
        Ok(self.needed_from)
    }

    /// The newest base that is older than `keep_us` by both the commits' and the archiver's clock, as is everything
    /// before it in the log.
    fn newest_old_base(&self, last: &RecordHeader, now_us: u64, keep_us: u64) -> Option<Base> {
        let since_us = now_us.min(last.to.time_us).saturating_sub(keep_us);
        let present = Moment { time_us: now_us.max(last.to.time_us), ..last.to };
        let is_past = |moment: &Moment| !moment.is_misdated(present);
        let mut found = None;
        let mut latest_us = 0;
        for base in self.bases.iter().filter(|base| base.number <= last.number && is_past(&base.moment)) {
            let steps = self.steps.iter().filter(|(number, moment)| *number < base.number && is_past(moment));
            latest_us = steps.map(|it| it.1.time_us).fold(latest_us.max(base.moment.time_us), u64::max);
            if latest_us > since_us {
                break;
            }
            // Under a clock that was behind, a base of any age looks old.
            if !is_step_back(latest_us, base.moment.time_us) {
                found = Some(*base);
            }
        }
        found.filter(|base| Some(base.number) != self.damaged)
    }

    /// Deletes expired objects, and parts that no record refers to. It makes no request unless the limit or the
    /// newest base has changed.
    pub fn sweep(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        self.note(last)?;
        let limit = last.keep_from.min(self.needed_from);
        if self.swept == Some((limit, last.base.number)) {
            return Ok(());
        }
        if limit > 0 {
            self.log.delete_below(limit)?;
        }
        self.bases.retain(|base| base.replay_from >= limit);
        for upload in self.log.uploads()? {
            // An upload that began before `last` was written, and has no record yet, never gets one.
            let is_decided = self.knows_all_bases && (self.checked..=last.number).contains(&upload.begun);
            if upload.begun < limit || (is_decided && !self.may_have_record(upload)?) {
                self.log.delete_upload(upload)?;
            }
        }
        self.swept = Some((limit, last.base.number));
        self.checked = last.number + 1;
        Ok(())
    }

    fn note(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        if self.bases.last().is_none_or(|known| known.number < last.base.number) {
            self.steps = self.log.clock_steps()?;
            self.bases.push(last.base);
        }
        Ok(())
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

/// Limit for the probation period. Time services correct a wrong clock sooner than this.
const PROBATION_MAX: Duration = Duration::from_secs(3600);

/// A smaller correction does not begin a new probation.
const STEP_MIN: Duration = Duration::from_secs(60);

/// Decides whether objects may expire by the wall clock. They may only after that clock has kept pace with the
/// monotonic one for a probation period.
pub struct SteadyClock {
    probation: Duration,
    /// The last reading of the wall clock, and the uptime then.
    last: (Duration, Duration),
    /// The uptime at which the last step was seen.
    steady_since: Duration,
}

impl SteadyClock {
    /// `wall` is the time since 1970 at an uptime of zero.
    pub fn new(keep_for: Duration, wall: Duration) -> Self {
        Self {
            probation: keep_for.min(PROBATION_MAX),
            last: (wall, Duration::ZERO),
            steady_since: Duration::ZERO,
        }
    }

    /// Takes a reading of both clocks, and returns whether the wall clock can be trusted.
    pub fn handle_reading(&mut self, wall: Duration, uptime: Duration) -> bool {
        let expected = self.last.0.saturating_add(uptime.saturating_sub(self.last.1));
        if wall.abs_diff(expected) >= STEP_MIN.min(self.probation) {
            self.steady_since = uptime;
        }
        self.last = (wall, uptime);
        uptime.saturating_sub(self.steady_since) >= self.probation
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, SteadyClock};

    #[test]
    fn a_clock_is_trusted_an_hour_after_the_start_and_after_each_step() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        let mut clock = SteadyClock::new(minutes(10_000), minutes(500));
        let readings = [(559, 59), (560, 60), (9061, 61), (9120, 120), (621, 121), (680, 180), (681, 181)];
        let trusted = readings.map(|(wall, uptime)| clock.handle_reading(minutes(wall), minutes(uptime)));
        assert_eq!(trusted, [false, true, false, false, false, false, true]);
    }
}
