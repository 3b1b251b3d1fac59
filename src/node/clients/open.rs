//! Opening of a client's database.

use std::sync::Arc;

use super::{Queued, SqlState};
use crate::base::Time;
use crate::codec::client::failure;
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::node::effect::Effect;

impl Core {
    pub(super) fn check_open(&mut self, conn: ConnectionId, name: Vec<u8>, now: Time) {
        if self.databases.find(&name).is_none() && !crate::session::is_name_allowed(&name) {
            return self.fail(conn, &failure::name_not_allowed(&name), now);
        }
        if self.is_ready() {
            self.open(conn, name, now);
        } else if !self.is_leading() {
            self.open_for_follower_reads(conn, name, now);
        } else {
            self.queue_request(conn, Queued::Open(name));
        }
    }

    pub(super) fn open(&mut self, conn: ConnectionId, name: Vec<u8>, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if !matches!(client.sql, SqlState::None) {
            // Its connection from an earlier leadership is still being closed.
            client.queued = Some(Queued::Open(name));
            return;
        }
        if client.is_read_only() && self.databases.find(&name).is_none() {
            if self.is_confirmed(conn, Queued::Open(name), now) {
                self.fail(conn, &failure::not_created(), now);
            }
            return;
        }
        let db = self.databases.open(&name);
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let Some(state) = self.databases.get(db) else { return };
        (client.database, client.sql) = (Some(db), SqlState::Opening);
        let (database, detail, access) =
            (Arc::clone(&state.database), client.detail, client.session.access());
        self.effects.push_back(Effect::OpenSql { conn, database, detail, access });
    }
}
