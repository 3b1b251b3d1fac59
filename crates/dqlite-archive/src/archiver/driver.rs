//! An archiver between its sessions: it finds the cluster's timeline, stands by, or begins to write.

use std::sync::Arc;
use std::time::Duration;

use dqlite_formats::protocol::archived::Branch;
use dqlite_formats::protocol::report::item;
use dqlite_wire::follow::{CopyReason, FollowEvent};

use super::context::{Context, history_of};
use super::reader::{Reader, ReaderStep, SourceCheck};
use super::session::{SessionEnd, WriterSession};
use super::stand_by::{self, StandBy};
use super::{RunsIn, ancestry, upkeep};
use crate::decisions::health::{Activity, Phase};
use crate::decisions::resume::{ArchiverFault, Divergence, Reaction};
use crate::decisions::{POLL, RETRY};
use crate::format::header::RecordHeader;
use crate::log::{self, Log};
use crate::ownership::{Ownership, Scope};
use crate::seeded::{self, ArchiveBug};
use crate::write::Appender;
use crate::{Moment, ownership};

/// The election timeout assumed for nodes that do not report theirs.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

const AT_ONCE: DriverStep = DriverStep::Wait(Duration::ZERO);

/// What the caller does next.
pub enum DriverStep {
    /// Call [`Driver::step`] after this time.
    Wait(Duration),
    /// Run this check concurrently with the driver, and call [`Driver::step`] at once.
    Check(Box<SourceCheck>),
    /// Run this session, then call [`Driver::end_session`].
    Run(Box<WriterSession>),
    End(Result<(), ArchiverFault>),
}

#[derive(Clone, Copy)]
enum Role {
    /// Checks the store, and finds out the cluster's identity.
    Start,
    Write,
    StandBy,
}

pub struct Driver {
    context: Arc<Context>,
    role: Role,
    branch: Branch,
    stand_by: StandBy,
    divergence: Divergence,
    /// Present while the cluster has changed nothing since its restore.
    reader: Option<Box<Reader>>,
    /// The identity of the last restored cluster that turned out to need its own timeline.
    changed: Option<u64>,
    /// The size of all databases at the start.
    copy_bytes: u64,
    /// This archiver has neither stood by nor run a session yet.
    is_new: bool,
}

impl Driver {
    pub fn new(context: Arc<Context>) -> Self {
        let place = context.store.describe("");
        let keep_for = crate::time::spell(context.options.keep_for);
        context.inform(format_args!("the archive in {place} keeps every moment for {keep_for}"));
        let stand_by = StandBy::new(Arc::clone(&context));
        Self {
            context,
            role: Role::Start,
            branch: Branch::default(),
            stand_by,
            divergence: Divergence::default(),
            reader: None,
            changed: None,
            copy_bytes: 0,
            is_new: true,
        }
    }

    pub fn step(&mut self) -> DriverStep {
        let step = match self.role {
            _ if self.context.is_finished_at(0) => Ok(self.finished()),
            _ if self.reader.is_some() => self.read(),
            Role::Start => self.start(),
            Role::StandBy if !self.context.is_finishing() => self.wait(),
            Role::StandBy | Role::Write => self.write(),
        };
        step.unwrap_or_else(|fault| self.react(fault))
    }

    pub fn end_session(&mut self, end: Result<SessionEnd, ArchiverFault>) -> DriverStep {
        self.context.enter(Phase::Preparing);
        match end {
            Ok(SessionEnd::Finished) => self.finished(),
            Ok(SessionEnd::Interrupted) => AT_ONCE,
            // Without a pause, the next session would request the same failing copy at once.
            Ok(SessionEnd::NodeDamaged) => DriverStep::Wait(RETRY * 10),
            Err(fault) => self.react(fault),
        }
    }

    /// Ends the archiver, after the archive has reached the index that the stop requires.
    fn finished(&self) -> DriverStep {
        if self.context.verdict().is_err() && !self.context.is_out_of_time() {
            self.recheck_claims();
        }
        DriverStep::End(self.context.verdict())
    }

    /// Reads the claims again, since an operator may have confirmed this cluster after the last look at them. If they
    /// cannot be read, the earlier findings stand.
    fn recheck_claims(&self) {
        let Some(branch) = self.context.health(|it| it.branch()) else { return };
        let scope = Scope::Recent(Some(branch.timeline()));
        let found = ownership::survey_of(&self.context.store, scope);
        if found.is_ok_and(|found| found.dispute(branch.timeline(), branch.history).is_none()) {
            self.context.health(|it| {
                it.handle_ownership(branch, None);
                it.handle_replacement(None);
            });
        }
    }

    fn follow(&mut self, history: u64) {
        self.branch = Branch::first(history);
        self.context.health(|it| it.handle_history(history));
    }

    fn react(&mut self, fault: ArchiverFault) -> DriverStep {
        let context = &self.context;
        match fault.reaction(context.host == RunsIn::Command, context.is_finishing()) {
            _ if context.is_out_of_time() && context.is_all_stored() => self.finished(),
            _ if context.is_out_of_time() => DriverStep::End(Err(fault)),
            Reaction::StandBy => {
                context.inform("another archiver writes the archive, so this one stands by");
                context.enter(Phase::StandingBy(None));
                self.role = Role::StandBy;
                // Pause, because the leader's archiver tries again, and two nodes may both believe that they lead.
                DriverStep::Wait(POLL)
            }
            Reaction::Retry(activity, pause) => {
                context.enter(Phase::Preparing);
                if let Some(activity) = activity {
                    context.fail(activity, &fault);
                }
                DriverStep::Wait(pause)
            }
            Reaction::GiveUp => DriverStep::End(Err(fault)),
        }
    }

    fn start(&mut self) -> Result<DriverStep, ArchiverFault> {
        let context = &self.context;
        log::mark(context.store.as_ref())?;
        context.succeed(Activity::Store);
        if context.is_finishing() {
            // A node without a leader sends no copy, and the archive may need none.
            let identity = context.world.report().and_then(|report| report.get(item::CLUSTER_RECORD));
            self.branch = Branch::first(identity.map_or(0, |it| it.id.0));
            self.role = Role::Write;
            return Ok(AT_ONCE);
        }
        let first = context.first_event(context.world.follow(None).as_mut(), u64::MAX)?;
        if let Some(FollowEvent::CopyBegin { bytes, .. }) = first {
            self.copy_bytes = bytes;
        }
        if let Some(history) = first.as_ref().and_then(history_of) {
            self.role = if stand_by::starts_at_once(context) { Role::Write } else { Role::StandBy };
            self.follow(history);
        }
        Ok(AT_ONCE)
    }

    fn wait(&mut self) -> Result<DriverStep, ArchiverFault> {
        let pause = self.stand_by.step(&mut self.branch)?;
        self.is_new &= pause.is_none();
        if pause.is_none() {
            self.role = Role::Write;
        }
        Ok(DriverStep::Wait(pause.unwrap_or_default()))
    }

    fn read(&mut self) -> Result<DriverStep, ArchiverFault> {
        let Some(mut reader) = self.reader.take() else { return Ok(AT_ONCE) };
        match reader.step()? {
            ReaderStep::Read => self.reader = Some(reader),
            ReaderStep::Write => self.changed = Some(self.branch.history),
            ReaderStep::Finished => return Ok(self.finished()),
        }
        Ok(AT_ONCE)
    }

    /// A reader, if the cluster was restored from this location and has changed nothing since.
    fn reader_for(&self, found: &Ownership) -> Result<Option<(Reader, SourceCheck)>, ArchiverFault> {
        let history = self.branch.history;
        if self.changed == Some(history)
            || found.knows(history)
            || seeded::has(ArchiveBug::RestoredClusterClaimsAtOnce)
        {
            return Ok(None);
        }
        let lineage = ancestry::lineage(&self.context, history, found)?;
        lineage.map_or(Ok(None), |lineage| Reader::begin(&self.context, lineage, found, self.copy_bytes))
    }

    /// Claims the location before a copy, if the cluster is allowed to. `found` is a fresh survey, if the caller
    /// has one.
    fn claim(&self, found: Option<Ownership>) -> Result<Ownership, ArchiverFault> {
        let context = self.context.as_ref();
        let branch = self.branch;
        let found = found.map_or_else(|| self.survey(), Ok)?;
        let needs_consent = context.options.keys.is_none()
            && !context.options.allows_plaintext
            && found.end(branch.timeline()).next_record == 0;
        if needs_consent && ownership::is_encrypted(&context.store, &found)? {
            return Err(ArchiverFault::Plaintext);
        }
        // If a later start finds no tables in this cluster, the lineage proves that they were deleted and not lost.
        if let Some(lineage) = &context.options.lineage
            && lineage.cluster == branch.history
            && found.knows(lineage.source)
            && !found.knows(branch.history)
        {
            lineage.publish(context.store.as_ref())?;
        }
        let found = ownership::settle(&context.store, branch, found, context)?;
        let conflict = ownership::conflict(&context.store, &found, branch.timeline(), branch.history);
        context.health(|it| it.handle_ownership(branch, conflict));
        Ok(found)
    }

    fn survey(&self) -> anyhow::Result<Ownership> {
        ownership::survey_of(&self.context.store, Scope::Recent(Some(self.branch.timeline())))
    }

    /// Begins a session at the end of the timeline.
    fn write(&mut self) -> Result<DriverStep, ArchiverFault> {
        let context = Arc::clone(&self.context);
        context.enter(Phase::Preparing);
        context.note_all_stored(false);
        let report = context.world.report().unwrap_or_default();
        self.branch = self.branch.or_later(context.remembered_in(&report));
        let branch = self.branch;
        let log = context.log(self.branch);
        let (appender, damage) = Appender::open(log.clone(), context.options.keys.clone())?;
        let last = appender.last();

        // A restored cluster that has only read must not claim: it would replace a predecessor that may still
        // be writing.
        let found = if last.is_none() { Some(self.survey()?) } else { None };
        if let Some(found) = &found
            && let Some((reader, mut check)) = self.reader_for(found)?
        {
            if seeded::has(ArchiveBug::CommitsWaitForChecks) {
                check.step();
            }
            self.reader = Some(Box::new(reader));
            return Ok(DriverStep::Check(Box::new(check)));
        }

        if last.is_some() && context.is_finishing() && context.remembered_in(&report).is_some() {
            self.check_claims_exist()?;
        }

        // Only the node can tell whether its log continues the last record. If not, it begins with a copy.
        let mut stream = context.world.follow(last.map(|last| last.to.position));
        let stored = last.map_or(0, |last| last.to.position.index);
        let Some(first) = context.first_event(stream.as_mut(), stored)? else {
            return Ok(self.finished());
        };
        if let Some(other) = history_of(&first).filter(|history| *history != branch.history) {
            self.follow(other);
            return Ok(AT_ONCE);
        }
        // A forgotten key option must not add plaintext to an encrypted timeline.
        if context.options.keys.is_none() && last.is_some_and(|last| last.base.keys != 0) {
            return Err(ArchiverFault::NoKeys);
        }

        let copy = if let FollowEvent::CopyBegin { reason, .. } = first { Some(reason) } else { None };
        match (copy, last, damage) {
            (None, ..) if context.is_finished_at(stored) && !upkeep::is_check_due(&context) => {
                return Ok(self.finished());
            }
            // A copy in this timeline would hide the other history's commits from a plain restore.
            (Some(CopyReason::OtherHistory), Some(last), _) => {
                let timeout = report.get(item::ELECTION_TIMEOUT_MS).map(Duration::from_millis);
                return self.fork(last.to, timeout.unwrap_or(ELECTION_TIMEOUT));
            }
            // Another archiver may have stored the entries that seem to be missing.
            (Some(_), ..) if !appender.is_at_end()? => return Ok(AT_ONCE),
            (_, _, Some(damage)) => context.fail(Activity::Repair, damage),
            (Some(_), Some(RecordHeader { to: last, .. }), _) => {
                context.warn(format_args!(
                    "the archive gets a gap after {last}: no node's log reaches back that far"
                ));
            }
            _ => {}
        }

        let continued = if copy.is_none() { last } else { None };
        let has_foreign_keys = continued.map_or(Ok(false), |last| self.mixes_keys(&log, &last))?;
        context.health(|it| it.handle_end(last, has_foreign_keys));

        // Claim before the first record. A timeline that has records, but neither a claim nor a mark, makes
        // restores ambiguous.
        let found = match copy {
            Some(_) => Some(self.claim(found)?),
            // An old cluster that runs again marks itself as a late writer before it writes. If that fails, upkeep
            // retries and reports it.
            None if self.is_new && !context.is_finishing() => self.claim(None).ok(),
            // Leave the claims to upkeep: reading them here would delay a failover, or the last commits of a stop.
            None => None,
        };

        self.is_new = false;
        context.succeed(Activity::Store);
        context.succeed(Activity::Resume);
        self.divergence.handle_agreement(branch);
        Ok(DriverStep::Run(Box::new(WriterSession::new(&context, branch, appender, (stream, &first), found))))
    }

    /// Detects a location without claims. A stop may end without a session that would notice, and another archiver
    /// may have stored the last commits in a mount point whose volume is not mounted.
    fn check_claims_exist(&self) -> anyhow::Result<()> {
        let store = &self.context.store;
        let branch = self.branch;
        if ownership::newest_claim(store.as_ref())?.is_none() {
            let conflict =
                ownership::conflict(store, &ownership::survey(store)?, branch.timeline(), branch.history);
            self.context.health(|it| it.handle_ownership(branch, conflict));
        }
        Ok(())
    }

    /// Switches to a new branch, because the timeline's `last` commit is not in the cluster's history.
    fn fork(&mut self, last: Moment, election_timeout: Duration) -> Result<DriverStep, ArchiverFault> {
        let fork = self.divergence.handle_denial(self.branch, election_timeout, self.context.world.now());
        let fork = fork.ok_or(ArchiverFault::Foreign(last))?;
        let log = self.context.log(fork.branch);
        if !fork.were_both_alive && log.newest_below(u64::MAX)?.is_none() {
            ownership::mark_unconfirmed(log.store.as_ref(), log.timeline)?;
        }
        self.branch = fork.branch;
        Ok(AT_ONCE)
    }

    /// Whether restoring the newest state needs other keys than this archiver's. If it will need several, this
    /// leaves a marker for later writers.
    fn mixes_keys(&self, log: &Log, last: &RecordHeader) -> anyhow::Result<bool> {
        if seeded::has(ArchiveBug::NewKeyGetsNoBase) {
            Ok(false)
        } else if last.base.keys == self.context.keys() {
            log.has_mixed_keys(last.base.number)
        } else {
            log.mark_mixed_keys(last.base.number).map(|()| true)
        }
    }
}
