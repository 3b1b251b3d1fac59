//! Writer: one SQLite connection's transactions on the leader, in turns or in its own process.
//!
//! The connection's own session is idle during a turn. If the node's process is lost, that session looks up
//! the outcome of a commit, and continues the transaction if nobody has written since it began, just as after
//! losing a leader.
//!
//! Invariant: a commit is reported as failed only if it cannot succeed any more.

use std::sync::Arc;
use std::time::Duration;

use super::choice::{AFTER_FAILURE, Choice, ProcessTurns};
use super::link::{Broken, TIMEOUT};
use super::message::Call;
use super::turn::{Ended, Failure, Turn};
use crate::base::error::{VfsError, code};
use crate::base::program::Probe;
use crate::group_commit::{Grant, GroupMember};
use crate::pages::version::Version;
use crate::session::{ChangedPages, Counts, LeaderSession};

const NODE_LOST: &str = "the local node has stopped or does not answer";

thread_local! {
    /// Each open write that this thread has begun has a clone.
    static WRITES: Arc<()> = Arc::default();
}

enum Stage {
    /// The open transaction, if there is one, is the member's.
    Own,
    Writing(Box<Turn>),
    /// The turn has ended, and the node's process keeps its version.
    Reading(Box<Turn>),
    /// The turn has ended, and its version is gone.
    Left,
}

pub struct Writer {
    member: GroupMember,
    stage: Stage,
    process: Option<Arc<ProcessTurns>>,
    /// Whether SQLite may read after it has ended the turn.
    keeps_reading: bool,
    /// The version on which the turn of the open transaction began.
    base: Option<Version>,
    /// Counts the open write among those of its thread.
    write: Option<Arc<()>>,
    /// Counters for the work done in turns.
    counts: Counts,
}

fn lost() -> VfsError {
    VfsError::new(code::IOERR, format!("{NODE_LOST}, and the transaction is lost: begin it again"))
}

fn statement_ended() -> VfsError {
    VfsError::new(code::IOERR, "the statement has ended, and its version is no longer kept")
}

/// The leader's version on which the statement has run, unless earlier ones of its group have changed that.
fn own_base(grant: Grant) -> Option<Version> {
    grant.is_on_base.then_some(grant.base)
}

impl Writer {
    pub fn new(session: LeaderSession) -> Self {
        let member = GroupMember::new(session);
        Self {
            member,
            stage: Stage::Own,
            process: None,
            keeps_reading: true,
            base: None,
            write: None,
            counts: Counts::default(),
        }
    }

    pub fn close(self) {
        self.member.close();
    }

    pub fn session(&self) -> &LeaderSession {
        self.member.session()
    }

    /// Fails while the open transaction belongs to a group. A read that has outlasted its turn is moved to
    /// the session.
    pub fn session_mut(&mut self) -> Result<&mut LeaderSession, VfsError> {
        match &self.stage {
            Stage::Own => {}
            Stage::Reading(turn) => {
                let session = self.member.session_mut()?;
                session.check_own()?;
                session.continue_read(&turn.version())?;
                self.release_turn();
            }
            Stage::Writing(_) | Stage::Left => return Err(statement_ended()),
        }
        self.member.session_mut()
    }

    pub fn counts(&self) -> Counts {
        let own = self.member.counts();
        Counts {
            begins: own.begins + self.counts.begins,
            reads: own.reads + self.counts.reads,
            commits: own.commits + self.counts.commits,
            ..own
        }
    }

    pub fn turns(&self) -> u64 {
        self.counts.begins
    }

    pub fn version(&self) -> Option<Version> {
        match &self.stage {
            Stage::Own => self.member.version(),
            Stage::Writing(turn) | Stage::Reading(turn) => Some(turn.version()),
            Stage::Left => None,
        }
    }

    /// The newest version of the leader that the open transaction is known to have included.
    pub fn last_version(&self) -> Option<Version> {
        self.version().or(self.base)
    }

    /// Begins a write: in a turn, if it is provisional and other processes of this machine are writing.
    pub fn begin_write(&mut self, is_single: bool, wait: Duration) -> Result<(), VfsError> {
        self.take_lock(is_single, wait)?;
        self.write = WRITES.try_with(Arc::clone).ok();
        Ok(())
    }

    fn take_lock(&mut self, is_single: bool, wait: Duration) -> Result<(), VfsError> {
        let Some(process) = self.process() else { return self.member.begin_write(is_single, wait) };
        if self.member.may_queue()
            && let Some(turn) = Turn::begin(&process, self.member.session_mut()?, wait)?
        {
            self.member.session_mut()?.expire();
            self.base = Some(turn.grant().base);
            self.stage = Stage::Writing(Box::new(turn));
            self.keeps_reading = true;
            self.counts.begins += 1;
            return Ok(());
        }
        let before = self.member.version();
        let begun = self.member.begin_write(is_single, wait);
        let has_met_writer = match &begun {
            Ok(()) => before.zip(self.member.version()).is_some_and(|(before, now)| before.id != now.id),
            Err(error) => error.code == code::BUSY,
        };
        if has_met_writer || self.member.is_joined() {
            process.handle(self.session().target(), Choice::handle_contention);
        }
        begun
    }

    /// `None` for a connection that takes no turns.
    fn process(&mut self) -> Option<Arc<ProcessTurns>> {
        let target = self.session().target();
        if !target.is_provisional || target.directory.is_none() {
            return None;
        }
        if !self.process.as_ref().is_some_and(|process| process.is_own()) {
            self.process = ProcessTurns::find();
        }
        self.process.clone()
    }

    /// Called when SQLite commits or rolls back. `keeps_reading` returns whether it may read before its next
    /// transaction.
    pub fn note_statement_end(&mut self, keeps_reading: impl FnOnce() -> bool) {
        // If this thread is also writing another database, the group's next statement may need that lock, and
        // both would wait for a flush. So treat this statement as one that keeps reading, which ends its
        // group.
        let has_other_write = self.write.as_ref().is_some_and(|write| Arc::strong_count(write) > 2);
        if has_other_write && let Some(process) = self.process() {
            // Turns that share no commit only cost time.
            process.handle(self.session().target(), |choice, now| choice.pause(AFTER_FAILURE, now));
        }
        let keeps_reading = || has_other_write || keeps_reading();
        match &self.stage {
            Stage::Own => self.member.note_statement_end(keeps_reading),
            Stage::Writing(_) => self.keeps_reading = keeps_reading(),
            Stage::Reading(_) | Stage::Left => {}
        }
    }

    /// See [`LeaderSession::watch`].
    pub fn watch(&self, probe: Option<Probe>) {
        match &self.stage {
            Stage::Own => self.member.watch(probe),
            Stage::Writing(turn) => drop(turn.link().watch(probe)),
            Stage::Reading(_) | Stage::Left => {}
        }
    }

    pub fn note_use(&self) {
        match &self.stage {
            Stage::Own => self.member.note_use(),
            Stage::Writing(turn) => turn.link().note_use(),
            Stage::Reading(_) | Stage::Left => {}
        }
    }

    /// The image of a page of the current version.
    pub fn page(&mut self, page: u32) -> Result<&[u8], VfsError> {
        if let Stage::Writing(turn) | Stage::Reading(turn) = &mut self.stage
            && !turn.load(page)
        {
            self.member.session_mut()?.check_own()?;
            match turn.fetch(page) {
                Ok(()) => self.counts.reads += 1,
                Err(Failure::Refused(error)) => return Err(error),
                Err(Failure::Broken(_)) => self.continue_alone()?,
            }
        }
        match &mut self.stage {
            Stage::Own => self.member.page(page),
            Stage::Writing(turn) | Stage::Reading(turn) => Ok(turn.loaded(page)),
            Stage::Left => Err(statement_ended()),
        }
    }

    /// See [`LeaderSession::confirm`].
    pub fn confirm(&mut self) -> Result<(), VfsError> {
        match &mut self.stage {
            Stage::Own => self.member.confirm(),
            Stage::Writing(turn) => {
                self.member.session_mut()?.check_own()?;
                match turn.ask(&Call::Confirm) {
                    Ok(_) => Ok(()),
                    Err(Failure::Refused(error)) => Err(error),
                    // The session resumes only on a committed version, so success confirms it.
                    Err(Failure::Broken(_)) => self.continue_alone(),
                }
            }
            Stage::Reading(_) | Stage::Left => Err(statement_ended()),
        }
    }

    /// The link is broken: moves the open transaction to the session.
    fn continue_alone(&mut self) -> Result<(), VfsError> {
        let (base, probe, writes) = match std::mem::replace(&mut self.stage, Stage::Left) {
            Stage::Writing(turn) => (own_base(turn.grant()), turn.link().watch(None), true),
            Stage::Reading(turn) => (Some(turn.version()), None, false),
            Stage::Own | Stage::Left => return Err(statement_ended()),
        };
        if self.member.session_mut()?.resume(base, writes) != Ok(true) {
            return Err(lost());
        }
        self.stage = Stage::Own;
        self.member.watch(probe);
        Ok(())
    }

    /// Commits the pages. The new version becomes the current one, unless it is lost or stays with a group.
    pub fn commit(&mut self, n_pages: u32, pages: ChangedPages) -> Result<(), VfsError> {
        let Some(mut turn) = self.take_turn()? else { return self.member.commit(n_pages, pages) };
        let result = turn.commit(n_pages, &pages, self.keeps_reading);
        let grant = turn.grant();
        let committed = match self.end_turn(turn, result) {
            Ok(committed) => committed,
            Err(Failure::Refused(error)) => return Err(error),
            Err(Failure::Broken(broken)) if self.is_committed(grant, broken)? => None,
            Err(Failure::Broken(_)) => {
                self.member.session_mut()?.lock_again(own_base(grant), NODE_LOST)?;
                self.stage = Stage::Own;
                return self.member.commit(n_pages, pages);
            }
        };
        self.member.session_mut()?.note_commit_in_turn(committed);
        self.counts.commits += 1;
        Ok(())
    }

    /// Finds the outcome of a turn whose last call has no answer. An error means that it is in doubt.
    fn is_committed(&mut self, grant: Grant, broken: Broken) -> Result<bool, VfsError> {
        let session = self.member.session_mut()?;
        let limit = match broken {
            Broken::NotSent => return Ok(false),
            Broken::Ended => session.target().connect,
            // The link has already waited for the program's whole timeout.
            Broken::Silent => TIMEOUT,
        };
        let reason = match session.find_commit(grant.id, Some(grant.base), limit) {
            Ok(false) if broken == Broken::Silent => "it may still send the commit".to_owned(),
            Ok(is_committed) => return Ok(is_committed),
            Err(unknown) => unknown.text,
        };
        Err(VfsError::new(code::IN_DOUBT, format!("commit in doubt, {NODE_LOST}: {reason}")))
    }

    /// See [`LeaderSession::end`].
    pub fn end(&mut self) -> Result<(), VfsError> {
        if matches!(self.stage, Stage::Writing(_)) && !self.session().is_own() {
            // We are in a forked child, and the turn belongs to the parent.
            self.stage = Stage::Left;
            return Ok(());
        }
        let Some(mut turn) = self.take_turn()? else { return self.member.end() };
        let result = turn.ask(&Call::End { keeps_reading: self.keeps_reading });
        let grant = turn.grant();
        match self.end_turn(turn, result) {
            Ok(_) => Ok(()),
            Err(Failure::Refused(error)) => Err(error),
            // What the statement read is valid if its version is still the newest, or if its group has
            // committed.
            Err(Failure::Broken(broken)) => {
                if self.member.session_mut()?.resume(own_base(grant), false)? {
                    self.stage = Stage::Own;
                } else if self.is_committed(grant, broken) != Ok(true) {
                    return Err(lost());
                }
                Ok(())
            }
        }
    }

    /// Deletes the database.
    pub fn delete(&mut self) -> Result<(), VfsError> {
        let Some(mut turn) = self.take_turn()? else { return self.member.delete() };
        let result = turn.ask(&Call::Delete);
        let result = self.end_turn(turn, result);
        let session = self.member.session_mut()?;
        // The leader forgets the database's name only when its last connection closes.
        session.drop_connection();
        match result {
            Ok(_) => {
                session.note_commit_in_turn(None);
                self.counts.commits += 1;
                Ok(())
            }
            Err(Failure::Refused(error)) => Err(error),
            Err(Failure::Broken(Broken::NotSent)) => Err(lost()),
            Err(Failure::Broken(Broken::Ended | Broken::Silent)) => {
                Err(VfsError::new(code::IN_DOUBT, format!("deletion in doubt: {NODE_LOST}")))
            }
        }
    }

    /// The turn that is about to end. `None` if the transaction is the member's.
    fn take_turn(&mut self) -> Result<Option<Box<Turn>>, VfsError> {
        if matches!(self.stage, Stage::Own) {
            return Ok(None);
        }
        let Stage::Writing(turn) = std::mem::replace(&mut self.stage, Stage::Left) else {
            return Err(statement_ended());
        };
        self.member.session_mut()?.check_own()?;
        turn.link().watch(None);
        Ok(Some(turn))
    }

    /// Returns the version that has the statement's changes, if it is known. A broken link is closed.
    fn end_turn(
        &mut self,
        mut turn: Box<Turn>,
        result: Result<Ended, Failure>,
    ) -> Result<Option<Version>, Failure> {
        match &result {
            Ok(Ended { kept: Some(version), .. }) => {
                turn.keep_reading(*version);
                self.stage = Stage::Reading(turn);
            }
            Ok(_) | Err(Failure::Refused(_)) => turn.close(self.session().target()),
            Err(Failure::Broken(_)) => {}
        }
        result.map(|ended| ended.committed)
    }

    /// No transaction is open.
    pub fn release(&mut self) {
        self.write = None;
        self.release_turn();
        self.member.release();
    }

    fn release_turn(&mut self) {
        self.base = None;
        if let Stage::Reading(turn) = std::mem::replace(&mut self.stage, Stage::Own) {
            turn.release(self.session().target());
        }
    }
}
