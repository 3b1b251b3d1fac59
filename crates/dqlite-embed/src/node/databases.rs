//! Listing and deleting the databases of the cluster.

use std::time::{Duration, Instant};

use dqlite_formats::protocol::report::item;
use dqlite_wire::{Connection, Error, code};

use super::route::Route;
use super::supervisor::POLL;

/// How long to look for a leader, as for a connection.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// The database that is read to confirm leadership. Any name will do, since a read creates no database.
const PROBE: &str = "dqlite-embed";

pub fn list(route: &Route) -> Result<Vec<String>, Error> {
    let report = with_leader(route, PROBE, |mut leader| {
        // After a read, the node is known to lead and to have applied all commits.
        let mut rows = leader.query("SELECT count(*) FROM sqlite_master")?;
        while rows.next_row()?.is_some() {}
        drop(rows);
        leader.node_report()
    })?;
    let unknown = || Error::Invalid("the leader does not list its databases: upgrade it".to_owned());
    let listed = report.get(item::DATABASES).ok_or_else(unknown)?;
    let mut names: Vec<_> =
        listed.split_terminator(',').map(|it| it.replace("%2C", ",").replace("%25", "%")).collect();
    names.sort();
    Ok(names)
}

pub fn delete(route: &Route, name: &str) -> Result<(), Error> {
    let mut leader =
        with_leader(route, name, |mut leader| leader.execute("BEGIN IMMEDIATE").map(|_| leader))?;
    // Do not retry: another program may have recreated the database in the meantime.
    leader.execute("PRAGMA delete_database; COMMIT").map(drop)
}

/// Runs a request on the leader, and retries it across leader changes. The request must not change any data.
fn with_leader<T>(
    route: &Route,
    database: &str,
    request: impl Fn(Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    let begun = Instant::now();
    let is_transient =
        |error: &Error| error.is_in_doubt() || matches!(error, Error::Refused { code: code::NOT_LEADER, .. });
    loop {
        let mut leader = route.cluster().leader(LEADER_TIMEOUT.saturating_sub(begun.elapsed()))?;
        match leader.open(database).and_then(|()| request(leader)) {
            Err(error) if is_transient(&error) && begun.elapsed() < LEADER_TIMEOUT => {
                dqlite_wire::pause(POLL)
            }
            result => return result,
        }
    }
}
