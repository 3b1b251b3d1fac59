//! Opening and closing sessions. Those of closed databases are kept with their pages for the next open in the same process.

use std::cell::LazyCell;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dqlite_wire::Access;

use super::{LeaderSession, NodeRun};
use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::stubs::target::Target;

/// Sessions that a process keeps for later connections.
pub(super) const IDLE_MAX: usize = 16;

pub(super) static IDLE: Mutex<Vec<LeaderSession>> = Mutex::new(Vec::new());

/// The idle sessions of this process. Copies that it got when it was forked are closed here: while one is open, the leader
/// does not notice that the other process has ended.
fn sessions() -> MutexGuard<'static, Vec<LeaderSession>> {
    let mut idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    idle.retain(LeaderSession::is_own);
    idle
}

impl LeaderSession {
    /// A session of this process to the target: one that is idle, or a new one. It has page 1, whose header SQLite reads
    /// before it begins a transaction.
    pub fn open(target: &Target) -> Result<Self, VfsError> {
        let mut session = Self::open_unconnected(target)?;
        if !session.current.cache().contains(1) {
            session.current.forget();
            session.begin(Access::Read, Duration::ZERO)?;
            session.release();
        }
        Ok(session)
    }

    /// As [`Self::open`], for a file that has page 1 from the local node. A new session connects with its first transaction.
    pub fn open_unconnected(target: &Target) -> Result<Self, VfsError> {
        Self::take_idle(target).map_or_else(|| Self::choose_database(target), Ok)
    }

    pub fn take_idle(target: &Target) -> Option<Self> {
        Self::take_from(&mut sessions(), target)
    }

    /// Between transactions: gives up the connection if this process has started another node at the path since.
    pub fn leave_earlier_node(&mut self) -> Result<(), VfsError> {
        if self.run.is_replaced(&self.target) {
            *self = Self { counts: self.counts, ..Self::new(&self.target, self.database())? };
        }
        Ok(())
    }

    /// A new session. Earlier releases took comments and escapes for a part of the name: a database that they have made
    /// under that name stays the one of this stub.
    fn choose_database(target: &Target) -> Result<Self, VfsError> {
        let new = || Self::new(target, &target.database);
        let Some(literal) = &target.literal else { return new() };
        let mut session = Self::new(target, literal)?;
        match session.begin(Access::Read, Duration::ZERO) {
            // The certificate is for other names, or only for reading and there is no such database.
            Err(error) if [code::AUTH, code::CANTOPEN].contains(&error.code) => return new(),
            begun => begun?,
        }
        session.release();
        if session.current.get().is_none_or(|version| version.n_pages <= 1) {
            return new();
        }
        messages::print(format_args!(
            "the database {literal:?} exists, so it is opened and not {:?}. To confirm that, write its name in the stub \
             as {}",
            target.database,
            percent_encoding::utf8_percent_encode(literal, percent_encoding::NON_ALPHANUMERIC)
        ));
        Ok(session)
    }

    /// The idle session to the target that was closed last: older ones may have given up their pages.
    pub(super) fn take_from(idle: &mut Vec<Self>, target: &Target) -> Option<Self> {
        let run = LazyCell::new(|| NodeRun::of(target));
        idle.retain(|session| session.target != *target || session.run.is_same_as(&run));
        let at = idle.iter().rposition(|session| session.target == *target)?;
        Some(idle.remove(at))
    }

    /// Keeps the session for a later connection of this process.
    pub fn close(self) {
        let mut idle = sessions();
        // One that has read only from the local node saves the next connection a look at the directory.
        let is_unused = self.target.directory.is_some() && self.counts.connects == 0;
        if (self.is_connected() || is_unused) && self.is_own() {
            Self { last_error: String::new(), ..self }.keep_in(&mut idle);
        }
    }

    /// Adds the session. All idle ones together keep as many pages as one that is open: the oldest give theirs up.
    pub(super) fn keep_in(self, idle: &mut Vec<Self>) {
        let mut room = self.current.cache().bytes_max();
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(self);
        for session in idle.iter_mut().rev() {
            match room.checked_sub(session.current.cache().bytes()) {
                Some(rest) => room = rest,
                None => session.current.forget(),
            }
        }
    }
}
