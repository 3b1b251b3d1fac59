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
    database: String,
    cluster: Cluster,
}

impl Dialer {
    /// Also returns whether the target's certificate allows only reads.
    pub fn new(target: &Target) -> Result<(Self, bool), VfsError> {
        let (cluster, only_reads) =
            route::cluster(target).map_err(|text| VfsError::new(code::CANTOPEN, text))?;
        Ok((Self { database: target.database.clone(), cluster: cluster.with_brief_check() }, only_reads))
    }

    /// Finds the leader and opens the database there.
    pub fn connect(&self, deadline: Instant) -> Result<Connection, Error> {
        self.connect_in_two_searches(CONNECT, deadline)
    }

    /// The first search takes at most `first`.
    fn connect_in_two_searches(&self, first: Duration, deadline: Instant) -> Result<Connection, Error> {
        let mut is_first = true;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let limit = if is_first { left.min(first) } else { left };
            match self.connect_once(limit) {
                // Report the wait, or the program would seem to hang.
                Err(error @ Error::NoLeader(_)) if limit < left => {
                    messages::print(format_args!("{:?}: still waiting: {error}", self.database));
                    is_first = false;
                }
                // A search that runs out of time returns one server's refusal. If all refuse, the second ends at once.
                Err(error) if limit < left && error.is_refusal_for_good() => is_first = false,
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

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use dqlite_wire::{Cluster, Connector, Stream};

    use super::Dialer;

    /// The certificate of `bad:1` is refused, and all other servers are silent.
    struct OneBadCertificate;

    impl Connector for OneBadCertificate {
        fn connect(&self, address: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
            Err(if address == "bad:1" { io::ErrorKind::InvalidData } else { io::ErrorKind::TimedOut }.into())
        }
    }

    #[test]
    fn one_bad_certificate_ends_a_search_early_only_if_no_other_server_may_answer() {
        let search = |servers: [&str; 2], limit| {
            let cluster = Cluster::new(Arc::new(OneBadCertificate), &servers.map(str::to_owned));
            let began = Instant::now();
            let dialer = Dialer { database: "app".to_owned(), cluster };
            let found = dialer.connect_in_two_searches(Duration::from_millis(300), began + limit);
            assert!(found.is_err_and(|error| error.is_refusal_for_good()));
            began.elapsed() > limit / 2
        };
        assert!(search(["a:1", "bad:1"], Duration::from_secs(2)));
        assert!(!search(["bad:1", "bad:1"], Duration::from_secs(600)));
    }
}
