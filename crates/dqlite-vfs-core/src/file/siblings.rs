//! Siblings: the main files of one SQLite connection, which a COMMIT commits one after the other.
//!
//! Invariant: once one has committed, no failure of that transaction is reported as safe to retry.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI32, AtomicU32};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::base::error::code;

static CONNECTIONS: Mutex<BTreeMap<usize, Weak<Shared>>> = Mutex::new(BTreeMap::new());

/// SQLite uses a connection on one thread at a time.
#[derive(Default)]
struct Shared {
    commits: AtomicU32,
    /// For `PRAGMA dqlite_last_code`: the code of the last failure, until it is read or a commit succeeds.
    last_code: AtomicI32,
}

/// One file's view of them. It is alone until it joins a connection.
#[derive(Default)]
pub struct Siblings {
    connection: Option<usize>,
    shared: Arc<Shared>,
    commits_at_begin: u32,
}

impl Siblings {
    /// The file takes a lock, and has no write lock yet. With a shared cache, its connection can change.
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
