//! How a session gets to its database on the leader.

use std::time::{Duration, Instant};

use dqlite_wire::{Cluster, Connection, Error, code as server_code};

use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::stubs::route;
use crate::stubs::target::{CONNECT, Target};

/// The pause before retrying a server that is the leader but is not serving yet.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub struct Dialer {
    /// One of the two names that the target may stand for.
    database: String,
    cluster: Cluster,
}

impl Dialer {
    /// Also returns whether the target's certificate allows only reads.
    pub fn new(target: &Target, database: &str) -> Result<(Self, bool), VfsError> {
        let (cluster, only_reads) =
            route::cluster(target).map_err(|text| VfsError::new(code::CANTOPEN, text))?;
        Ok((Self { database: database.to_owned(), cluster: cluster.with_brief_check() }, only_reads))
    }

    pub fn database(&self) -> &str {
        &self.database
    }

    /// Finds the leader and opens the database there.
    pub fn connect(&self, deadline: Instant) -> Result<Connection, Error> {
        let mut is_reported = false;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let limit = if is_reported { left } else { left.min(CONNECT) };
            match self.connect_once(limit) {
                // Report the wait, or the program would seem to hang.
                Err(error @ Error::NoLeader(_)) if limit < left => {
                    messages::print(format_args!("{:?}: still waiting: {error}", self.database));
                    is_reported = true;
                }
                // The server has lost its leadership since we found it.
                Err(error)
                    if is_leader_lost(&error)
                        && !error.is_refusal_for_good()
                        && Instant::now() + PAUSE < deadline =>
                {
                    std::thread::sleep(PAUSE);
                }
                done => return done,
            }
        }
    }

    /// Opens the database on the first leader that is found within `limit`.
    pub fn connect_once(&self, limit: Duration) -> Result<Connection, Error> {
        route::open_on_leader(&self.cluster, &self.database, limit)
    }
}

/// Whether another server leads now, or this one cannot be reached.
pub(super) fn is_leader_lost(error: &Error) -> bool {
    match error {
        Error::Io { .. } => true,
        // Code 12 (`SQLITE_NOTFOUND`) means that the database was closed when the leadership ended.
        Error::Refused { code, .. } => {
            matches!(*code, server_code::NOT_LEADER | server_code::LEADERSHIP_LOST | 12)
        }
        _ => false,
    }
}
