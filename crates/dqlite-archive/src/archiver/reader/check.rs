//! Checks the timeline that a cluster was restored from, as a writer checks its own.

use std::sync::Arc;
use std::time::Duration;

use dqlite_formats::protocol::archived::Branch;

use super::{ReaderStep, Reading};
use crate::RestoreOrigin;
use crate::archiver::context::Context;
use crate::decisions::health::ArchiverHealth;
use crate::decisions::resume::ArchiverFault;
use crate::decisions::schedule::{Schedule, UpkeepTask};
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::ownership::{self, Ambiguity, Conflict, Dispute, Ownership, Scope};
use crate::store::Yielding;
use crate::write::{Auditor, Depth, ReadBack, ReadOutcome};

/// How the result of a plain restore would compare with the cluster's state.
#[derive(Clone, Copy)]
enum SourceStatus {
    /// It would equal the cluster's state. This is its last record.
    Current(RecordHeader),
    /// It would include commits of this timeline that the cluster lacks.
    Outdated(u64),
    /// It would lack some of the cluster's data, or cannot be read with the current key.
    Insufficient,
}

pub struct SourceCheck {
    context: Arc<Context>,
    lineage: RestoreOrigin,
    /// The timeline that was restored. Requests to it fail once the reading phase has ended.
    source: Log,
    reading: Reading,
    ownership: Ownership,
    status: SourceStatus,
    schedule: Schedule,
    auditor: Auditor,
    read_back: Option<ReadBack>,
}

impl SourceCheck {
    /// Returns `None` if a restore would lack some of the cluster's data. `found` is a fresh survey.
    pub(super) fn begin(
        context: &Arc<Context>,
        lineage: RestoreOrigin,
        found: &Ownership,
        reading: &Reading,
    ) -> anyhow::Result<Option<Self>> {
        let shared = reading.clone();
        let store = Yielding::wrap(&context.store, move || {
            shared.note_progress();
            shared.has_ended()
        });
        let source = Log { store, timeline: lineage.source };
        let options = &context.options;
        let mut check = Self {
            context: Arc::clone(context),
            reading: reading.clone(),
            ownership: found.clone(),
            status: SourceStatus::Insufficient,
            schedule: Schedule::new(options.interval, options.reads_back, context.world.now()),
            auditor: Auditor::new(source.clone()),
            read_back: None,
            lineage,
            source,
        };
        Ok((check.assess()? == ReaderStep::Read).then_some(check))
    }

    /// Whether a plain restore would produce the cluster's state.
    pub(super) fn is_current(&self) -> bool {
        matches!(self.status, SourceStatus::Current(_))
    }

    /// Runs the checks that are due. Returns the time until the next step, or `None` once the reading phase has
    /// ended.
    pub fn step(&mut self) -> Option<Duration> {
        let context = Arc::clone(&self.context);
        let now = || context.world.now();
        self.reading.note_progress();
        for task in self.schedule.due(0, now()) {
            if self.reading.has_ended() || context.is_finishing() {
                break;
            }
            match self.attempt(task) {
                Ok(ReaderStep::Write) | Err(ArchiverFault::EndLost(_)) => self.reading.end(),
                Ok(_) => {
                    self.schedule.handle_success(task, now());
                    self.update_health(|it| it.handle_success(task.activity()));
                }
                Err(fault) => {
                    self.schedule.handle_failure(task, now());
                    self.update_health(|it| it.handle_failure(task.activity(), &format!("{fault:#}"), now()));
                }
            }
        }
        (!self.reading.has_ended()).then(|| self.schedule.poll_timeout(now()))
    }

    fn attempt(&mut self, task: UpkeepTask) -> Result<ReaderStep, ArchiverFault> {
        let is_whole = match (task, self.status) {
            (UpkeepTask::Watch, _) if !self.awaits_claimant() && !self.has_changed()? => {
                self.pause_watch();
                true
            }
            (UpkeepTask::Survey | UpkeepTask::Watch, _) => {
                let scope = if task == UpkeepTask::Survey { Scope::All } else { Scope::Recent(None) };
                self.ownership = ownership::survey_of(&self.source.store, scope)?;
                return Ok(self.assess()?);
            }
            (UpkeepTask::Audit(depth), SourceStatus::Current(last)) => self.audit(&last, depth)?,
            (UpkeepTask::ReadBack, SourceStatus::Current(last)) => self.read_back(&last)?,
            _ => true,
        };
        // If the source has changed, missing objects are no proof of damage: its own archiver may have expired
        // them.
        Ok(if is_whole || self.has_changed()? { ReaderStep::Read } else { ReaderStep::Write })
    }

    /// Whether a cluster without records has claimed the location. Its first record makes it the owner.
    fn awaits_claimant(&self) -> bool {
        self.is_current() && self.ownership.has_replaced(self.source.timeline)
    }

    fn has_changed(&self) -> anyhow::Result<bool> {
        let Log { store, timeline } = &self.source;
        let known = &self.ownership;
        Ok(ownership::has_changed(store, known, *timeline)?
            || (self.is_current() && self.source.has_record(known.end(*timeline).next_record)?))
    }

    /// Evaluates the survey in `self.ownership`, and updates the health and the schedule.
    fn assess(&mut self) -> anyhow::Result<ReaderStep> {
        let status = self.status()?;
        let (last, conflict) = match status {
            SourceStatus::Current(last) => (Some(last), None),
            SourceStatus::Outdated(other) => (None, Some(self.conflict(other)?)),
            SourceStatus::Insufficient => return Ok(ReaderStep::Write),
        };
        let source = (self.ownership.claim_number() > 0).then(|| Branch::first(self.lineage.source));
        self.update_health(|it| it.handle_source(source, last, conflict));
        self.status = status;
        self.schedule.handle_survey(self.ownership.timelines().len(), self.context.world.now());
        self.pause_watch();
        Ok(ReaderStep::Read)
    }

    fn status(&self) -> anyhow::Result<SourceStatus> {
        let RestoreOrigin { cluster, source, position, .. } = &self.lineage;
        let found = &self.ownership;
        match (found.successor_of(*source), found.owner()) {
            _ if found.knows(*cluster) => return Ok(SourceStatus::Insufficient),
            (Some(other), _) | (_, Err(Ambiguity::BothAlive { other, .. })) => {
                return Ok(SourceStatus::Outdated(other));
            }
            (_, Ok(Some(owner))) if owner == *source => {}
            (_, Ok(None)) if found.written().eq([*source]) => {}
            _ => return Ok(SourceStatus::Insufficient),
        }
        let next = found.end(*source).next_record;
        if self.lacks_commits_of_source()? {
            return Ok(SourceStatus::Outdated(*source));
        }
        let last = self.source.intact_header(next.saturating_sub(1))?;
        Ok(
            match last.filter(|last| {
                last.to.position.index >= position.index && last.base.keys == self.context.keys()
            }) {
                Some(last) if !self.source.has_mixed_keys(last.base.number)? => SourceStatus::Current(last),
                _ => SourceStatus::Insufficient,
            },
        )
    }

    fn lacks_commits_of_source(&self) -> anyhow::Result<bool> {
        let last = self.source.commits_below(self.ownership.end(self.source.timeline).next_record)?;
        Ok(last.is_some_and(|last| !self.lineage.includes(last.to.position)))
    }

    /// Describes the conflict with the `other` timeline. No claim mentions this cluster, which has the commits of
    /// its source only up to its restore.
    fn conflict(&self, other: u64) -> anyhow::Result<Conflict> {
        let Log { store, timeline } = &self.source;
        let mut given_up = ownership::given_up(store, &self.ownership, *timeline);
        if self.lacks_commits_of_source()? {
            given_up.push(ownership::export_of(store, &self.ownership, *timeline));
        }
        Ok(Conflict {
            dispute: Dispute::Outdated(other),
            timeline: self.lineage.cluster,
            given_up,
            given_up_by_restore: Vec::new(),
        })
    }

    /// Does nothing once the reading phase has ended: a late result would overwrite that of the session.
    fn update_health(&self, update: impl FnOnce(&mut ArchiverHealth)) {
        self.context.health(|health| {
            if !self.reading.has_ended() {
                update(health);
            }
        });
    }

    fn pause_watch(&mut self) {
        let now = self.context.world.now();
        self.schedule.handle_watch(matches!(self.status, SourceStatus::Outdated(_)), now);
        self.schedule.handle_predecessor(now);
    }

    /// Returns whether all objects of the newest state exist.
    fn audit(&mut self, last: &RecordHeader, depth: Depth) -> Result<bool, ArchiverFault> {
        let audit = self.auditor.check(last, depth)?;
        self.schedule.handle_audit(0, depth, &audit, self.context.world.now());
        self.update_health(|it| it.handle_restorable_since(self.auditor.restorable_since()));
        Ok(self.auditor.restorable_since().is_some())
    }

    /// Returns false if an object is damaged.
    fn read_back(&mut self, last: &RecordHeader) -> anyhow::Result<bool> {
        let pass = self.read_back.get_or_insert_with(|| ReadBack::new(last));
        let now = self.context.world.now();
        match (pass.advance(&self.source, last)?, pass.cost()) {
            (ReadOutcome::More, _) => self.schedule.handle_read(now),
            (ReadOutcome::Done, (objects, bytes)) => {
                self.read_back = None;
                self.schedule.handle_pass(objects, bytes, now);
            }
            (ReadOutcome::Damaged(_), _) => return Ok(false),
        }
        Ok(true)
    }
}
