//! Decides which upkeep of a session is due. The pause after a check is proportional to its cost, which bounds its
//! share of the store's bill.

use std::time::Duration;

use super::health::Activity;
use super::{RETRY, RETRY_MAX};
use crate::seeded::{self, ArchiveBug};
use crate::write::{Audit, Depth};

/// After an audit, the next one of its depth waits this many intervals for each request that it took.
const NEWEST_INTERVALS: u32 = 10;
const RETENTION_INTERVALS: u32 = 50;

/// The minimum number of intervals between two surveys of all timelines, and between two audits while nothing is written.
pub const IDLE_INTERVALS: u32 = 600;

/// The pause between two checks for another cluster's claim or record, and its upper limits.
const WATCH_INTERVALS: u32 = 30;
const WATCH_PAUSE_MAX: Duration = Duration::from_secs(600);
const DISPUTE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The pause before a read-back pass, in intervals: the minimum, and the amounts for each object and MiB of the
/// previous pass.
const PASS_INTERVALS: u64 = 60;
const OBJECT_INTERVALS: u64 = 10;
const MIB_INTERVALS: u64 = 1000;

/// The pause between two objects of a pass, unless the interval is shorter.
const READ_PAUSE: Duration = Duration::from_millis(100);

/// Limit for all pauses.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpkeepTask {
    /// Read the newest claim and the ends of all timelines.
    Survey,
    /// Look for the few objects that another cluster would create next.
    Watch,
    Audit(Depth),
    /// Read one object.
    ReadBack,
    Expire,
    /// Begin or continue the upload of a base.
    Base,
}

impl UpkeepTask {
    pub fn activity(self) -> Activity {
        match self {
            Self::Survey | Self::Watch => Activity::Watch,
            Self::Audit(_) => Activity::Audit,
            Self::ReadBack => Activity::ReadBack,
            Self::Expire => Activity::Expire,
            Self::Base => Activity::Base,
        }
    }
}

/// When the next audits are due.
#[derive(Default)]
struct Audits {
    newest: Duration,
    retention: Duration,
    idle: Duration,
    /// The number of the newest record at the last audit.
    audited: Option<u64>,
    /// The audit of the whole retention period is unfinished, and will continue.
    is_paused: bool,
}

#[derive(Default)]
pub struct Schedule {
    interval: Duration,
    reads_back: bool,
    survey: Duration,
    watch: Duration,
    audits: Audits,
    read_back: Option<Duration>,
    /// Paused activities, mostly after a failure, each with the end and the length of its pause. Other work
    /// continues meanwhile.
    pauses: Vec<(Activity, Duration, Duration)>,
}

impl Schedule {
    pub fn new(interval: Duration, reads_back: bool, now: Duration) -> Self {
        let mut schedule = Self { interval, reads_back, ..Self::default() };
        schedule.handle_pass(0, 0, now);
        schedule
    }

    /// The tasks to run now, in order. `record` is the number of the newest record.
    pub fn due(&self, record: u64, now: Duration) -> Vec<UpkeepTask> {
        let Audits { newest, retention, idle, audited, is_paused } = self.audits;
        let depth = if now >= retention { Depth::Retention } else { Depth::Newest };
        let watches = now < self.survey && !seeded::has(ArchiveBug::IdleWriterDoesNotWatch);
        let tasks = [
            (UpkeepTask::Survey, now >= self.survey),
            (UpkeepTask::Watch, now >= self.watch && watches),
            (
                UpkeepTask::Audit(depth),
                is_paused || (now >= newest && (audited != Some(record) || now >= idle)),
            ),
            (UpkeepTask::ReadBack, self.read_back.is_some_and(|due| now >= due)),
            (UpkeepTask::Expire, true),
            (UpkeepTask::Base, true),
        ];
        let pauses = |task: UpkeepTask| self.pauses.iter().any(|it| it.0 == task.activity() && now < it.1);
        tasks.into_iter().filter(|(task, is_due)| *is_due && !pauses(*task)).map(|(task, _)| task).collect()
    }

    /// How long to wait for a new record before [`Self::due`] is asked again.
    pub fn poll_timeout(&self, now: Duration) -> Duration {
        if self.audits.is_paused {
            return self.read_pause();
        }
        self.read_back.map_or(RETRY, |due| due.saturating_sub(now).clamp(self.read_pause(), RETRY))
    }

    /// Whether an audit has ended since the last repair.
    pub fn has_audited(&self) -> bool {
        self.audits.audited.is_some()
    }

    pub fn handle_failure(&mut self, task: UpkeepTask, now: Duration) {
        let last = self.pauses.iter().find(|it| it.0 == task.activity());
        self.pause(task, last.map_or(RETRY, |it| RETRY_MAX.min(it.2 * 2)), now);
    }

    pub fn handle_success(&mut self, task: UpkeepTask, now: Duration) {
        self.pauses.retain(|it| it.0 != task.activity() || now < it.1);
    }

    pub fn handle_survey(&mut self, timelines: usize, now: Duration) {
        let requests = 3 * (timelines as u64 + 1);
        self.survey =
            now + self.intervals((requests * u64::from(RETENTION_INTERVALS)).max(IDLE_INTERVALS.into()));
    }

    pub fn handle_watch(&mut self, is_disputed: bool, now: Duration) {
        let limit = if is_disputed { DISPUTE_PAUSE_MAX } else { WATCH_PAUSE_MAX };
        self.watch = now + self.intervals(WATCH_INTERVALS.into()).min(limit);
    }

    /// Brings the next watch forward for a cluster with a predecessor, which may still be running just after a
    /// start. The pauses grow with the uptime.
    pub fn handle_predecessor(&mut self, now: Duration) {
        self.watch = self.watch.min(now + RETRY.max(now / 4));
    }

    /// How long until the read-back reads next, unless it is off.
    pub fn read_back_in(&self, now: Duration) -> Option<Duration> {
        self.read_back.map(|due| due.saturating_sub(now))
    }

    /// Makes the read-back due by `at`, as an earlier run has scheduled it.
    pub fn handle_read_back_due(&mut self, at: Duration) {
        self.read_back = self.read_back.map(|due| due.min(at));
    }

    pub fn handle_audit(&mut self, record: u64, depth: Depth, audit: &Audit, now: Duration) {
        let after = |requests: u32, each: u32| now + self.intervals(u64::from(requests) * u64::from(each));
        self.audits = Audits {
            newest: after(audit.newest_requests, NEWEST_INTERVALS),
            retention: match depth {
                Depth::Retention if !audit.is_paused => after(audit.requests, RETENTION_INTERVALS),
                Depth::Retention | Depth::Newest => self.audits.retention,
            },
            idle: after(1, IDLE_INTERVALS),
            // An audit that resumes does not check the newest state again.
            audited: if self.audits.is_paused { self.audits.audited.or(Some(record)) } else { Some(record) },
            is_paused: audit.is_paused,
        };
    }

    /// Schedules the next object of a read-back pass.
    pub fn handle_read(&mut self, now: Duration) {
        self.read_back = Some(now + self.read_pause());
    }

    /// Schedules the next read-back pass, after one that read this much.
    pub fn handle_pass(&mut self, objects: u64, bytes: u64, now: Duration) {
        let cost = objects * OBJECT_INTERVALS + (bytes.saturating_mul(MIB_INTERVALS) >> 20);
        self.read_back = self.reads_back.then(|| now + self.intervals(cost.max(PASS_INTERVALS)));
    }

    /// Restarts the audits after a new base has replaced one that could not be restored.
    pub fn handle_repair(&mut self, now: Duration) {
        self.audits = Audits::default();
        // Do not upload bases back to back to a store that loses each of them.
        self.pause(UpkeepTask::Base, RETRY_MAX.min(self.interval * 30), now);
    }

    /// Makes the checks due at once after a run of `verify`, so that `status` does not lag behind its findings.
    pub fn handle_verification(&mut self, has_findings: bool, now: Duration) {
        self.survey = now;
        self.audits.newest = now;
        self.audits.idle = now;
        self.read_back = if has_findings { Some(now) } else { self.read_back };
    }

    fn pause(&mut self, task: UpkeepTask, time: Duration, now: Duration) {
        self.pauses.retain(|it| it.0 != task.activity());
        self.pauses.push((task.activity(), now + time, time));
    }

    fn read_pause(&self) -> Duration {
        READ_PAUSE.min(self.interval)
    }

    fn intervals(&self, count: u64) -> Duration {
        self.interval.saturating_mul(count.try_into().unwrap_or(u32::MAX)).min(PAUSE_MAX)
    }
}
