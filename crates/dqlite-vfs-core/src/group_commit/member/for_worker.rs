//! Additional methods for a member whose statements run in a worker process.

use std::time::Duration;

use dqlite_wire::CommitId;

use super::{GroupMember, Role, statement_ended};
use crate::base::error::VfsError;
use crate::base::lock;
use crate::group_commit::{Announce, Changes};
use crate::pages::version::Version;
use crate::session::{Leadership, random_id};

/// Permission for a worker to run a statement in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The version on which the group began.
    pub base: Version,
    /// No earlier statement of the group has changed that version.
    pub is_on_base: bool,
    /// The page count after the earlier statements.
    pub n_pages: u32,
    /// The ID of the commit that will carry the statement, unless another one is announced.
    pub id: CommitId,
}

impl GroupMember {
    /// Begins a write in a group, under the leadership that the worker knows. `process` identifies the
    /// worker. Returns `None` if the worker has to contact the leader itself.
    pub fn join_for_worker(
        &mut self,
        leadership: Leadership,
        process: u64,
        wait: Duration,
        announce: Announce,
    ) -> Result<Option<Grant>, VfsError> {
        let random = random_id()?;
        let Some(writers) = self.writers(leadership) else { return Ok(None) };
        if !writers.note_write(process) || !self.join(&writers, writers.wait_in_queue(), wait)? {
            return Ok(None);
        }
        let Role::Running(statement) = &self.role else { return Err(statement_ended()) };
        let mut batch = lock(&statement.group.batch);
        let batch = batch.as_mut().ok_or_else(statement_ended)?;
        Ok(Some(Grant {
            base: statement.group.base,
            is_on_base: batch.is_unchanged(),
            n_pages: batch.n_pages(),
            id: batch.promise(random, announce),
        }))
    }

    /// How the running statement's pages differ from version `kept` of `leadership`.
    pub fn changes_since(&self, leadership: Leadership, kept: u64) -> Option<Changes> {
        let Role::Running(statement) = &self.role else { return None };
        let batch = lock(&statement.group.batch);
        let batch = batch.as_ref().filter(|batch| batch.check().is_ok())?;
        Changes::new(batch.transaction().change_log()?, leadership, kept, batch.pending())
    }

    /// Called when the worker's statement has its result. The worker counts as having been writing until now,
    /// however long that took.
    pub fn note_result_for_worker(&self, process: u64) {
        if let Some(writers) = &self.writers {
            writers.note_write(process);
        }
    }

    /// A page of the current version, if it needs no request.
    pub fn cached_page(&mut self, page: u32) -> Option<Box<[u8]>> {
        match &self.role {
            Role::Running(statement) => {
                lock(&statement.group.batch).as_mut()?.cached_page(page).map(Box::from)
            }
            Role::None if self.session.has_page(page) => self.session.page(page).ok().map(Box::from),
            Role::None | Role::Alone { .. } | Role::Left => None,
        }
    }

    /// The version that has the last statement, once that has succeeded in a group.
    pub fn committed(&self) -> Option<Version> {
        self.committed
    }

    /// Called when the worker has gone silent, perhaps permanently. Its statement continues as the last of
    /// its group. Later groups wait for it at the leader, whose idle timeout will unblock them.
    pub fn leave_queue(&mut self) {
        if let Role::Running(statement) = &mut self.role
            && std::mem::take(&mut statement.holds_queue)
        {
            statement.writers.give_up_group(false);
        }
    }

    /// Ends a running statement without changes, although its worker may have sent some.
    pub fn abandon(&mut self) {
        let Role::Running(statement) = &mut self.role else { return };
        statement.keeps_reading = false;
        if let Some(batch) = &mut *lock(&statement.group.batch) {
            batch.withdraw_promise();
        }
        let _nobody_gets_this_result = self.leave_group(None);
    }
}
