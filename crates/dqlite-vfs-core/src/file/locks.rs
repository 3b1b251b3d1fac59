//! SQLite's locks on a main file, as transactions on the leader.

use std::collections::VecDeque;
use std::time::Duration;

use dqlite_wire::Access;

use super::busy::LOCK_ATTEMPT;
use super::{Exclusive, Lock, MainFile, Transaction, Writes};
use crate::base::error::{VfsError, code};
use crate::base::program::{Intent, Probe, Program, StatementKey};
use crate::session::{ChangedPages, LeaderSession};

/// A program of which nothing is known, since its SQLite takes no locks.
struct Lockless;

impl Program for Lockless {
    fn intent(&self) -> Intent {
        // Never lock early: SQLite would not report the rollback that has to release the lock.
        Intent::Read
    }

    fn busy(&mut self) -> bool {
        false
    }

    fn probe(&self) -> Probe {
        Box::new(|| false)
    }
}

impl MainFile {
    pub fn lock(&mut self, level: Lock, program: &mut dyn Program) -> Result<(), VfsError> {
        let before = self.transaction.lock();
        if before < Lock::Reserved {
            self.failures.siblings().begin(program.connection());
            if level > before {
                self.failures.check_earlier_write()?;
            }
        }
        if before == Lock::None && level > Lock::None {
            self.begin_transaction(program)?;
        }
        if level < Lock::Reserved {
            return Ok(());
        }
        if before < Lock::Reserved {
            self.exclude_others(program)?;
        }
        match self.transaction {
            Transaction::Writing(ref writes) if level == Lock::Exclusive && writes.may_be_empty() => {
                return self.confirm(program);
            }
            Transaction::Undecided(key) => self.upgrade_or_restart(key, program)?,
            Transaction::Writing(_) | Transaction::Abandoned(_) | Transaction::Unreadable => return Ok(()),
            Transaction::LockedEarly => {}
            Transaction::None | Transaction::Reading | Transaction::Ended => {
                self.source.prepare_upgrade()?;
                self.begin(Access::Upgrade, program)?;
            }
        }
        self.transaction = Transaction::Writing(Writes::new(self.n_stored_pages(), ChangedPages::default()));
        self.known_writes.note_locked();
        self.source.leader().watch(Some(program.probe()));
        Ok(())
    }

    /// Confirms a provisional version before a COMMIT that changes nothing in this database. The transaction
    /// may store what it read in another database, and SQLite would then ignore a later failure here.
    fn confirm(&mut self, program: &dyn Program) -> Result<(), VfsError> {
        if !self.source.target().is_provisional
            || !matches!(program.intent(), Intent::Read | Intent::Deferred)
        {
            return Ok(());
        }
        self.source.leader().confirm().map_err(|error| VfsError { code: code::IOERR, ..error })
    }

    /// Takes the write lock for a statement that began as a read. The statement has done nothing yet, so
    /// SQLite can restart it after a conflict. With a busy handler, SQLite does that by itself. Without one,
    /// we make it do so by reporting a schema change.
    fn upgrade_or_restart(&mut self, key: StatementKey, program: &mut dyn Program) -> Result<(), VfsError> {
        self.known_writes.add(key);
        self.transaction = Transaction::Reading;
        self.source.session()?.begin(Access::Upgrade, Duration::ZERO).map_err(|error| {
            match error.code & 0xff {
                code::BUSY => {
                    VfsError { code: if program.busy() { code::BUSY } else { code::SCHEMA }, ..error }
                }
                _ => error,
            }
        })
    }

    /// If SQLite takes no locks on this file, takes the lock that it would have requested.
    pub(super) fn lock_if_lockless(&mut self, level: Lock) -> Result<(), VfsError> {
        if self.is_lockless { self.lock(level, &mut Lockless) } else { Ok(()) }
    }

    fn begin_transaction(&mut self, program: &mut dyn Program) -> Result<(), VfsError> {
        self.failures.note_begin();
        self.source.session()?.leave_earlier_node()?;
        // Without a busy handler, a restart requires `sqlite3_prepare_v2`. Bindings use it, but an old
        // program that opens a stub may not.
        let can_restart = self.busy.has_handler() || self.source.target().directory.is_some();
        let intent = if self.is_read_only() {
            Intent::Read
        } else {
            self.known_writes.resolve(program.intent(), can_restart)
        };
        if !matches!(intent, Intent::Write { .. }) {
            self.ask_exclusive(program, Exclusive::admit_reader)?;
        }
        match intent {
            _ if self.source.begin_locally(intent)? => {}
            Intent::Read if self.source.session()?.is_fresh() => {}
            Intent::Read | Intent::MayWrite(_) => self.begin(Access::Read, program)?,
            Intent::Deferred => self.source.session()?.begin_deferred()?,
            Intent::Write { is_single } if self.exclusive.is_none() => {
                self.busy.retry(program, || self.source.leader().begin_write(is_single, LOCK_ATTEMPT))?;
            }
            Intent::Write { is_single } => {
                // Take the exclusive lock before the write lock, to avoid a deadlock with its current holder.
                self.exclude_others(program)?;
                self.busy.retry(program, || self.source.session()?.begin_write(is_single, LOCK_ATTEMPT))?;
            }
        }
        self.transaction = match intent {
            Intent::Read | Intent::Deferred => Transaction::Reading,
            Intent::MayWrite(key) => Transaction::Undecided(key),
            Intent::Write { .. } => Transaction::LockedEarly,
        };
        let version = self.source.version();
        if version.is_some_and(|version| version.page_size != self.page_size) {
            return Err(VfsError::new(code::IOERR, "the database has another page size now: reopen it"));
        }
        self.source.note_begin(intent);
        if let Some(Err(error)) = self.exclusive.as_mut().map(|exclusive| exclusive.check_begin(version)) {
            self.unlock(Lock::None);
            return Err(error);
        }
        self.shown.note_version(version);
        Ok(())
    }

    /// Begins a transaction on the leader.
    pub(super) fn begin(&mut self, access: Access, program: &mut dyn Program) -> Result<(), VfsError> {
        self.busy.retry(program, || self.source.session()?.begin(access, LOCK_ATTEMPT))
    }

    /// With `locking_mode=EXCLUSIVE`, makes sure that no other such connection writes.
    pub(super) fn exclude_others(&mut self, program: &mut dyn Program) -> Result<(), VfsError> {
        self.ask_exclusive(program, Exclusive::hold)
    }

    fn ask_exclusive(
        &mut self,
        program: &mut dyn Program,
        attempt: fn(&mut Exclusive, &LeaderSession) -> Result<(), VfsError>,
    ) -> Result<(), VfsError> {
        let Some(exclusive) = &mut self.exclusive else { return Ok(()) };
        self.busy.retry(program, || attempt(exclusive, self.source.leader().session()))
    }

    /// SQLite is about to commit or to give up a lock.
    pub fn note_statement_end(&mut self, keeps_reading: impl FnOnce() -> bool) {
        self.source.leader().note_statement_end(keeps_reading);
    }

    pub fn unlock(&mut self, level: Lock) {
        if level <= Lock::Shared && self.transaction.lock() > Lock::None {
            let _a_rollback_cannot_fail = self.end_write();
            self.transaction = Transaction::Reading;
        }
        if level == Lock::None {
            self.transaction = Transaction::None;
            self.source.release();
        }
    }

    /// Ends a write transaction that changed nothing. Fails if the version that it read has been lost.
    pub fn end_write(&mut self) -> Result<(), VfsError> {
        self.transaction = match self.transaction {
            Transaction::Undecided(_) => {
                self.transaction = Transaction::Reading;
                return Ok(());
            }
            Transaction::LockedEarly => Transaction::Reading,
            Transaction::Writing(_) => Transaction::Ended,
            Transaction::Abandoned(_) => Transaction::Unreadable,
            Transaction::None | Transaction::Reading | Transaction::Ended | Transaction::Unreadable => {
                return Ok(());
            }
        };
        self.source.leader().watch(None);
        self.source.leader().end()
    }
}

const KNOWN_WRITES_MAX: usize = 64;

/// Statements that looked as if they might only read the database, but turned out to write it, oldest first.
/// The next time, they begin with the write lock.
#[derive(Default)]
pub struct KnownWrites(VecDeque<StatementKey>);

impl KnownWrites {
    /// Turns `MayWrite` into `Write` if the statement should begin with the write lock. `can_restart` means
    /// that SQLite is known to restart a row-changing statement after a conflict.
    pub fn resolve(&self, intent: Intent, can_restart: bool) -> Intent {
        match intent {
            Intent::MayWrite(key) if self.0.contains(&key) || (key.writes_again && !can_restart) => {
                Intent::Write { is_single: true }
            }
            _ => intent,
        }
    }

    pub fn add(&mut self, key: StatementKey) {
        if self.0.len() == KNOWN_WRITES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(key);
    }

    /// Called when a statement has taken the write lock. Forgets statements that are unlikely to write again.
    pub fn note_locked(&mut self) {
        self.0.retain(|key| key.writes_again);
    }
}
