//! Follower reads: reads on a node that does not lead, for clients whose OPEN requested that.
//!
//! Such a read sees what is applied here: a committed state, and never an older one than the same connection
//! saw before. It is refused with "not leader" when the staleness of this state is above the limit or
//! unknown. Statements that write are always refused, at the latest by the page store.
//!
//! A connection that was opened while this node led is closed when the leadership ends. One that was opened
//! on a follower stays open when the node becomes leader, and is served like all others from then on.

use crate::base::{Role, Time, limits};
use crate::codec::client::{Failure, failure};
use crate::engine::ConnectionId;
use crate::engine::jobs::{Outcome, Progress};
use crate::node::core::Core;
use crate::session::Sql;

fn not_leader(text: &str) -> Failure {
    Failure::new(failure::NOT_LEADER.code, format!("not leader, and {text}"))
}

impl Core {
    /// Checks whether this node may serve follower reads now.
    fn check_follower_reads(&self, now: Time) -> Result<(), Failure> {
        let role = self.consensus.configuration().get(self.config.consensus.id).map(|server| server.role);
        if self.unavailable().is_some() {
            return Err(not_leader("this node is unavailable: its log says why"));
        }
        if matches!(role, None | Some(Role::Spare)) {
            return Err(not_leader("this node is a spare, or not a member: it receives no data"));
        }
        if self.is_installing() {
            return Err(not_leader("a snapshot is being installed here"));
        }
        let limit = self.config.consensus.election_timeout * limits::READ_AGE_MAX_ELECTION_TIMEOUTS;
        match self.consensus.up_to_date_at().map(|at| now.since(at)) {
            Some(age) if age <= limit => Ok(()),
            Some(age) => Err(not_leader(&format!(
                "data here may be {} ms old: at most {} ms are allowed",
                age.as_millis(),
                limit.as_millis()
            ))),
            None => Err(not_leader("this node has not caught up with a leader since it started")),
        }
    }

    /// Whether this client gets follower reads now.
    fn has_follower_reads(&self, conn: ConnectionId) -> bool {
        !self.is_leading() && self.clients.get(&conn).is_some_and(|client| client.follower_reads)
    }

    /// Opens a database for follower reads. It creates none: only a leader does.
    pub(in crate::node) fn open_for_follower_reads(&mut self, conn: ConnectionId, name: Vec<u8>, now: Time) {
        let unknown = || not_leader("this node has no database of this name");
        let known = self.databases.find(&name).map(drop).ok_or_else(unknown);
        let allowed = if self.has_follower_reads(conn) { Ok(()) } else { Err(failure::NOT_LEADER) };
        match allowed.and_then(|()| self.check_follower_reads(now)).and(known) {
            Ok(()) => self.open(conn, name, now),
            Err(failure) => self.fail(conn, &failure, now),
        }
    }

    /// Runs a statement, if it may be a follower read.
    pub(in crate::node) fn run_follower_read(&mut self, conn: ConnectionId, sql: Sql, now: Time) {
        let allowed = if self.has_follower_reads(conn) { Ok(()) } else { Err(failure::NOT_LEADER) };
        match allowed.and_then(|()| self.check_follower_reads(now)) {
            Ok(()) => self.run_sql(conn, sql, now),
            Err(failure) => self.fail(conn, &failure, now),
        }
    }

    /// Checks the staleness again when a statement returns, since this process may have been suspended.
    /// Returns whether the request was refused. A transaction that it began is rolled back: its client knows of
    /// none, and would go on reading its version.
    pub(in crate::node) fn refuse_if_old(
        &mut self,
        conn: ConnectionId,
        progress: &Progress,
        now: Time,
    ) -> bool {
        let replies =
            !matches!(progress, Progress::Done(Outcome { reply: None, .. }) | Progress::NeedsLock { .. });
        if !replies || !self.has_follower_reads(conn) {
            return false;
        }
        let Err(failure) = self.check_follower_reads(now) else { return false };
        self.fail_and_roll_back(conn, failure);
        true
    }
}
