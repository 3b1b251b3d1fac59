//! The node's state, for clients that look after the cluster.

use crate::base::{Role, Time};
use crate::codec::client::extension;
use crate::codec::client::front_end::Expiry;
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::node::effect::Effect;
use crate::session::{Access, Reply, Session};

/// What only the file system knows; `None` where it does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectorySpace {
    /// Bytes that can still be written.
    pub free: Option<u64>,
    /// Bytes of the files in the data directory.
    pub used: Option<u64>,
}

impl Core {
    /// Begins the answer to a client: another thread looks at the disk, which may hang.
    pub(in crate::node) fn report(&mut self, conn: ConnectionId) {
        self.effects.push_back(Effect::MeasureSpace { conn });
    }

    /// The space is known: the client gets its answer.
    pub fn handle_space(&mut self, conn: ConnectionId, space: DirectorySpace, now: Time) {
        if let Some(client) = self.clients.get(&conn).filter(|client| !client.gone) {
            let mut items = self.report_items(space);
            items.push(("databases", self.database_names(&client.session)));
            if client.session.access() != Access::Full {
                // Sizes tell of the databases of others.
                items.retain(|(name, _)| !name.contains("bytes"));
            }
            self.reply(conn, Reply::Message(extension::encode_report(&items)), now);
            self.run_until_idle(now);
        }
    }

    /// The names of the databases that this client may use, separated by commas.
    fn database_names(&self, session: &Session) -> String {
        let existing = self.databases.iter().filter(|(_, state)| !state.is_new() && !state.is_deleted());
        let names = existing.map(|(_, state)| state.database.name()).filter(|name| session.may_use(name));
        let escaped = |name| String::from_utf8_lossy(name).replace('%', "%25").replace(',', "%2C");
        names.map(escaped).collect::<Vec<_>>().join(",")
    }

    fn report_items(&self, space: DirectorySpace) -> Vec<(&'static str, String)> {
        let stats = self.stats();
        let sqlite = self.config.sqlite_version;
        let role = stats.role.map_or("none", Role::name);
        let bytes = self.databases.size().bytes;
        let catching_up: Vec<String> = self.consensus.catching_up().map(|id| id.to_string()).collect();
        let mut items = vec![
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("release", crate::codec::RELEASE.to_string()),
            ("sqlite", format!("{}.{}.{}", sqlite / 1_000_000, sqlite / 1000 % 1000, sqlite % 1000)),
            ("id", stats.id.to_string()),
            ("role", role.to_owned()),
            ("available", u8::from(stats.unavailable.is_none()).to_string()),
            ("leader", stats.leader.map_or(0, |leader| leader.0).to_string()),
            ("term", stats.term.to_string()),
            ("last_index", stats.last.to_string()),
            ("commit_index", stats.commit.to_string()),
            ("applied_index", stats.applied.to_string()),
            ("snapshot_index", stats.snapshot.to_string()),
            ("database_bytes", bytes.to_string()),
            ("snapshot_bytes_max", self.schedule.snapshot_bytes(self.databases.size()).to_string()),
            ("catching_up", catching_up.join(",")),
        ];
        let in_contact: Vec<String> = self.consensus.in_contact().map(|id| id.to_string()).collect();
        items.push(("in_contact", in_contact.join(",")));
        items.extend(self.consensus.lacks().map(|(_, index)| ("lost_index", index.to_string())));
        items.extend(self.report_targets());
        items.extend(self.identity_items());
        items.extend(space.used.map(|used| ("directory_bytes", used.to_string())));
        items.extend(space.free.map(|free| ("free_bytes", free.to_string())));
        let Expiry { certificate, ca, renew_by } = self.expiry;
        let dates = [("certificate_expires", certificate), ("ca_expires", ca), ("renew_by", renew_by)];
        items.extend(dates.into_iter().filter(|(_, at)| *at > 0).map(|(name, at)| (name, at.to_string())));
        items
    }
}
