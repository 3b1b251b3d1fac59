//! Answers for clients of a leader that cannot commit because its followers' disks are full.
//!
//! Reads of committed versions go on, and new writes are refused as on a full disk of this node. Uncommitted versions
//! stay, and are committed once the followers have space: their writers learn that the outcome is unknown.

use super::SqlState;
use crate::base::Time;
use crate::codec::client::{Failure, failure};
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::pages::CommitDenied;

impl Core {
    /// Refuses or accepts writes by the followers' state, and fails the requests that would wait for them.
    pub(in crate::node) fn check_followers(&mut self, now: Time) {
        let are_full = self.consensus.lacks_storing_majority();
        let were_full = self.shortage.replace_of_followers(are_full);
        if are_full && !were_full {
            log::error!("too many voters do not store new entries: writes are refused");
        }
        if (are_full || were_full) && self.is_ready() {
            self.databases.set_writable(if are_full || self.full { Err(CommitDenied::Full) } else { Ok(()) });
        }
        if !are_full {
            return;
        }
        self.fail_queued_requests(&failure::FULL, now);
        for conn in self.databases.take_held() {
            self.fail_uncommitted(conn, now);
        }
    }

    fn fail_uncommitted(&mut self, conn: ConnectionId, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if client.changed_from.is_none() {
            return self.fail_held(conn);
        }
        if matches!(client.sql, SqlState::HoldsReply(_)) {
            // Clients know this code as an unknown outcome, and expect their database to be closed with it.
            client.session.handle_database_closed();
            self.close_sql(conn, now);
            let text = "the write may be committed later: too many voters do not store new entries";
            self.fail(conn, &Failure::new(failure::LEADERSHIP_LOST.code, text), now);
        }
    }
}
