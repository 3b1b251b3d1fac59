//! Audits, bases and retention, on a thread of their own so that commits are stored meanwhile.

use std::time::{Duration, Instant};

use super::base::{self, RETRY_MAX};
use super::pipeline::Pipeline;
use super::status::{Activity, microseconds};
use super::{Context, RETRY};
use crate::Damage;
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::write::{Audit, Auditor, Depth, EndLost, Retention, is_base_due};

/// After an audit, the next one of its depth waits so many intervals for each request that it took. That bounds their
/// share of the store's bill.
const NEWEST_INTERVALS: u32 = 10;
const RETENTION_INTERVALS: u32 = 50;

/// The least number of intervals between two audits while nothing is written.
const IDLE_INTERVALS: u32 = 600;

/// Limit for all these pauses.
const AUDIT_PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

const CONFIRMATION_PAUSE: Duration = Duration::from_secs(5);

pub fn run(context: &Context, log: &Log, pipeline: &Pipeline) {
    let mut upkeep = Upkeep {
        context,
        log,
        pipeline,
        auditor: Auditor::new(log.clone()),
        schedule: AuditSchedule::at_once(),
        hole: None,
        retention: None,
        retries: Vec::new(),
    };
    let mut newest = pipeline.wait_for_record(|_| true);
    while let Some(last) = newest {
        upkeep.auditor.handle_stored(&last, pipeline.take_uploads());
        upkeep.attempt(Activity::Audit, |it| it.audit(&last));
        upkeep.attempt(Activity::Confirm, Upkeep::await_confirmation);
        upkeep.attempt(Activity::Expire, |it| it.expire(&last));
        upkeep.attempt(Activity::Base, |it| it.add_base(&last));
        newest = pipeline.wait_for_news(last.number, RETRY);
    }
}

/// When the next audits are due.
struct AuditSchedule {
    newest: Instant,
    retention: Instant,
    idle: Instant,
    /// The newest record at the last audit.
    audited: Option<u64>,
}

impl AuditSchedule {
    fn at_once() -> Self {
        let now = Instant::now();
        Self { newest: now, retention: now, idle: now, audited: None }
    }

    fn due(&self, last: &RecordHeader) -> Option<Depth> {
        let now = Instant::now();
        let is_due = now >= self.newest && (self.audited != Some(last.number) || now >= self.idle);
        is_due.then_some(if now >= self.retention { Depth::Retention } else { Depth::Newest })
    }

    fn note(&mut self, last: &RecordHeader, depth: Depth, audit: &Audit, interval: Duration) {
        let after = |intervals: u32| Instant::now() + interval.saturating_mul(intervals).min(AUDIT_PAUSE_MAX);
        self.newest = after(audit.newest_requests.saturating_mul(NEWEST_INTERVALS));
        if depth == Depth::Retention {
            self.retention = after(audit.requests.saturating_mul(RETENTION_INTERVALS));
        }
        (self.idle, self.audited) = (after(IDLE_INTERVALS), Some(last.number));
    }
}

struct Upkeep<'a> {
    context: &'a Context,
    log: &'a Log,
    pipeline: &'a Pipeline,
    auditor: Auditor,
    schedule: AuditSchedule,
    /// The last hole that was logged.
    hole: Option<Damage>,
    retention: Option<Retention>,
    /// What pauses, mostly after a failure: since when, and for how long. The other work goes on meanwhile.
    retries: Vec<(Activity, Instant, Duration)>,
}

impl Upkeep<'_> {
    fn attempt(&mut self, activity: Activity, work: impl FnOnce(&mut Self) -> anyhow::Result<()>) {
        let retry = self.retries.iter().find(|it| it.0 == activity).copied();
        if self.pipeline.is_closed() || retry.is_some_and(|(_, failed, pause)| failed.elapsed() < pause) {
            return;
        }
        self.retries.retain(|it| it.0 != activity);
        let status = &self.context.status;
        match work(self) {
            _ if self.pipeline.is_closed() => {}
            Ok(()) => status.succeed(activity),
            Err(error) if error.is::<EndLost>() => {
                status.fail(Activity::Repair, error);
                self.pipeline.close();
            }
            Err(error) => {
                status.fail(activity, format_args!("{error:#}"));
                self.retries.push((
                    activity,
                    Instant::now(),
                    retry.map_or(RETRY, |it| RETRY_MAX.min(it.2 * 2)),
                ));
            }
        }
    }

    fn audit(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        let status = &self.context.status;
        if let Some(depth) = self.schedule.due(last) {
            let audit = self.auditor.check(last, depth)?;
            // The result would overwrite that of the next session.
            if self.pipeline.is_closed() {
                return Ok(());
            }
            self.schedule.note(last, depth, &audit, self.context.options.interval);
            match (&audit.hole, self.auditor.whole_since()) {
                (Some(hole), None) => status.fail(Activity::Repair, hole),
                (Some(hole), Some(since)) if audit.hole != self.hole => {
                    status.warn(format_args!("{hole}: some commits before {since} cannot be restored"));
                }
                _ => {}
            }
            self.hole = audit.hole.or(self.hole.take());
        }
        status.note_whole_since(self.auditor.whole_since());
        if self.auditor.whole_since().is_some() {
            status.succeed(Activity::Repair);
        }
        Ok(())
    }

    fn await_confirmation(&mut self) -> anyhow::Result<()> {
        if self.context.status.is_unconfirmed() {
            self.context.check_succession(self.log.timeline)?;
            self.retries.push((Activity::Confirm, Instant::now(), CONFIRMATION_PAUSE));
        }
        Ok(())
    }

    fn expire(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        // The archiver that wrote it may be uploading a base.
        if !self.pipeline.is_own(last) {
            return Ok(());
        }
        let retention = match &mut self.retention {
            Some(retention) => retention,
            unloaded => unloaded.insert(Retention::load(self.log.clone())?),
        };
        if let Some(now_us) = self.context.status.trusted_time_us() {
            self.pipeline.keep_from(retention.keep_from(
                last,
                now_us,
                microseconds(self.context.options.keep_for),
            )?);
        }
        retention.sweep(last)
    }

    fn add_base(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        let options = &self.context.options;
        let keys = options.keys.as_ref().map_or(0, |keys| keys.fingerprint());
        let repairs = self.schedule.audited.is_some() && self.auditor.whole_since().is_none();
        if repairs || (self.pipeline.is_own(last) && is_base_due(last, microseconds(options.keep_for), keys))
        {
            base::add(self.context, self.log, self.pipeline)?;
        }
        if repairs {
            self.schedule = AuditSchedule::at_once();
            // A store that loses every base must not be sent one after the other.
            self.retries.push((Activity::Base, Instant::now(), RETRY_MAX.min(options.interval * 30)));
        }
        self.context.status.succeed(Activity::BasePart);
        Ok(())
    }
}
