//! Exclusive locking mode. Among the connections that use this mode, one owns the database from its first
//! write until it closes. Programs use this to keep out a second instance of themselves. Writers in normal
//! mode cannot be kept out. After one has written, the owner's next transaction fails, since the program may
//! rely on what it read earlier.
//!
//! Every commit releases the database's write lock, so the owner holds the write lock of a companion database
//! instead, which is never written and therefore never stored. SQLite itself stays in normal mode, so its
//! cache stays correct when others write.

use std::time::{Duration, Instant};

use super::busy::LOCK_ATTEMPT;
use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::pages::version::Version;
use crate::session::{EXACT, LeaderSession};
use crate::stubs::target::Target;

/// Appended to a database's name to form the name of its companion.
const SUFFIX: &str = ".dqlite-exclusive";

/// How long we assume that the lock is still held without asking, as long as the leader stays the same.
const TRUSTED: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Exclusive {
    companion: Option<LeaderSession>,
    /// When the lock was last confirmed, and how often the database's session had connected by then.
    held: Option<(Instant, u64)>,
    /// The version at the end of the last transaction. `None` before the first, or if it was lost with a
    /// leader.
    last: Option<Version>,
}

impl Exclusive {
    /// Takes the lock for the database of `session`, or confirms that it is still held: a leader change loses
    /// it.
    pub fn hold(&mut self, session: &LeaderSession) -> Result<(), VfsError> {
        let connects = session.counts().connects;
        let is_trusted = self.held.is_some_and(|(at, then)| then == connects && at.elapsed() < TRUSTED);
        if is_trusted && session.is_own() {
            return Ok(());
        }
        self.held = None;
        let companion = match &mut self.companion {
            Some(companion) => companion,
            None => {
                let database = format!("{}{SUFFIX}", session.target().database);
                self.companion.insert(LeaderSession::open(&Target {
                    database,
                    literal: None,
                    ..session.target().clone()
                })?)
            }
        };
        // Do not wait at the leader: it would roll back the idle holder in favour of a queued waiter.
        match companion.begin(EXACT, Duration::ZERO) {
            Ok(()) => {
                self.held = Some((Instant::now(), connects));
                Ok(())
            }
            Err(error) if error.code == code::BUSY => {
                std::thread::sleep(LOCK_ATTEMPT);
                Err(VfsError::new(
                    code::BUSY,
                    "another connection has written with locking_mode=EXCLUSIVE, and is open",
                ))
            }
            Err(error) => Err(error),
        }
    }

    /// Refuses the first read while another connection holds the lock. A reader does not keep the lock,
    /// because readers of an ordinary file can share it.
    pub fn admit_reader(&mut self, session: &LeaderSession) -> Result<(), VfsError> {
        if self.last.is_some() || self.held.is_some() {
            return Ok(());
        }
        match self.hold(session) {
            Err(error) if error.code == code::BUSY => return Err(error),
            // A read-only program may not request the lock. It learns of a writer from `check_begin`.
            Ok(()) | Err(_) => self.release(),
        }
        Ok(())
    }

    /// Called when a transaction begins on `version`. Fails once if the database has changed since the last
    /// transaction, which could not happen with an ordinary file.
    pub fn check_begin(&mut self, version: Option<Version>) -> Result<(), VfsError> {
        let differs = |(last, now): (Version, Version)| !now.has_content_of(&last);
        if !std::mem::replace(&mut self.last, version).zip(version).is_some_and(differs) {
            return Ok(());
        }
        let text = "another connection has written although this one has locking_mode=EXCLUSIVE, which in a cluster \
                    keeps out only connections with the same mode: read the data again";
        messages::print(text);
        Err(VfsError::new(code::IOERR, text))
    }

    /// This connection has tried to commit. `version` is the result, if that is known.
    pub fn note_commit(&mut self, version: Option<Version>) {
        self.last = version;
    }

    fn release(&mut self) {
        // Release explicitly, or the next holder might ask before the leader notices the closed connection.
        if let (Some(mut companion), Some(_)) = (self.companion.take(), self.held.take()) {
            let _ends_with_the_connection_anyway = companion.end();
        }
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        self.release();
    }
}
