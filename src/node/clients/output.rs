//! Bytes that clients are sent.

use crate::base::Time;
use crate::engine::ConnectionId;
use crate::node::core::Core;

impl Core {
    /// The next contiguous bytes to send to the client; empty when there are none.
    #[must_use]
    pub fn output(&self, conn: ConnectionId) -> &[u8] {
        self.clients.get(&conn).filter(|client| !client.gone).map_or(&[], |client| client.session.output())
    }

    /// Whether more bytes follow those of [`Self::output`].
    #[must_use]
    pub fn has_more_output(&self, conn: ConnectionId) -> bool {
        self.clients.get(&conn).is_some_and(|client| client.session.output_parts().nth(1).is_some())
    }

    /// All bytes to send to the client, in pieces.
    pub fn output_parts(&self, conn: ConnectionId) -> impl Iterator<Item = &[u8]> {
        let client = self.clients.get(&conn).filter(|client| !client.gone);
        client.into_iter().flat_map(|client| client.session.output_parts())
    }

    /// The first `count` bytes of the client's output were sent.
    pub fn handle_written(&mut self, conn: ConnectionId, count: usize, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.session.handle_written(count);
        if client.session.output().is_empty() && self.serve_events(conn, now) {
            self.run_until_idle(now);
        }
    }
}
