//! Exclusive locking mode: of all connections that ask for it, one may write, from its first write until it closes.
//! Programs keep a second instance out that way.
//!
//! Each commit ends the database's write lock, so this holds that of a companion database, which is never written and
//! so never stored. SQLite itself stays in normal mode, and its cache stays right whoever writes.

use std::time::{Duration, Instant};

use dqlite_wire::Access;

use super::locks::TRY;
use crate::link::Link;
use crate::target::Target;
use crate::trouble::{self, Trouble, code};

/// Follows the database's name in that of its companion.
const SUFFIX: &str = ".dqlite-exclusive";

/// How long the lock counts as held without asking, on one leader.
const TRUSTED: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Exclusive {
    companion: Option<Link>,
    /// When the lock was last confirmed, and how often the database's link had connected by then.
    held: Option<(Instant, u64)>,
    /// A transaction has begun since the lock was taken.
    has_begun: bool,
    has_warned: bool,
}

impl Exclusive {
    /// Takes the lock for the database of `link`, or confirms it: it is lost with a leader.
    pub fn hold(&mut self, link: &Link) -> Result<(), Trouble> {
        let connects = link.counts.connects;
        let is_trusted = self.held.is_some_and(|(at, then)| then == connects && at.elapsed() < TRUSTED);
        if is_trusted && link.is_own() {
            return Ok(());
        }
        self.held = None;
        let companion = match &mut self.companion {
            Some(companion) => companion,
            None => {
                let database = format!("{}{SUFFIX}", link.database());
                self.companion.insert(Link::open(&Target {
                    database,
                    literal: None,
                    ..link.target().clone()
                })?)
            }
        };
        // The leader rolls an idle holder back only for those who wait in its queue.
        match companion.begin(Access::Write { shows_no_row: false }, Duration::ZERO) {
            Ok(()) => {
                self.held = Some((Instant::now(), connects));
                Ok(())
            }
            Err(trouble) if trouble.code == code::BUSY => {
                std::thread::sleep(TRY);
                Err(Trouble::new(
                    code::BUSY,
                    "another connection has written with locking_mode=EXCLUSIVE, and is open",
                ))
            }
            Err(trouble) => Err(trouble),
        }
    }

    /// A transaction begins on version `now`, and the last one ended with `before`. On a file they could not differ.
    pub fn note_begin(&mut self, before: Option<(u64, u64)>, now: Option<(u64, u64)>) {
        // Each leader has numbers of its own.
        let differs = before.zip(now).is_some_and(|(before, now)| before.0 == now.0 && before.1 != now.1);
        let was_held = std::mem::replace(&mut self.has_begun, self.held.is_some());
        if was_held && differs && !std::mem::replace(&mut self.has_warned, true) {
            trouble::print(
                "another connection has written although this one has locking_mode=EXCLUSIVE: in a cluster that keeps \
                 out only connections with the same mode",
            );
        }
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        // Else the next holder may ask before the leader has noticed the end of the connection.
        if let (Some(companion), Some(_)) = (&mut self.companion, self.held) {
            let _ends_with_the_connection_anyway = companion.end();
        }
    }
}
