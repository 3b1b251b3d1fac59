//! The archiver of a restored cluster that has changed nothing yet. It claims nothing and stores no record, since the timeline
//! that was restored has the cluster's state. It checks that timeline as a writer checks its own.

use std::sync::Arc;

use dqlite_protocol::archived::Branch;
use dqlite_protocol::report::item;
use dqlite_wire::follow::FollowEvent;

use super::context::{CommitStream, Context};
use crate::Lineage;
use crate::decisions::health::{Activity, Phase};
use crate::decisions::resume::ArchiverFault;
use crate::decisions::schedule::{Schedule, UpkeepTask};
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::ownership::{self, Ambiguity, Dispute, Ownership, Scope};
use crate::write::{Auditor, Depth, ReadBack, ReadOutcome};

/// Limit for databases whose first copy waits for a change. A stop just after that change must have time to upload them.
const DEFERRED_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReaderStep {
    Read,
    /// The cluster needs a timeline of its own.
    Write,
    /// The archiver stops, and has nothing to store.
    Finished,
}

/// What a plain restore would give.
#[derive(Clone, Copy)]
enum Standing {
    /// The cluster's state, from the records up to this one.
    Current(RecordHeader),
    /// Commits of this timeline that the cluster lacks.
    Outdated(u64),
    /// Less than the cluster has, or nothing with the current key.
    Insufficient,
}

pub struct Reader {
    context: Arc<Context>,
    lineage: Lineage,
    source: Log,
    stream: Box<dyn CommitStream>,
    /// No entry up to this index has changed data.
    unchanged: u64,
    is_published: bool,
    ownership: Ownership,
    standing: Standing,
    schedule: Schedule,
    auditor: Auditor,
    read_back: Option<ReadBack>,
}

impl Reader {
    /// `None` if the cluster needs a timeline already. `found` is a fresh survey.
    pub fn begin(
        context: &Arc<Context>,
        lineage: Lineage,
        found: &Ownership,
        copy_bytes: u64,
    ) -> Result<Option<Self>, ArchiverFault> {
        let mut stream = context.world.follow(Some(lineage.start()));
        let unchanged = match context.first_event(stream.as_mut(), lineage.start().index)? {
            None => lineage.start().index,
            Some(FollowEvent::Heartbeat { position, .. }) => position.index,
            Some(_) => return Ok(None),
        };
        let (source, options) = (context.log(Branch::first(lineage.source)), &context.options);
        let mut reader = Self {
            context: Arc::clone(context),
            is_published: options.lineage.as_ref() != Some(&lineage),
            ownership: found.clone(),
            standing: Standing::Insufficient,
            schedule: Schedule::new(options.interval, options.reads_back, context.world.now()),
            auditor: Auditor::new(source.clone()),
            read_back: None,
            lineage,
            source,
            stream,
            unchanged,
        };
        if reader.assess()? == ReaderStep::Write
            || (copy_bytes > DEFERRED_BYTES_MAX && matches!(reader.standing, Standing::Current(_)))
        {
            return Ok(None);
        }
        context.succeed(Activity::Store);
        context.enter(Phase::Reading);
        context.health(|it| it.handle_complete(context.world.now()));
        context.inform(format_args!(
            "archiving to {} begins with this cluster's first change",
            context.store.describe("")
        ));
        Ok(Some(reader))
    }

    /// Does the checks that are due, and waits a short while for a change.
    pub fn step(&mut self) -> Result<ReaderStep, ArchiverFault> {
        let context = Arc::clone(&self.context);
        if context.is_finished_at(self.unchanged) {
            return Ok(ReaderStep::Finished);
        }
        self.publish();
        for task in self.schedule.due(0, context.world.now()).into_iter().filter(|_| !context.is_finishing())
        {
            match self.attempt(task) {
                Ok(ReaderStep::Write) | Err(ArchiverFault::EndLost(_)) => return Ok(ReaderStep::Write),
                Ok(_) => {
                    self.schedule.handle_success(task, context.world.now());
                    context.succeed(task.activity());
                }
                Err(fault) => {
                    self.schedule.handle_failure(task, context.world.now());
                    context.fail(task.activity(), fault);
                }
            }
        }
        match context.poll(self.stream.as_mut())? {
            None => {}
            Some(FollowEvent::Heartbeat { position, is_newest, .. }) => {
                self.unchanged = position.index;
                if is_newest {
                    context.health(|it| it.handle_complete(context.world.now()));
                }
            }
            Some(_) => return Ok(ReaderStep::Write),
        }
        Ok(ReaderStep::Read)
    }

    /// Once the cluster has other members, their archivers may take over.
    fn publish(&mut self) {
        let context = &self.context;
        let has_peers = || {
            context.world.report().is_some_and(|it| {
                it.get(item::IN_CONTACT).is_some_and(|ids| ids.len() > 1)
                    || it.get(item::LEADER).is_some_and(|id| id != 0 && Some(id) != it.get(item::ID))
            })
        };
        if !self.is_published && has_peers() {
            match self.lineage.publish(context.store.as_ref()) {
                Ok(()) => {
                    self.is_published = true;
                    context.succeed(Activity::Store);
                }
                Err(error) => context.fail(Activity::Store, error),
            }
        }
    }

    fn attempt(&mut self, task: UpkeepTask) -> Result<ReaderStep, ArchiverFault> {
        let is_whole = match (task, self.standing) {
            (UpkeepTask::Watch, _) if !self.awaits_claimant() && !self.has_changed()? => {
                self.pause_watch();
                true
            }
            (UpkeepTask::Survey | UpkeepTask::Watch, _) => {
                let scope = if task == UpkeepTask::Survey { Scope::All } else { Scope::Recent(None) };
                self.ownership = ownership::survey_of(&self.source.store, scope)?;
                return Ok(self.assess()?);
            }
            (UpkeepTask::Audit(depth), Standing::Current(last)) => self.audit(&last, depth)?,
            (UpkeepTask::ReadBack, Standing::Current(last)) => self.read_back(&last)?,
            _ => true,
        };
        // The source's own archiver may have let those objects expire.
        Ok(if is_whole || self.has_changed()? { ReaderStep::Read } else { ReaderStep::Write })
    }

    /// Whether a cluster without records has claimed the location. Its first record makes it the owner.
    fn awaits_claimant(&self) -> bool {
        matches!(self.standing, Standing::Current(_)) && self.ownership.has_replaced(self.source.timeline)
    }

    fn has_changed(&self) -> anyhow::Result<bool> {
        let (Log { store, timeline }, known) = (&self.source, &self.ownership);
        let is_current = matches!(self.standing, Standing::Current(_));
        Ok(ownership::has_changed(store, known, *timeline)?
            || (is_current && self.source.has_record(known.end(*timeline).next_record)?))
    }

    /// Takes a new survey.
    fn assess(&mut self) -> anyhow::Result<ReaderStep> {
        let standing = self.standing()?;
        let (last, dispute) = match standing {
            Standing::Current(last) => (Some(last), None),
            Standing::Outdated(other) => (None, Some(Dispute::Outdated(other))),
            Standing::Insufficient => return Ok(ReaderStep::Write),
        };
        let source = (self.ownership.claim_number() > 0).then(|| Branch::first(self.lineage.source));
        self.context.health(|it| it.handle_source(source, last, dispute));
        self.standing = standing;
        self.schedule.handle_survey(self.ownership.timelines().len(), self.context.world.now());
        self.pause_watch();
        Ok(ReaderStep::Read)
    }

    fn standing(&self) -> anyhow::Result<Standing> {
        let (Lineage { cluster, source, position, .. }, found) = (&self.lineage, &self.ownership);
        match (found.successor_of(*source), found.owner()) {
            _ if found.knows(*cluster) => return Ok(Standing::Insufficient),
            (Some(other), _) | (_, Err(Ambiguity::BothAlive { other, .. })) => {
                return Ok(Standing::Outdated(other));
            }
            (_, Ok(Some(owner))) if owner == *source => {}
            (_, Ok(None)) if found.written().eq([*source]) => {}
            _ => return Ok(Standing::Insufficient),
        }
        let next = found.end(*source).next_record;
        if self.source.commits_below(next)?.is_some_and(|last| !self.lineage.includes(last.to.position)) {
            return Ok(Standing::Outdated(*source));
        }
        let last = self.source.intact_header(next.saturating_sub(1))?;
        Ok(
            match last.filter(|last| {
                last.to.position.index >= position.index && last.base.keys == self.context.keys()
            }) {
                Some(last) if !self.source.has_mixed_keys(last.base.number)? => Standing::Current(last),
                _ => Standing::Insufficient,
            },
        )
    }

    fn pause_watch(&mut self) {
        let now = self.context.world.now();
        self.schedule.handle_watch(matches!(self.standing, Standing::Outdated(_)), now);
        self.schedule.handle_predecessor(now);
    }

    /// Returns whether all objects of the newest state exist.
    fn audit(&mut self, last: &RecordHeader, depth: Depth) -> Result<bool, ArchiverFault> {
        let audit = self.auditor.check(last, depth)?;
        self.schedule.handle_audit(0, depth, &audit, self.context.world.now());
        self.context.health(|it| it.handle_whole_since(self.auditor.whole_since()));
        Ok(self.auditor.whole_since().is_some())
    }

    /// Returns false if an object is damaged.
    fn read_back(&mut self, last: &RecordHeader) -> anyhow::Result<bool> {
        let (pass, now) =
            (self.read_back.get_or_insert_with(|| ReadBack::new(last)), self.context.world.now());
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
