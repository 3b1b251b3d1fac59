//! Position requests: reads at the leader without pages, which tell the version that the local node has to supply.

use std::sync::Mutex;
use std::time::Duration;

use dqlite_wire::{Access, Connection, PageSet};

use crate::base::lock;
use crate::pages::version::Version;
use crate::stubs::route;
use crate::stubs::target::Target;

/// How long a position request looks for a leader. The session has the patient search, and the error.
const SEARCH: Duration = Duration::from_secs(1);

/// Limit for idle connections to the leader; the oldest is closed.
const IDLE_MAX: usize = 64;

/// An answered position request. Within its limits, the leader keeps the version until this is released or dropped.
pub struct LeaderRead {
    database: String,
    connection: Connection,
    set: PageSet,
}

impl LeaderRead {
    pub fn version(&self) -> Version {
        Version::from(&self.set)
    }

    pub fn leader(&self) -> &str {
        self.connection.address()
    }

    /// For a session that continues this read.
    pub fn into_parts(self) -> (Connection, PageSet) {
        (self.connection, self.set)
    }
}

/// Readers share connections but no requests, so none waits for another.
#[derive(Default)]
pub struct Positions {
    /// Each connection after its database.
    idle: Mutex<Vec<(String, Connection)>>,
}

impl Positions {
    pub fn ask(&self, target: &Target) -> Option<LeaderRead> {
        let mut idle = lock(&self.idle);
        let known = idle.iter().rposition(|it| it.0 == target.database).map(|at| idle.remove(at));
        drop(idle);
        // The session may have the same lost leader, and would wait for it once more.
        known
            .and_then(|it| self.ask_on(it))
            .or_else(|| self.ask_on((target.database.clone(), connect(target)?)))
    }

    fn ask_on(&self, (database, mut connection): (String, Connection)) -> Option<LeaderRead> {
        // No release is promised, or a leader that hands over would hold its writers for a read that does not need it.
        let Ok(set) = connection.begin_pages(Access::Read, None, Duration::ZERO, 0, false) else {
            lock(&self.idle).retain(|(_, other)| other.address() != connection.address());
            return None;
        };
        Some(LeaderRead { database, connection, set })
    }

    /// Takes no round trip.
    pub fn release(&self, LeaderRead { database, mut connection, set }: LeaderRead) {
        if set.identity.is_none() || connection.release_pages().is_ok() {
            let mut idle = lock(&self.idle);
            if idle.len() == IDLE_MAX {
                idle.remove(0);
            }
            idle.push((database, connection));
        }
    }

    pub fn close(&self) {
        lock(&self.idle).clear();
    }
}

fn connect(target: &Target) -> Option<Connection> {
    route::open_on_leader(&route::cluster(target).ok()?.0, &target.database, SEARCH).ok()
}
