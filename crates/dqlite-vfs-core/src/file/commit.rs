//! The commit of a main file.

use dqlite_formats::btree::header::{self, field};

use super::{Lock, MainFile, Transaction, convert};
use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::base::program::{Intent, Program};
use crate::session::ChangedPages;

impl MainFile {
    /// SQLite has written all pages of a transaction, or of its rollback.
    pub fn commit(&mut self, program: &dyn Program) -> Result<(), VfsError> {
        self.commit_writes().map_err(|error| {
            // If a COMMIT fails with `SQLITE_BUSY`, SQLite keeps the transaction open so that the program can
            // repeat the COMMIT. This transaction is lost, though, so report a rollback instead.
            let repeats = error.code & 0xff == code::BUSY
                && matches!(program.intent(), Intent::Read | Intent::Deferred);
            VfsError { code: if repeats { code::ABORT_ROLLBACK } else { error.code }, ..error }
        })?;
        if self.is_lockless && self.transaction.has_write_lock() {
            self.unlock(Lock::Shared);
        }
        Ok(())
    }

    fn commit_writes(&mut self) -> Result<(), VfsError> {
        // Fails the rollback, so that SQLite drops its cache: with several databases, that may still have the new pages.
        if self.transaction.ignores_writes() {
            return Err(VfsError::new(code::IOERR, "a rollback after the commit"));
        }
        let Transaction::Writing(writes) = &mut self.transaction else { return Ok(()) };
        let Some(first) = writes.first().filter(|first| !self.shown.is_rollback(first)) else {
            return Ok(());
        };
        // Print the reason: SQLite will only report "disk I/O error", and retrying will not help.
        let converted =
            convert::convert(writes, self.page_size).inspect_err(|it| messages::print(&it.text))?;
        let is_converted = converted.is_some();
        // This is false after a restore from a file in WAL mode. SQLite must not keep that page 1 cached, or
        // it would look for a WAL.
        let is_as_shown = first.get(header::FORMATS..header::RESERVED) == Some(&[1, 1]);
        // SQLite truncates the file only after the commit, so take the new size from page 1.
        let counter = field(first, header::COUNTER);
        let n_pages = field(first, header::PAGE_COUNT);
        if writes.is_deletion()? {
            writes.truncate(0);
        } else if let Some((converted, notice)) = converted {
            messages::print(&notice);
            self.failures.set_notice(notice);
            *writes = converted;
        } else if n_pages > 0 {
            writes.truncate(n_pages);
        }
        let n_pages = writes.n_pages();
        let mut pages = std::mem::take(writes).into_pages();
        self.shown.note_written(counter, pages.first_mut());
        // The leader ends the transaction whether or not the commit succeeds.
        self.transaction = Transaction::Unreadable;
        self.source.leader().watch(None);
        self.send_commit(n_pages, pages)?;
        self.failures.siblings().note_commit();
        self.source.note_commit();
        if !is_converted && let Some(version) = self.source.version() {
            self.transaction = Transaction::Ended;
            if is_as_shown {
                self.shown.note_committed(version);
            }
        }
        Ok(())
    }

    /// Sends the commit to the leader. A page count of 0 deletes the database.
    pub(super) fn send_commit(&mut self, n_pages: u32, pages: ChangedPages) -> Result<(), VfsError> {
        let source = &mut self.source;
        let committed =
            if n_pages == 0 { source.leader().delete() } else { source.leader().commit(n_pages, pages) };
        // SQLite's own message lacks the reason, and a program with an embedded node has a log for it. Other
        // programs get it where that message, "database or disk is full", would mislead.
        if let Err(error) = &committed
            && (source.target().directory.is_some() || error.code == code::FULL)
        {
            messages::print(format_args!(
                "{:?}: a commit has failed: {}",
                source.target().database,
                error.text
            ));
        }
        if let Some(exclusive) = &mut self.exclusive {
            exclusive.note_commit(if committed.is_ok() { source.version() } else { None });
        }
        committed
    }
}
