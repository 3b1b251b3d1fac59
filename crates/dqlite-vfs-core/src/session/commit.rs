//! Commits of a session, and what becomes of one whose leader is lost.

use std::cell::LazyCell;
use std::time::{Duration, Instant};

use dqlite_wire::{Access, CommitId, Error, PageSet};

use super::connection::Early;
use super::stage::{Unsent, only_first};
use super::{Asked, ChangedPages, EXACT, LeaderSession, Resumed, is_leader_lost};
use crate::base::error::{VfsError, code};
use crate::pages::Pages;
use crate::pages::change_log::ChangeLog;
use crate::pages::version::Version;

/// How many times a commit is resent after losing the leader. There is a limit because the commit may be what
/// brings leaders down.
pub(super) const OFFERS_MAX: u32 = 3;

/// Called with a random ID before each attempt to commit, and returns the ID to use. If it fails, nothing is
/// sent.
pub type ChooseId<'a> = &'a mut dyn FnMut(CommitId) -> Result<CommitId, VfsError>;

pub fn random_id() -> Result<CommitId, VfsError> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|_| VfsError::new(code::IOERR, "no random numbers"))?;
    Ok(id)
}

impl LeaderSession {
    /// Deletes the database. This is never retried, because no leader keeps the commit IDs of a deleted
    /// database.
    pub fn delete(&mut self) -> Result<(), VfsError> {
        self.check_own()?;
        let asked = Asked::now();
        self.access = Access::Read;
        let answer = self.connection.ask(|leader| leader.commit_pages([0; 16], 0, std::iter::empty()));
        let deleted = answer.ok_or_else(|| self.lost())?.map(|set| {
            self.advance(&set, Pages::new());
            self.note_commit(asked);
        });
        // The leader forgets the database's name only when its last connection closes.
        self.drop_connection();
        deleted.map_err(|error| match error.is_in_doubt() {
            true => self.failed(VfsError::new(code::IN_DOUBT, format!("deletion in doubt: {error}"))),
            false => self.failed(error.into()),
        })
    }

    /// Commits the pages. The new version becomes the current one, unless it is lost. Even with `keeps_lock`,
    /// the lock may be lost with the leader.
    pub fn commit(
        &mut self,
        n_pages: u32,
        pages: impl Into<ChangedPages>,
        keeps_lock: bool,
    ) -> Result<(), VfsError> {
        self.commit_with_ids(n_pages, pages.into(), keeps_lock, &mut Ok)
    }

    /// Like [`Self::commit`], for a commit whose outcome other processes may have to look up.
    pub fn commit_with_ids(
        &mut self,
        n_pages: u32,
        pages: ChangedPages,
        keeps_lock: bool,
        choose_id: ChooseId<'_>,
    ) -> Result<(), VfsError> {
        self.check_own()?;
        self.offer(n_pages, pages, keeps_lock, choose_id, OFFERS_MAX)
    }

    /// Sends the commit, and resends it up to `offers` times if the leader is lost.
    fn offer(
        &mut self,
        n_pages: u32,
        pages: ChangedPages,
        keeps_lock: bool,
        choose_id: ChooseId<'_>,
        offers: u32,
    ) -> Result<(), VfsError> {
        let id = random_id().and_then(&mut *choose_id).inspect_err(|_| drop(self.end()))?;
        let base = self.current.get();
        let asked = Asked::now();
        self.access = Access::Read;
        let (answer, is_sent) = match self.stage(&pages) {
            Ok(rest) => (self.send_commit(id, n_pages, &rest, keeps_lock)?, true),
            Err(Unsent::Leader(error)) => (Err(error), false),
            Err(Unsent::Program(error)) => return Err(self.give_up(error)),
        };
        let error = match answer {
            Ok(set) => {
                if keeps_lock {
                    self.access = EXACT;
                    self.leader.has_granted_early = false;
                }
                self.forecast.handle_commit(Instant::now());
                if pages.is_large() {
                    // Its pages would only push each other out of the cache.
                    self.current.forget();
                    self.advance(&set, only_first(&pages));
                } else {
                    self.advance(&set, pages.into_memory());
                }
                self.note_commit(asked);
                return Ok(());
            }
            Err(error) => error,
        };
        if is_sent && error.is_in_doubt() {
            let outcome = self.is_committed(id, base).map_err(|unknown| {
                let text = format!("commit in doubt, {error}: {}", unknown.text);
                self.failed(VfsError::new(code::IN_DOUBT, text))
            });
            if outcome? {
                self.note_commit(asked);
                return Ok(());
            }
        } else if is_leader_lost(&error) || error.is_in_doubt() {
            // The leader is handing over, or was lost before the last request, so the transaction is not in the log.
            // Ask for its outcome anyway, because the new leader gives priority to clients that do.
            if let Err(error) = self.is_committed(id, base)
                && !self.is_connected()
            {
                return Err(error);
            }
        } else {
            return Err(self.give_up(error.into()));
        }
        if offers == 0 {
            let text = format!("not committed, and each leader that got it was lost: {error}");
            return Err(self.failed(VfsError::new(code::IOERR, text)));
        }
        self.lock_again(base, &error.to_string())?;
        self.offer(n_pages, pages, keeps_lock, choose_id, offers - 1)
    }

    /// Sends the request that commits, and waits for as long as the leader is alive.
    fn send_commit(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: &Pages,
        keeps_lock: bool,
    ) -> Result<Result<PageSet, Error>, VfsError> {
        let images = pages.iter().map(|(page, image)| (*page, &**image));
        let next = self.expects_next().then(|| self.write_access());
        let mut is_next_due = false;
        let sent = Instant::now();
        let answer = self.connection.ask(|leader| {
            if keeps_lock {
                return leader.flush_pages(id, n_pages, images);
            }
            let Some(next) = next else { return leader.commit_pages(id, n_pages, images) };
            let answer = leader.commit_pages_and_begin(id, n_pages, images, next);
            is_next_due = matches!(answer, Ok(_) | Err(Error::Refused { .. }));
            answer
        });
        if is_next_due {
            self.connection.keep_early(Early::Next, sent);
        }
        answer.ok_or_else(|| self.lost())
    }

    /// Ends a transaction whose commit has certainly failed.
    fn give_up(&mut self, error: VfsError) -> VfsError {
        self.current.forget();
        // The commit may have failed before it reached the transaction, which would then still be open.
        let _fails_anyway = self.end();
        self.failed(error)
    }

    fn note_commit(&mut self, asked: Asked) {
        self.counts.commits += 1;
        self.current.note_commit(&self.target, asked);
    }

    /// Retakes the write lock after a commit was lost for `reason`. Succeeds only if nobody else has written
    /// since the transaction began, so that the same pages can be sent again.
    pub fn lock_again(&mut self, base: Option<Version>, reason: &str) -> Result<(), VfsError> {
        if self.resume(base, true)? {
            return Ok(());
        }
        let text = format!("not committed, and another program has written since: {reason}");
        Err(self.failed(VfsError::new(code::BUSY_SNAPSHOT, text)))
    }

    /// Tries to continue a transaction that began on another connection, and returns whether that worked.
    pub fn resume(&mut self, base: Option<Version>, writes: bool) -> Result<bool, VfsError> {
        Ok(self.begin_again(base, writes)? == Resumed::Same)
    }

    /// Asks the new leader for the outcome of a commit whose response was lost. If it did commit, we have no
    /// pages of the new version, so any further read by SQLite in this transaction fails.
    fn is_committed(&mut self, id: CommitId, base: Option<Version>) -> Result<bool, VfsError> {
        self.drop_connection();
        self.find_commit(id, base, self.target.connect)
    }

    /// Whether a commit of any connection has succeeded. If not, it never will. `limit` is for finding a leader, once the
    /// session has none.
    pub fn find_commit(
        &mut self,
        id: CommitId,
        base: Option<Version>,
        limit: Duration,
    ) -> Result<bool, VfsError> {
        let (entry, identity) = base.as_ref().map(Version::position).unzip();
        let deadline = LazyCell::new(|| Instant::now() + limit);
        loop {
            if !self.is_connected() {
                self.connect(*deadline)?;
            }
            let answer =
                self.connection.ask(|leader| leader.commit_outcome(id, entry.unwrap_or(0), identity));
            match answer.ok_or_else(|| self.lost())? {
                Ok(committed) => return Ok(committed),
                Err(again) if is_leader_lost(&again) && Instant::now() < *deadline => self.drop_connection(),
                Err(unknown) => return Err(unknown.into()),
            }
        }
    }

    /// Prepares for a turn, in which the local node's process commits on this session's behalf.
    pub fn expect_turn(&mut self) {
        self.current.expect_turn(&self.target);
    }

    /// Records a commit that was made in a turn, and the resulting version if known.
    pub fn note_commit_in_turn(&mut self, version: Option<Version>) {
        self.current.note_commit_in_turn(&self.target, version);
    }

    /// The changes that led to the current version, once the session has served groups of workers.
    pub fn change_log(&self) -> Option<&ChangeLog> {
        self.current.change_log()
    }

    /// Whether a page of the current version can be read without a request.
    pub fn has_page(&mut self, page: u32) -> bool {
        self.current.load(page)
    }
}
