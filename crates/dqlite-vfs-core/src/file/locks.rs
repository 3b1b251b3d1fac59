//! SQLite's locks on a main file, as transactions on the leader.

use std::time::{Duration, Instant};

use dqlite_wire::Access;

use super::{Exclusive, Intent, Lock, MainFile, Program};
use crate::link::{Link, Probe};
use crate::trouble::{Trouble, code};

/// How long one try waits for the write lock. Then the program's busy handler is asked.
pub(super) const TRY: Duration = Duration::from_millis(50);

/// A program of which nothing is known, since its SQLite takes no locks.
struct Lockless;

impl Program for Lockless {
    fn intent(&self) -> Intent {
        // SQLite would not tell of the rollback that has to end an early lock.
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
    pub fn lock(&mut self, level: Lock, program: &mut dyn Program) -> Result<(), Trouble> {
        // Programs on other stubs keep the codes that they know.
        if self.lock < Lock::Reserved && self.link()?.target().directory.is_some() {
            self.siblings.begin(program.connection());
        }
        if self.lock == Lock::None && level > Lock::None {
            self.begin_transaction(program)?;
        }
        if level >= Lock::Reserved {
            if self.lock < Lock::Reserved {
                self.exclude_others(program)?;
            }
            if !self.writer {
                self.has_upgraded = true;
                self.move_to_link()?;
                self.begin(Access::Upgrade, program)?;
                self.writer = true;
            }
            if !std::mem::replace(&mut self.is_watched, true) {
                self.link()?.watch(Some(program.probe()));
            }
        }
        self.lock = self.lock.max(level);
        Ok(())
    }

    /// Takes a lock that SQLite would have asked for, if it took any.
    pub(super) fn lock_unasked(&mut self, level: Lock) -> Result<(), Trouble> {
        if self.is_lockless { self.lock(level, &mut Lockless) } else { Ok(()) }
    }

    fn begin_transaction(&mut self, program: &mut dyn Program) -> Result<(), Trouble> {
        (self.failure.1, self.is_vacuum) = (false, false);
        self.unreported.take().map_or(Ok(()), Err)?;
        self.link()?.leave_earlier_node()?;
        let intent = if self.is_read_only { Intent::Read } else { program.intent() };
        if !matches!(intent, Intent::Write { .. }) {
            self.ask_exclusive(program, Exclusive::admit_reader)?;
        }
        match intent {
            _ if self.begin_locally(intent) => {}
            Intent::Read if self.link()?.is_fresh() => {}
            Intent::Read => self.begin(Access::Read, program)?,
            Intent::Deferred => self.link()?.begin_deferred()?,
            Intent::Write { shows_no_row: true } if self.exclusive.is_none() => {
                self.while_busy(program, |file| file.link()?.begin_autocommit(TRY))?;
                self.writer = true;
            }
            Intent::Write { shows_no_row } => {
                // First, so that the holder does not wait for one who waits for it.
                self.exclude_others(program)?;
                self.begin(Access::Write { shows_no_row }, program)?;
                self.writer = true;
            }
        }
        self.lock = Lock::Shared;
        let version = self.version();
        if version.is_some_and(|version| version.page_size != self.page_size) {
            return Err(Trouble::new(code::IOERR, "the database has another page size now: reopen it"));
        }
        self.check_cookie();
        let id = version.map(|version| version.id);
        if let Some(Err(trouble)) = self.exclusive.as_mut().map(|exclusive| exclusive.check_begin(version)) {
            self.unlock(Lock::None);
            return Err(trouble);
        }
        if self.seen != id {
            (self.seen, self.counter) = (id, self.counter.wrapping_add(1));
        }
        Ok(())
    }

    /// Begins a transaction on the leader.
    pub(super) fn begin(&mut self, access: Access, program: &mut dyn Program) -> Result<(), Trouble> {
        self.while_busy(program, |file| file.link()?.begin(access, TRY))
    }

    /// With `locking_mode=EXCLUSIVE`, makes sure that no other such connection writes.
    pub(super) fn exclude_others(&mut self, program: &mut dyn Program) -> Result<(), Trouble> {
        self.ask_exclusive(program, Exclusive::hold)
    }

    fn ask_exclusive(
        &mut self,
        program: &mut dyn Program,
        attempt: fn(&mut Exclusive, &Link) -> Result<(), Trouble>,
    ) -> Result<(), Trouble> {
        if self.exclusive.is_none() {
            return Ok(());
        }
        self.while_busy(program, |file| match (&mut file.exclusive, &file.link) {
            (Some(exclusive), Some(link)) => attempt(exclusive, link),
            _ => Ok(()),
        })
    }

    /// Tries to get a lock. SQLite asks a busy handler between its tries by itself; for a program without one this
    /// waits.
    fn while_busy(
        &mut self,
        program: &mut dyn Program,
        attempt: impl Fn(&mut Self) -> Result<(), Trouble>,
    ) -> Result<(), Trouble> {
        let (since, wait) = (Instant::now(), self.link()?.target().wait);
        loop {
            match attempt(self) {
                Err(trouble) if trouble.code == code::BUSY => {
                    self.has_handler |= program.busy();
                    if self.has_handler || since.elapsed() >= wait {
                        return Err(trouble);
                    }
                }
                outcome => return outcome,
            }
        }
    }

    /// SQLite is about to commit or to give up a lock.
    pub fn note_statement_end(&mut self, reads_on: impl FnOnce() -> bool) {
        if let Some(link) = &mut self.link {
            link.note_statement_end(reads_on);
        }
    }

    pub fn unlock(&mut self, level: Lock) {
        if level <= Lock::Shared {
            (self.writes, self.ignores_writes, self.deletion_mark) = (None, false, None);
            // SQLite has rolled back, most likely since a constraint failed, and will say just that.
            if let Err(trouble) = self.end_write() {
                let text = format!("the last statement failed on a version that is lost: {}", trouble.text);
                self.unreported = Some(Trouble::new(code::IOERR, text));
            }
        }
        self.lock = self.lock.min(level);
        if self.lock == Lock::None {
            self.release_version();
        }
    }

    /// Ends a transaction that has changed nothing. Fails if what it found is lost.
    pub fn end_write(&mut self) -> Result<(), Trouble> {
        self.unwatch();
        if std::mem::take(&mut self.writer) { self.link()?.end() } else { Ok(()) }
    }

    pub(super) fn unwatch(&mut self) {
        if std::mem::take(&mut self.is_watched)
            && let Some(link) = &self.link
        {
            link.watch(None);
        }
    }
}
