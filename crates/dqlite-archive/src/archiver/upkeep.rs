//! Upkeep: the checks, new bases and expiry that run concurrently with the stream of entries. `decisions::schedule`
//! decides when each is due.

mod closing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dqlite_formats::protocol::archived::Branch;

use self::closing::Closing;
pub use self::closing::is_check_due;
use super::base::BaseCopy;
use super::context::{Context, LastVerification};
use super::pipeline::Pipeline;
use crate::Damage;
use crate::decisions::RETRY;
use crate::decisions::health::{Activity, ArchiverHealth};
use crate::decisions::journal::{Journal, ReadCursor};
use crate::decisions::resume::ArchiverFault;
use crate::decisions::schedule::{Schedule, UpkeepTask};
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::ownership::{self, Ownership, Scope};
use crate::seeded::{self, ArchiveBug};
use crate::store::Yielding;
use crate::write::{Auditor, Depth, ReadBack, ReadOutcome, Retention, check_end, is_base_due};

/// The read-back saves its cursor after this many objects.
const CURSOR_OBJECTS: u64 = 64;

/// A base that is under way.
enum NewBase {
    Copying(Box<BaseCopy>),
    /// The parts are stored, but the record is not. It will have at least this number.
    Uploaded(u64),
}

pub struct Upkeep {
    context: Arc<Context>,
    pipeline: Arc<Pipeline>,
    branch: Branch,
    priority: Priority,
    schedule: Schedule,
    ownership: Option<Ownership>,
    /// The number of the newest record when the claims were last checked.
    watched: Option<u64>,
    closing: Closing,
    verification: LastVerification,
    auditor: Auditor,
    /// The last hole that was logged.
    hole: Option<Damage>,
    read_back: Option<ReadBack>,
    retention: Option<Retention>,
    base: Option<NewBase>,
}

impl Upkeep {
    pub fn new(
        context: Arc<Context>,
        pipeline: Arc<Pipeline>,
        branch: Branch,
        ownership: Option<Ownership>,
    ) -> Self {
        let priority = Priority::new(&context, &pipeline, branch);
        let mut auditor = Auditor::new(priority.log().clone());
        if let Some((base, damage)) = context.health(|it| it.known_damage()) {
            auditor.handle_damage(base, damage);
        }

        let now = context.world.now();
        let mut schedule = Schedule::new(context.options.interval, context.options.reads_back, now);
        // Postpone the full survey. If there is no survey yet, the first watch makes a bounded one.
        schedule.handle_survey(0, now);
        // The due time outlasts the process. Otherwise a node that restarts often would never read back.
        context.update_journal(|journal, wall| {
            if journal.read_back_due > 0 {
                schedule.handle_read_back_due(
                    now.saturating_add(Duration::from_secs(journal.read_back_due.saturating_sub(wall))),
                );
            }
            journal.read_back_due = schedule.read_back_in(now).map_or(0, |pause| wall + pause.as_secs());
        });

        Self {
            priority,
            schedule,
            ownership,
            watched: None,
            closing: Closing::Watch,
            verification: LastVerification::default(),
            auditor,
            hole: None,
            read_back: None,
            retention: None,
            base: None,
            context,
            pipeline,
            branch,
        }
    }

    /// Runs the tasks that are due. Returns how long to wait unless a record is stored first, or `None` once the
    /// session has ended.
    pub fn step(&mut self) -> Option<Duration> {
        if self.pipeline.is_closed() {
            if let Some(NewBase::Copying(copy)) = self.base.take() {
                copy.discard();
            }
            return None;
        }
        let Some(last) = self.pipeline.last() else {
            return Some(RETRY);
        };

        self.auditor.handle_stored(&last, self.pipeline.take_uploads());
        let verification = self.context.verification();
        if std::mem::replace(&mut self.verification, verification) != verification {
            self.schedule.handle_verification(verification.has_findings, self.now());
        }
        // A base is finished only with its record. Until then, `self.base` keeps expiry away from its parts.
        if matches!(self.base, Some(NewBase::Uploaded(begun)) if last.base.number >= begun) {
            self.base = None;
            self.context.succeed(Activity::Base);
            if self.needs_repair() {
                self.schedule.handle_repair(self.now());
            }
        }

        if self.context.is_finishing() {
            self.priority.handle_closing();
            return Some(self.close(&last));
        }

        for task in self.schedule.due(last.number, self.now()) {
            if !self.pipeline.is_closed() && !self.context.is_finishing() {
                self.attempt(task, &last);
            }
        }
        let is_busy = matches!(&self.base, Some(NewBase::Copying(copy)) if !copy.is_paused());
        Some(if is_busy { Duration::ZERO } else { self.schedule.poll_timeout(self.now()) })
    }

    fn attempt(&mut self, task: UpkeepTask, last: &RecordHeader) {
        let outcome = match task {
            UpkeepTask::Survey | UpkeepTask::Watch => self.watch(last, task),
            UpkeepTask::Audit(depth) => self.audit(last, depth),
            UpkeepTask::ReadBack => self.read_back(last),
            // A sweep would mistake the parts of an unfinished base for abandoned ones. If another archiver wrote
            // `last`, that one may be uploading a base.
            UpkeepTask::Expire if self.base.is_some() || !self.pipeline.is_own(last) => return,
            UpkeepTask::Expire => self.expire(last),
            UpkeepTask::Base => self.advance_base(last),
        };

        let now = self.now();
        let restorable_since = self.auditor.restorable_since();
        match outcome {
            // One step of a base is no success yet, and must not clear the failure of the last attempt.
            Ok(()) if task == UpkeepTask::Base && self.base.is_some() => {}
            Ok(()) => {
                self.schedule.handle_success(task, now);
                self.update_health(|health| {
                    health.handle_success(task.activity());
                    health.handle_restorable_since(restorable_since);
                });
            }
            // The next session finds out who wrote the newer record.
            Err(ArchiverFault::Overtaken) => self.pipeline.close(),
            // Further records would build on the lost one, and could not be restored.
            Err(fault @ ArchiverFault::EndLost(_)) => {
                self.fail(Activity::Repair, &fault);
                self.pipeline.close();
            }
            // An interrupted request says nothing about the store.
            Err(_) if self.priority.must_yield() => {}
            Err(fault) => {
                self.fail(task.activity(), &fault);
                self.schedule.handle_failure(task, now);
            }
        }
    }

    fn watch(&mut self, last: &RecordHeader, task: UpkeepTask) -> Result<(), ArchiverFault> {
        let log = self.context.log(self.branch);
        // Check for a lost last record and for another writer. A busy writer notices both when it stores its next
        // record.
        let is_idle = || self.pipeline.is_stored() && self.pipeline.last() == Some(*last);
        if is_idle() {
            check_end(&log, last)?;
            // Ask again after the request: the new record may be this session's own.
            if log.has_record(last.number + 1)? && is_idle() {
                return Err(ArchiverFault::Overtaken);
            }
        }

        let timeline = log.timeline;
        let mut ownership = match self.ownership.take() {
            _ if task == UpkeepTask::Survey => {
                let found = self.settle(ownership::survey(&self.priority.log().store)?)?;
                self.schedule.handle_survey(found.timelines().len(), self.now());
                found
            }
            Some(known) if self.is_current(&known)? => known,
            _ => self.settle(ownership::survey_of(&log.store, Scope::Recent(Some(timeline)))?)?,
        };
        ownership.handle_record(timeline, last.number);

        let conflict = ownership::conflict(&log.store, &ownership, timeline, self.branch.history);
        // A stop must fail if another cluster has claimed without the commits that this one has stored. A
        // base that only repeats a state leaves none behind.
        let has_stored_commits = self.pipeline.is_own(last) && !last.repeats_state();
        let claimant =
            if has_stored_commits { ownership.claimant_without(timeline, last.number) } else { None };

        self.schedule.handle_watch(conflict.is_some(), self.now());
        if ownership.sign_of_life().is_some() {
            self.schedule.handle_predecessor(self.now());
        }
        self.ownership = Some(ownership);
        self.watched = Some(last.number);
        self.update_health(|health| {
            health.handle_ownership(self.branch, conflict);
            health.handle_replacement(claimant);
        });
        Ok(())
    }

    /// Claims the location if this cluster is allowed to. It bypasses the interruptible store, because a timeline
    /// that cannot be read is assumed to have data.
    fn settle(&self, found: Ownership) -> anyhow::Result<Ownership> {
        ownership::settle(&self.context.store, self.branch, found, self.context.as_ref())
    }

    fn is_current(&self, known: &Ownership) -> anyhow::Result<bool> {
        let Log { store, timeline } = &self.context.log(self.branch);
        // A volume may have been mounted or unmounted during the first copy.
        if self.watched.is_none()
            && ownership::newest_claim(store.as_ref())?.unwrap_or(0) != known.claim_number()
        {
            return Ok(false);
        }
        Ok(!ownership::has_changed(store, known, *timeline)?)
    }

    fn audit(&mut self, last: &RecordHeader, depth: Depth) -> Result<(), ArchiverFault> {
        let audit = self.auditor.check(last, depth)?;
        self.schedule.handle_audit(last.number, depth, &audit, self.now());
        match (&audit.hole, self.auditor.restorable_since()) {
            (Some(hole), None) => {
                self.update_health(|health| health.handle_damage(last.base, hole, self.now()))
            }
            (Some(hole), Some(since)) if audit.hole != self.hole => {
                self.context.warn(format_args!("{hole}: some commits before {since} cannot be restored"));
            }
            _ => {}
        }
        self.hole = audit.hole.or(self.hole.take());
        self.update_journal(|journal, wall| journal.checked = if self.needs_repair() { 0 } else { wall });
        if !self.needs_repair() {
            self.update_health(ArchiverHealth::handle_restorable);
        }
        Ok(())
    }

    fn read_back(&mut self, last: &RecordHeader) -> Result<(), ArchiverFault> {
        let pass =
            self.read_back.get_or_insert_with(|| ReadBack::resume(last, self.context.journal().cursor));
        let outcome = pass.advance(self.priority.log(), last)?;
        let (objects, bytes) = pass.cost();
        let cursor = pass.cursor();
        let is_done = matches!(outcome, ReadOutcome::Done);

        match outcome {
            ReadOutcome::More => {
                if objects.is_multiple_of(CURSOR_OBJECTS) {
                    self.update_journal(|journal, _| journal.cursor = cursor);
                }
                self.schedule.handle_read(self.now());
                return Ok(());
            }
            ReadOutcome::Damaged(damage) if !seeded::has(ArchiveBug::CorruptionIsIgnored) => {
                self.update_health(|health| health.handle_damage(last.base, &damage, self.now()));
                // Listings do not show corruption. Without this, the next audit would declare the state
                // restorable, and no new base would repair it.
                self.auditor.handle_damage(last.base.number, damage);
            }
            ReadOutcome::Damaged(_) | ReadOutcome::Done => {}
        }

        self.read_back = None;
        self.schedule.handle_pass(objects, bytes, self.now());
        // After damage, the journal keeps the pass due at this cursor, in case this run ends before the repair.
        let pause = match self.schedule.read_back_in(self.now()) {
            Some(pause) if is_done => pause,
            _ => Duration::ZERO,
        };
        self.update_journal(|journal, wall| {
            journal.cursor = if is_done { ReadCursor::default() } else { cursor };
            journal.read_back_due = wall + pause.as_secs();
        });
        Ok(())
    }

    fn expire(&mut self, last: &RecordHeader) -> Result<(), ArchiverFault> {
        let retention = match &mut self.retention {
            Some(retention) => retention,
            unloaded => unloaded.insert(Retention::load(self.priority.log().clone())?),
        };
        if let Some(wall) = self.context.trusted_wall() {
            let keep_us = microseconds(self.context.options.keep_for);
            self.pipeline.keep_from(retention.keep_from(last, microseconds(wall), keep_us)?);
        }
        Ok(retention.sweep(last)?)
    }

    fn advance_base(&mut self, last: &RecordHeader) -> Result<(), ArchiverFault> {
        self.base = match self.base.take() {
            None if self.wants_base(last) => {
                let context = Arc::clone(&self.context);
                let log = self.context.log(self.branch);
                Some(NewBase::Copying(Box::new(BaseCopy::begin(
                    context,
                    log,
                    self.branch.history,
                    &self.pipeline,
                )?)))
            }
            None => {
                self.update_health(|health| health.handle_success(Activity::BasePart));
                None
            }
            Some(NewBase::Copying(mut copy)) => match copy.step().inspect_err(|_| copy.discard())? {
                None => Some(NewBase::Copying(copy)),
                Some(base) => {
                    let begun = base.upload.id.begun;
                    self.pipeline.push_base(base);
                    Some(NewBase::Uploaded(begun))
                }
            },
            uploaded @ Some(NewBase::Uploaded(_)) => uploaded,
        };
        Ok(())
    }

    fn wants_base(&self, last: &RecordHeader) -> bool {
        let is_due =
            self.pipeline.is_own(last) && is_base_due(last, microseconds(self.context.options.keep_for));
        is_due || self.needs_repair() || self.context.health(|it| it.needs_new_keys())
    }

    fn needs_repair(&self) -> bool {
        self.schedule.has_audited() && self.auditor.restorable_since().is_none()
    }

    fn fail(&self, activity: Activity, error: &ArchiverFault) {
        self.update_health(|health| health.handle_failure(activity, &error.to_string(), self.now()));
    }

    /// Does nothing once the session has ended: a late result would overwrite that of the next session.
    fn update_health(&self, update: impl FnOnce(&mut ArchiverHealth)) {
        self.context.health(|health| {
            if !self.pipeline.is_closed() {
                update(health);
            }
        });
    }

    /// Does nothing once the session has ended, since another node may be using the directory by then.
    fn update_journal(&self, change: impl FnOnce(&mut Journal, u64)) {
        if !self.pipeline.is_closed() {
            self.context.update_journal(change);
        }
    }

    fn now(&self) -> Duration {
        self.context.world.now()
    }
}

fn microseconds(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Interrupts regular upkeep when the session ends, or when a stop begins, which has tasks of its own.
struct Priority {
    state: Arc<PriorityState>,
    log: Log,
}

struct PriorityState {
    context: Arc<Context>,
    pipeline: Arc<Pipeline>,
    is_closing: AtomicBool,
}

impl PriorityState {
    fn must_yield(&self) -> bool {
        self.pipeline.is_closed() || (self.context.is_finishing() && !self.is_closing.load(Ordering::Relaxed))
    }
}

impl Priority {
    pub fn new(context: &Arc<Context>, pipeline: &Arc<Pipeline>, branch: Branch) -> Self {
        let state = Arc::new(PriorityState {
            context: Arc::clone(context),
            pipeline: Arc::clone(pipeline),
            is_closing: AtomicBool::new(false),
        });
        let shared = Arc::clone(&state);
        let store = Yielding::wrap(&context.store, move || shared.must_yield());
        Self { state, log: Log { store, timeline: branch.timeline() } }
    }

    /// The timeline, for tasks that make many requests. Its requests fail while [`Self::must_yield`] is true.
    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn must_yield(&self) -> bool {
        self.state.must_yield()
    }

    /// From now on all tasks belong to the stop, so the stop no longer interrupts them.
    pub fn handle_closing(&self) {
        self.state.is_closing.store(true, Ordering::Relaxed);
    }
}
