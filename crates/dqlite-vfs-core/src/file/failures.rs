//! The failures that a main file has reported to SQLite, for `PRAGMA dqlite_status` and
//! `PRAGMA dqlite_last_code`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::transaction::{Lock, Transaction};
use crate::base::error::{VfsError, code};
use crate::base::{lock, try_lock};

#[derive(Default)]
pub struct Failures {
    /// The reason of the last failure, or a notice.
    text: String,
    /// That failure ended the open transaction, so later failures are only its consequences.
    is_final: bool,
    /// That failure left a commit in doubt.
    is_in_doubt: bool,
    /// That failure hit a write transaction, during the current call of SQLite.
    has_write_failed: bool,
    siblings: Siblings,
}

impl Failures {
    pub fn text(&self) -> &str {
        // A program asks its main database, which may be the one that has committed.
        if self.siblings.shared.is_in_doubt.load(Relaxed) && !self.is_in_doubt {
            return "commit in doubt in another database of this connection";
        }
        &self.text
    }

    pub fn siblings(&mut self) -> &mut Siblings {
        &mut self.siblings
    }

    pub fn note_begin(&mut self) {
        self.is_final = false;
        self.siblings.shared.is_in_doubt.store(false, Relaxed);
    }

    /// Whether a write transaction has failed since the last call.
    pub fn take_write_failure(&mut self) -> bool {
        std::mem::take(&mut self.has_write_failed)
    }

    /// Makes the connection's next statement fail too.
    pub fn repeat(&mut self) {
        *lock(&self.siblings.shared.to_repeat) = Some(self.text().to_owned());
    }

    /// Fails once after [`Self::repeat`].
    pub fn check_earlier_write(&mut self) -> Result<(), VfsError> {
        let Some(reason) = self.siblings.shared.take_repeat() else { return Ok(()) };
        self.note_begin();
        let text = format!(
            "this statement has not run, since the previous write with RETURNING or to a blob has failed, perhaps \
             unnoticed ({reason}): look for its effect, and run such writes in a transaction"
        );
        Err(VfsError::new(code::EARLIER_WRITE, text))
    }

    pub fn set_notice(&mut self, text: String) {
        self.text = text;
        self.is_in_doubt = false;
    }

    /// Records a failure after which SQLite may continue the transaction.
    pub fn note_statement_failure(&mut self, error: &VfsError) {
        self.siblings.note_failure(error.code, self.is_final);
        if !self.is_final {
            self.set_notice(error.text.clone());
        }
    }

    /// Records a failure, and returns the code to report to SQLite.
    pub fn report(&mut self, error: &VfsError, transaction: &Transaction) -> i32 {
        // SQLite repeats the statement, and the program learns nothing of it.
        if error.code == code::SCHEMA {
            return error.code;
        }
        let is_writing = transaction.lock() == Lock::Reserved;
        let reported = if is_writing && self.siblings.has_committed() { code::IN_DOUBT } else { error.code };
        // The rollback of a database that has committed its part fails too.
        self.is_final |= is_writing && self.siblings.shared.is_in_doubt.load(Relaxed);
        self.siblings.note_failure(reported, self.is_final);
        if !self.is_final {
            error.text.clone_into(&mut self.text);
            if reported != error.code {
                self.text.insert_str(0, "commit in doubt, since another database has committed its part: ");
            }
            self.is_in_doubt = reported == code::IN_DOUBT;
            self.has_write_failed = is_writing;
            self.is_final = reported & 0xff != code::BUSY || transaction.ignores_writes();
        }
        reported
    }
}

static CONNECTIONS: Mutex<BTreeMap<usize, Weak<Shared>>> = Mutex::new(BTreeMap::new());

/// Locks the table of connections for a fork, unless it is in use.
pub fn try_hold_connections() -> Option<impl Sized> {
    try_lock(&CONNECTIONS)
}

/// The state that siblings share. Relaxed ordering suffices, as SQLite uses a connection on one thread at a
/// time.
#[derive(Default)]
struct Shared {
    commits: AtomicU32,
    /// For `PRAGMA dqlite_last_code`: the code of the last failure, until it is read or a commit succeeds.
    last_code: AtomicI32,
    /// The last transaction has left a commit in doubt.
    is_in_doubt: AtomicBool,
    /// The reason of a write's failure that the program may have discarded. The next statement has to fail.
    to_repeat: Mutex<Option<String>>,
}

impl Shared {
    fn take_repeat(&self) -> Option<String> {
        lock(&self.to_repeat).take()
    }
}

/// One file's view of all main files of its SQLite connection, which a COMMIT commits one after the other. A
/// file has no siblings until [`Self::begin`] names its connection.
///
/// Invariant: once one of them has committed, no failure of that transaction is reported as safe to retry.
#[derive(Default)]
pub struct Siblings {
    connection: Option<usize>,
    shared: Arc<Shared>,
    commits_at_begin: u32,
}

impl Siblings {
    /// Called when the file takes a lock while it has no write lock. With a shared cache, the connection may
    /// differ between calls.
    pub fn begin(&mut self, connection: Option<usize>) {
        if connection != self.connection
            && let Some(key) = connection
        {
            let mut all = CONNECTIONS.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, shared| shared.strong_count() > 0);
            let to_repeat = self.shared.take_repeat();
            self.shared = all.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            // The state of the earlier connection may end here.
            if to_repeat.is_some() {
                *lock(&self.shared.to_repeat) = to_repeat;
            }
            self.connection = connection;
            all.insert(key, Arc::downgrade(&self.shared));
        }
        self.commits_at_begin = self.shared.commits.load(Relaxed);
    }

    pub fn note_commit(&self) {
        self.shared.commits.fetch_add(1, Relaxed);
        self.shared.last_code.store(0, Relaxed);
    }

    /// Whether a file of the joined connection has committed since [`Self::begin`].
    pub fn has_committed(&self) -> bool {
        self.connection.is_some() && self.shared.commits.load(Relaxed) != self.commits_at_begin
    }

    /// `follows`: the failure results from an earlier one. No other failure may hide a commit in doubt.
    pub fn note_failure(&self, failure: i32, follows: bool) {
        if failure == code::IN_DOUBT || (!follows && self.shared.last_code.load(Relaxed) != code::IN_DOUBT) {
            self.shared.last_code.store(failure, Relaxed);
        }
        self.shared.is_in_doubt.fetch_or(failure == code::IN_DOUBT, Relaxed);
    }

    /// Returns the last code. A program that asks has seen the failure, which is therefore not repeated.
    pub fn acknowledge(&self) -> i32 {
        self.shared.take_repeat();
        self.shared.last_code.load(Relaxed)
    }

    pub fn take_last_code(&self) -> i32 {
        self.acknowledge();
        self.shared.last_code.swap(0, Relaxed)
    }
}
