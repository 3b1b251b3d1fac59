//! Exclusive locking mode: of all connections that ask for it, one has the database, from its first write until it
//! closes. Programs keep a second instance out that way. Other writers cannot be kept out: after one of them, the next
//! transaction fails, since the program may rely on what it has read.
//!
//! Each commit ends the database's write lock, so this holds that of a companion database, which is never written and
//! so never stored. SQLite itself stays in normal mode, and its cache stays right whoever writes.

use std::time::{Duration, Instant};

use super::busy::LOCK_ATTEMPT;
use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::pages::version::Version;
use crate::session::{EXACT, LeaderSession};
use crate::stubs::target::Target;

/// Follows the database's name in that of its companion.
const SUFFIX: &str = ".dqlite-exclusive";

/// How long the lock counts as held without asking, on one leader.
const TRUSTED: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Exclusive {
    companion: Option<LeaderSession>,
    /// When the lock was last confirmed, and how often the database's session had connected by then.
    held: Option<(Instant, u64)>,
    /// The version with which the last transaction ended; `None` before the first, and where a leader took it along.
    last: Option<Version>,
}

impl Exclusive {
    /// Takes the lock for the database of `session`, or confirms it: it is lost with a leader.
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
                let database = format!("{}{SUFFIX}", session.database());
                self.companion.insert(LeaderSession::open(&Target {
                    database,
                    literal: None,
                    ..session.target().clone()
                })?)
            }
        };
        // The leader rolls an idle holder back only for those who wait in its queue.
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

    /// Refuses the first read while another connection has the lock. Readers do not keep it: on a file they share one.
    pub fn admit_reader(&mut self, session: &LeaderSession) -> Result<(), VfsError> {
        if self.last.is_some() || self.held.is_some() {
            return Ok(());
        }
        match self.hold(session) {
            Err(error) if error.code == code::BUSY => return Err(error),
            // A program that may only read cannot ask. `check_begin` tells it of a writer.
            Ok(()) | Err(_) => self.release(),
        }
        Ok(())
    }

    /// A transaction begins on this version. Fails, once, if the last one ended with another: on a file it could not.
    pub fn check_begin(&mut self, version: Option<Version>) -> Result<(), VfsError> {
        let differs = |(last, now): (Version, Version)| match now.has_content_of(&last) {
            Some(is_same) => !is_same,
            // Leaders of earlier releases give no digest, and each has numbers of its own.
            None => last.id.0 == now.id.0 && last.id.1 != now.id.1,
        };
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
        // Else the next holder may ask before the leader has noticed the end of the connection.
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
