//! The failures that a main file has reported to SQLite, for `PRAGMA dqlite_status` and
//! `PRAGMA dqlite_last_code`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI32, AtomicU32};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::transaction::{Lock, Transaction};
use crate::base::error::{VfsError, code};
use crate::base::try_lock;

#[derive(Default)]
pub struct Failures {
    /// The reason of the last failure, or a notice.
    text: String,
    /// That failure ended the open transaction, so later failures are only its consequences.
    is_final: bool,
    siblings: Siblings,
}

impl Failures {
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn siblings(&mut self) -> &mut Siblings {
        &mut self.siblings
    }

    pub fn note_begin(&mut self) {
        self.is_final = false;
    }

    pub fn set_notice(&mut self, text: String) {
        self.text = text;
    }

    /// Records a failure, and returns the code to report to SQLite.
    pub fn report(&mut self, error: &VfsError, transaction: &Transaction) -> i32 {
        // SQLite repeats the statement, and the program learns nothing of it.
        if error.code == code::SCHEMA {
            return error.code;
        }
        let is_writing = transaction.lock() == Lock::Reserved;
        let reported = if is_writing && self.siblings.has_committed() { code::IN_DOUBT } else { error.code };
        self.siblings.note_failure(reported, self.is_final);
        if !self.is_final {
            error.text.clone_into(&mut self.text);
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
            self.shared = all.get(&key).and_then(Weak::upgrade).unwrap_or_default();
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
    }

    pub fn take_last_code(&self) -> i32 {
        self.shared.last_code.swap(0, Relaxed)
    }
}
