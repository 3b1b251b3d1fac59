//! Commits of a session, and what becomes of one whose leader is lost.

use std::time::Instant;

use dqlite_wire::{Access, Error};

use super::connection::Early;
use super::{Asked, EXACT, LeaderSession, Resumed, is_another_leaders};
use crate::base::error::{VfsError, code};
use crate::pages::Pages;
use crate::pages::version::Version;

/// How often a transaction that was lost with its leader is offered to the next one: it may be the reason.
pub(super) const OFFERS_MAX: u32 = 3;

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
        self.check_own()?;
        self.offer(n_pages, pages, keeps_lock, OFFERS_MAX)
    }

    /// Commits, with so many further offers if the leader is lost meanwhile.
    fn offer(&mut self, n_pages: u32, pages: Pages, keeps_lock: bool, offers: u32) -> Result<(), VfsError> {
        let mut id = [0; 16];
        let Ok(()) = getrandom::fill(&mut id) else {
            return Err(VfsError::new(code::IOERR, "no random numbers"));
        };
        let (base, asked) = (self.current.get(), Asked::now());
        self.access = Access::Read;
        let images = pages.iter().map(|(page, image)| (*page, &**image));
        let next = self.expects_next().then(|| self.write_access());
        let (mut is_next_due, sent) = (false, Instant::now());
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
                    (self.access, self.leader.has_granted_early) = (EXACT, false);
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
        } else if is_another_leaders(&error) {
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
        self.offer_again(base, n_pages, pages, keeps_lock, &error, offers - 1)
    }

    fn note_commit(&mut self, asked: Asked) {
        self.counts.commits += 1;
        self.current.note_commit(&self.target, asked);
    }

    /// The transaction is lost with its leader. If nobody else has written since it began, the same pages are right on
    /// the next leader, too.
    fn offer_again(
        &mut self,
        base: Option<Version>,
        n_pages: u32,
        pages: Pages,
        keeps_lock: bool,
        error: &Error,
        offers: u32,
    ) -> Result<(), VfsError> {
        if self.begin_again(base, true)? == Resumed::Same {
            return self.offer(n_pages, pages, keeps_lock, offers);
        }
        let text = format!("not committed, and another program has written since: {error}");
        Err(self.failed(VfsError::new(code::BUSY_SNAPSHOT, text)))
    }

    /// The answer to a commit was lost: asks the next leader what became of it. If it is there, SQLite goes on with a
    /// version of which no page is here: what it reads before the end of the transaction fails.
    fn is_committed(&mut self, id: [u8; 16], base: Option<Version>) -> Result<bool, VfsError> {
        let (entry, identity) = base.as_ref().map_or((0, None), Version::position);
        self.drop_connection();
        let deadline = Instant::now() + self.target.connect;
        loop {
            self.connect(deadline)?;
            let answer = self.connection.ask(|leader| leader.commit_outcome(id, entry, identity));
            match answer.ok_or_else(|| self.lost())? {
                Ok(committed) => return Ok(committed),
                Err(again) if is_another_leaders(&again) && Instant::now() < deadline => {
                    self.drop_connection()
                }
                Err(unknown) => return Err(unknown.into()),
            }
        }
    }
}
