//! Overflow connections: those beyond the limit for clients. They may be another node's, or ask about the cluster.

use crate::engine::ConnectionId;
use crate::node::core::Core;

impl Core {
    /// The connection, which has just been made, is beyond the limit: its OPEN fails for this reason.
    pub fn handle_overflow(&mut self, conn: ConnectionId, reason: String) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.session.refuse_open(reason);
        }
    }

    /// Whether another node has identified itself on this connection. Those have limits of their own.
    #[must_use]
    pub fn is_peer(&self, conn: ConnectionId) -> bool {
        self.inbound.contains_key(&conn)
    }
}
