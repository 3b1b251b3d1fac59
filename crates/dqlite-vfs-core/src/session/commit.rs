//! Commits of a session, and what becomes of one whose leader is lost.

use std::cell::LazyCell;
use std::time::{Duration, Instant};

use dqlite_wire::{Access, CommitId, Error};

use super::connection::Early;
use super::{Asked, EXACT, LeaderSession, Resumed, is_leader_lost};
use crate::base::error::{VfsError, code};
use crate::pages::Pages;
use crate::pages::version::Version;

/// How often a transaction that was lost with its leader is offered to the next one: it may be the reason.
pub(super) const OFFERS_MAX: u32 = 3;

/// Gets a random ID before each offer of a commit, and returns the ID to use. After an error the offer is not sent.
pub type ChooseId<'a> = &'a mut dyn FnMut(CommitId) -> Result<CommitId, VfsError>;

pub fn random_id() -> Result<CommitId, VfsError> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|_| VfsError::new(code::IOERR, "no random numbers"))?;
    Ok(id)
}

impl LeaderSession {
    /// Deletes the database. It is not offered again: no leader keeps the commit IDs of a deleted database.
    pub fn delete(&mut self) -> Result<(), VfsError> {
        self.check_own()?;
        let asked = Asked::now();
        self.access = Access::Read;
        let answer = self.connection.ask(|leader| leader.commit_pages([0; 16], 0, std::iter::empty()));
        let deleted = answer.ok_or_else(|| self.lost())?.map(|set| {
            self.advance(&set, Pages::new());
            self.note_commit(asked);
        });
        // The leader forgets the name with its last connection.
        self.drop_connection();
        deleted.map_err(|error| match error.is_in_doubt() {
            true => {
                self.failed(VfsError::new(self.target.code_in_doubt(), format!("deletion in doubt: {error}")))
            }
            false => self.failed(error.into()),
        })
    }

    /// Replaces pages. The new version is the current one, unless it is lost. Even with `keeps_lock`, the lock may be lost with the leader.
    pub fn commit(&mut self, n_pages: u32, pages: Pages, keeps_lock: bool) -> Result<(), VfsError> {
        self.commit_with_ids(n_pages, pages, keeps_lock, &mut Ok)
    }

    /// The same for a commit whose outcome other processes may have to find.
    pub fn commit_with_ids(
        &mut self,
        n_pages: u32,
        pages: Pages,
        keeps_lock: bool,
        choose_id: ChooseId<'_>,
    ) -> Result<(), VfsError> {
        self.check_own()?;
        self.offer(n_pages, pages, keeps_lock, choose_id, OFFERS_MAX)
    }

    /// Commits, with so many further offers if the leader is lost meanwhile.
    fn offer(
        &mut self,
        n_pages: u32,
        pages: Pages,
        keeps_lock: bool,
        choose_id: ChooseId<'_>,
        offers: u32,
    ) -> Result<(), VfsError> {
        let id = random_id().and_then(&mut *choose_id).inspect_err(|_| drop(self.end()))?;
        let base = self.current.get();
        let asked = Asked::now();
        self.access = Access::Read;
        let images = pages.iter().map(|(page, image)| (*page, &**image));
        let next = self.expects_next().then(|| self.write_access());
        let mut is_next_due = false;
        let sent = Instant::now();
        let keeps_lock = keeps_lock && self.leader.offers_flush;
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
        let error = match answer.ok_or_else(|| self.lost())? {
            Ok(set) => {
                if keeps_lock {
                    self.access = EXACT;
                    self.leader.has_granted_early = false;
                }
                self.forecast.handle_commit(Instant::now());
                self.advance(&set, pages);
                self.note_commit(asked);
                return Ok(());
            }
            Err(error) => error,
        };
        if error.is_in_doubt() {
            let outcome = self.is_committed(id, base).map_err(|unknown| {
                let text = format!("commit in doubt, {error}: {}", unknown.text);
                self.failed(VfsError::new(self.target.code_in_doubt(), text))
            });
            if outcome? {
                self.note_commit(asked);
                return Ok(());
            }
        } else if is_leader_lost(&error) {
            // It hands over: nothing of the transaction is in the log. But the next leader lets those go first that ask.
            if let Err(error) = self.is_committed(id, base)
                && !self.is_connected()
            {
                return Err(error);
            }
        } else {
            self.current.forget();
            // It may have been refused before it came to the transaction.
            let _fails_anyway = self.end();
            return Err(self.failed(error.into()));
        }
        if offers == 0 {
            let text = format!("not committed, and each leader that got it was lost: {error}");
            return Err(self.failed(VfsError::new(code::IOERR, text)));
        }
        self.lock_again(base, &error.to_string())?;
        self.offer(n_pages, pages, keeps_lock, choose_id, offers - 1)
    }

    fn note_commit(&mut self, asked: Asked) {
        self.counts.commits += 1;
        self.current.note_commit(&self.target, asked);
    }

    /// A commit is lost for this reason. If nobody else has written since its transaction began, this takes the write
    /// lock, under which the same pages are right again.
    pub fn lock_again(&mut self, base: Option<Version>, reason: &str) -> Result<(), VfsError> {
        if self.resume(base, true)? {
            return Ok(());
        }
        let text = format!("not committed, and another program has written since: {reason}");
        Err(self.failed(VfsError::new(code::BUSY_SNAPSHOT, text)))
    }

    /// Returns whether a transaction that began on another connection goes on here.
    pub fn resume(&mut self, base: Option<Version>, writes: bool) -> Result<bool, VfsError> {
        Ok(self.begin_again(base, writes)? == Resumed::Same)
    }

    /// The answer to a commit was lost: asks the next leader what became of it. If it is there, SQLite goes on with a
    /// version of which no page is here: what it reads before the end of the transaction fails.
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
        let (entry, identity) = base.as_ref().map_or((0, None), Version::position);
        let deadline = LazyCell::new(|| Instant::now() + limit);
        loop {
            if !self.is_connected() {
                self.connect(*deadline)?;
            }
            let answer = self.connection.ask(|leader| leader.commit_outcome(id, entry, identity));
            match answer.ok_or_else(|| self.lost())? {
                Ok(committed) => return Ok(committed),
                Err(again) if is_leader_lost(&again) && Instant::now() < *deadline => self.drop_connection(),
                Err(unknown) => return Err(unknown.into()),
            }
        }
    }

    /// The local node's process may commit the next transaction in this session's place.
    pub fn expect_turn(&mut self) {
        self.current.expect_turn(&self.target);
    }

    /// It has done so, and made this version if that is known.
    pub fn note_commit_in_turn(&mut self, version: Option<Version>) {
        self.current.note_commit_in_turn(&self.target, version);
    }

    /// Whether a page of the current version can be read without a request.
    pub fn has_page(&mut self, page: u32) -> bool {
        self.current.load(page)
    }
}
